//! Starts the parts in order: the traffic path, the control plane, the features and the API.

use std::sync::Arc;
use std::time::Instant;

use basic_agent_api::{self as api, Api};
use basic_agent_app::apps::Apps;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::members::generations::Generations;
use basic_agent_cluster::operations::Strategies;
use basic_agent_cluster::routing::locality::Locality;
use basic_agent_cluster::settings::reload::{self, Reloader};
use basic_agent_cluster::stores::admission::Admission;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::{Config, Loaded};
use basic_agent_delivery::sync_tasks::SyncTasks;
use basic_agent_observe::series::Series;
use basic_agent_release::deploy::{self, Deployments};
use basic_agent_release::files::{self, Files};
use basic_agent_release::rollout::{self, Rollouts};
use tokio::sync::watch;
use tracing::info;

use super::succession::Succession;

use super::open::Opened;
use super::traffic::Traffic;
use super::{API_TASK, Agent};
use crate::features::{self, Context};

impl Agent {
    /// `settings` are those of `loaded`, which a reload starts from.
    pub(super) async fn start(
        opened: Opened,
        settings: &Config,
        loaded: Loaded,
        stop: watch::Sender<bool>,
    ) -> Result<Self, RunError> {
        let began = Instant::now();
        let mut tasks = Tasks::default();
        let (reloading, reloaded) = watch::channel(Arc::new(settings.clone()));
        let (closing, closed) = watch::channel(false);
        let (draining, is_draining) = watch::channel(false);
        let api_address = opened.traffic.node.api_address;
        let admission = Admission::open(&loaded).map_err(RunError::feature("admission"))?;
        let traffic = Traffic::start(
            opened.traffic,
            settings,
            &reloaded,
            &admission,
            is_draining,
            closed.clone(),
            &mut tasks,
        )
        .await?;
        let parts = start_control(settings, &traffic, stop, began, &mut tasks)?;
        let Traffic {
            core,
            database,
            proxy,
            ..
        } = traffic;
        let (cluster, audit) = (&core.cluster, traffic.operations.audit());

        let reloader = Reloader::new(
            loaded,
            reload::Parts {
                settings: reloading,
                proxy: proxy.reconfigure(),
                strategies: parts.strategies.clone(),
                cluster: cluster.clone(),
                audit: audit.clone(),
            },
        );
        (traffic.forwarder).set_strategies(parts.strategies.clone(), reloader.loaded());
        if let Some(voter) = traffic.voter.clone()
            && traffic.roles.queries_writer()
        {
            let locality = Locality::new(
                cluster.clone(),
                core.connector.clone(),
                traffic.balancer.clone(),
                proxy.metrics().clone(),
            );
            let (strategies, records) = (parts.strategies.clone(), core.records.clone());
            let following = locality.run(voter, reloader.loaded(), strategies, records);
            tasks.spawn("preference for the writer", following);
        }
        let monitor = parts.monitor(database.clone(), reloaded.clone());
        let supervisor = traffic.supervisor.clone();
        let signal_app = Box::new(move |signal| supervisor.signal(signal));
        let files = Files::new(files::Parts {
            cluster: cluster.clone(),
            replica: core.replica.clone(),
            records: core.records.clone(),
            rpc: core.rpc.clone(),
            keys: traffic.keys,
            audit: audit.clone(),
            data_dir: settings.node.data_dir.clone(),
            signal_app: settings.launches_processes().then_some(signal_app),
        });
        let apps = Apps::new(
            traffic.supervisor,
            cluster.clone(),
            core.rpc.clone(),
            traffic.operations.clone(),
            traffic.balancer.clone(),
            database.clone(),
        );
        let rollouts = Rollouts::new(rollout::Parts {
            reloader: reloader.clone(),
            cluster: cluster.clone(),
            records: core.records.clone(),
            rpc: core.rpc.clone(),
            apps: apps.clone(),
            writer: traffic.roles.writer.clone(),
        });
        let deployments = Deployments::new(deploy::Parts {
            settings: settings.clone(),
            loaded: reloader.loaded(),
            rollouts: rollouts.clone(),
            cluster: cluster.clone(),
            records: core.records.clone(),
            rpc: core.rpc.clone(),
            apps: apps.clone(),
            writer: traffic.roles.writer.clone(),
            audit: audit.clone(),
        });
        let context = Context {
            deployments: &deployments,
            rollouts: &rollouts,
            apps: &apps,
            forwarder: &traffic.forwarder,
            roles: &traffic.roles,
            settings,
            core: &core,
            monitor: &monitor,
            traces: traffic.traces,
            series: Series::new(cluster.clone(), core.rpc.clone()),
            audit,
            operations: &traffic.operations,
            database: database.as_ref(),
            directories: traffic.directories.as_ref(),
            transfers: &parts.transfers,
            reloaded: reloaded.clone(),
            reloader: &reloader,
            splits: &traffic.splits,
            links: &traffic.links,
            site: &traffic.site,
            budget: &traffic.budget,
            balancer: &traffic.balancer,
            proxy_metrics: proxy.metrics(),
            untrusted_forwarder: proxy.untrusted_forwarder(),
            files: &files,
        };
        let (features, backups) = features::start(&context, &mut tasks).await?;
        let generations = Generations::new(
            opened.own,
            settings,
            cluster.clone(),
            core.connector.clone(),
            core.rpc.clone(),
            core.records.clone(),
        );
        let directories = traffic.directories.clone();
        let redis = traffic.roles.writer.redis().clone();
        let loaded = reloader.loaded();
        let local = basic_agent_api::LocalAccess::open(loaded, core.records.clone(), &core.rpc)
            .map_err(RunError::feature("API"))?;
        let state = Api::new(
            parts,
            monitor,
            features,
            directories,
            redis,
            traffic.roles.writer.databases().clone(),
            local,
        );
        let requests_cut = Arc::clone(state.requests_cut());
        let serving = api::serve(opened.api, opened.api_listeners, state, closed);
        tasks.spawn(API_TASK, serving);
        info!(node = %cluster.identity().id, cluster = %settings.node.cluster, peer = %core.advertised, api = %api_address, proxy = %proxy.local_addr(), "started");
        Ok(Self {
            admission,
            succession: Arc::new(Succession::new(generations, backups.clone())),
            backups,
            apps,
            deployments,
            reloaded,
            reloader,
            cluster: core.cluster,
            replica: core.replica,
            records: core.records,
            database,
            directories: traffic.directories,
            voter: traffic.voter,
            roles: traffic.roles,
            files,
            events: core.events,
            forwarder: traffic.forwarder,
            proxy,
            requests_cut,
            tasks,
            draining,
            closing,
            began,
        })
    }
}

/// Starts the balancing strategies and sync tasks, and gathers what the API's core routes use.
fn start_control(
    config: &Config,
    traffic: &Traffic,
    stop: watch::Sender<bool>,
    began: Instant,
    tasks: &mut Tasks,
) -> Result<api::Parts, RunError> {
    let Traffic { core, proxy, .. } = traffic;
    let (records, audit) = (core.records.clone(), traffic.operations.audit().clone());
    let routes = proxy.routes().clone();
    let strategies = Strategies::new(records.clone(), traffic.balancer.clone(), routes, audit);
    tasks.spawn("proxy strategy", strategies.clone().keep_applying());
    let (cluster, replica) = (core.cluster.clone(), core.replica.clone());
    let (sync_tasks, carrying_out) =
        SyncTasks::open(config, cluster.clone(), replica.clone(), records.clone())?;
    tasks.spawn("sync tasks", carrying_out);
    Ok(api::Parts {
        config: config.clone(),
        cluster,
        replica,
        replicas: core.replicas.clone(),
        balancer: traffic.balancer.clone(),
        proxy: proxy.metrics().clone(),
        proxy_address: proxy.local_addr(),
        app_health: traffic.supervisor.health(),
        peer_port: core.peer_statistics.clone(),
        events: core.events.clone(),
        records,
        operations: traffic.operations.clone(),
        strategies,
        clock: traffic.clock.clone(),
        scrub: traffic.scrub.clone(),
        keys: traffic.keys.clone(),
        registry: traffic.registry.clone(),
        sync_tasks,
        stop,
        began,
        transfers: api::transfers(),
    })
}
