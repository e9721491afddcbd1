//! The messages between the agent and its watcher: lines of JSON on a Unix socket. Both run the same binary.
//!
//! Before its first line, the watcher sends one byte with its [`Signals`](super::barrier::Signals).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use basic_directories::ProgramChange;
use serde::{Deserialize, Serialize};

/// Apps write a temporary file and then rename it, which not every file system reports. So the watcher keeps a file open for this long, and
/// then reports the name that it has by then.
pub(super) const HOLD: Duration = Duration::from_secs(5);

/// Whose writes the watcher reports. The agent sends it at the start, and whenever it changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// The services of the app.
    pub(crate) units: BTreeSet<String>,
    /// cron, and the services of the team's timers. Their processes count if they run as one of `users`.
    pub(crate) schedulers: BTreeSet<String>,
    /// Processes of the app without a unit of their own. Their descendants count too.
    pub(crate) processes: BTreeSet<u32>,
    /// The app's accounts, without root. They tell whose a file is if its writer has already exited.
    pub(crate) users: BTreeSet<u32>,
    /// Whether a program of the app runs as root.
    pub(crate) has_root: bool,
    /// The agent's own unit, which also has the app's jobs and the commands that the agent launches.
    pub(crate) agent_unit: String,
    /// The accounts of the database server and of Redis, which run in that unit too.
    pub(crate) server_users: BTreeSet<u32>,
    /// The cluster adopts what the app writes, so no sampling may hide a write that could be data.
    pub(crate) adopts: bool,
    /// It does, or will after the mirror's first snapshot.
    pub(crate) will_adopt: bool,
    /// Only a deployment's writes are of interest in these directories, except in `uncovered`.
    pub(crate) covered: Vec<PathBuf>,
    pub(crate) uncovered: Vec<PathBuf>,
}

impl Scope {
    #[cfg(target_os = "linux")]
    pub(super) fn covers(&self, path: &std::path::Path) -> bool {
        let is_in = |trees: &[PathBuf]| trees.iter().any(|tree| path.starts_with(tree));
        is_in(&self.covered) && !is_in(&self.uncovered)
    }
}

/// What the agent writes to the line, for the responses that wait.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Flush {
    /// When the oldest of their requests has begun.
    pub(super) since: SystemTime,
    pub(super) lists_programs: bool,
}

/// The paths that anything but the commands of people and schedules has added, renamed or removed in a replicated directory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Heard {
    /// Changes up to this time may be missing.
    pub(super) since: SystemTime,
    /// In order, each with a time that is not before it.
    pub(super) changes: VecDeque<(ProgramChange, SystemTime)>,
}

impl Heard {
    pub(super) fn changes_since(&self, since: SystemTime) -> Option<Vec<ProgramChange>> {
        let later = self.changes.iter().filter(|(_, time)| *time >= since);
        (self.since < since).then(|| later.map(|(change, _)| change.clone()).collect())
    }
}

/// What the watcher sends.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// It is watching, except for these file systems, each with the cause.
    Watching {
        refused: Vec<String>,
    },
    Write(Write),
    /// With the time of the change, if only the path's owner points to the app.
    Unlisted(Unlisted, Option<SystemTime>),
    /// It has reported the writes that came before the agent's request for a flush.
    Flushed {
        /// By replicated directory, if [`Flush::lists_programs`] was set.
        programs: Option<BTreeMap<PathBuf, Heard>>,
    },
    /// The app may have stored a file whose name or whose writer is not known, and only a scan can tell.
    Unclear(Doubt),
    /// This host does not tell it who writes, as in most containers.
    Unsupported(String),
    /// It watches all the same, and reports the changes during requests that may be the app's.
    Guessing,
    /// It is about to exit.
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) file: PathBuf,
    /// The unit or the program, in words.
    pub(super) by: String,
    pub(super) is_deployment: bool,
    /// The process had exited before the watcher could identify it, so only the file's owner points to the app.
    pub(super) is_guessed: bool,
    /// When the file was closed, which may be [`HOLD`] ago.
    pub(super) time: SystemTime,
    /// The inode's change time when the watcher read the event. Unlike `time`, it does not depend on how far the watcher
    /// is behind. Unlike the time of modification, no archive restores it.
    pub(super) changed: SystemTime,
}

/// A change of the app's that leaves no new file behind: it has removed an older path, or has moved a directory there.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Unlisted {
    pub(crate) path: PathBuf,
    pub(crate) is_directory: bool,
}

pub(super) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line)
}

/// Whose files a scan must look for. Root owns so many that it is scanned for only if nothing else tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Doubt {
    /// Those of the app's own accounts.
    Accounts,
    /// Root's too, if a part of the app runs as root.
    Any,
}
