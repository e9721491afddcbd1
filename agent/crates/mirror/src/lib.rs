//! Finds what belongs to the app, and makes sure that a standby is the same server as the writer. Other crates
//! replicate the data.
//!
//! What belongs to the app, for both the set-up's plan and the running agent:
//! - `inspect`: its processes, units, crontab lines and containers.
//! - `inventory`: gives each place of its files a class.
//! - `coverage`: which of that state no setting covers, and which written paths the cluster adopts.
//! - `programs`: the programs that the agent runs for it, and the files that they name.
//! - `update`: when a deployment has last changed its files.
//!
//! Equal hosts:
//! - `comparison`: describes each host's system and settings, and reports how they differ. Every cluster has it.
//! - `snapshot`: captures the server's files, stores them, and applies them to a host. It knows no cluster.
//! - `store`, `disk`: this host's copies of the snapshots' files, and the system calls behind both.
//! - `hosts_own`: lists what belongs to a host, and is therefore in no snapshot.
//! - `system`: the packages and the accounts of a snapshot.
//! - `node`: the mirror, which sends the writer's snapshots to the standbys. A cluster must ask for it.
//! - `validation`: has programs check their own settings.
//! - `blueprint`: adds to a snapshot what only a host that has nothing yet needs.
//! - `archive`: keeps blueprints with the backups, and `standby_site` installs them from there.
//! - `exchange`, `error`: one value of each node that all nodes know, and what can fail.
//!
//! This crate reaches the backups only through `basic_agent_cluster::backups`. The crate `release` implements its traits
//! `Deployments` and `SharedFiles`. It knows nothing of how a host is set up.

pub mod archive;
pub mod blueprint;
pub mod comparison;
pub mod coverage;
mod disk;
mod error;
mod exchange;
mod hosts_own;
pub mod inspect;
pub mod inventory;
pub mod node;
mod programs;
pub mod snapshot;
pub mod standby_site;
mod store;
pub mod system;
pub mod update;
pub mod validation;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::conditions::Conditions;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::writer::Writer;
use basic_agent_config::{Config, Loaded};
use futures_util::future::BoxFuture;

pub use error::Error;

/// The kernel and the peers announce changes. This is for an announcement that is lost.
const SAFETY_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// How often a state in memory is read again while something waits for it, such as the end of a deployment.
const WAIT_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// What the comparison and the mirror work with.
#[derive(Clone)]
pub struct Parts {
    pub settings: tokio::sync::watch::Receiver<Loaded>,
    pub rpc: Rpc,
    pub files: Arc<dyn SharedFiles>,
    pub writer: Writer,
    pub conditions: Conditions,
    pub deployments: Arc<dyn Deployments>,
    /// They take the paths that the app writes to.
    pub directories: Option<basic_directories::Directories>,
}

impl Parts {
    /// The settings in force. `--detect` lists the app's settings files in `[files]`, but nothing delivers one until an
    /// operator stores a version of it. Until then it is a file like any other, and is left out of that table here.
    fn settings(&self) -> Config {
        let mut settings = self.settings.borrow().config.clone();
        let delivered = self.files.managed_paths();
        settings
            .files
            .retain(|_, file| delivered.contains(&file.path));
        settings
    }
}

/// What this crate needs to know of `basic-agent deploy`, which changes the same files.
pub trait Deployments: Send + Sync {
    /// Whether the hosts' code is meant to differ now.
    fn is_in_progress(&self) -> bool;

    /// The id of the newest deployment, whatever its outcome.
    fn last_id(&self) -> std::io::Result<Option<String>>;

    /// Whether the app or a checked service has yet to pass its first check here. No condition says so once it responds
    /// with errors, because visitors then get those.
    fn is_app_starting(&self) -> bool;

    /// Requests the app's front page now, and returns whether that fails.
    fn front_page_fails(&self) -> BoxFuture<'_, bool>;

    /// Takes this host's files for those that the last update has left, so that they do not count as changed by hand.
    fn accept_files(&self) -> BoxFuture<'_, ()>;

    /// Takes the visitors off this node's app, runs `writing`, and restarts the app unless that has failed.
    fn replace_code<'a>(
        &'a self,
        writing: BoxFuture<'a, Result<(), Error>>,
    ) -> BoxFuture<'a, Result<(), Error>>;
}

/// What this crate needs to know of the shared files, which reach the other hosts by their own way.
pub trait SharedFiles: Send + Sync {
    /// The paths at which a stored version is delivered.
    fn managed_paths(&self) -> Vec<PathBuf>;
    /// Whether a delivered file differs from its version.
    fn has_edits(&self) -> bool;
    /// Returns when a comparison has found a new edit.
    fn edit_found(&self) -> BoxFuture<'_, ()>;
    /// Stores each edited file as a new version.
    fn publish_edits(&self) -> BoxFuture<'_, Result<(), Error>>;
}

/// What knows whether the next writer's host is the same server.
#[derive(Clone)]
pub struct Hosts {
    /// `None` for an app in a container, which notices nothing of the host's packages.
    pub comparison: Option<Arc<comparison::Comparison>>,
    pub mirror: Arc<node::Mirror>,
}

impl Hosts {
    /// Sends `node` what is outstanding. Returns what its host still lacks or has otherwise than the writer's, as clauses.
    pub async fn prepare(&self, node: &str) -> Result<Vec<String>, Error> {
        self.mirror.await_commands().await?;
        let is_sent = self.mirror.flush(Some(node)).await?;
        let mut clauses = match &self.comparison {
            Some(comparison) => comparison.shortcomings(node).await,
            None => Vec::new(),
        };
        let failure = self.mirror.package_failure(node);
        clauses
            .extend(failure.map(|cause| format!("lacks some of the server's packages: {cause}")));
        if !is_sent {
            clauses.push(
                "lacks the writer's last changes of files, which are not sent while the site fails"
                    .to_owned(),
            );
        }
        Ok(clauses)
    }
}

/// Runs work that blocks. It goes on if the caller is cancelled.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await?
}
