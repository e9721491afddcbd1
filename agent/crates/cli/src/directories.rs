//! `directories`: inspects and repairs the replicated directories.

use basic_agent_cluster::client::{Client, Target};
use basic_agent_cluster::os::resources::bytes;
use basic_agent_config::{Environment, Printable};
use basic_directories::DirectoryReport;
use bytes::Bytes;
use clap::{Args, Subcommand};

use crate::CliError;
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::Output;
use crate::table::{Cell, Table};
use crate::user::user;

#[derive(Debug, Args)]
#[command(mut_args = |arg| arg.global(true))]
pub(super) struct Directories {
    #[command(subcommand)]
    action: Option<Action>,
    /// The reason for a change, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each node's directories and what is not replicated (the default).
    Status,
    /// Read every file on every node, and compare the nodes.
    ///
    /// Exit code 1 if they differ, which they also do while files are changing.
    Verify,
    /// Fetch corrupt and missing files again from the other nodes, and verify.
    Repair,
    /// List the versions that lost to a concurrent change.
    Conflicts(Versions),
    /// List the versions that were replaced or deleted.
    Trash(Versions),
}

#[derive(Debug, Args)]
struct Versions {
    /// List only paths that start with this, relative to their directory.
    prefix: Option<String>,
    /// Make this version the current one on all nodes.
    #[arg(long, value_name = "ID", conflicts_with_all = ["prefix", "discard"])]
    restore: Option<String>,
    /// Delete this version for good, or `all`.
    #[arg(long, value_name = "ID", conflicts_with = "prefix")]
    discard: Option<String>,
}

type Render = fn(&DirectoryReport, &Output) -> String;

impl Directories {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.client.api(environment)?)
            .with_timeout(basic_agent_backup::DATABASE_TIMEOUT);
        let root = Target::new("/v1/directories");
        let attributed = |target: Target| {
            let target = target.optional("by", user().as_deref());
            target.optional("why", self.why.as_deref())
        };
        let post = |target| client.post(target, Bytes::from_static(b"{}"));
        let action = self.action.as_ref().unwrap_or(&Action::Status);
        let (response, render): (_, Render) = match action {
            Action::Status => (client.get(root).await?, status),
            Action::Verify => (post(root.segment("verify")).await?, checks),
            Action::Repair => (post(attributed(root.segment("repair"))).await?, checks),
            Action::Conflicts(flags) | Action::Trash(flags) => {
                let is_trash = matches!(action, Action::Trash(_));
                let kept =
                    root.segment("kept")
                        .segment(if is_trash { "trash" } else { "conflicts" });
                match (&flags.restore, &flags.discard) {
                    (Some(id), _) => (post(attributed(kept.segment(id))).await?, |_, _| {
                        "restored\n".to_owned()
                    }),
                    (_, Some(id)) => (
                        client.delete(attributed(kept.segment(id))).await?,
                        discarded,
                    ),
                    _ => (
                        client
                            .get(kept.optional("prefix", flags.prefix.as_deref()))
                            .await?,
                        versions,
                    ),
                }
            }
        };
        let report: DirectoryReport = response.json()?;
        if self.format.json {
            output.document(&response.body)?;
        } else {
            output.text(&render(&report, output))?;
            for node in &report.nodes {
                if let Some(error) = &node.error {
                    output.remark(Printable::plain(&format!("{}: {error}", node.node)));
                }
            }
        }
        match report.equal {
            Some(false) => Err(CliError::Attention),
            _ => Ok(()),
        }
    }
}

fn status(report: &DirectoryReport, output: &Output) -> String {
    if report.nodes.iter().all(|node| node.directories.is_empty()) {
        return "no directories are replicated; see [app] directories\n".to_owned();
    }
    let mut table = Table::new(&[
        "NODE",
        "DIRECTORY",
        "STATE",
        "FILES",
        "SIZE",
        "COPIED TO",
        "CONFLICTS",
        "TRASH",
    ]);
    let mut problems = String::new();
    for node in &report.nodes {
        for directory in &node.directories {
            table.row(vec![
                Cell::new(&node.node),
                Cell::new(&directory.name),
                Cell::new(&directory.state),
                Cell::new(directory.files.to_string()),
                Cell::new(bytes(directory.bytes)),
                Cell::optional(Some(directory.followers.join(",")).filter(|list| !list.is_empty())),
                Cell::new(directory.conflicts.to_string()),
                Cell::new(bytes(directory.trash_bytes)),
            ]);
            for problem in &directory.problems {
                let (name, summary) = (Printable::plain(&node.node), problem.kind.summary());
                problems += &format!("\n{name}: {summary} ({})\n", problem.count);
                problems.extend(
                    problem
                        .examples
                        .iter()
                        .map(|line| format!("  {}\n", Printable::plain(line))),
                );
                problems += &format!("  next: {}\n", problem.kind.advice());
            }
        }
    }
    table.render(output) + &problems
}

fn checks(report: &DirectoryReport, output: &Output) -> String {
    let mut table = Table::new(&["NODE", "DIRECTORY", "FILES", "DIGEST"]);
    let mut notes = String::new();
    for node in &report.nodes {
        for check in &node.checks {
            let cells = [
                &node.node,
                &check.name,
                &check.files.to_string(),
                &check.digest,
            ];
            table.row(cells.map(Cell::new).into());
            for path in &check.corrupt {
                let line = format!(
                    "{}: {}/{path} is corrupt or unreadable",
                    node.node, check.name
                );
                notes += &format!("{}\n", Printable::plain(&line));
            }
        }
    }
    notes += match report.equal {
        Some(true) => "all nodes have the same files\n",
        _ => {
            "the nodes differ, or not all could be read; see `basic-agent directories` and `directories repair`\n"
        }
    };
    table.render(output) + &notes
}

fn versions(report: &DirectoryReport, output: &Output) -> String {
    let mut table = Table::new(&["ID", "NODE", "KEPT", "SIZE", "DIRECTORY", "PATH"]);
    for node in &report.nodes {
        for version in &node.versions {
            let cells = [
                &version.id,
                &node.node,
                &version.kept,
                &bytes(version.bytes),
                &version.directory,
                &version.path,
            ];
            table.row(cells.map(Cell::new).into());
        }
    }
    table.render(output)
}

fn discarded(report: &DirectoryReport, _: &Output) -> String {
    let count: u64 = report.nodes.iter().map(|node| node.changed).sum();
    format!("versions discarded: {count}\n")
}
