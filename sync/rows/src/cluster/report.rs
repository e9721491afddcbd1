//! Builds the status of database replication, for operators.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use basic_database_types::{Code, Error, NodeReport, Report, State};

use super::Database;
use super::peers::unreachable;
use super::view::View;
use crate::engine::HasDialect;

impl Database {
    /// The current status.
    pub fn report(&self) -> Report {
        if let Some(primary) = self.primary() {
            return self.with_capture(primary.report());
        }
        let (view, config) = (self.view(), &self.0.config);
        let others = view
            .membership
            .others
            .iter()
            .filter(|(_, member)| !member.left);
        let names: BTreeSet<_> = others.map(|(node, _)| node).chain([&config.node]).collect();
        Report {
            mode: config.topology(),
            engine: Some(config.url.dialect().as_str().to_owned()),
            state: Some(view.report(&config.node).state),
            writer: view.own.writer().map(str::to_owned),
            tables: view.own.tables,
            conflicts: view.own.conflicts,
            pending_responses: self.0.pending_responses.load(Ordering::Relaxed),
            nodes: names.into_iter().map(|node| view.report(node)).collect(),
        }
    }

    /// Whether this node's database is fit for traffic. So is one that waits for the other nodes
    /// to enable replication, or a rolling restart could never enable it.
    pub fn is_ready(&self) -> bool {
        if let Some(primary) = self.primary() {
            return primary.is_ready();
        }
        let view = self.view();
        match view.own.state {
            _ if view.config.shared => true,
            _ if view.own.stale => false,
            State::Waiting => view.serves_unreplicated(),
            State::Paused => view.is_writer(),
            _ => view.own.is_ready(),
        }
    }
}

impl View {
    fn report(&self, node: &str) -> NodeReport {
        let mut report = NodeReport {
            node: node.to_owned(),
            state: State::Unreachable,
            serving: self.is_serving(node),
            ..NodeReport::default()
        };
        let Some(status) = self.status(node) else {
            // Membership reports a node that is down.
            let live = self
                .membership
                .others
                .get(node)
                .is_some_and(|member| member.live);
            report.problems.extend(live.then(|| unreachable(node)));
            return report;
        };
        let mut sources = self
            .nodes()
            .filter(|(_, other)| other.is_source(status.lineage));
        let current = status.has_lineage(self.lineage())
            && sources.all(|(_, other)| status.vector.covers(&other.vector));
        report.caught_up = status.is_ready() && (self.config.shared || current);
        report.state = if status.stalled {
            State::Unavailable
        } else {
            status.state
        };
        report.problems.clone_from(&status.problems);
        if status.stalled {
            report.problems.push(Error::new(
                Code::Connection,
                "the database does not respond",
            ));
        }
        if status.state == State::Uninstalled {
            report.problems.push(
                Error::new(Code::Invalid, "replication was uninstalled")
                    .next("remove [database] and restart the agent"),
            );
        }
        let fullest = self
            .nodes()
            .filter(|(_, other)| other.is_ready())
            .max_by_key(|(_, other)| other.objects);
        if let Some((other, _)) =
            fullest.filter(|(_, other)| status.is_ready() && other.objects != status.objects)
        {
            let message = format!(
                "it lacks views, routines or triggers of {other}; `basic-agent database schema diff` names them"
            );
            report
                .problems
                .push(Error::new(Code::MissingObjects, message));
        }
        for (table, _) in status
            .unreplicated
            .iter()
            .filter(|(_, has_rows)| **has_rows)
        {
            let is_about = |problem: &&mut Error| {
                problem.code == Code::Unsupported && problem.table.as_ref() == Some(table)
            };
            if let Some(problem) = report
                .problems
                .iter_mut()
                .find(is_about)
                .filter(|_| !self.config.shared)
            {
                problem.message += match self.own.writer() == Some(node) {
                    true => "; it has rows, so the writer serves alone",
                    false => "; it has rows, so this node does not serve",
                };
            }
        }
        if node == self.config.node {
            let refusal = self.route_write().and_then(Result::err);
            report
                .problems
                .extend(refusal.filter(|_| !self.own.standby));
            if status.conflicts > 0 {
                report.problems.push(Error::new(
                    Code::Conflicts,
                    format!("rows withheld as conflicts: {}", status.conflicts),
                ));
            }
            report.problems.extend(self.redundancy_problems());
        }
        report
    }
}
