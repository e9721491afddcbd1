//! Shared files as text for people.

use basic_agent_config::Printable;
use basic_agent_types::files::{
    FileDiff, FileHistory, FileListeners, FileStatus, FileVersion, ListenerState, ReleaseState,
};

use crate::output::{Colour, Output};
use crate::table::{Cell, Table};

pub(super) fn files(files: &[FileStatus], output: &Output) -> String {
    let mut table = Table::new(&["FILE", "VERSION", "FORMAT", "BYTES", "TIME", "STATE"]);
    for file in files {
        let name = format!("{}/{}", file.namespace, file.name);
        for each in file.current.iter().chain(&file.gray) {
            table.row(
                [
                    &name,
                    &each.version,
                    &word(each.format),
                    &each.size.to_string(),
                    &each.time,
                    &state(each),
                ]
                .map(Cell::new)
                .into(),
            );
        }
    }
    table.render(output)
}

pub(super) fn history(history: FileHistory, output: &Output) -> String {
    let mut table = Table::new(&["VERSION", "TIME", "AUTHOR", "MESSAGE", "STATE"]);
    for each in history.versions {
        let message = each.message.as_deref().unwrap_or("-");
        table.row(
            [
                each.version.as_str(),
                &each.time,
                &each.author,
                message,
                &state(&each),
            ]
            .map(Cell::new)
            .into(),
        );
    }
    table.render(output)
}

pub(super) fn listeners(all: FileListeners, output: &Output) -> String {
    let mut table = Table::new(&["NODE", "KIND", "LISTENER", "VERSION", "STATE"]);
    for each in all.listeners {
        let state = match (each.state, each.error) {
            (ListenerState::Applied, Some(exception)) => format!("not in force: {exception}"),
            (_, Some(error)) => format!("failed: {error}"),
            (state, None) => word(state),
        };
        table.row(
            [
                each.node,
                word(each.kind),
                each.name,
                each.version.unwrap_or("-".into()),
                state,
            ]
            .map(Cell::new)
            .into(),
        );
    }
    for node in all.unreachable {
        table.row(
            [node.as_str(), "-", "-", "-", "unreachable"]
                .map(Cell::new)
                .into(),
        );
    }
    table.render(output)
}

/// Control characters other than tabs are escaped, since another user wrote the text.
pub(super) fn diff(diff: FileDiff, output: &Output) -> String {
    let lines = diff.diff.split_terminator('\n').map(|line| {
        let colour = match line.chars().next() {
            Some('+') => Some(Colour::Good),
            Some('-') => Some(Colour::Bad),
            _ => None,
        };
        let parts: Vec<_> = line
            .split('\t')
            .map(|part| Printable::plain(part).to_string())
            .collect();
        output.paint(colour, &parts.join("\t")) + "\n"
    });
    lines.collect()
}

pub(super) fn state(version: &FileVersion) -> String {
    let state = match (version.state, &version.reason) {
        _ if version.deleted => "deleted".to_owned(),
        (ReleaseState::Gray, _) => format!("gray on {}", version.nodes.join(", ")),
        (_, Some(reason)) => format!("aborted: {reason}"),
        (state, None) => word(state),
    };
    state
        + if version.secret { " (secret)" } else { "" }
        + if version.conflict { " (conflict)" } else { "" }
}

/// A variant's name as the API spells it.
pub(super) fn word(variant: impl std::fmt::Debug) -> String {
    format!("{variant:?}").to_lowercase()
}
