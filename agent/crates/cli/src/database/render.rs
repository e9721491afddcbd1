//! The results of the `database` commands as text.

use basic_agent_types::database::{DatabaseStatus, ServerRestarted};
use basic_database_types::{Code, Error, Outcome, Plan, Topology, Verification};
use basic_rows::{Conflict, Conflicts, LostValues};
use serde::Serialize;

use crate::output::{Output, counted};
use crate::table::{Cell, Table};
use basic_agent_config::Printable;

pub(super) trait Render: Serialize {
    fn render(&self, output: &Output) -> String;

    /// Whether the command ends with exit code 1.
    fn is_failure(&self) -> bool {
        false
    }
}

#[derive(Serialize)]
pub(super) struct Writer(pub(super) DatabaseStatus);

#[derive(Serialize)]
pub(super) struct RepairPlan(pub(super) Outcome);

impl Render for Plan {
    fn render(&self, _: &Output) -> String {
        let sql = |statements: &[String]| -> String {
            statements
                .iter()
                .map(|statement| format!("{statement};\n"))
                .collect()
        };
        let state = match (self.statements.is_empty(), self.installed) {
            (true, true) => "part of a cluster",
            (true, false) => "not part of a cluster yet",
            (false, true) => "installed",
            (false, false) => "not installed",
        };
        let mut text = line(format!(
            "-- {}: {}, {state}",
            self.database,
            counted(self.tables.len(), "table")
        ));
        text.extend(
            self.problems
                .iter()
                .map(|problem| line(format!("-- {problem}; {}", problem.next))),
        );
        for effect in self.side_effects() {
            text += &line(format!("-- side effect: {effect}"));
        }
        if !self.grants.is_empty() {
            text += &format!("\n-- Run as an administrator:\n{}", sql(&self.grants));
        }
        if self.statements.is_empty() {
            return text + "-- `basic-agent run` installs nothing in the database.\n";
        }
        text + "\n-- `basic-agent run` installs:\n" + &sql(&self.statements)
    }
}

impl Render for DatabaseStatus {
    fn render(&self, output: &Output) -> String {
        let (report, failover) = (&self.report, &self.failover);
        let word = |flag| if flag { "yes" } else { "no" }.to_owned();
        let rows = report.nodes.iter().map(|node| {
            [
                node.node.clone(),
                node.state.to_string(),
                word(node.serving),
                word(node.caught_up),
            ]
        });
        let mut text = line(report.to_string());
        if failover.fenced {
            let alone = if failover.standbys.is_empty() {
                ", so the writer writes alone"
            } else {
                ""
            };
            let (standbys, voters) = (list(&failover.standbys), list(&failover.voters));
            text += &line(format!(
                "term {}; voters: {voters}; in-sync standbys: {standbys}{alone}",
                failover.term
            ));
        }
        text += &table(["NODE", "STATE", "SERVING", "CAUGHT UP"], rows, output);
        for node in &report.nodes {
            for Error { message, next, .. } in &node.problems {
                text += &format!("\n{}: {}  next: {}", node.node, line(message), line(next));
            }
        }
        text
    }
}

impl Render for ServerRestarted {
    fn render(&self, _: &Output) -> String {
        line(format!(
            "restarted the database server on {}",
            self.nodes.join(", ")
        ))
    }
}

impl Render for Writer {
    fn render(&self, _: &Output) -> String {
        line(
            self.0
                .report
                .writer
                .as_deref()
                .unwrap_or("there is no preferred writer"),
        )
    }
}

/// What may be lost if an operator appoints a writer now.
pub(super) fn override_warning(status: &DatabaseStatus) -> Option<String> {
    let missing = &status.failover.waiting_for;
    let mut problems = status.report.nodes.iter().flat_map(|node| &node.problems);
    if let Some(problem) = problems.find(|problem| problem.code == Code::Isolated) {
        return Some(line(format!(
            "This serves rows that may be out of date: {problem}."
        )));
    }
    let fate = match status.report.mode {
        Topology::Primary => "their data directories are saved and replaced by a copy",
        _ => {
            "their writes are merged if nothing collides, and otherwise rolled back and listed by `basic-agent database conflicts overwritten`"
        }
    };
    (!missing.is_empty()).then(|| {
        line(format!(
            "This overrides the vote, because the following nodes are unavailable: {}. Acknowledged writes that only \
             they have will be missing. If one of them still runs as the writer, it goes on acknowledging writes until \
             it hears of this, so stop it first. When they return, {fate}.",
            list(missing)
        ))
    })
}

impl Render for LostValues {
    fn render(&self, output: &Output) -> String {
        let rows = self.items.iter().map(|one| {
            let values = one
                .row
                .as_ref()
                .map_or("(deleted)".to_owned(), ToString::to_string);
            let reason = serde_json::json!(one.reason)
                .as_str()
                .unwrap_or_default()
                .to_owned();
            [one.table.clone(), one.key.to_string(), reason, values]
        });
        let mut text = table(["TABLE", "KEY", "REASON", "LOST VALUES"], rows, output);
        text += &line(counted(self.items.len(), "overwritten row"));
        text.extend(
            self.failed
                .iter()
                .map(|(node, cause)| line(format!("{node}: {cause}"))),
        );
        text
    }

    fn is_failure(&self) -> bool {
        !self.failed.is_empty()
    }
}

impl Render for Conflicts {
    fn render(&self, output: &Output) -> String {
        if self.items.is_empty() {
            return "no conflicts".to_owned();
        }
        let rows = self.items.iter().map(|one| {
            [
                one.id.clone(),
                one.table.clone(),
                one.key.to_string(),
                one.reason.clone(),
            ]
        });
        table(["ID", "TABLE", "KEY", "REASON"], rows, output)
    }
}

impl Render for Conflict {
    fn render(&self, _: &Output) -> String {
        let heading = line(format!(
            "{} {} is withheld: {}",
            self.table, self.key, self.reason
        ));
        format!("{heading}{:#}", self.row.as_ref().unwrap_or_default())
    }
}

impl Render for Verification {
    fn render(&self, output: &Output) -> String {
        let key = |key: &serde_json::Value| {
            if key.is_null() {
                "-".to_owned()
            } else {
                key.to_string()
            }
        };
        let rows = self.differences.iter().map(|one| {
            [
                one.node.clone(),
                one.table.clone(),
                key(&one.key),
                one.detail.clone(),
            ]
        });
        let mut text = table(["NODE", "TABLE", "KEY", "DIFFERENCE"], rows, output);
        text += &line(format!(
            "{} on {}",
            counted(self.differences.len(), "difference"),
            list(&self.nodes)
        ));
        text.extend(
            self.failed
                .iter()
                .map(|(node, cause)| line(format!("{node} was not compared: {cause}"))),
        );
        if !self.in_flight.is_empty() {
            text += &line(format!(
                "being written, so checked on each node but not between nodes: {}",
                list(&self.in_flight)
            ));
        }
        text
    }

    fn is_failure(&self) -> bool {
        !self.differences.is_empty() || !self.failed.is_empty()
    }
}

impl Render for Outcome {
    fn render(&self, _: &Output) -> String {
        let saved = self
            .saved
            .as_ref()
            .map(|path| line(format!("the replaced data is saved in {}", path.display())));
        let done = match self.tables.is_empty() {
            true => "done".to_owned(),
            false => format!("done; tables affected: {}", list(&self.tables)),
        };
        line(done) + &saved.unwrap_or_default()
    }
}

impl Render for RepairPlan {
    fn render(&self, _: &Output) -> String {
        match self.0.tables.is_empty() {
            true => "nothing to repair on this node".to_owned(),
            false => line(format!(
                "--apply would save and rebuild: {}",
                list(&self.0.tables)
            )),
        }
    }
}

fn line(text: impl AsRef<str>) -> String {
    format!("{}\n", Printable::plain(text.as_ref()))
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<_> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

/// Empty without rows.
fn table(
    columns: [&str; 4],
    rows: impl ExactSizeIterator<Item = [String; 4]>,
    output: &Output,
) -> String {
    if rows.len() == 0 {
        return String::new();
    }
    let mut table = Table::new(&columns);
    rows.for_each(|row| table.row(row.map(Cell::new).into()));
    table.render(output)
}
