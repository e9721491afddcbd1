//! Runs the scheduled and the continuous backup, and starts them again when `[backup]` changes.

use std::fmt;
use std::future::pending;
use std::sync::Arc;

use basic_agent_api_types::exact::Finding;
use basic_agent_config::{Loaded, Settings};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_control::records::Records;
use basic_agent_control::rpc::Rpc;
use basic_agent_wiring::redis::RedisNode;
use basic_agent_wiring::reload::Reloader;
use basic_directories::Directories;
use basic_membership::Cluster;
use basic_primary::Primary;
use basic_sql::Database;
use basic_sync::net::Handle;
use tokio::sync::watch;
use tracing::info;

use crate::continuous::Continuous;
use crate::drill::Drills;
use crate::place::{Hosts, Place};
use crate::schedule::Backups;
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
    pub directories: Option<Directories>,
    pub redis: RedisNode,
}

/// Owns a node's backups.
pub struct Service {
    node: Node,
    hosts: Hosts,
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
    pub async fn run(mut self, drills: Arc<Drills>) {
        loop {
            let settings = self.settings.borrow().settings();
            let earlier = self.current.borrow().clone();
            // The settings may have changed since `new`.
            let backups = self.open(&settings);
            let earlier = earlier.as_ref().and_then(|it| it.place());
            if let Some((place, earlier)) = backups.as_ref().and_then(|it| it.place()).zip(earlier)
            {
                place.access.inherit(&earlier.access).await;
            }
            self.current.send_replace(backups.clone());
            drills.follow(&settings, &settings.offsite, backups.clone());
            let cluster = self.node.cluster.clone();
            let running = async move {
                match backups {
                    Some(backups) => backups.run_all(cluster).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = running => {}
                () = changed(&mut self.settings, &settings) => {}
            }
            info!("the backups restart with their new settings");
        }
    }

    /// The API may be asked before `run` begins.
    fn opened(self) -> Self {
        let settings = self.settings.borrow().settings();
        self.current.send_replace(self.open(&settings));
        self
    }

    fn open(&self, settings: &Settings) -> Option<Arc<Backups>> {
        let node = &self.node;
        let location = Location::of(settings, &settings.offsite)?;
        let hosts = Some(self.hosts.clone());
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
    pub fn get(&self) -> Option<Arc<Backups>> {
        self.0.borrow().clone()
    }
}

/// For the released constructors, whose backups never change.
impl From<Option<Arc<Backups>>> for CurrentBackups {
    fn from(backups: Option<Arc<Backups>>) -> Self {
        Self(watch::channel(backups).1)
    }
}

impl Monitored for CurrentBackups {
    fn exact_findings(&self) -> Vec<Finding> {
        self.get().map(|it| it.exact_findings()).unwrap_or_default()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        self.get().map_or(Ok(()), |it| it.metrics(encoder))
    }
}

/// Returns once `[backup]` differs from that of `running`.
async fn changed(settings: &mut watch::Receiver<Loaded>, running: &Settings) {
    loop {
        let now = settings.borrow_and_update().settings();
        if now.backup != running.backup || now.offsite != running.offsite {
            return;
        }
        if settings.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}
