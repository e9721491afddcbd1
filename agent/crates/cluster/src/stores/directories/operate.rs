//! The operator's view of the directories: commands that run on every node, findings and metrics.

use std::fmt;
use std::io;
use std::time::Duration;

use basic_agent_types::finding::{Finding, Kind};
use basic_directories::{
    Directories, DirectoryCheck, DirectoryReport, DirectoryStatus, Kept, NodeReport, ProblemKind,
};
use basic_membership::Cluster;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::instrumentation::{Encoder, Monitored};
use crate::records::Records;
use crate::rpc::Rpc;
use crate::stores::database;

const METHOD: &str = "directories.command.1";
const QUICK_TIMEOUT: Duration = Duration::from_secs(10);
/// For commands that read or write whole files.
const SLOW_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// What every node is asked to do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Report its state.
    Status,
    /// Read all files.
    Verify,
    /// Fetch corrupt and missing files again, and then read all files.
    Repair,
    /// List the kept versions whose paths have this prefix.
    List(Kept, String),
    /// Restore the version with this id.
    Restore(Kept, u64),
    /// Delete the version with this id, or all.
    Discard(Kept, Option<u64>),
}

/// Runs commands on the directories of all nodes.
#[derive(Debug)]
pub struct Operator {
    directories: Option<Directories>,
    cluster: Cluster,
    rpc: Rpc,
    records: Records,
}

impl Operator {
    /// Also serves the other nodes' commands.
    pub fn new(
        directories: Option<Directories>,
        cluster: Cluster,
        rpc: Rpc,
        records: Records,
    ) -> Self {
        let own = directories.clone();
        rpc.handle(METHOD, move |command| {
            let own = own.clone();
            async move {
                if own.is_none() && matches!(command, Command::Status) {
                    return Ok(NodeReport::default());
                }
                let own = own.ok_or("[app] directories is not set")?;
                execute(own, command)
                    .await
                    .map_err(|error| error.to_string())
            }
        });
        Self {
            directories,
            cluster,
            rpc,
            records,
        }
    }

    /// This node's directories, if it has any.
    pub fn directories(&self) -> Option<&Directories> {
        self.directories.as_ref()
    }

    /// Runs a command on every node but the witnesses.
    pub async fn run(&self, command: &Command) -> DirectoryReport {
        let limit = match command {
            Command::Status | Command::List(..) => QUICK_TIMEOUT,
            _ => SLOW_TIMEOUT,
        };
        let mut report = self.call_all(command, limit).await;
        if matches!(command, Command::Repair) {
            // The first nodes were read before the last ones were repaired.
            report = self.call_all(&Command::Verify, limit).await;
        }
        if matches!(command, Command::Verify | Command::Repair) {
            report.equal = Some(is_equal(&report.nodes));
        }
        report
    }

    /// The nodes that have not carried a command out, also those that are stopped.
    pub fn lacking(&self, report: &DirectoryReport) -> Vec<String> {
        let others = database::others(&self.cluster, &self.records).into_keys();
        let stopped =
            others.filter(|node| report.nodes.iter().all(|reported| reported.node != *node));
        let failed = report.nodes.iter().filter(|node| node.error.is_some());
        stopped
            .chain(failed.map(|node| node.node.clone()))
            .collect()
    }

    async fn call_all(&self, command: &Command, limit: Duration) -> DirectoryReport {
        let (own, others) = (
            &self.cluster.identity().id,
            database::others(&self.cluster, &self.records),
        );
        let mut report = DirectoryReport::default();
        for (node, outcome) in self.rpc.call_all(METHOD, command, limit).await {
            if node == *own || others.contains_key(node.as_str()) {
                let mut found: NodeReport = outcome.unwrap_or_else(|error| NodeReport {
                    error: Some(error.to_string()),
                    ..NodeReport::default()
                });
                found.node = node.to_string();
                report.nodes.push(found);
            }
        }
        report
    }

    fn status(&self) -> Vec<DirectoryStatus> {
        (self.directories.as_ref()).map_or_else(Vec::new, Directories::status)
    }
}

async fn execute(directories: Directories, command: Command) -> io::Result<NodeReport> {
    let mut report = NodeReport::default();
    if let Command::Verify | Command::Repair = command {
        report.checks = directories
            .verify(matches!(command, Command::Repair))
            .await?;
        return Ok(report);
    }
    let blocking = move || {
        match command {
            Command::List(kept, prefix) => report.versions = directories.kept(kept, &prefix),
            Command::Restore(kept, id) => report.changed = directories.restore_kept(kept, id)?,
            Command::Discard(kept, id) => report.changed = directories.discard_kept(kept, id),
            _ => report.directories = directories.status(),
        }
        Ok(report)
    };
    spawn_blocking(blocking).await?
}

fn is_equal(nodes: &[NodeReport]) -> bool {
    let digests = |node: &NodeReport| -> Vec<_> {
        let digest = |check: &DirectoryCheck| (check.name.clone(), check.digest.clone());
        node.checks.iter().map(digest).collect()
    };
    nodes.iter().all(|node| {
        node.error.is_none()
            && node.checks.iter().all(|check| check.corrupt.is_empty())
            && digests(node) == digests(&nodes[0])
    })
}

impl Monitored for Operator {
    fn findings(&self) -> Vec<Finding> {
        let node = &self.cluster.identity().id;
        let mut findings = Vec::new();
        for directory in self.status() {
            let DirectoryStatus { name, path, .. } = &directory;
            let mut add = |finding: Finding, topic: &str| {
                findings.push(finding.about(node).subject(format!("{name}/{topic}")));
            };
            for problem in &directory.problems {
                let fact = format!("in {path} on {node}, {}", problem.kind.summary());
                let finding = match problem.kind {
                    ProblemKind::Special => Finding::warning(Kind::DirectorySpecial, fact),
                    ProblemKind::Database => Finding::warning(Kind::DirectoryDatabase, fact),
                    ProblemKind::Emptied => Finding::warning(Kind::DirectoryEmptied, fact),
                    ProblemKind::Refilled => Finding::warning(Kind::DirectoryRefilled, fact),
                    ProblemKind::Unwatched => Finding::warning(Kind::DirectoryUnwatched, fact),
                    ProblemKind::Peer => Finding::warning(Kind::DirectoryPeer, fact),
                    ProblemKind::Full => Finding::error(Kind::DirectoryFull, fact),
                    ProblemKind::Index => Finding::error(Kind::DirectoryIndex, fact),
                    ProblemKind::Unwritable => Finding::error(Kind::DirectoryUnwritable, fact),
                    ProblemKind::Unreadable => Finding::error(Kind::DirectoryUnreadable, fact),
                    ProblemKind::Incomplete => Finding::error(Kind::DirectoryIncomplete, fact),
                    _ => Finding::error(Kind::DirectoryUnavailable, fact),
                };
                let finding = finding
                    .cause(problem.examples.first().cloned().unwrap_or_default())
                    .evidence(format!(
                        "{} affected; `basic-agent directories` lists more",
                        problem.count
                    ))
                    .next(problem.kind.advice());
                add(finding, &format!("{:?}", problem.kind).to_lowercase());
            }
            if directory.state == "refilling" {
                let fact = format!("{path} on {node} is being refilled from the other nodes");
                let finding = Finding::warning(Kind::DirectoryRefilling, fact)
                    .cause("it was missing, unmounted, replaced, emptied or rolled back")
                    .next("check that the right file system is mounted there");
                add(finding, "refill");
            }
            if directory.recent_conflicts > 0 {
                let fact = format!("files in {path} were changed on several nodes at once");
                let finding = Finding::warning(Kind::DirectoryConflicts, fact)
                    .cause("the last version of each is now on every node")
                    .evidence(format!(
                        "{node} has kept {} other versions in the last day",
                        directory.recent_conflicts
                    ))
                    .next("`basic-agent directories conflicts` lists, restores and discards them");
                add(finding, "conflicts");
            }
        }
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        type Metric = (&'static str, &'static str, fn(&DirectoryStatus) -> u64);
        const GAUGES: [Metric; 6] = [
            (
                "directory_files",
                "Files and links in a replicated directory.",
                |directory| directory.files,
            ),
            ("directory_bytes", "The size of those files.", |directory| {
                directory.bytes
            }),
            (
                "directory_followers",
                "Nodes that have caught up with the directory.",
                |directory| directory.followers.len() as u64,
            ),
            (
                "directory_conflicts",
                "Kept losers of conflicts.",
                |directory| directory.conflicts,
            ),
            (
                "directory_trash_bytes",
                "The size of the trash.",
                |directory| directory.trash_bytes,
            ),
            (
                "directory_problems",
                "Paths and nodes that are not replicated.",
                |directory| {
                    directory
                        .problems
                        .iter()
                        .map(|problem| problem.count as u64)
                        .sum()
                },
            ),
        ];
        const COUNTERS: [Metric; 2] = [
            (
                "directory_sent_bytes",
                "File content sent to other nodes.",
                |directory| directory.sent_bytes,
            ),
            (
                "directory_received_bytes",
                "File content received from other nodes.",
                |directory| directory.received_bytes,
            ),
        ];
        let status = self.status();
        let series = |value: fn(&DirectoryStatus) -> u64| {
            (status.iter())
                .map(move |directory| ([("directory", directory.name.as_str())], value(directory)))
        };
        for (name, help, value) in GAUGES {
            encoder.gauges(name, help, series(value))?;
        }
        for (name, help, value) in COUNTERS {
            encoder.counters(name, help, series(value))?;
        }
        Ok(())
    }
}
