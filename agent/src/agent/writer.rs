//! Starts what chooses the writer besides row replication, and what runs only on the writer.

use std::sync::Arc;

use basic_agent_app::database_server;
use basic_agent_app::jobs::Jobs;
use basic_agent_app::placement::Placement;
use basic_agent_app::supervisor::{self, Supervisor, Surroundings};
use basic_agent_cluster::conditions::Conditions;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::stores::admission::Admission;
use basic_agent_cluster::stores::databases::{self, Databases};
use basic_agent_cluster::stores::redis::{self, RedisNode};
use basic_agent_cluster::stores::{database, primary};
use basic_agent_cluster::tasks::Tasks;
use basic_agent_cluster::writer::{self, Writer};
use basic_agent_config::{Config, RunOn};
use basic_balancer::{Target, WriteGate};
use basic_database::Primary;
use basic_database_types::Barrier;
use basic_directories::Directories;
use basic_os::process::User;
use basic_rows::Database;
use basic_writer::Voter;
use tokio::sync::watch;

use super::core::Core;

/// The parts that hold the app's state, or choose its writer.
pub(super) struct Stores {
    pub(super) voter: Option<Voter>,
    pub(super) primary: Option<Primary>,
    /// What replicates the app's SQLite files, if it can have any.
    pub(super) pages: Option<Primary>,
    pub(super) database: Option<Database>,
    pub(super) databases: Databases,
    pub(super) directories: Option<Directories>,
    /// What keeps a write to another store from overtaking the files.
    pub(super) barrier: Option<Barrier>,
}

#[derive(Clone)]
pub(crate) struct Roles {
    pub(crate) writer: Writer,
    pub(crate) jobs: Arc<Jobs>,
    /// `None` if nothing runs only on the writer.
    pub(crate) placement: Option<Arc<Placement>>,
    pub(crate) primary: Option<Primary>,
    only_on_writer: bool,
    has_server: bool,
}

impl Roles {
    pub(super) fn open(
        settings: &Config,
        core: &Core,
        stores: Stores,
        supervisor: &Arc<Supervisor>,
        tasks: &mut Tasks,
    ) -> Result<Self, RunError> {
        let Core { cluster, rpc, .. } = core;
        let Stores {
            voter,
            primary,
            pages,
            database,
            databases,
            directories,
            barrier,
        } = stores;
        let has_server = settings.database.server.is_some();
        let jobs = Jobs::new(
            cluster.clone(),
            rpc.clone(),
            core.records.clone(),
            supervisor.clone(),
            directories,
        );
        let only_on_writer = settings.run_on == RunOn::Writer;
        let placement = voter
            .as_ref()
            .filter(|_| settings.needs_writer() && !settings.node.is_witness())
            .map(|voter| {
                Placement::new(
                    cluster.clone(),
                    rpc.clone(),
                    voter,
                    primary.clone(),
                    supervisor,
                    jobs.clone(),
                )
            });
        match &placement {
            Some(placement) => tasks.spawn("what runs on the writer", placement.clone().run()),
            None => Placement::serve_none(rpc),
        }
        let barrier = match pages {
            Some(pages) => Some(pages.barrier_after(barrier)),
            None => barrier,
        };
        let parts = redis::Parts {
            conditions: core.conditions.clone(),
            address: core.advertised,
            rpc: rpc.clone(),
            records: core.records.clone(),
            cluster_voter: voter,
            launcher: database_server::redis_launcher(),
            barrier,
        };
        let (redis, running) =
            RedisNode::open(settings, parts).map_err(RunError::feature("Redis"))?;
        tasks.spawn("Redis", running);
        let writer = Writer::new(
            settings,
            core.conditions.clone(),
            database,
            primary.clone().filter(|_| !settings.database.is_primary()),
            redis,
            databases,
        );
        Ok(Self {
            writer,
            jobs,
            placement,
            primary,
            only_on_writer,
            has_server,
        })
    }

    /// Whether every node runs the app, and queries the writer's server.
    pub(super) fn queries_writer(&self) -> bool {
        self.has_server && !self.only_on_writer
    }

    /// What the proxy's requests must pass, if anything.
    pub(super) async fn gate(
        &self,
        database: Option<&Database>,
        settings: &Config,
        conditions: &Conditions,
        admission: &Admission,
    ) -> Option<Arc<dyn WriteGate>> {
        let gate = match self.primary.clone() {
            Some(primary) if self.only_on_writer => writer::admitting_gate(primary),
            Some(primary) if self.has_server => primary::gate(primary),
            Some(_) => return None,
            None if settings.database.is_per_node() => database::per_node_gate(database?).await,
            None => return None,
        };
        Some(if self.only_on_writer {
            writer::only_on_ready_writer(gate, conditions.clone(), admission.clone())
        } else {
            gate
        })
    }
}

/// Starts the task of the further database servers, which follow `first`. They wait for [`Databases::allow_start`].
pub(super) fn start_databases(
    settings: &Config,
    core: &Core,
    first: Option<Primary>,
    tasks: &mut Tasks,
) -> Result<Databases, RunError> {
    let parts = databases::Parts {
        conditions: core.conditions.clone(),
        rpc: core.rpc.clone(),
        records: core.records.clone(),
        address: core.advertised,
        first,
        launcher: database_server::launcher_with_units(settings),
    };
    let (databases, running) =
        Databases::open(settings, &parts).map_err(RunError::feature("[databases]"))?;
    tasks.spawn("further database servers", running);
    Ok(databases)
}

/// The app itself starts later, with [`Supervisor::start`].
pub(super) fn start_supervisor(
    settings: &Config,
    reloaded: &watch::Receiver<Arc<Config>>,
    core: &Core,
    app: Target,
    stores: &Stores,
    tasks: &mut Tasks,
) -> Result<Arc<Supervisor>, RunError> {
    let process = &settings.process;
    let user = process.user.as_deref().map(User::find).transpose();
    let user = user.map_err(RunError::feature("the app's user"))?.flatten();
    let surroundings =
        Surroundings::new(settings).map_err(RunError::feature("[app] environment_file"))?;
    let parts = supervisor::Parts {
        reloaded: reloaded.clone(),
        app,
        user,
        surroundings,
        conditions: core.conditions.clone(),
        records: core.records.clone(),
        primary: stores.primary.clone(),
        databases: stores.databases.clone(),
    };
    let (supervisor, supervising) = Supervisor::new(settings, parts);
    tasks.spawn("app supervision", supervising);
    Ok(supervisor)
}
