//! What a node reports about its directories.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::adopted::Adoption;
use crate::entry::{display, now};
use crate::peers::Link;
use crate::tree::Tree;
use crate::{Directories, DirectoryCheck, KeptFile};

/// Paths that are listed for each kind of problem.
const EXAMPLES_MAX: usize = 10;
/// In nanoseconds.
const DAY: u64 = 24 * 3600 * 1_000_000_000;

/// The result of a command on every node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DirectoryReport {
    /// In the order of their ids.
    pub nodes: Vec<NodeReport>,
    /// After a verification: whether all nodes were read, and have the same files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equal: Option<bool>,
}

/// One node's result. A command fills in only its own field.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = DirectoryNode)]
pub struct NodeReport {
    /// The node's id.
    pub node: String,
    /// Why the command failed there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Its directories.
    pub directories: Vec<DirectoryStatus>,
    /// The results of reading them.
    pub checks: Vec<DirectoryCheck>,
    /// Its kept versions, newest first.
    pub versions: Vec<KeptFile>,
    /// How many of those were restored or discarded.
    pub changed: u64,
}

/// One replicated directory on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DirectoryStatus {
    /// The name by which the nodes match it.
    pub name: String,
    /// Its path on this node.
    pub path: String,
    /// `scanning`, `refilling` or `current`.
    pub state: String,
    /// Files and symbolic links.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The nodes that have caught up with this one, and for which its responses wait.
    pub followers: Vec<String>,
    /// Kept losers of conflicts.
    pub conflicts: u64,
    /// The conflicts of the last 24 hours.
    pub recent_conflicts: u64,
    /// Versions in the trash.
    pub trash_files: u64,
    /// Their size.
    pub trash_bytes: u64,
    /// File content sent since the agent started.
    pub sent_bytes: u64,
    /// File content received since the agent started.
    pub received_bytes: u64,
    /// What is not replicated, and why.
    pub problems: Vec<DirectoryProblem>,
}

/// The paths of a directory that have one kind of problem.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryProblem {
    /// What is wrong.
    pub kind: ProblemKind,
    /// How many paths or nodes are affected, counted up to 1,000.
    pub count: usize,
    /// Some of them, each as `PATH: CAUSE` or `NODE: CAUSE`.
    pub examples: Vec<String>,
}

/// Why something is not replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = DirectoryProblemKind)]
pub enum ProblemKind {
    /// The directory cannot be scanned.
    Unavailable,
    /// The index cannot be saved.
    Index,
    /// There is no space for a peer's file.
    Full,
    /// A peer's change cannot be applied.
    Unwritable,
    /// A path cannot be read.
    Unreadable,
    /// A directory has no inotify watch.
    Unwatched,
    /// A path is a socket, a FIFO or a device.
    Special,
    /// A file is a SQLite database.
    Database,
    /// A serving node does not replicate the directory.
    Peer,
    /// The node has not caught up, and has lost the node that it was copying from.
    Incomplete,
    /// Nearly all files were deleted at once in the last hour, and that was replicated.
    Emptied = 11,
    /// In the last hour, files that had vanished while the agent was stopped were taken for lost, and fetched again.
    Refilled = 12,
    // It keeps its released number, and serde needs it at the end.
    /// A kind that only a newer agent knows.
    #[serde(other)]
    Unknown = 10,
}

impl ProblemKind {
    /// What is wrong, as a clause.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Unavailable => "the directory cannot be scanned",
            Self::Index => "the index cannot be saved",
            Self::Full => "there is no space for other nodes' files",
            Self::Unwritable => "other nodes' changes cannot be applied",
            Self::Unreadable => "unreadable paths are not replicated",
            Self::Unwatched => {
                "changes are found only by scans, which delay the responses to writes"
            }
            Self::Special => "special files are not replicated",
            Self::Database => "SQLite databases are not replicated",
            Self::Peer => "files are not replicated to every node",
            Self::Incomplete => "files are missing, so the app does not serve",
            Self::Emptied => "nearly all files were deleted, on every node",
            Self::Refilled => "missing files were taken for lost, and are fetched again",
            Self::Unknown => "there is an unknown problem",
        }
    }

    /// What the operator can do.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Index | Self::Full => "free up space; the agent retries automatically",
            Self::Unavailable | Self::Unwritable => {
                "give the agent's user access, or add the path to [app] ignore; the agent retries automatically. If the file system is read-only only for the service, its ReadWritePaths= lacks the directory, and `sudo basic-agent configure --copy app.directories` adds it"
            }
            Self::Unreadable | Self::Unknown => {
                "give the agent's user access, or add the path to [app] ignore; the agent retries automatically"
            }
            Self::Unwatched => "raise fs.inotify.max_user_watches with sysctl",
            Self::Special => "add the path to [app] ignore",
            Self::Database => {
                "add the path to [app] ignore, or set [app] run_on = \"writer\"; that replicates it unless [database] is per-node or a primary server"
            }
            Self::Incomplete => {
                "bring that node back, or restart this agent to go on with the files that it has"
            }
            Self::Emptied => {
                "if that was not intended, run the command shown; with --discard instead of --restore it dismisses this warning"
            }
            Self::Refilled => {
                "if they were deleted on purpose, delete them again through the app; this warning ends after an hour"
            }
            Self::Peer => "give every node the same [app] directories, and check the peer port",
        }
    }
}

impl Directories {
    /// The state of this node's directories.
    pub fn status(&self) -> Vec<DirectoryStatus> {
        self.trees()
            .iter()
            .map(|tree| self.status_of(tree))
            .collect()
    }

    fn status_of(&self, tree: &Tree) -> DirectoryStatus {
        let (files, bytes) = *tree.totals.borrow();
        let (trash_files, trash_bytes) = tree.trash.totals();
        let state = match (tree.is_scanned(), *tree.is_refilling.borrow()) {
            (_, true) => "refilling",
            (false, _) => "scanning",
            (true, false) => "current",
        };
        let followers = {
            let progress = tree.progress.borrow();
            let current = progress.followers.iter().filter(|(_, it)| it.is_expected());
            current.map(|(node, _)| node.clone()).collect()
        };
        let adopted = tree.adoption.as_ref().map(|adoption| adoption.path.path());
        let path = adopted.unwrap_or_else(|| tree.root.path.clone());
        DirectoryStatus {
            name: tree.name.clone(),
            path: path.display().to_string(),
            state: state.to_owned(),
            files,
            bytes,
            followers,
            conflicts: tree.conflicts.totals().0,
            recent_conflicts: tree.conflicts.count_since(now().saturating_sub(DAY)),
            trash_files,
            trash_bytes,
            sent_bytes: tree.sent_bytes.load(Relaxed),
            received_bytes: tree.received_bytes.load(Relaxed),
            problems: self.problems_of(tree),
        }
    }

    fn problems_of(&self, tree: &Tree) -> Vec<DirectoryProblem> {
        let line = |key: &[u8], cause: &str| {
            format!("{}/{}: {cause}", tree.root.path.display(), display(key))
        };
        let mut found: Vec<(ProblemKind, Vec<String>)> = Vec::new();
        for (kind, paths) in tree.problems.lock().iter() {
            found.push((
                *kind,
                paths.iter().map(|(key, it)| line(key, &it.cause)).collect(),
            ));
        }
        let databases = tree.databases.found().into_iter().filter_map(|key| {
            if self.0.config.warns_of_databases {
                return Some(line(&key, "a copy of the file would be corrupt"));
            }
            (str::from_utf8(&key).is_err()).then(|| line(&key, "its path is not UTF-8"))
        });
        found.push((ProblemKind::Database, databases.collect()));
        let (members, links) = (
            self.0.members.borrow().clone(),
            self.0.links.borrow().clone(),
        );
        let serving = members.iter().filter(|(_, it)| it.is_live && it.is_serving);
        let peers = serving.filter_map(|(node, _)| match links.get(node)? {
            _ if tree.progress.borrow().lacking.contains(node) => {
                Some(format!("{node}: it has no directory named {}", tree.name))
            }
            Link::Down(cause) => Some(format!("{node}: {cause}")),
            Link::Up(_) | Link::Unsupported => None,
        });
        let mut peers = Vec::from_iter(peers);
        if peers.is_empty() && tree.addition.is_waiting() {
            let cause = "it waits for the files of the node that was the writer when it was added";
            peers.push(line(b"", cause));
        }
        if !tree.adoption.as_ref().is_some_and(Adoption::is_recent) {
            found.push((ProblemKind::Peer, peers));
        }
        let found = found.into_iter().filter(|(_, lines)| !lines.is_empty());
        let problems = found.map(|(kind, lines)| DirectoryProblem {
            kind,
            count: lines.len(),
            examples: lines.into_iter().take(EXAMPLES_MAX).collect(),
        });
        problems.collect()
    }
}
