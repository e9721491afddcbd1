//! Connects topology `primary` to membership, the peer port and the proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use basic_agent_config::{ApplicationConfig, Config, RunOn, Topology};
use basic_agent_control::records::Records;
use basic_agent_control::rpc::Rpc;
use basic_balancer::{EndpointId, GateFuture, WriteGate, WritePermit};
use basic_directories::Directories;
use basic_membership::{Cluster, Member};
use basic_primary::{Launcher, Primary};
use basic_sql::Membership;
use basic_writer::Voter;
use tokio::signal::unix::{SignalKind, signal};

use crate::{database, isolation, stores};

const METHOD: &str = "primary.1";

/// The settings of the server or the SQLite file; `None` unless the topology is `primary`.
pub fn settings(config: &Config, node: &str) -> Option<basic_primary::Config> {
    let sql = database::settings(config, node)?;
    let mut settings = basic_primary::Config::new(node, Some(sql.url), sql.directory);
    settings.is_disposable = config.database.auto_adopt();
    let Some(server) = config.database.primary() else {
        return config.database.replicates_pages().then_some(settings);
    };
    (settings.data_dir, settings.command) =
        (server.data_dir.clone(), server.command.words().to_vec());
    (settings.socket, settings.log_max) = (server.socket.clone(), server.log_max);
    Some(settings)
}

/// The same, or settings without a database if the app needs a writer that no database chooses.
fn settings_for(
    config: &Config,
    application: &ApplicationConfig,
    node: &str,
) -> Option<basic_primary::Config> {
    let is_per_node =
        config.database.url.is_some() && config.database.topology == Topology::PerNode;
    let needs_writer = application.needs_writer() || application.redis.is_some();
    let is_bare = needs_writer && !is_per_node && !config.node.is_witness();
    let bare = || basic_primary::Config::new(node, None, config.node.data_dir.join("database"));
    let mut settings = settings(config, node).or_else(|| is_bare.then(bare))?;
    if replicates_sqlite_files(config, application) {
        settings.directories.clone_from(&application.directories);
    }
    Some(settings)
}

/// Whether the SQLite files in the app's directories are replicated. They need the writer record for themselves.
pub fn replicates_sqlite_files(config: &Config, application: &ApplicationConfig) -> bool {
    let is_per_node =
        config.database.url.is_some() && config.database.topology == Topology::PerNode;
    application.run_on == RunOn::Writer && !is_per_node && config.database.primary().is_none()
}

/// Returns the handle, and the task to spawn once the other members have been discovered. `own` is
/// this node's peer address.
pub fn open(
    config: &Config,
    application: &ApplicationConfig,
    (cluster, own, rpc): (&Cluster, SocketAddr, &Rpc),
    records: Records,
    voter: Voter,
    directories: Option<Directories>,
    launcher: Launcher,
) -> Option<(Primary, impl Future<Output = ()> + Send + use<>)> {
    let needs_app = application.run_on == RunOn::Writer;
    let connect = stores::connect(rpc.clone(), METHOD);
    let settings = settings_for(config, application, cluster.identity().id.as_str())?;
    let primary = Primary::new(settings, voter, connect, launcher);
    let seed = isolation::unmet_seed(config, cluster);
    primary.set_isolation(seed.as_ref().map(isolation::seed_is_silent));
    let (handle, cluster, incoming) = (primary.clone(), cluster.clone(), rpc.accept(METHOD));
    let task = async move {
        let current = || membership(&cluster, &records, needs_app, directories.as_ref());
        let next_runtime = || primary.next_runtime();
        let serving = stores::serve_on(next_runtime, incoming, |peer, stream| {
            stream.allow_unread_data().ok()?;
            Some(primary.clone().serve(peer, stream))
        });
        let releasing = async {
            if let Some(seed) = seed {
                isolation::await_seed(&seed, &cluster, own).await;
                primary.set_membership(current());
                primary.set_isolation(None);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            // The members must be known before the node decides whether it is alone.
            biased;
            () = stores::follow_members(&cluster, || primary.set_membership(current())) => {}
            () = releasing => {}
            () = serving => {}
            () = reload_on_hangup(&primary) => {}
            () = primary.run() => {}
        }
    };
    Some((handle, task))
}

/// Passes on the SQLite files that the directories leave to page replication. Never returns.
pub async fn follow_sqlite_files(primary: Primary, directories: Directories) {
    let mut found = directories.databases();
    loop {
        let files = found.borrow_and_update().clone();
        let names = files
            .iter()
            .map(|(directory, path)| format!("{directory}/{}", path.display()));
        primary.set_sqlite_files(names.collect());
        if found.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Holds the proxy's writes while there is no writer. Any node's app can serve them.
pub fn gate(primary: Primary) -> Arc<dyn WriteGate> {
    Arc::new(Gate(primary))
}

/// A reload of the agent also reloads its server. Never returns.
async fn reload_on_hangup(primary: &Primary) {
    if let Ok(mut hangups) = signal(SignalKind::hangup()) {
        while hangups.recv().await.is_some() {
            if let Err(error) = primary.reload().await {
                tracing::warn!(%error, "cannot reload the database server's settings");
            }
        }
    }
    std::future::pending::<()>().await;
}

/// The health of the writer's app, and its files, matter only if no other serves.
fn membership(
    cluster: &Cluster,
    records: &Records,
    needs_app: bool,
    directories: Option<&Directories>,
) -> Membership {
    let members = cluster.members();
    // An app that has not been checked yet has no reason.
    let has_failed = |own: &Member| {
        !own.metadata.app.healthy && own.metadata.app.reason.is_some()
            || directories.is_some_and(Directories::lacks_files)
    };
    let own = members.iter().find(|member| member.is_self);
    Membership {
        others: database::others(cluster, records),
        accepting: own.is_some_and(|own| {
            !(own.directive.drain || own.directive.failed || needs_app && has_failed(own))
        }),
        ..Membership::default()
    }
}

#[derive(Debug)]
struct Gate(Primary);

struct Admitted;

impl WriteGate for Gate {
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        Box::pin(async {
            match self.0.admit().await {
                Ok(()) => Ok(Box::new(Admitted) as Box<dyn WritePermit>),
                Err(error) => Err(crate::writer::for_client(error)),
            }
        })
    }
}

impl WritePermit for Admitted {
    fn writer(&self) -> Option<&EndpointId> {
        None
    }

    /// The commit itself has waited for a standby.
    fn replicated<'a>(&'a self, _: &'a EndpointId) -> GateFuture<'a, bool> {
        Box::pin(std::future::ready(true))
    }
}
