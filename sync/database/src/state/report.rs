//! The status of all nodes' servers, for operators. No IO.

use std::collections::BTreeSet;
use std::time::Duration;

use basic_database_types::{Code, Error, Failover, NodeReport, Plan, Report, State, Topology};
use basic_os::saved;

use crate::Config;
use crate::engine::behavior;
use crate::state::access::Route;
use crate::state::view::View;

const BACKLOG_NOTICE: Duration = Duration::from_secs(5);

impl View {
    pub(crate) fn report(&self) -> Report {
        let names: BTreeSet<_> = self.expected().chain([&self.config.node]).collect();
        let engine = match self.config.url.endpoint() {
            Some(url) if url.is_postgres => "postgres",
            Some(_) => "mysql",
            None => "sqlite",
        };
        Report {
            mode: Topology::Primary,
            engine: Some(engine.to_owned()),
            state: Some(self.own.state),
            writer: self.record().map(|record| record.writer.name.clone()),
            nodes: names
                .into_iter()
                .map(|node| self.node_report(node))
                .collect(),
            ..Report::default()
        }
    }

    pub(crate) fn failover(&self) -> Failover {
        let describe = |record| Failover::new(record, &self.quorum, self.election.waiting_for());
        self.record().map(describe).unwrap_or_default()
    }

    /// What only this node can know, other than the failure that stops its server.
    pub(crate) fn local_problems(&self) -> Vec<Error> {
        let local = &self.local;
        let mut problems = local.warnings.clone();
        problems.extend(local.interruption.clone());
        problems.extend(local.refused_handover.clone());
        problems.extend(local.socket_problem.clone());
        problems.extend(Failover::storage_problem(&self.quorum));
        if local.port.is_some() && local.sample.is_none() {
            problems.push(
                Error::new(Code::Connection, "the database server does not respond").next(
                    "check the host's disks and load; the agent restarts a server that hangs",
                ),
            );
        }
        if local.backlog.age() >= BACKLOG_NOTICE {
            let message = format!(
                "it has not yet applied the log that it received {} s ago, so it would take longer to become the writer",
                local.backlog.age().as_secs()
            );
            let next = "it catches up by itself after a long statement; otherwise look for a lock on its server, such as a backup's";
            problems.push(Error::new(Code::Busy, message).next(next));
        }
        if local.is_saturated && self.own.is_leading() {
            let next = "every node's app uses the writer's server, so raise max_connections on all nodes, or shrink the apps' pools";
            problems.push(
                Error::new(
                    Code::Advice,
                    "the server has as many connections as it allows",
                )
                .next(next),
            );
        }
        if self.own.is_leading() {
            let nodes = self.expected().count() + 1;
            problems.extend(local.connection_limit.problem(&self.config, nodes));
        } else if let Some(own) = &local.behavior {
            let writer = self.record().and_then(|record| self.leader(record));
            let writers = writer.and_then(|writer| writer.behavior.as_ref());
            problems.extend(writers.and_then(|writers| behavior::difference(own, writers)));
        }
        if local.is_outdated && local.port.is_some() {
            let message =
                "the database server's package was upgraded, but the old version still runs";
            problems.push(
                Error::new(Code::Advice, message).next("restart the agent, on one node at a time"),
            );
        }
        if local.is_full {
            problems.push(Error::new(
                Code::Full,
                format!("the disk of {} is full", self.config.data_dir.display()),
            ));
        }
        problems.extend(saved_problems(&local.saved));
        problems
    }

    /// Why this node's relay leads nowhere.
    pub(crate) fn refusal(&self) -> Option<Error> {
        match self.route() {
            Route::Open(_) => None,
            Route::Refused(error) => Some(error),
            Route::Pending => self
                .why_not_founded()
                .or_else(|| {
                    self.last_writer_without_record()
                        .map(|_| self.lost_record())
                })
                .or_else(|| Failover::refusal(&self.quorum, self.election.waiting_for())),
        }
    }

    fn node_report(&self, node: &str) -> NodeReport {
        let mut report = NodeReport {
            node: node.to_owned(),
            state: State::Unreachable,
            ..NodeReport::default()
        };
        let Some(status) = self.status(node) else {
            // Membership reports a node that is down.
            if self
                .membership
                .others
                .get(node)
                .is_some_and(|member| member.live)
            {
                let message = format!(
                    "the agent on {node} does not report a database with topology \"primary\""
                );
                report.problems.push(Error::new(Code::Peer, message));
            }
            return report;
        };
        report.state = status.state;
        report.serving = status.relaying;
        report.problems.clone_from(&status.problems);
        report.caught_up = status.state == State::Ready
            && self.record().is_some_and(|record| {
                let is_holder = record.holders().any(|holder| holder.name == node);
                is_holder || record.standbys.len() >= basic_writer::STANDBYS_MAX
            });
        if node == self.config.node {
            report.problems.extend(self.refusal());
            let others = self.expected().count();
            let warnings = self
                .record()
                .map(|record| Failover::warnings(record, &self.quorum, others));
            report.problems.extend(warnings.into_iter().flatten());
        }
        report
    }
}

/// The problems that name these saved copies.
fn saved_problems(copies: &[String]) -> Vec<Error> {
    let (displaced, others): (Vec<_>, Vec<_>) = copies
        .iter()
        .map(String::as_str)
        .partition(|path| saved::is_displaced(path));
    let mut problems = Vec::new();
    if !displaced.is_empty() {
        let message = format!(
            "an override of the vote has displaced this node's last commits, which may have been acknowledged. The cluster lacks them; they are saved in {}",
            displaced.join(", ")
        );
        problems.push(Error::new(Code::Displaced, message));
    }
    if !others.is_empty() {
        let message = format!(
            "a new copy has replaced data that may exist nowhere else; it is saved in {}",
            others.join(", ")
        );
        let next = "delete it once you need nothing from it; after `adopt` or an override it may have any rows";
        problems.push(Error::new(Code::Advice, message).next(next));
    }
    problems
}

pub(crate) fn empty_plan(config: &Config, version: &str) -> Plan {
    Plan {
        database: format!(
            "{} ({version} in {})",
            config.url,
            config.data_dir.display()
        ),
        installed: false,
        tables: Vec::new(),
        grants: Vec::new(),
        statements: Vec::new(),
        problems: Vec::new(),
    }
}
