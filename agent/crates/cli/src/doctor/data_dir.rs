//! Checks that the data directory is writable, which node it belongs to, and which process has it open.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::os::resources::nearest_existing;
use basic_membership::{Identity, IdentityError, NodeId};
use basic_sync::storage::RedbStorage;
use rustix::fs::Access;

use super::holder::Holder;
use super::report::Check;
use super::{AtApi, Subject, blocking};
use basic_agent_config::Config;

const NAME: &str = "data directory";
const IDENTITY: &str = "node id";

/// Whether a process has the store open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Store {
    /// No process has it open, or it does not exist.
    Free,
    /// A process has it open; the holder, if it is visible from here.
    Open(Option<Holder>),
    /// The state cannot be determined.
    Unknown {
        /// The reason.
        reason: String,
    },
}

impl Store {
    pub(super) fn look(directory: &Path) -> Self {
        match RedbStorage::is_open_elsewhere(directory) {
            Ok(false) => Self::Free,
            Ok(true) => Self::Open(Holder::of_lock(&RedbStorage::file_in(directory))),
            Err(error) => Self::Unknown {
                reason: error.to_string(),
            },
        }
    }

    pub(super) fn holder(&self) -> Option<&Holder> {
        match self {
            Self::Open(holder) => holder.as_ref(),
            Self::Free | Self::Unknown { .. } => None,
        }
    }
}

/// The node id stored in the directory, if any.
pub(super) fn identity(directory: &Path) -> Result<Option<NodeId>, IdentityError> {
    let kept = Identity::persisted(directory)?;
    Ok(kept.map(|(id, _)| id))
}

/// The node's id: the configured one, or else the stored one.
pub(super) fn id(
    config: &Config,
    persisted: &Result<Option<NodeId>, IdentityError>,
) -> Option<String> {
    let kept = || Some(persisted.as_ref().ok()?.as_ref()?.to_string());
    let configured = config.node.id.as_ref().map(|id| id.as_str().to_owned());
    configured.or_else(kept)
}

/// The directory, the id in it, and who has its store open.
pub(super) async fn examine(
    subject: &Subject,
    persisted: &Result<Option<NodeId>, IdentityError>,
) -> Vec<Check> {
    let directory = subject.config.node.data_dir.clone();
    let access = blocking(move || Directory::look(&directory)).await;
    let mut checks = vec![evaluate_directory(&access, &subject.config.node.data_dir)];
    checks.extend(evaluate_identity(&subject.config, persisted));
    checks.extend(evaluate_store(subject));
    checks
}

/// The directory's state, determined without modifying it.
#[derive(Debug)]
enum Directory {
    /// It does not exist; this is where it would be made, and whether it can be.
    Missing {
        parent: PathBuf,
        writable: Result<(), io::Error>,
    },
    /// It exists.
    Present {
        is_directory: bool,
        mode: u32,
        writable: Result<(), io::Error>,
    },
}

impl Directory {
    fn look(path: &Path) -> Self {
        match fs::metadata(path) {
            Ok(metadata) => Self::Present {
                is_directory: metadata.is_dir(),
                mode: metadata.permissions().mode() & 0o7777,
                writable: writable(path),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let parent = nearest_existing(path).to_owned();
                let writable = writable(&parent);
                Self::Missing { parent, writable }
            }
            Err(error) => Self::Missing {
                parent: path.to_owned(),
                writable: Err(error),
            },
        }
    }
}

fn writable(directory: &Path) -> Result<(), io::Error> {
    let wanted = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    rustix::fs::access(directory, wanted).map_err(io::Error::from)
}

fn evaluate_directory(directory: &Directory, path: &Path) -> Check {
    let shown = path.display();
    match directory {
        Directory::Missing {
            writable: Ok(()), ..
        } => Check::ok(
            NAME,
            format!("{shown} does not exist yet; it is created on first start"),
        ),
        Directory::Missing {
            parent,
            writable: Err(error),
        } => Check::failure(
            NAME,
            format!("{shown} does not exist and cannot be created"),
            "create it and make it writable by the agent's user, or change [node] data_dir",
        )
        .seen(format!("{}: {error}", parent.display())),
        Directory::Present {
            is_directory: false,
            ..
        } => Check::failure(
            NAME,
            format!("{shown} is not a directory"),
            "change [node] data_dir",
        ),
        Directory::Present {
            writable: Err(error),
            mode,
            ..
        } => Check::failure(
            NAME,
            format!("{shown} cannot be written"),
            format!("chown it to the user that runs the agent and `chmod 700 {shown}`, or change [node] data_dir"),
        )
        .seen(format!("{error}; mode {mode:04o}")),
        Directory::Present { mode, .. } if mode & 0o022 != 0 => Check::warning(
            NAME,
            format!("{shown} is writable by users other than its owner"),
            format!("chmod 700 {shown}"),
        )
        .seen(format!("mode {mode:04o}")),
        Directory::Present { mode, .. } => {
            Check::ok(NAME, format!("{shown} is writable")).seen(format!("mode {mode:04o}"))
        }
    }
}

fn evaluate_identity(
    config: &Config,
    persisted: &Result<Option<NodeId>, IdentityError>,
) -> Option<Check> {
    let configured = config.node.id.as_ref().map(|id| id.as_str());
    Some(match (persisted, configured) {
        (Err(error), _) => Check::failure(
            IDENTITY,
            error.to_string(),
            "restore the file from a backup, or start with a new data directory",
        )
        .seen_if(std::error::Error::source(error).map(ToString::to_string)),
        (Ok(Some(kept)), Some(configured)) if kept.as_str() != configured => Check::failure(
            IDENTITY,
            format!(
                "the data directory belongs to node {kept}, but [node] id is {configured}: each agent needs its own"
            ),
            "set [node] data_dir to this node's own directory, or unset [node] id",
        ),
        (Ok(Some(kept)), _) => Check::ok(IDENTITY, format!("{kept}, stored in the data directory")),
        (Ok(None), Some(configured)) => Check::ok(IDENTITY, format!("{configured}, as configured")),
        (Ok(None), None) => Check::ok(IDENTITY, "none yet: one is generated on first start"),
    })
}

fn evaluate_store(subject: &Subject) -> Option<Check> {
    const STORE: &str = "store";
    let own = subject.own_agent();
    Some(match (&subject.store, own) {
        (Store::Free, None) => return None,
        (Store::Free, Some(running)) => Check::failure(
            STORE,
            format!(
                "agent {} runs on this agent's API address, with a data directory other than [node] data_dir",
                running.status.own_id
            ),
            "use the configuration that the running agent was started with",
        ),
        (Store::Open(_), Some(_)) => Check::ok(STORE, "open in this agent, as expected"),
        (Store::Open(_), None) if matches!(subject.at_api, AtApi::Denied) => {
            Check::unknown(STORE, "open, probably in the agent that requires a token")
        }
        (Store::Open(holder), None) => {
            let by = holder
                .as_ref()
                .map_or_else(|| "another process".to_owned(), ToString::to_string);
            let silent = matches!(subject.at_api, AtApi::Silent { .. });
            let cause = if silent {
                "; perhaps it is this agent, which is not responding"
            } else {
                ""
            };
            Check::failure(
                STORE,
                format!("the store in the data directory is open in {by}{cause}"),
                "two agents cannot share a data directory: stop the other one, or give this one its own [node] data_dir",
            )
        }
        (Store::Unknown { reason }, _) => Check::unknown(
            STORE,
            format!("cannot determine whether another process has the store open: {reason}"),
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn a_missing_data_directory_is_checked_at_its_nearest_ancestor() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b/c");
        assert_eq!(nearest_existing(&path), parent.path());
        let check = evaluate_directory(&Directory::look(&path), &path);
        assert_eq!(check.verdict, Verdict::Ok, "{check:?}");
        assert!(!parent.path().join("a").exists(), "nothing was made");
        assert_eq!(
            nearest_existing(Path::new("surely-not-there")),
            Path::new(".")
        );
    }

    #[test]
    fn a_world_writable_data_directory_or_a_file_is_reported() {
        let parent = tempfile::tempdir().unwrap();
        let open = parent.path().join("open");
        fs::create_dir(&open).unwrap();
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).unwrap();
        let check = evaluate_directory(&Directory::look(&open), &open);
        assert_eq!(check.verdict, Verdict::Warning, "{check:?}");
        assert_eq!(check.evidence, ["mode 0777"]);

        let file = parent.path().join("file");
        fs::write(&file, "").unwrap();
        for path in [&file, &file.join("below")] {
            let check = evaluate_directory(&Directory::look(path), path);
            assert_eq!(check.verdict, Verdict::Failure, "{check:?}");
        }
    }

    #[test]
    fn a_directory_that_cannot_be_written_is_a_failure() {
        let denied = Directory::Present {
            is_directory: true,
            mode: 0o500,
            writable: Err(io::ErrorKind::PermissionDenied.into()),
        };
        let check = evaluate_directory(&denied, Path::new("data"));
        assert_eq!(check.verdict, Verdict::Failure);
        assert!(check.evidence[0].ends_with("mode 0500"), "{check:?}");
    }
}
