//! Loads and validates the cluster's shared secret.
//!
//! Only this module reads the secret. No flag or key holds it directly, so it appears neither in process listings
//! nor in `config show`. [`PeerSecret`] keeps it out of logs.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::DirBuilder;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use basic_os::atomic;
use basic_os::paths;
use tempfile::NamedTempFile;

/// The name of the key ring in the data directory.
pub const KEYS_FILE_NAME: &str = "keys.json";

use super::environment::{self, Environment};
use super::settings::Config;

/// Minimum length in characters. That many hexadecimal digits hold 128 bits.
const CHARS_MIN: usize = 32;
/// Maximum size of a secret file, in bytes.
const FILE_MAX: u64 = 4096;
/// The number of random bytes in a generated secret.
const RANDOM_BYTES: usize = 32;
/// The name of the generated secret's file in the data directory.
pub const SECRET_FILE_NAME: &str = "peer.secret";

/// The secret that all agents of a cluster share: 32 characters or more. Its `Debug` shows nothing of it.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerSecret(String);

/// Where the peer secret comes from: `BASIC_AGENT_PEER_SECRET`, else `[peer] secret_file`, else
/// `peer.secret` in the data directory. A missing `peer.secret` is generated, unless there are
/// seeds: a new secret would keep the node from joining them.
#[derive(Debug, Clone)]
pub struct PeerSecretSource(Source);

#[derive(Clone)]
enum Source {
    Environment {
        value: OsString,
        /// The file that would apply without the variable.
        file: PathBuf,
    },
    File(PathBuf),
    DataDir {
        path: PathBuf,
        /// There are agents to join, which have a secret already.
        has_seeds: bool,
    },
}

/// Why the peer secret cannot be loaded. Nothing has been changed.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Too easy to guess.
    #[error(
        "the peer secret in {place} has {chars} characters; it needs {CHARS_MIN} or more (`openssl rand -hex 32` generates one)"
    )]
    TooShort {
        /// Variable or file.
        place: String,
        /// Its length, without surrounding white space.
        chars: usize,
    },
    /// Too large for a secret.
    #[error(
        "{place} holds more than {FILE_MAX} bytes, the limit for a secret; specify another file"
    )]
    TooLong {
        /// Variable or file.
        place: String,
    },
    /// Not text.
    #[error(
        "the peer secret in {place} is not UTF-8 (`openssl rand -hex 32` generates a valid one)"
    )]
    NotUnicode {
        /// Variable or file.
        place: String,
    },
    /// The file that was named does not exist.
    #[error(
        "the peer secret file {} does not exist; to get an existing cluster's secret, run `basic-agent token` on one of its nodes and `basic-agent join` here. For a first node, generate one: `(umask 077; openssl rand -hex 32 > {0})`", .path.display()
    )]
    FileMissing {
        /// The file.
        path: PathBuf,
    },
    /// Seeds are configured, but this node has no secret to share with them.
    #[error(
        "[peer] seeds names other agents, whose secret this node does not have: there is no {}. Run `basic-agent token` on one of them and `basic-agent join` with it here, or give every node the same secret with BASIC_AGENT_PEER_SECRET or [peer] secret_file", .path.display()
    )]
    NotShared {
        /// Where this node's own secret would be.
        path: PathBuf,
    },
    /// The generated secret's file is missing, although the node has cluster keys. A new secret
    /// would cut it off from the cluster.
    #[error(
        "the peer secret file {} is missing, but this node already has cluster keys; restore the file, or run `basic-agent join` with a token from `basic-agent token` on another node", .path.display()
    )]
    FileLost {
        /// The file.
        path: PathBuf,
    },
    /// Everyone on the host can read the file.
    #[error(
        "the peer secret file {} is world-readable (mode {mode:04o}); run `chmod 600 {0}`, and make a new secret if others may have seen it. For a Kubernetes Secret volume, set `defaultMode: 0440` and the pod's `fsGroup` instead", .path.display()
    )]
    FileExposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file cannot be read.
    #[error("the peer secret file {} cannot be read", .path.display())]
    FileUnreadable {
        /// The file.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// The file cannot be written.
    #[error(
        "the peer secret cannot be stored in {}; make the directory writable, or change [node] data_dir", .path.display()
    )]
    FileUnwritable {
        /// The file.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// The system's random source failed.
    #[error("cannot generate random bytes for a new peer secret")]
    Random(#[source] getrandom::Error),
}

impl PeerSecret {
    /// The secret itself, to derive keys from and for nothing else.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Parses a secret, trimming white space such as a file's final line break. `place` names its
    /// source for errors.
    ///
    /// # Errors
    /// [`SecretError::TooShort`].
    pub fn parse(text: &str, place: &str) -> Result<Self, SecretError> {
        let text = text.trim();
        let chars = text.chars().count();
        if chars < CHARS_MIN {
            return Err(SecretError::TooShort {
                place: place.to_owned(),
                chars,
            });
        }
        Ok(Self(text.to_owned()))
    }

    /// Generates a random secret.
    ///
    /// # Errors
    /// [`SecretError::Random`].
    pub fn random() -> Result<Self, SecretError> {
        let mut bytes = [0; RANDOM_BYTES];
        getrandom::fill(&mut bytes).map_err(SecretError::Random)?;
        Ok(Self(
            bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        ))
    }
}

impl fmt::Debug for PeerSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerSecret(redacted)")
    }
}

impl PeerSecretSource {
    pub(super) fn of(environment: &Environment, config: &Config) -> Self {
        Self(
            match (environment.peer_secret(), &config.peer.secret_file) {
                (Some(value), file) => Source::Environment {
                    value: value.to_owned(),
                    file: file
                        .clone()
                        .unwrap_or_else(|| config.node.data_dir.join(SECRET_FILE_NAME)),
                },
                (None, Some(path)) => Source::File(path.clone()),
                (None, None) => Source::DataDir {
                    path: config.node.data_dir.join(SECRET_FILE_NAME),
                    has_seeds: !config.peer.seeds.is_empty(),
                },
            },
        )
    }

    /// Whether an operator supplied the secret. A generated one is not shared with any other node
    /// yet.
    pub fn is_given(&self) -> bool {
        !matches!(self.0, Source::DataDir { .. })
    }

    /// The file that holds the secret, or will; none if the environment does.
    pub fn file(&self) -> Option<&Path> {
        match &self.0 {
            Source::Environment { .. } => None,
            Source::File(path) | Source::DataDir { path, .. } => Some(path),
        }
    }

    /// The file whose different secret the variable overrides. `None` if they are equal, or if the
    /// file is missing or unreadable, which is harmless because it is not used.
    pub fn overridden(&self) -> Option<&Path> {
        let Source::Environment { value, file } = &self.0 else {
            return None;
        };
        let given = read_variable(value).ok()?;
        let written = read_file(file).ok()??;
        (written != given).then_some(file)
    }

    /// Reads the secret. Returns `None` if the agent should generate it and has not yet.
    ///
    /// # Errors
    /// The secret exists but is unusable.
    pub fn read(&self) -> Result<Option<PeerSecret>, SecretError> {
        match &self.0 {
            Source::Environment { value, .. } => read_variable(value).map(Some),
            Source::File(path) => match read_file(path)? {
                Some(secret) => Ok(Some(secret)),
                None => Err(SecretError::FileMissing { path: path.clone() }),
            },
            Source::DataDir { path, has_seeds } => match read_file(path)? {
                None if *has_seeds => Err(SecretError::NotShared { path: path.clone() }),
                secret => Ok(secret),
            },
        }
    }

    /// Reads the secret, generating it first if necessary: creates the data directory (mode 0700)
    /// and `peer.secret` (mode 0600).
    ///
    /// # Errors
    /// The secret is unusable or cannot be created.
    pub fn read_or_create(&self) -> Result<PeerSecret, SecretError> {
        match (self.read()?, &self.0) {
            (Some(secret), _) => Ok(secret),
            (None, Source::DataDir { path, .. }) => {
                if path.with_file_name(KEYS_FILE_NAME).exists() {
                    return Err(SecretError::FileLost { path: path.clone() });
                }
                create_file(path)
            }
            (None, Source::Environment { .. } | Source::File(_)) => {
                unreachable!("a secret that was given is read or refused")
            }
        }
    }
}

impl fmt::Display for PeerSecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Source::Environment { .. } => write!(f, "environment {}", environment::PEER_SECRET),
            Source::File(path) | Source::DataDir { path, .. } => {
                write!(f, "file {}", path.display())
            }
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Environment { .. } => f.write_str("Environment(redacted)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
            Self::DataDir { path, .. } => f.debug_tuple("DataDir").field(path).finish(),
        }
    }
}

fn read_variable(value: &OsStr) -> Result<PeerSecret, SecretError> {
    let place = environment::PEER_SECRET;
    match value.to_str() {
        Some(text) if text.len() as u64 > FILE_MAX => Err(SecretError::TooLong {
            place: place.to_owned(),
        }),
        Some(text) => PeerSecret::parse(text, place),
        None => Err(SecretError::NotUnicode {
            place: place.to_owned(),
        }),
    }
}

/// Reads the secret in a file; none if the file does not exist.
fn read_file(path: &Path) -> Result<Option<PeerSecret>, SecretError> {
    let unreadable = |source| SecretError::FileUnreadable {
        path: path.to_owned(),
        source,
    };
    let file = match paths::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(error)),
    };
    // The group may read it: that is how a service account is given a secret it does not own.
    let mode = file.metadata().map_err(unreadable)?.mode() & 0o7777;
    if mode & 0o007 != 0 {
        return Err(SecretError::FileExposed {
            path: path.to_owned(),
            mode,
        });
    }
    let mut bytes = Vec::new();
    file.take(FILE_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    let place = path.display().to_string();
    if bytes.len() as u64 > FILE_MAX {
        return Err(SecretError::TooLong { place });
    }
    match basic_os::text::decode(&bytes) {
        Ok(text) => PeerSecret::parse(&text, &place).map(Some),
        Err(_) => Err(SecretError::NotUnicode { place }),
    }
}

/// Atomically replaces the secret at `path` (mode 0600, its directory 0700).
///
/// # Errors
/// [`SecretError::FileUnwritable`]; the previous file is unchanged.
pub fn write_secret(path: &Path, secret: &PeerSecret) -> Result<(), SecretError> {
    store(path, secret, atomic::persist).map_err(|source| SecretError::FileUnwritable {
        path: path.to_owned(),
        source,
    })
}

/// Generates a secret and creates `path` atomically. If another process created it first, that
/// secret is used.
fn create_file(path: &Path) -> Result<PeerSecret, SecretError> {
    let secret = PeerSecret::random()?;
    let unwritable = |source| SecretError::FileUnwritable {
        path: path.to_owned(),
        source,
    };
    match store(path, &secret, atomic::persist_new) {
        Ok(()) => Ok(secret),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            read_file(path)?.ok_or_else(|| unwritable(error))
        }
        Err(error) => Err(unwritable(error)),
    }
}

/// Writes a secret to a private temporary file, which `persist` syncs and renames to `path`. The directory is
/// created if necessary.
fn store(
    path: &Path,
    secret: &PeerSecret,
    persist: fn(NamedTempFile, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let directory = atomic::directory_of(path);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let mut file = NamedTempFile::with_prefix_in(format!("{SECRET_FILE_NAME}."), directory)?;
    writeln!(file.as_file_mut(), "{}", secret.0)?;
    persist(file, path)
}
