//! The results of the `database` commands as text.

use basic_sql::{Conflict, Conflicts, Error, Outcome, Plan, Report, Verification};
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
pub(super) struct Writer(pub(super) Report);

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
        let state = if self.installed {
            "installed"
        } else {
            "not installed"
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
        if !self.grants.is_empty() {
            text += &format!("\n-- Run as an administrator:\n{}", sql(&self.grants));
        }
        text + "\n-- `basic-agent run` installs:\n" + &sql(&self.statements)
    }
}

impl Render for Report {
    fn render(&self, output: &Output) -> String {
        let word = |flag| if flag { "yes" } else { "no" }.to_owned();
        let rows = self.nodes.iter().map(|node| {
            [
                node.node.clone(),
                node.state.to_string(),
                word(node.serving),
                word(node.caught_up),
            ]
        });
        let mut text = line(self.to_string())
            + &table(["NODE", "STATE", "SERVING", "CAUGHT UP"], rows, output);
        for node in &self.nodes {
            for Error { message, next, .. } in &node.problems {
                text += &format!("\n{}: {}  next: {}", node.node, line(message), line(next));
            }
        }
        text
    }
}

impl Render for Writer {
    fn render(&self, _: &Output) -> String {
        line(
            self.0
                .writer
                .as_deref()
                .unwrap_or("there is no preferred writer"),
        )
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
            .map(|path| line(format!("the replaced rows are saved in {}", path.display())));
        line(format!("done; tables affected: {}", list(&self.tables))) + &saved.unwrap_or_default()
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
