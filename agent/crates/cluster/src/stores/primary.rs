//! Connects topology `primary` to membership, the peer port and the proxy.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::{Config, HostPort, RunOn};
use basic_agent_types::candidacy::{ConditionKind, Duty, NodeCondition, Rank, Symptom, candidacy};
use basic_balancer::{EndpointId, GateFuture, WriteGate, WritePermit};
use basic_database::HostReport;
use basic_database::Membership;
use basic_database::{Launcher, Primary};
use basic_directories::{AdoptedPath, Directories};
use basic_os::pace;
use basic_peer::Incoming;
use basic_writer::Voter;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::conditions::{Conditions, Observer};
use crate::records::Records;
use crate::rpc::Rpc;
use crate::settings::placement::{duty, runs_on_all_nodes};
use crate::stores::{self, database, isolation, multiplex};

const METHOD: &str = "primary.1";
const CLIENTS_METHOD: &str = "primary.clients.1";
const SQLITE_METHODS: [&str; 2] = ["sqlite-files.1", "sqlite-files.clients.1"];
/// How often the state of this node's files, and that of a restore, are turned into conditions.
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of the server or the SQLite file; `None` unless the topology is `primary`.
pub fn settings(config: &Config, node: &str) -> Option<basic_database::Config> {
    let database = &config.database;
    if !database.is_primary() {
        return None;
    }
    let directory = config.node.data_dir.join("database");
    let mut own = basic_database::Config::new(node, database.connection_url(), directory);
    own.is_disposable = database.auto_adopt;
    // The temporary agent of every recovery has this label too.
    own.is_recovering = config.node.is_rehearsal();
    if let Some(server) = database.server.clone() {
        own.data_dir = server.data_dir;
        own.command = server.command.words().to_vec();
        own.socket = server.socket;
        own.peer_authentication = server.peer_authentication;
        own.listen = server.listen;
        own.log_max = server.log_max;
    }
    Some(own)
}

/// Like [`settings`], or settings without a database if the app needs a writer that no database chooses.
fn settings_for(settings: &Config, node: &str) -> Option<basic_database::Config> {
    let needs_writer = settings.needs_writer() || settings.redis.is_some();
    let database = &settings.database;
    let mut own = if database.is_primary() {
        self::settings(settings, node)?
    } else if needs_writer && !database.is_per_node() && !settings.node.is_witness() {
        basic_database::Config::new(node, None, settings.node.data_dir.join("database"))
    } else {
        return None;
    };
    own.has_app_on_all_nodes = runs_on_all_nodes(settings);
    own.serves_only_on_writer = settings.run_on == RunOn::Writer;
    if settings.replicates_sqlite_files() && !settings.replicates_sqlite_beside_server() {
        add_directories(&mut own, settings);
    }
    Some(own)
}

/// Includes the SQLite files in the replicated directories.
fn add_directories(own: &mut basic_database::Config, settings: &Config) {
    own.directories.clone_from(&settings.directories.paths);
    if stores::directories::settings(settings).is_some() {
        own.adopted_directory = Some(|name| Some(AdoptedPath::from_name(name)?.root().into()));
    }
}

/// A [`Primary`] that does not run yet. The database and the directories are built from it, and its task needs the
/// directories in turn.
pub struct OpenedPrimary {
    pub primary: Primary,
    conditions: Conditions,
    incoming: mpsc::Receiver<Incoming>,
    incoming_clients: mpsc::Receiver<Incoming>,
    /// A seed that must respond before this node may found a cluster.
    seed: Option<HostPort>,
    /// `None` if the role must stay wherever it is put, whatever the host's conditions.
    duty: Option<Duty>,
}

impl OpenedPrimary {
    /// `None` unless the topology is `primary`, or the app needs a writer that no database chooses.
    pub fn new(
        settings: &Config,
        conditions: &Conditions,
        rpc: &Rpc,
        voter: Voter,
        launcher: Launcher,
    ) -> Option<Self> {
        let methods = [METHOD, CLIENTS_METHOD];
        let own = settings_for(settings, conditions.cluster().identity().id.as_str())?;
        let opened = Self::with_methods(methods, own, conditions, rpc, voter, launcher);
        Some(opened.for_duty(duty(settings), settings))
    }

    /// The SQLite files beside a database server. Their state is kept in `directory`.
    pub(crate) fn for_sqlite_files(
        settings: &Config,
        directory: PathBuf,
        conditions: &Conditions,
        rpc: &Rpc,
        voter: Voter,
        launcher: Launcher,
    ) -> Self {
        let node = conditions.cluster().identity().id.as_str();
        let mut own = basic_database::Config::new(node, None, directory);
        own.is_beside_server = true;
        add_directories(&mut own, settings);
        Self::with_methods(SQLITE_METHODS, own, conditions, rpc, voter, launcher)
    }

    /// The server of `[databases.NAME]`. `settings` are those in which it is `[database]`.
    pub(crate) fn further(
        name: &str,
        settings: &Config,
        conditions: &Conditions,
        rpc: &Rpc,
        voter: Voter,
        launcher: Launcher,
    ) -> Option<Self> {
        // A method's name lasts as long as the agent.
        let methods =
            [METHOD, CLIENTS_METHOD].map(|method| &*format!("databases.{name}.{method}").leak());
        let own = settings_for(settings, conditions.cluster().identity().id.as_str())?;
        let opened = Self::with_methods(methods, own, conditions, rpc, voter, launcher);
        Some(opened.for_duty(Duty::FurtherDatabase, settings))
    }

    fn with_methods(
        [method, clients_method]: [&'static str; 2],
        own: basic_database::Config,
        conditions: &Conditions,
        rpc: &Rpc,
        voter: Voter,
        launcher: Launcher,
    ) -> Self {
        let connect = stores::connect(rpc.clone(), method);
        let connect_client = stores::connect_clients(rpc.clone(), clients_method);
        Self {
            primary: Primary::new(own, voter, connect, connect_client, launcher),
            conditions: conditions.clone(),
            incoming: rpc.accept(method),
            incoming_clients: rpc.accept(clients_method),
            seed: None,
            duty: None,
        }
    }

    /// Lets the host's conditions move the role, and lets the node found a cluster only once its seeds have responded.
    fn for_duty(mut self, duty: Duty, settings: &Config) -> Self {
        self.duty = Some(duty);
        self.seed = isolation::unmet_seed(settings, self.conditions.cluster());
        let reason = self.seed.as_ref().map(isolation::seed_is_silent);
        self.primary.set_isolation(reason);
        self
    }

    /// Spawn it once the other members have been discovered. `own` is this node's peer address.
    pub async fn run(self, own: SocketAddr, records: Records, directories: Option<Directories>) {
        let Self {
            primary,
            conditions,
            incoming,
            incoming_clients,
            seed,
            duty,
        } = self;
        let cluster = conditions.cluster();
        let apply = || match duty {
            Some(duty) => inform(&primary, &conditions, duty, &records, directories.as_ref()),
            None => {
                let membership = Membership {
                    others: database::others(cluster, &records),
                    accepting: true,
                };
                primary.set_candidacy(membership, HostReport::default());
            }
        };
        let observing = async {
            loop {
                let lag_begins = async {
                    match &directories {
                        Some(directories) => directories.lag_begins().await,
                        None => std::future::pending().await,
                    }
                };
                let _ = pace::until_tick(OBSERVATION_INTERVAL, lag_begins).await;
                apply();
            }
        };
        let next_runtime = || primary.next_runtime();
        let serving = stores::serve_on(
            "database server for peers",
            next_runtime,
            incoming,
            |peer, stream| {
                stream.allow_unread_data().ok()?;
                Some(primary.clone().serve(peer, stream))
            },
        );
        let serving_clients = stores::serve_on(
            "database server for peers",
            next_runtime,
            incoming_clients,
            |peer, socket| {
                socket.limit_unsent_data().ok()?;
                let primary = primary.clone();
                let serve = move |stream| primary.clone().serve(peer.clone(), stream);
                Some(multiplex::serve(socket, serve))
            },
        );
        let releasing = async {
            if let Some(seed) = seed {
                isolation::await_seed(&seed, cluster, own).await;
                apply();
                primary.set_isolation(None);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            // The members must be known before the node decides whether it is alone.
            biased;
            () = stores::follow_conditions(&conditions, &records, apply) => {}
            () = observing, if duty.is_some_and(|duty| duty != Duty::FurtherDatabase) => {}
            () = releasing => {}
            () = serving => {}
            () = serving_clients => {}
            () = reload_on_hangup(&primary) => {}
            () = primary.run() => {}
        }
    }
}

/// Passes on the SQLite files that the directories leave to page replication. Never returns.
pub async fn follow_sqlite_files(primary: Primary, directories: Directories) {
    let filter = directories.clone();
    primary.set_sqlite_filter(Box::new(move |name| filter.is_dismissed(name)));
    let mut found = directories.databases();
    loop {
        let files = found.borrow_and_update().clone();
        let names = files
            .iter()
            .map(|(directory, path)| format!("{directory}/{}", path.display()));
        let names = names.filter(|name| !directories.is_dismissed(name));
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

/// Gives the election the members, and this node's candidacy.
fn inform(
    primary: &Primary,
    conditions: &Conditions,
    duty: Duty,
    records: &Records,
    directories: Option<&Directories>,
) {
    let cluster = conditions.cluster();
    if let Some(directories) = directories {
        conditions.report(
            Observer::Files,
            crate::stores::directories::conditions(directories, primary.lags()),
        );
    }
    let mut own = conditions.own();
    let has = |own: &[NodeCondition], kind| own.iter().any(|condition| condition.kind == kind);
    // An app fails on every node while its tables are replaced, and a change of writer would end the restore halfway.
    if has(&own, ConditionKind::AppFailing) && crate::stores::restores::is_unfinished(records) {
        own.push(NodeCondition::new(
            ConditionKind::Restoring,
            "a restore has not finished",
        ));
    }
    let is_hang = |condition: &NodeCondition| {
        condition.kind == ConditionKind::AppFailing && condition.symptom == Some(Symptom::Silent)
    };
    let verdict = candidacy(&own, duty);
    // The app's files follow the first server's writer.
    let has_files = duty != Duty::FurtherDatabase;
    let members = cluster.members();
    let lossy = members.iter().filter(|member| {
        duty == Duty::Database && has(&conditions.of(member), ConditionKind::PacketLoss)
    });
    let host = HostReport {
        is_starting: has(&own, ConditionKind::Starting),
        is_second_choice: verdict.rank == Rank::SecondChoice,
        is_out_of_rotation: candidacy(&own, Duty::Rows).rank < Rank::Fit,
        is_impaired: duty == Duty::Database && own.iter().any(NodeCondition::impairs_requests),
        is_lossy: has(&own, ConditionKind::PacketLoss),
        lossy_apps: lossy.map(|member| member.id.to_string()).collect(),
        has_hung_app: duty == Duty::Site
            && has(&own, ConditionKind::PagesFail)
            && own.iter().any(is_hang),
        lacks_storage: has_files && has(&own, ConditionKind::FilesNotStored),
        is_unwritable: has_files && has(&own, ConditionKind::FilesUnwritable),
        lagging: directories
            .into_iter()
            .flat_map(Directories::lagging)
            .collect(),
        keeps_role: verdict.keeps_duty && verdict.rank < Rank::Fit,
    };
    let membership = Membership {
        others: database::others(cluster, records),
        accepting: verdict.rank == Rank::Fit,
    };
    primary.set_candidacy(membership, host);
}

#[derive(Debug)]
struct Gate(Primary);

struct Admitted;

impl WriteGate for Gate {
    fn covers_reads(&self) -> bool {
        self.0.holds_reads()
    }
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        Box::pin(async {
            match self.0.admit_anywhere().await {
                Ok(()) => Ok(Box::new(Admitted) as Box<dyn WritePermit>),
                Err(error) => Err(crate::stores::for_client(error)),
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
