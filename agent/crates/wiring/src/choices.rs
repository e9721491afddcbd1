//! Gives `join --detect` a member's settings, so that the new node can take the same.
//!
//! The response holds secrets. The caller has the cluster's, and so could get all of its data anyway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use basic_agent_config::Loaded;
use basic_agent_control::rpc::{self, Rpc};
use basic_agent_inspect::installation::Installation;
use basic_agent_peer::Connector;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const METHOD: &str = "setup.choices.1";
const TIMEOUT: Duration = Duration::from_secs(10);

/// How a member is set up.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Choices {
    /// Its settings, as a configuration file.
    pub settings: String,
    /// The content of `[database] password_file`.
    pub password: Option<String>,
    /// The content of `[app] environment_file`.
    pub environment: Option<String>,
    /// What `--detect` has found there; empty on a node that was set up by hand.
    pub installation: Installation,
    /// The current digests of the app's configuration files.
    pub digests: BTreeMap<PathBuf, String>,
    /// The [`identity`] of each replicated directory and database.
    pub identities: Vec<String>,
}

/// Serves this node's choices.
pub fn serve(rpc: &Rpc, settings: watch::Receiver<Loaded>) {
    rpc.handle(METHOD, move |()| {
        let loaded = settings.borrow().clone();
        async move {
            let read = spawn_blocking(move || read(&loaded)).await;
            let read = read.map_err(io::Error::from).and_then(|read| read);
            read.map_err(|error| error.to_string())
        }
    });
}

/// Asks the agent at `address`.
///
/// # Errors
/// It is unreachable, a witness, or of a version without this call.
pub async fn ask(connector: &Connector, address: SocketAddr) -> io::Result<Choices> {
    timeout(TIMEOUT, rpc::call_at(connector, address, METHOD, &())).await?
}

/// A hash of a file's content.
pub fn digest(path: &Path) -> Option<String> {
    Some(blake3::hash(&fs::read(path).ok()?).to_string())
}

/// Equal for two paths only if they are the same file on the same host.
pub fn identity(path: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let file = path.metadata().ok()?;
    Some(format!("{}/{}/{}", boot.trim(), file.dev(), file.ino()))
}

fn read(loaded: &Loaded) -> io::Result<Choices> {
    let (config, application) = (&loaded.config, loaded.application());
    let content = |path: &Option<PathBuf>| path.as_ref().map(fs::read_to_string).transpose();
    let installation = Installation::read(&config.node.data_dir)?;
    let files = installation.configuration.iter();
    let database = crate::primary::settings(config, "").map(|primary| primary.data_dir);
    let data = application.directories.values().chain(&database);
    Ok(Choices {
        settings: loaded.to_file(),
        password: content(&config.database.password_file)?,
        environment: content(&application.environment_file)?,
        digests: files
            .filter_map(|path| Some((path.clone(), digest(path)?)))
            .collect(),
        identities: data.filter_map(|path| identity(path)).collect(),
        installation,
    })
}
