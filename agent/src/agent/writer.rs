//! Starts what chooses the writer besides row replication, and what runs only on the writer.

use std::sync::Arc;
use std::{fs, io};

use basic_agent_autopilot::database_server;
use basic_agent_autopilot::jobs::Jobs;
use basic_agent_autopilot::placement::Placement;
use basic_agent_autopilot::process::User;
use basic_agent_autopilot::supervisor::Supervisor;
use basic_agent_config::{ApplicationConfig, Config, RunOn};
use basic_agent_rollout::files::parse_env;
use basic_agent_wiring::redis::RedisNode;
use basic_agent_wiring::writer::{self, Writer};
use basic_agent_wiring::{database, primary};
use basic_balancer::WriteGate;
use basic_directories::Directories;
use basic_primary::Primary;
use basic_sql::Database;
use basic_writer::Voter;

use super::core::Core;
use crate::error::RunError;
use crate::tasks::Tasks;

#[derive(Clone)]
pub(crate) struct Roles {
    pub(crate) writer: Writer,
    pub(crate) jobs: Arc<Jobs>,
    /// `None` if nothing runs only on the writer.
    pub(super) placement: Option<Arc<Placement>>,
    pub(crate) primary: Option<Primary>,
    only_on_writer: bool,
    has_server: bool,
}

impl Roles {
    /// Also returns the task of `primary`, to spawn once the other members have been discovered.
    pub(super) fn open(
        (config, application): (&Config, &ApplicationConfig),
        core: &Core,
        voter: Option<&Voter>,
        database: Option<&Database>,
        directories: Option<&Directories>,
        supervisor: &Arc<Supervisor>,
        tasks: &mut Tasks,
    ) -> Result<(Self, Option<impl Future<Output = ()> + Send + use<>>), RunError> {
        let (cluster, rpc) = (&core.cluster, &core.rpc);
        let user = application.user.as_deref().map(User::find).transpose();
        supervisor.run_as(user.map_err(RunError::feature("the app's user"))?.flatten());
        let variables = read_variables(application);
        supervisor.run_in(
            application,
            variables.map_err(RunError::feature("[app] environment_file"))?,
        );
        let opened = voter.and_then(|voter| {
            let parts = (cluster, core.advertised, rpc);
            primary::open(
                config,
                application,
                parts,
                core.records.clone(),
                voter.clone(),
                directories.cloned(),
                database_server::launcher(),
            )
        });
        let (primary, task) = opened.unzip();
        let has_server = config.database.primary().is_some();
        let is_bare = !has_server && !config.database.replicates_pages();
        if let Some((database, primary)) = database.zip(primary.clone()).filter(|_| !is_bare) {
            database.delegate(Arc::new(primary));
        }
        let jobs = Jobs::new(
            &application.jobs,
            cluster.clone(),
            rpc.clone(),
            core.records.clone(),
            supervisor.clone(),
        );
        let only_on_writer = application.run_on == RunOn::Writer;
        let placement = voter
            .filter(|_| application.needs_writer() && !config.node.is_witness())
            .map(|voter| {
                let pages = primary.clone().filter(|_| !has_server);
                Placement::new(
                    cluster.clone(),
                    rpc.clone(),
                    voter,
                    pages,
                    supervisor,
                    only_on_writer,
                    jobs.clone(),
                )
            });
        match &placement {
            Some(placement) => tasks.spawn("what runs on the writer", placement.clone().run()),
            None => Placement::serve_none(rpc),
        }
        let (redis, running) = RedisNode::open(
            (config, application),
            (cluster, core.advertised, rpc, &core.records),
            voter.cloned(),
            database_server::redis_launcher(),
        )
        .map_err(RunError::feature("Redis"))?;
        tasks.spawn("Redis", running);
        let writer = Writer::new(
            cluster.identity().id.as_str(),
            database.cloned(),
            primary.clone().filter(|_| is_bare),
            only_on_writer,
        )
        .with_redis(redis);
        Ok((
            Self {
                writer,
                jobs,
                placement,
                primary,
                only_on_writer,
                has_server,
            },
            task,
        ))
    }

    /// What replicates the app's SQLite files, if it has any.
    pub(super) fn pages(&self) -> Option<Primary> {
        self.primary.clone().filter(|_| self.only_on_writer)
    }

    /// Whether every node runs the app, and queries the writer's server.
    pub(super) fn queries_writer(&self) -> bool {
        self.has_server && !self.only_on_writer
    }

    /// What the proxy's requests must pass, if anything.
    pub(super) async fn gate(
        &self,
        database: Option<&Database>,
        config: &Config,
    ) -> Option<Arc<dyn WriteGate>> {
        let gate = match self.primary.clone() {
            Some(primary) if self.only_on_writer => writer::admitting_gate(primary),
            Some(primary) if self.has_server => primary::gate(primary),
            Some(_) => return None,
            None => database::write_gate(database, config).await?,
        };
        Some(if self.only_on_writer {
            writer::only_on_writer(gate)
        } else {
            gate
        })
    }
}

fn read_variables(application: &ApplicationConfig) -> io::Result<Vec<(String, String)>> {
    let Some(path) = &application.environment_file else {
        return Ok(Vec::new());
    };
    let read = fs::read(path).and_then(|content| parse_env(&content).map_err(io::Error::other));
    read.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}
