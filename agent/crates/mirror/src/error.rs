//! What can fail. Each message includes its cause, because it travels to other nodes as text.

use std::io;
use std::path::{Path, PathBuf};

use basic_os::program::{Failure, Program};
use bytesize::ByteSize;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use {path}: {1}", path = .0.display())]
    File(PathBuf, io::Error),
    #[error("`{0}` has failed: {1}")]
    Program(String, Failure),
    #[error(transparent)]
    Edit(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Caddy(#[from] basic_agent_site::caddy_check::CheckError),
    #[error("the call to {0} has failed: {1}")]
    Peer(String, io::Error),
    #[error("the work was cut short: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
    #[error(
        "the kernel does not report changed files: {0}. Raise fs.inotify.max_user_watches and max_user_instances"
    )]
    Unwatched(io::Error),
    #[error("the disk of {} would become too full; free up space there, or add large directories to [app] dismiss", .0.display())]
    NoSpace(PathBuf),
    #[error(
        "the server's files need {needed} on this host, and its disk can spare {spare}. The largest directories are {largest}. Enlarge the disk, or add what no other host needs to [app] dismiss"
    )]
    TooLarge {
        needed: ByteSize,
        spare: ByteSize,
        largest: String,
    },
    #[error(
        "apt cannot provide these packages: {}{}. Install them on this host yourself, or add \"package:NAME\" to [app] dismiss",
        .names.join(", "),
        .outdated_lists.as_ref().map_or_else(String::new, |error| format!(". Before that, {error}"))
    )]
    NoPackages {
        names: Vec<String>,
        /// Why the package lists could not be updated.
        outdated_lists: Option<Box<Self>>,
    },
    #[error(
        "the writer's packages do not fit this host's: {0}. Resolve that with apt on this host, or add \"package:NAME\" to [app] dismiss"
    )]
    PackagesConflict(String),
    #[error("cannot use the Compose project or its engine: {0}")]
    Engine(io::Error),
    #[error("the image {0} has changed while it was copied, or the engine has not loaded it")]
    ImageDiffers(String),
    #[error("the app has not come back with the new files: {0}")]
    Restart(String),
    #[error("the app on {0} fails with that snapshot, so this host keeps its files")]
    Halted(String),
    #[error("the stored copy {0} is corrupt")]
    Corrupt(String),
    #[error("the snapshot has {}, which the mirror must not change", .0.display())]
    Forbidden(PathBuf),
    #[error("{} is a directory on the writer, and a link or a file on this host", .0.display())]
    NotDirectory(PathBuf),
    #[error("{} is not in the snapshot, and its directory would get another owner or wider access; remove it, or change that directory by hand", .0.display())]
    WouldExpose(PathBuf),
    #[error("this host lacks the owners of some files: {}. Create them here, or give those files other owners on the writer", .0.join(", "))]
    NoAccounts(Vec<String>),
    #[error("the snapshot changes a link so that {} would no longer lead to this host's data; give the hosts the same links", .0.display())]
    WouldDetach(PathBuf),
    #[error("the snapshots have changed since the comparison; repeat the command")]
    ProposalOutdated,
    #[error("the deployments cannot be read: {0}")]
    Deployments(io::Error),
    #[error("a deployment or a restart is in progress")]
    Deploying,
    #[error("dpkg is changing the writer's packages")]
    Installing,
    #[error("the site does not work now")]
    SiteFails,
    #[error("the writer has moved meanwhile; repeat the command")]
    WriterMoved,
    #[error(
        "that snapshot is from before the last deployment; use `basic-agent deploy --rollback`"
    )]
    BeforeDeployment,
    #[error("the mirror is off; `sudo basic-agent configure --mirror` on the writer turns it on")]
    Off,
    #[error("no node with the mirror runs the app now; see `basic-agent status`")]
    NoWriter,
    #[error(
        "this host has no whole snapshot; run `sudo basic-agent mirror` on the host whose files are right"
    )]
    NoSnapshot,
    #[error("there is no such snapshot; `basic-agent mirror --list` shows those that are kept")]
    UnknownSnapshot,
    #[error("{node} lacks the writer's last snapshot: {cause}")]
    Behind { node: String, cause: String },
    #[error("{process}, which cron or a timer has started, still runs, and would lose its further commits to {}", database.display())]
    CommandWrites { process: String, database: PathBuf },
    #[error("no standby has caught up with {} yet, which the app has begun to write to", .0.display())]
    Adopting(PathBuf),
    /// One of the above, from the helper's process.
    #[error("{0}")]
    Helper(String),
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) fn about<E: Into<io::Error>>(path: impl AsRef<Path>) -> impl FnOnce(E) -> Error {
    move |error| Error::File(path.as_ref().to_owned(), error.into())
}

/// Returns the program's output. It blocks.
pub(crate) fn run(program: &Program) -> Result<String> {
    program
        .run()
        .map_err(|failure| Error::Program(program.name(), failure))
}
