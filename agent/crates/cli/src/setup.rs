//! Shared by `init` and `join`: writes a new node's configuration file and prepares its first start.
//!
//! The flags are those of `run`. The file gets the given values and derived ones: the listen address from the
//! advertised one, the secret file in the data directory, `require_majority`, and absolute paths. Environment variables are ignored, because they
//! belong to this shell rather than the node. The result is validated as by `run` before anything is written.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf, absolute};

use basic_membership::{IdentityError, NodeId};

use super::CliError;
use super::flags::FILE_DEFAULT;
use super::settings::sqlite_file;
use basic_agent_config::{
    Config, ConfigErrors, Environment, FlagValue, Loaded, SECRET_FILE_NAME, SET, Sources,
};
use basic_agent_control::keys::{KeyFileError, TokenError};
use basic_membership::replace::replace;

/// Name of the data directory where none is given.
pub(super) const DATA_DIR_DEFAULT: &str = "basic-agent-data";

/// The configuration of a node that is being set up.
pub(super) struct NewNode {
    /// The file.
    pub(super) file: PathBuf,
    /// The loaded settings.
    pub(super) loaded: Loaded,
}

/// Why a node was not set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// There is a configuration already.
    #[error("{} exists already; --force replaces it, and keeps the old one beside it", .path.display())]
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
        /// Its cluster.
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
        /// As it was given.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// No token was given.
    #[error(
        "no token was given: pass it as the argument, on standard input (`-`), or in BASIC_AGENT_JOIN_TOKEN; `basic-agent token` on a node of the cluster prints one"
    )]
    NoToken,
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
    Credentials(#[from] basic_agent_peer::CredentialsError),
    /// The cluster responded and rejected this node.
    #[error("the files were written, but the cluster rejects this node: {reason}")]
    Refused {
        /// The reason.
        reason: String,
    },
}

impl SetupError {
    /// The process's exit code.
    pub(super) fn code(&self) -> u8 {
        match self {
            Self::FileExists { .. }
            | Self::OtherCluster { .. }
            | Self::SecretElsewhere { .. }
            | Self::Path { .. }
            | Self::NoToken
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

/// The configuration file to write: as given, or the usual one in the working directory.
pub(super) fn file(given: Option<PathBuf>) -> Result<PathBuf, SetupError> {
    full(given.unwrap_or_else(|| FILE_DEFAULT.into()))
}

/// The configuration in a file that exists already, and nothing else.
pub(super) fn existing(file: &Path) -> Result<Loaded, ConfigErrors> {
    Config::load(&Sources {
        file: Some(file.to_owned()),
        environment: Environment::default(),
        flags: Vec::new(),
    })
}

impl NewNode {
    /// Plans a node from the given settings and those derived from them.
    pub(super) fn plan(file: PathBuf, given: Vec<FlagValue>) -> Result<Self, CliError> {
        Self::plan_from(file, None, given)
    }

    /// The same, on top of `base`, the text of a configuration file.
    pub(super) fn plan_from(
        file: PathBuf,
        base: Option<&str>,
        given: Vec<FlagValue>,
    ) -> Result<Self, CliError> {
        let base = base
            .map(temporary)
            .transpose()
            .map_err(|source| SetupError::Unwritable {
                path: std::env::temp_dir(),
                source,
            })?;
        let draft = Draft { given };
        let data_dir = draft.value("--data-dir").unwrap_or(DATA_DIR_DEFAULT);
        let data_dir = full(data_dir.into())?;
        let mut derived = vec![flag(SET, "database.require_majority=true")];
        let advertise: Option<SocketAddr> = draft
            .value("--advertise")
            .and_then(|text| text.parse().ok());
        if let Some(advertise) = advertise {
            derived.push(flag("--peer-listen", listen_for(advertise)));
        }
        derived.push(flag(
            "--secret-file",
            data_dir.join(SECRET_FILE_NAME).display(),
        ));
        let full_data_dir = flag(SET, format_args!("node.data_dir={}", data_dir.display()));
        // Later flags win. Given flags override derived ones, except that the data directory is
        // made absolute.
        let flags = derived
            .into_iter()
            .chain(draft.given)
            .chain([full_data_dir]);
        let mut sources = Sources {
            file: base.as_ref().map(|base| base.path().to_owned()),
            environment: Environment::default(),
            flags: flags.collect(),
        };
        let absolute = absolute_paths(&Config::load(&sources)?)?;
        sources.flags.extend(absolute);
        let loaded = Config::load(&sources)?;
        Ok(Self { file, loaded })
    }

    /// Atomically replaces the file (mode 0600, its directory 0700).
    pub(super) fn write(&self) -> Result<(), SetupError> {
        self.replace().map_err(|source| SetupError::Unwritable {
            path: self.file.clone(),
            source,
        })
    }

    fn replace(&self) -> io::Result<()> {
        let directory = self.file.parent().unwrap_or(Path::new("/"));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        if self.file.exists() {
            let mut before = self.file.clone().into_os_string();
            before.push(".old");
            fs::copy(&self.file, before)?;
        }
        replace(&self.file, self.loaded.to_file().as_bytes())
    }
}

/// The command that starts the node of a configuration file.
pub(super) fn run_command(file: &Path) -> String {
    format!("basic-agent run --config {}", quoted(file))
}

/// A path as one word for a shell.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let plain =
        |c: char| c.is_alphanumeric() || matches!(c, '/' | '.' | '_' | '-' | '+' | ':' | '@');
    if !text.is_empty() && text.chars().all(plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// A file that only this user can read.
fn temporary(text: &str) -> io::Result<tempfile::NamedTempFile> {
    let file = tempfile::Builder::new()
        .prefix("detected-settings")
        .tempfile()?;
    fs::write(file.path(), text).map(|()| file)
}

struct Draft {
    given: Vec<FlagValue>,
}

impl Draft {
    fn value(&self, name: &str) -> Option<&str> {
        let given = self.given.iter().rev().find(|given| given.flag == name);
        given.map(|given| given.value.as_str())
    }
}

/// Flags that replace the relative paths of the app's data, because the agent may run in another directory.
fn absolute_paths(loaded: &Loaded) -> Result<Vec<FlagValue>, SetupError> {
    let mut flags = Vec::new();
    if let Some(path) = sqlite_file(loaded).filter(|path| path.is_relative()) {
        flags.push(flag(
            "--database",
            format_args!("sqlite:{}", full(path)?.display()),
        ));
    }
    if let Some(server) = loaded.config.database.primary() {
        flags.push(flag(
            "--database-dir",
            full(server.data_dir.clone())?.display(),
        ));
    }
    let mut directories = Vec::new();
    for (name, path) in &loaded.application().directories {
        directories.push(format!("{name}={}", full(path.clone())?.display()));
    }
    if loaded
        .application()
        .directories
        .values()
        .any(|path| path.is_relative())
    {
        flags.push(flag("--directory", directories.join(",")));
    }
    Ok(flags)
}

/// Where to listen so that others reach `advertise`.
pub(super) fn listen_for(advertise: SocketAddr) -> SocketAddr {
    let every: IpAddr = match advertise {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    if advertise.ip().is_loopback() {
        advertise
    } else {
        SocketAddr::new(every, advertise.port())
    }
}

pub(super) fn flag(name: &str, value: impl std::fmt::Display) -> FlagValue {
    FlagValue {
        flag: name.to_owned(),
        value: value.to_string(),
    }
}

fn full(path: PathBuf) -> Result<PathBuf, SetupError> {
    absolute(&path).map_err(|source| SetupError::Path { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(flags: &[(&str, &str)]) -> Result<NewNode, CliError> {
        let flags = flags.iter().map(|(name, value)| flag(name, value));
        NewNode::plan("/x/basic-agent.toml".into(), flags.collect())
    }

    #[test]
    fn settings_are_derived_from_the_advertised_address() {
        let node = plan(&[("--advertise", "10.0.0.1:9400"), ("--data-dir", "/x/data")]);
        let config = node.map_err(|e| e.report()).unwrap().loaded.config;
        assert_eq!(config.peer.listen.to_string(), "0.0.0.0:9400");
        assert_eq!(config.app.advertise, None, "through this agent");
        assert_eq!(config.peer.secret_file, Some("/x/data/peer.secret".into()));
        let node = plan(&[("--advertise", "127.0.0.1:9410")])
            .map_err(|e| e.report())
            .unwrap();
        assert_eq!(node.loaded.config.peer.listen.to_string(), "127.0.0.1:9410");
        assert!(node.loaded.config.node.data_dir.is_absolute());
    }

    #[test]
    fn explicit_settings_override_derived_ones() {
        let flags = [
            ("--advertise", "10.0.0.1:9400"),
            ("--peer-listen", "10.0.0.1:9400"),
            ("--app-advertise", "10.0.0.9:80"),
            ("--secret-file", "/etc/s"),
        ];
        let config = plan(&flags).map_err(|e| e.report()).unwrap().loaded.config;
        assert_eq!(config.peer.listen.to_string(), "10.0.0.1:9400");
        assert_eq!(config.app.advertise.unwrap().to_string(), "10.0.0.9:80");
        assert_eq!(config.peer.secret_file, Some("/etc/s".into()));
    }

    #[test]
    fn setup_refuses_the_settings_that_run_would_refuse() {
        for flags in [
            ("--advertise", "0.0.0.0:9400"),
            ("--advertise", "hello"),
            ("--id", "a b"),
        ] {
            let error = plan(&[flags]).err().expect("it is refused");
            assert_eq!(error.code(), 2, "{flags:?}: {:?}", error.report());
        }
    }

    #[test]
    fn the_written_file_matches_the_plan() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("new/agent.toml");
        let flags = [
            ("--id", "n7"),
            ("--cluster", "c"),
            ("--label", "zone=a,rack=\"7\""),
        ];
        let flags = flags.map(|(name, value)| flag(name, value)).to_vec();
        let node = NewNode::plan(file.clone(), flags)
            .map_err(|e| e.report())
            .unwrap();
        node.write().unwrap();
        let read = existing(&file).unwrap();
        assert_eq!(read.config, node.loaded.config);
    }
}
