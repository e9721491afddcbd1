//! The errors of a set-up.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use basic_agent_cluster::keys::{KeyFileError, TokenError};
use basic_agent_cluster::settings::ownership;
use basic_agent_config::{ConfigErrors, SecretError};
use basic_membership::{IdentityError, NodeId};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a step of a set-up failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{what}. Nothing was changed\n  next: {next}")]
    Refused { what: String, next: String },
    #[error("{} things are in the way. Nothing was changed{}", .0.len(), list(.0))]
    Refusals(Vec<Refusal>),
    #[error("{0}")]
    Failed(String),
    #[error("cannot use {}", .0.display())]
    File(PathBuf, #[source] io::Error),
    #[error(transparent)]
    Node(#[from] SetupError),
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Backup(#[from] basic_agent_backup::Error),
    #[error("the asynchronous runtime cannot be started")]
    Runtime(#[source] io::Error),
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

/// An obstacle to a set-up, with what the operator can do about it.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    pub(crate) what: String,
    pub(crate) next: String,
}

impl Refusal {
    pub(crate) fn new(what: impl Into<String>, next: impl Into<String>) -> Self {
        let refusal = Self {
            what: what.into(),
            next: next.into(),
        };
        tracing::debug!(refusal.what, "refused");
        refusal
    }
}

impl Error {
    pub(crate) fn from_refusals(refusals: Vec<Refusal>) -> Self {
        match <[Refusal; 1]>::try_from(refusals) {
            Ok([Refusal { what, next }]) => Self::Refused { what, next },
            Err(refusals) => Self::Refusals(refusals),
        }
    }

    /// Its message, and those of its sources.
    pub(crate) fn with_causes(&self) -> String {
        basic_os::causes::with_causes(self)
    }
}

impl From<basic_agent_site::error::Error> for Error {
    fn from(error: basic_agent_site::error::Error) -> Self {
        use basic_agent_site::error::Error as Inspection;
        let next = match error {
            Inspection::ServerWithoutUnit(_) => "stop it, and start it with systemctl",
            Inspection::ServerWithoutFile(_) => {
                "start it with a main file in its usual format, such as a Caddyfile"
            }
        };
        refuse(error.to_string(), next)
    }
}

impl From<ownership::Error> for Error {
    fn from(error: ownership::Error) -> Self {
        match error {
            ownership::Error::File(path, source) => Self::File(path, source),
            ownership::Error::NoSuchOwner { .. } => refuse(
                error.to_string(),
                "create that account, as on the other hosts",
            ),
        }
    }
}

fn list(refusals: &[Refusal]) -> String {
    let item = |Refusal { what, next }: &Refusal| match next.as_str() {
        "" => format!("\n- {what}"),
        next => format!("\n- {what}\n  next: {next}"),
    };
    refusals.iter().map(item).collect()
}

/// The errors of checks that do not depend on each other, so that the operator sees all of them at once.
#[derive(Debug, Default)]
pub(crate) struct Obstacles(Vec<Error>);

impl Obstacles {
    /// `None` if the check has failed.
    pub(crate) fn note<T>(&mut self, outcome: Result<T>) -> Option<T> {
        outcome.map_err(|error| self.0.push(error)).ok()
    }

    pub(crate) fn extend(&mut self, refusals: Vec<Refusal>) {
        self.0.extend(
            refusals
                .into_iter()
                .map(|it| Error::from_refusals(vec![it])),
        );
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if there are any. A single one keeps its exit code.
    pub(crate) fn check(self) -> Result<()> {
        let errors = match <[Error; 1]>::try_from(self.0) {
            Ok([error]) => return Err(error),
            Err(errors) if errors.is_empty() => return Ok(()),
            Err(errors) => errors,
        };
        let refusals = errors.into_iter().flat_map(|error| match error {
            Error::Refused { what, next } => vec![Refusal { what, next }],
            Error::Refusals(refusals) => refusals,
            // Such a message has its own advice.
            other => vec![Refusal::new(other.with_causes(), "")],
        });
        Err(Error::Refusals(refusals.collect()))
    }
}

/// Why a node was not set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// There is a configuration already.
    #[error("{} exists already; --force replaces it, and keeps the old one beside it. If this host runs as a node or a witness, take it out with `sudo basic-agent uninstall` instead, and repeat the command", .path.display())]
    FileExists {
        /// The file.
        path: PathBuf,
    },
    /// The configuration that is there is of another cluster.
    #[error(
        "{} belongs to cluster {found:?} and the token to {expected:?}; choose another file with --config and another directory with --data-dir, or replace it with --force", .path.display()
    )]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The file's cluster.
        found: String,
        /// The token's cluster.
        expected: String,
    },
    /// The existing configuration has another secret, from a source that this command must not
    /// overwrite.
    #[error(
        "the peer secret from {place} differs from the token's; remove that setting so that this node stores its secret in its data directory, and join again"
    )]
    SecretElsewhere {
        /// Where it comes from.
        place: String,
    },
    /// A file cannot be written.
    #[error("{} cannot be written; check free space and permissions", .path.display())]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// The working directory is gone, or a path is empty.
    #[error("{} is not a usable path", .path.display())]
    Path {
        /// The path as it was given.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// No token was given.
    #[error(
        "no token was given: pass it on standard input (`-`), or in BASIC_AGENT_JOIN_TOKEN; `basic-agent token` on a node of the cluster prints one"
    )]
    NoToken,
    /// The token was given as an argument.
    #[error(
        "a token is not accepted as an argument, which every account can read in the process list. Nothing was changed\n  next: write `-` in its place, and paste it or give it on standard input. If this host has accounts that you do not trust, also end that token: `basic-agent keys rotate`, and then `basic-agent keys retire` for the old key"
    )]
    TokenAsArgument,
    /// Nothing says whether the app has a database.
    #[error(
        "it is unknown whether the app has a database, and each node would serve its own data. Nothing was changed\n  next: give --detect to find it, --database URL to name it, or --database none if the app has none or all nodes already share one"
    )]
    NoDatabaseChoice,
    /// The token cannot be read from standard input.
    #[error("the token cannot be read from standard input")]
    Input(#[source] io::Error),
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// There is no secret that a token could hold.
    #[error(
        "no secret was found; give the --config or --data-dir of the node. A new one gets its secret from `basic-agent init`, or from its first `basic-agent run`"
    )]
    NoSecret,
    /// The node's identity cannot be loaded or saved.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The node's id or the cluster's name is invalid.
    #[error(transparent)]
    Name(#[from] basic_membership::NameError),
    /// The node's key file is unusable.
    #[error(transparent)]
    Keys(#[from] KeyFileError),
    /// Another node has the id.
    #[error(
        "a node with the id {id} is running at {at}, and nodes with a duplicate id refuse writes; nothing was changed. Choose another id (--id), or remove that node first: `basic-agent leave` there, or `basic-agent remove {id}` on another node. --force joins anyway"
    )]
    IdTaken {
        /// The id.
        id: NodeId,
        /// The address of the node that has it.
        at: SocketAddr,
    },
    /// The credentials for contacting the cluster cannot be created.
    #[error(transparent)]
    Credentials(#[from] basic_peer::CredentialsError),
    /// The cluster responded and rejected this node.
    #[error("the files were written, but the cluster rejects this node: {reason}")]
    Refused {
        /// The reason.
        reason: String,
    },
}

impl SetupError {
    /// The process's exit code.
    pub fn code(&self) -> u8 {
        match self {
            Self::FileExists { .. }
            | Self::OtherCluster { .. }
            | Self::SecretElsewhere { .. }
            | Self::Path { .. }
            | Self::NoToken
            | Self::TokenAsArgument
            | Self::NoDatabaseChoice
            | Self::IdTaken { .. }
            | Self::Token(_)
            | Self::Name(_) => 2,
            Self::Unwritable { .. }
            | Self::Input(_)
            | Self::NoSecret
            | Self::Identity(_)
            | Self::Keys(_)
            | Self::Credentials(_)
            | Self::Refused { .. } => 1,
        }
    }
}

pub(crate) fn refuse(what: impl Into<String>, next: impl Into<String>) -> Error {
    Error::from_refusals(vec![Refusal::new(what, next)])
}

pub(crate) fn about(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::File(path.to_owned(), error)
}
