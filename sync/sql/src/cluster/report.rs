//! The status of database replication, for operators.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::Database;
use super::peers::unreachable;
use super::view::{State, View};
use crate::error::{Code, Error};

/// The cluster's databases as one node sees them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::Report)]
pub struct Report {
    /// Whether the database is replicated.
    pub mode: Topology,
    /// `mysql` (also for MariaDB), `postgres` or `sqlite`.
    pub engine: Option<String>,
    /// The state of this node's database.
    pub state: Option<State>,
    /// The preferred writer.
    pub writer: Option<String>,
    /// The number of tables that are captured.
    pub tables: usize,
    /// The number of withheld rows.
    pub conflicts: u64,
    /// Responses that this proxy has released before they were replicated.
    pub pending_responses: u64,
    /// Every node that has not left.
    pub nodes: Vec<NodeReport>,
}

/// One node's database.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::NodeReport)]
pub struct NodeReport {
    /// The node's name.
    pub node: String,
    /// Its state.
    pub state: State,
    /// Whether its application may be sent requests.
    pub serving: bool,
    /// Whether it has every change that a connected node has captured.
    pub caught_up: bool,
    /// What needs attention.
    pub problems: Vec<Error>,
}

/// What the agent does with the application's database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[schema(as = database::Topology)]
pub enum Topology {
    /// Nothing.
    #[default]
    NotConfigured,
    /// Each node has its own.
    Replicated,
    /// All nodes use the same.
    Shared,
    /// The agents run the servers, which replicate by themselves. All nodes use the writer's.
    Primary,
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotConfigured => {
                "not configured: the app's own data is not replicated (see [database] url)"
            }
            Self::Replicated => "replicated",
            Self::Shared => "shared by all nodes",
            Self::Primary => "replicated by the engine",
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((engine, state)) = self.engine.as_ref().zip(self.state) else {
            return self.mode.fmt(f);
        };
        match state {
            State::Ready if self.mode == Topology::Primary => write!(f, "{}: {engine}", self.mode)?,
            State::Ready if self.tables == 1 => write!(f, "{}: {engine}, 1 table", self.mode)?,
            State::Ready => write!(f, "{}: {engine}, {} tables", self.mode, self.tables)?,
            _ => write!(
                f,
                "configured as {}, but {state} on this node: {engine}",
                self.mode
            )?,
        }
        let alone = if self.nodes.len() == 1 {
            ", which writes alone"
        } else {
            ""
        };
        self.writer
            .iter()
            .try_for_each(|writer| write!(f, ", writer {writer}{alone}"))
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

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
            engine: Some(config.url.dialect.as_str().to_owned()),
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
