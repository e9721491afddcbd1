//! Runs the scheduled and the continuous backup, and starts them again when `[backup]` changes.

use std::fmt;
use std::future::pending;
use std::io;
use std::sync::Arc;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::Records;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::settings::reload::Reloader;
use basic_agent_cluster::stores::databases::Databases;
use basic_agent_cluster::stores::redis::RedisNode;
use basic_agent_config::{Config, Loaded};
use basic_agent_types::finding::Finding;
use basic_database::Primary;
use basic_directories::Directories;
use basic_membership::Cluster;
use basic_rows::Database;
use basic_sync::net::Handle;
use tokio::sync::watch;
use tracing::{debug, error, info};

use crate::continuous::{Continuous, Occasion};
use crate::drill::Drills;
use crate::generated_key::{self, GeneratedKey};
use crate::place::{Hosts, Place};
use crate::schedule::{Backups, wait_active};
use crate::setup;
use crate::storage::Location;

/// The parts of a node that its backups use.
pub struct Node {
    pub cluster: Cluster,
    pub replica: Handle,
    pub records: Records,
    pub rpc: Rpc,
    pub reloader: Arc<Reloader>,
    pub database: Option<Database>,
    pub primary: Option<Primary>,
    pub databases: Databases,
    pub directories: Option<Directories>,
    pub redis: RedisNode,
    pub mirror: Option<Arc<dyn basic_agent_cluster::backups::archive::Keeper>>,
}

/// Owns a node's backups.
pub struct Service {
    node: Node,
    hosts: Hosts,
    key: GeneratedKey,
    settings: watch::Receiver<Loaded>,
    current: watch::Sender<Option<Arc<Backups>>>,
}

/// The backups of the settings in force, if those have a place. Clones share them.
#[derive(Clone, Debug)]
pub struct CurrentBackups(watch::Receiver<Option<Arc<Backups>>>);

impl Service {
    /// Also serves the calls of the other agents, and of `backup setup`. Blocks.
    pub fn new(node: Node) -> Self {
        let settings = node.reloader.loaded();
        let data_dir = settings.borrow().config.node.data_dir.clone();
        let hosts = Hosts::new(&data_dir, &node.rpc);
        setup::serve(&node, hosts.clone());
        Self {
            key: GeneratedKey::new(&data_dir, &node.rpc),
            node,
            hosts,
            settings,
            current: watch::Sender::default(),
        }
        .opened()
    }

    pub fn current(&self) -> CurrentBackups {
        CurrentBackups(self.current.subscribe())
    }

    /// Runs for as long as the agent does.
    pub async fn run(self, drills: Arc<Drills>) {
        let sharing = async {
            wait_active(&self.node.cluster).await;
            // The backups report a failure, if this node takes any.
            let _ = self.obtain_key().await;
            self.key.report_printing(&self.node.records).await
        };
        tokio::select! {
            () = self.follow_settings(&drills) => {}
            never = sharing => match never {},
        }
    }

    async fn follow_settings(&self, drills: &Drills) {
        let mut changes = self.settings.clone();
        loop {
            let loaded = changes.borrow().clone();
            let own = &loaded.config;
            let mut settings = self.key.add_to(&loaded);
            if self.key.is_lacking(own) {
                wait_active(&self.node.cluster).await;
                // After an error, the backups fail and name the missing file.
                if matches!(self.obtain_key().await, Ok(false)) {
                    settings = own.clone();
                }
            }
            let lacks_key = settings.backup.key_file.is_none() && own.backup.dir.is_some()
                || self.key.is_lacking(own);
            let earlier = self.current.borrow().clone();
            // The settings may have changed since `new`.
            let backups = self.open(&settings);
            if let Some((backups, earlier)) = backups.as_ref().zip(earlier) {
                backups
                    .place()
                    .access
                    .inherit(&earlier.place().access)
                    .await;
            }
            self.current.send_replace(backups.clone());
            drills.follow_settings(&settings, backups.clone());
            let cluster = self.node.cluster.clone();
            let running = async move {
                match backups {
                    Some(backups) => backups.run(cluster).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = running => {}
                () = changed(&mut changes, own) => {}
                () = self.until_key(), if lacks_key => {}
            }
            info!("the backups restart with their new settings");
        }
    }

    /// See [`GeneratedKey::obtain`].
    async fn obtain_key(&self) -> io::Result<bool> {
        let settings = self.settings.borrow().config.clone();
        let obtained = self.key.obtain(&settings).await;
        obtained.inspect_err(|error| error!(%error, "cannot store the key of the backups"))
    }

    async fn until_key(&self) {
        loop {
            tokio::time::sleep(generated_key::POLL_INTERVAL).await;
            if matches!(self.obtain_key().await, Ok(true)) {
                return;
            }
        }
    }

    /// The API may be asked before `run` begins.
    fn opened(self) -> Self {
        let settings = self.key.add_to(&self.settings.borrow());
        self.current.send_replace(self.open(&settings));
        self
    }

    fn open(&self, settings: &Config) -> Option<Arc<Backups>> {
        let node = &self.node;
        let location = Location::of(settings, &settings.offsite)?;
        let hosts = self.hosts.clone();
        let place = Place::new(location, &settings.offsite, node.records.clone(), hosts);
        let continuous = Continuous::open(settings, &place, node);
        Backups::open(settings, place, node, continuous)
    }
}

impl Node {
    pub(crate) fn name(&self) -> &str {
        self.cluster.identity().id.as_str()
    }
}

impl CurrentBackups {
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Arc<Backups>>> {
        self.0.clone()
    }

    pub fn get(&self) -> Option<Arc<Backups>> {
        self.0.borrow().clone()
    }

    /// Reads the owner record of the storage, for [`Self::until_replaced`]. An unreachable storage shows nothing.
    pub async fn read_owner(&self) {
        if let Some(place) = self.get().map(|backups| backups.place().clone())
            && let Err(error) = place.read_owner().await
        {
            debug!(%error, "cannot read the owner of the backups");
        }
    }

    /// Returns the place of the backups once that has shown that a recovery has replaced this cluster.
    pub async fn until_replaced(&self) -> String {
        let mut current = self.0.clone();
        loop {
            let place = current
                .borrow_and_update()
                .as_ref()
                .map(|backups| backups.place().clone());
            let replaced = async {
                let Some(place) = place else {
                    return pending().await;
                };
                place.until_replaced().await;
                place.access.location.to_string()
            };
            tokio::select! {
                biased;
                location = replaced => return location,
                Ok(()) = current.changed() => {}
            }
        }
    }

    /// The directory or the URL of the continuous backup, if there is one.
    pub fn continuous_place(&self) -> Option<String> {
        let backups = self.get().filter(|it| it.continuous().is_some())?;
        Some(backups.place().access.location.to_string())
    }

    /// On the writer, stores all that the continuous backup still lacks. Elsewhere, and without one, there is nothing to do.
    pub async fn flush(&self, occasion: Occasion) -> io::Result<()> {
        match self.get().and_then(|it| it.continuous().cloned()) {
            Some(continuous) => continuous
                .flush_all(occasion)
                .await
                .map_err(io::Error::other),
            None => Ok(()),
        }
    }
}

impl Monitored for CurrentBackups {
    fn findings(&self) -> Vec<Finding> {
        self.get().map(|it| it.findings()).unwrap_or_default()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        self.get().map_or(Ok(()), |it| it.metrics(encoder))
    }
}

/// Returns once `[backup]` differs from that of `running`.
async fn changed(settings: &mut watch::Receiver<Loaded>, running: &Config) {
    loop {
        let now = settings.borrow_and_update().config.clone();
        if now.backup != running.backup || now.offsite != running.offsite {
            return;
        }
        if settings.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

impl CurrentBackups {
    /// Serves the calls of every node's [`Flusher`](basic_agent_cluster::backups::Flusher).
    pub fn serve_flushes(&self, rpc: &Rpc) {
        let backups = self.clone();
        rpc.handle(basic_agent_cluster::backups::FLUSH, move |()| {
            let backups = backups.clone();
            async move {
                let flushed = backups.flush(Occasion::Handover).await;
                flushed.map_err(|error| error.to_string())
            }
        });
    }
}
