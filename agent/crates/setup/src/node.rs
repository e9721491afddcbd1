//! Shared by `init` and `join`: writes a new node's configuration file and prepares its first start.
//!
//! The flags are those of `run`. The file gets the given values and derived ones: the listen address from the
//! advertised one, the secret file in the data directory, and absolute paths. Environment variables are ignored, because they
//! belong to this shell rather than the node. The result is validated as by `run` before anything is written.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf, absolute};

use basic_agent_cluster::keys::KeyFile;
use basic_agent_config::{
    Config, ConfigErrors, Environment, FlagValue, Loaded, PeerSecret, SECRET_FILE_NAME, SET,
    SecretError, Sources, write_secret,
};
use basic_os::atomic::replace;
use basic_os::paths;
use basic_os::program::Program;

use crate::error::{Error, Result, SetupError};
pub(crate) use basic_agent_cluster::advice::quoted;

/// Name of the configuration file where none is given.
pub const FILE_DEFAULT: &str = "basic-agent.toml";
/// Name of the data directory where none is given.
pub(crate) const DATA_DIR_DEFAULT: &str = "basic-agent-data";

/// The value of `--database` for an app without one.
pub const NO_DATABASE: &str = "none";

/// The configuration of a node that is being set up.
#[derive(Clone)]
pub struct NewNode {
    /// The file.
    pub file: PathBuf,
    /// The settings with their origins.
    pub loaded: Loaded,
    /// The settings of `loaded`.
    pub settings: Config,
}

/// The configuration file to write: as given, or the usual one in the working directory.
pub fn file(given: Option<PathBuf>) -> Result<PathBuf, SetupError> {
    full(given.unwrap_or_else(|| FILE_DEFAULT.into()))
}

/// The configuration in a file that exists already, and nothing else.
pub(crate) fn existing(file: &Path) -> Result<Loaded, ConfigErrors> {
    Config::load(&Sources {
        file: Some(file.to_owned()),
        environment: Environment::default(),
        flags: Vec::new(),
    })
}

impl NewNode {
    pub(crate) fn new(file: PathBuf, loaded: Loaded) -> Self {
        Self {
            file,
            settings: loaded.config.clone(),
            loaded,
        }
    }

    /// Plans a node from the given settings and those derived from them.
    pub fn plan(file: PathBuf, given: Vec<FlagValue>) -> Result<Self, Error> {
        Self::plan_from(file, None, given)
    }

    /// Like [`Self::plan`], on top of `base`, the text of a configuration file.
    pub(crate) fn plan_from(
        file: PathBuf,
        base: Option<&str>,
        given: Vec<FlagValue>,
    ) -> Result<Self, Error> {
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
        let mut derived = Vec::new();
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
        let absolute = absolute_paths(&Config::load(&sources)?.config)?;
        sources.flags.extend(absolute);
        Ok(Self::new(file, Config::load(&sources)?))
    }

    /// The node whose file has exactly this text. Nothing is derived.
    pub(crate) fn of_text(file: PathBuf, text: &str) -> Result<Self, Error> {
        let copy = temporary(text).map_err(crate::error::about(&std::env::temp_dir()))?;
        let sources = Sources {
            file: Some(copy.path().to_owned()),
            environment: Environment::default(),
            flags: Vec::new(),
        };
        Ok(Self::new(file, Config::load(&sources)?))
    }

    /// Atomically replaces the file (mode 0600, its directory 0700).
    pub fn write(&self) -> Result<(), SetupError> {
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
            replace(before.as_ref(), &paths::read(&self.file)?)?;
        }
        replace(&self.file, self.loaded.to_file().as_bytes())
    }
}

/// Whether the flags make the node a witness.
pub fn is_witness(flags: &[FlagValue]) -> bool {
    given(flags, "--witness", "node.witness") == Some("true")
}

/// Refuses flags that neither name the app's database nor say that it has none. Returns them as settings.
pub fn require_database_choice(flags: Vec<FlagValue>) -> Result<Vec<FlagValue>> {
    if given(&flags, "--database", "database.url").is_none() && !is_witness(&flags) {
        return Err(SetupError::NoDatabaseChoice.into());
    }
    Ok(without_no_database(flags))
}

/// Whether the flags name a database to replicate.
pub(crate) fn has_database(flags: &[FlagValue]) -> bool {
    given(flags, "--database", "database.url").is_some_and(|url| url != NO_DATABASE)
}

/// Whether the flags name a directory to replicate.
pub(crate) fn has_directory(flags: &[FlagValue]) -> bool {
    let is_setting = |it: &FlagValue| it.flag == SET && it.value.starts_with("app.directories");
    (flags.iter()).any(|it| it.flag == "--directory" || is_setting(it))
}

/// Removes `--database none`, which is no setting.
pub fn without_no_database(mut flags: Vec<FlagValue>) -> Vec<FlagValue> {
    flags.retain(|given| given.flag != "--database" || given.value != NO_DATABASE);
    flags
}

/// The last value of a setting, by its own flag or by `--set`.
fn given<'a>(flags: &'a [FlagValue], name: &str, key: &str) -> Option<&'a str> {
    flags.iter().rev().find_map(|given| {
        if given.flag == SET {
            given.value.strip_prefix(key)?.strip_prefix('=')
        } else {
            (given.flag == name).then_some(given.value.as_str())
        }
    })
}

/// The command that starts the node of a configuration file.
pub fn run_command(file: &Path) -> String {
    format!("basic-agent run --config {}", quoted(file))
}

/// This program again. The variables of this shell must not override the configuration file.
pub(crate) fn own_program() -> io::Result<Program> {
    let mut program = Program::new(std::env::current_exe()?);
    program.without_settings();
    Ok(program)
}

/// Words as a shell command.
pub(crate) fn line(words: &[impl AsRef<str>]) -> String {
    Vec::from_iter(words.iter().map(|word| quoted(word.as_ref().as_ref()))).join(" ")
}

/// The secret that the node will use. If it already has cluster keys, they determine it. Otherwise
/// it is read from the configured file, which is created if it is missing.
pub fn read_or_make_secret(node: &NewNode) -> Result<PeerSecret, Error> {
    let ring = KeyFile::in_directory(&node.loaded.config.node.data_dir).read();
    let ring = ring.map_err(SetupError::Keys)?;
    match node.loaded.peer_secret.read() {
        Err(SecretError::FileMissing { path }) => {
            let secret = match ring {
                Some(ring) => ring.in_use().secret.clone(),
                None => PeerSecret::random()?,
            };
            write_secret(&path, &secret)?;
            Ok(secret)
        }
        Ok(Some(secret)) => Ok(match ring {
            // Choose as startup will: a secret that was rotated or retired is not used.
            Some(mut ring) => {
                ring.adopt(&secret);
                ring.in_use().secret.clone()
            }
            None => secret,
        }),
        Ok(None) => Err(SetupError::NoSecret.into()),
        Err(error) => Err(error.into()),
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
fn absolute_paths(settings: &Config) -> Result<Vec<FlagValue>, SetupError> {
    let mut flags = Vec::new();
    if let Some(path) = settings
        .database
        .sqlite_file()
        .filter(|path| path.is_relative())
    {
        flags.push(flag(
            "--database",
            format_args!("sqlite:{}", full(path.into())?.display()),
        ));
    }
    if let Some(server) = &settings.database.server {
        flags.push(flag(
            "--database-dir",
            full(server.data_dir.clone())?.display(),
        ));
    }
    let paths = &settings.directories.paths;
    let mut directories = Vec::new();
    for (name, path) in paths {
        directories.push(format!("{name}={}", full(path.clone())?.display()));
    }
    if paths.values().any(|path| path.is_relative()) {
        flags.push(flag("--directory", directories.join(",")));
    }
    Ok(flags)
}

/// Where to listen so that others reach `advertise`.
pub(crate) fn listen_for(advertise: SocketAddr) -> SocketAddr {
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

pub fn flag(name: &str, value: impl std::fmt::Display) -> FlagValue {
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
    use basic_agent_cluster::keys::ring::InstalledKey;

    use super::*;

    fn plan(flags: &[(&str, &str)]) -> Result<NewNode, Error> {
        let flags = flags.iter().map(|(name, value)| flag(name, value));
        NewNode::plan("/x/basic-agent.toml".into(), flags.collect())
    }

    #[test]
    fn settings_are_derived_from_the_advertised_address() {
        let node = plan(&[("--advertise", "10.0.0.1:9400"), ("--data-dir", "/x/data")]);
        let config = node.unwrap().loaded.config;
        assert_eq!(config.peer.listen.to_string(), "0.0.0.0:9400");
        assert_eq!(config.app.advertise, None, "through this agent");
        assert_eq!(config.peer.secret_file, Some("/x/data/peer.secret".into()));
        let node = plan(&[("--advertise", "127.0.0.1:9410")]).unwrap();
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
        let config = plan(&flags).unwrap().loaded.config;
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
            assert!(matches!(error, Error::Config(_)), "{flags:?}: {error}");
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
        let node = NewNode::plan(file.clone(), flags).unwrap();
        node.write().unwrap();
        let read = existing(&file).unwrap();
        assert_eq!(read.config, node.loaded.config);
    }

    fn secret_of(node: &NewNode) -> PeerSecret {
        let secret = read_or_make_secret(node);
        secret.unwrap()
    }

    #[test]
    fn a_node_with_keys_is_set_up_again_with_the_secret_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = FlagValue {
            flag: "--data-dir".to_owned(),
            value: directory.path().display().to_string(),
        };
        let node = NewNode::plan(directory.path().join("agent.toml"), vec![data_dir]);
        let node = node.unwrap();
        let file = directory.path().join(SECRET_FILE_NAME);
        let first = secret_of(&node);
        let newer = PeerSecret::random().unwrap();
        assert_eq!(secret_of(&node), first, "kept");

        let keys = KeyFile::in_directory(directory.path());
        let (mut ring, _) = keys.open(&first).unwrap();
        let retired = ring.in_use().id;
        ring.install(InstalledKey::new(newer.clone(), 5));
        ring.advance(|_| true);
        keys.write(&ring).unwrap();
        assert_eq!(secret_of(&node), newer, "rotated");
        ring.retire(retired, 9);
        keys.write(&ring).unwrap();
        assert_eq!(secret_of(&node), newer, "and the old one retired");
        std::fs::remove_file(&file).unwrap();
        assert_eq!(secret_of(&node), newer, "none is made beside the keys");
        assert_eq!(node.loaded.peer_secret.read().unwrap(), Some(newer));
    }
}
