//! Starts the parts in order: the core, the traffic path, the control plane and the API.

use std::sync::Arc;
use std::time::Instant;

use basic_agent_autopilot::apps::Apps;
use basic_agent_autopilot::supervisor::Supervisor;
use basic_agent_links::Links;
use basic_agent_observe::series::Series;
use basic_agent_rollout::files::Files;
use basic_agent_rollout::splits::{self, Splits};
use basic_balancer::probe::ProbeHandle;
use basic_balancer::{Balancer, Proxy, Target};
use basic_sql::Database;
use tokio::sync::watch;
use tracing::info;

use crate::api::{self, Api};
use crate::config::{Config, Loaded, Topology};
use crate::error::RunError;
use crate::operations::{self, ConflictLatch, Operations, Strategies};
use crate::peer_port::{Protocol, Routes};
use crate::servers::Registry;
use crate::sync_tasks::SyncTasks;
use crate::tasks::Tasks;
use crate::wiring::clock::ClockGuard;
use crate::wiring::relay::Relay;
use crate::wiring::reload::{self, Reloader};
use crate::wiring::scrub::Scrub;
use crate::wiring::targets::Targets;
use crate::wiring::{database, health, probes, readiness, routing};

use super::core::Core;
use super::open::Opened;
use super::{API_TASK, Agent, RELAY_TASK};
use crate::features::{self, Context};

/// Queued peer connections for the app or the database; many arrive at once when a load begins.
const INCOMING_APP_WAITING: usize = 256;

impl Agent {
    pub(super) async fn start(
        opened: Opened,
        loaded: Loaded,
        stop: watch::Sender<bool>,
    ) -> Result<Self, RunError> {
        let began = Instant::now();
        let config = loaded.config.clone();
        let (settings, current) = watch::channel(Arc::new(config.clone()));
        let mut tasks = Tasks::default();
        let (closing, closed) = watch::channel(false);
        let (draining, is_draining) = watch::channel(false);
        let Opened {
            node,
            api,
            api_listeners,
            balancer,
            proxy,
            client_tls,
            keys,
            app,
        } = opened;
        let api_address = node.api_address;

        let mut routes = Routes::new();
        let relay = Relay::new(app.clone(), config.proxy.connect_timeout, is_draining);
        tasks.spawn(
            RELAY_TASK,
            relay.serve(routes.serve(Protocol::App, INCOMING_APP_WAITING)),
        );
        let database = database::settings(&config, node.identity.id.as_str()).map(|settings| {
            (
                settings,
                routes.serve(Protocol::Database, INCOMING_APP_WAITING),
            )
        });
        let (accepted, incoming_links) = routes.serve_links();
        let core = Core::start(
            &config,
            node,
            &keys,
            &app,
            routes,
            closed.clone(),
            &mut tasks,
        )
        .await?;
        let Core {
            cluster,
            replica,
            records,
            events,
            ..
        } = core.clone();
        let (latch, clock, scrub) = start_guards(&config, &core, &mut tasks)?;
        if let Some((files, tls)) = config.proxy.certificate().zip(client_tls) {
            tasks.spawn("certificate for clients", files.watch(tls));
        }

        let (database, replicating) = database
            .map(|(settings, incoming)| {
                database::open(
                    settings,
                    core.connector.clone(),
                    incoming,
                    cluster.clone(),
                    replica.clone(),
                    records.clone(),
                )
            })
            .unzip();
        let (supervisor, supervising) =
            Supervisor::new(current.clone(), cluster.identity().id.as_str(), app.clone());
        tasks.spawn("app supervision", supervising);
        let (registry, probe) = start_routing(
            &current, &core, &proxy, &balancer, app, &database, &mut tasks,
        );
        // Before there is anybody to send requests to, clients wait in the kernel's queue.
        readiness::discover(&config, core.advertised, &cluster, &replica).await;
        let operations = Operations::new(
            cluster.clone(),
            replica.clone(),
            records.clone(),
            balancer.clone(),
            latch,
        );
        let audit = operations.audit().clone();
        let splits = Splits::open(splits::Parts {
            cluster: cluster.clone(),
            registry: registry.clone(),
            records: records.clone(),
            balancer: balancer.clone(),
            rpc: core.rpc.clone(),
            audit: audit.clone(),
            database: database.clone(),
        });
        let keys = keys.run(cluster.clone(), records.clone(), audit.clone());
        tasks.spawn("keys", keys.clone().follow());
        let links = Links::open(basic_agent_links::Parts {
            config: config.clone(),
            cluster: cluster.clone(),
            replica: replica.clone(),
            records: records.clone(),
            rpc: core.rpc.clone(),
            keys: keys.clone(),
            audit: audit.clone(),
            database: database
                .clone()
                .filter(|_| config.database.topology == Topology::PerNode),
            accepted,
        })
        .map_err(RunError::feature("links"))?;
        tasks.spawn("links", links.clone().run(incoming_links));
        // A link decides which id offsets the database may use.
        if let Some(replicating) = replicating {
            tasks.spawn("database", replicating);
        }
        let traces = features::observe::traces(&config, &core, &mut tasks)?;
        let proxy = proxy.with_tracer(traces.clone().map(|traces| traces as _));
        let proxy = database::gate(proxy, database.as_ref(), &config)
            .await
            .run()?;

        let routes = proxy.routes().clone();
        let strategies = Strategies::new(records.clone(), balancer.clone(), routes, audit.clone());
        tasks.spawn("proxy strategy", strategies.clone().keep_applying());
        let (sync_tasks, carrying_out) =
            SyncTasks::open(&config, cluster.clone(), replica.clone(), records.clone())?;
        tasks.spawn("sync tasks", carrying_out);

        let reloader = Reloader::new(
            loaded,
            reload::Parts {
                settings: settings.clone(),
                proxy: proxy.reconfigure(),
                strategies: strategies.clone(),
                cluster: cluster.clone(),
                audit: audit.clone(),
            },
        );
        let parts = api::Parts {
            config: config.clone(),
            cluster: cluster.clone(),
            replica: replica.clone(),
            balancer: balancer.clone(),
            proxy: proxy.metrics().clone(),
            proxy_address: proxy.local_addr(),
            app_health: probe.watch(),
            peer_port: core.peer_statistics.clone(),
            events: events.clone(),
            records: records.clone(),
            operations: operations.clone(),
            strategies,
            clock,
            scrub,
            keys: keys.clone(),
            registry: registry.clone(),
            sync_tasks,
            stop,
            began,
            transfers: api::transfers(),
        };
        let monitor = parts.monitor(database.clone(), current.clone());

        let files = Files::new(
            cluster.clone(),
            replica.clone(),
            records.clone(),
            &core.rpc,
            keys.clone(),
            audit.clone(),
        );
        let apps = Apps::new(
            supervisor,
            cluster.clone(),
            core.rpc.clone(),
            operations.clone(),
            balancer.clone(),
            database.clone(),
        );
        let context = Context {
            apps: &apps,
            config: &config,
            core: &core,
            monitor: &monitor,
            traces,
            series: Series::new(cluster.clone(), core.rpc.clone()),
            audit: &audit,
            database: database.as_ref(),
            settings: current,
            reloader: &reloader,
            splits: &splits,
            links: &links,
            balancer: &balancer,
            proxy_metrics: proxy.metrics(),
            files: &files,
        };
        let features = features::start(&context, &mut tasks).await?;
        let api_state = Api::with_features(parts, monitor, features);
        let requests_cut = Arc::clone(api_state.requests_cut());
        tasks.spawn(
            API_TASK,
            api::serve_with(api, api_listeners, api_state, closed),
        );
        info!(node = %cluster.identity().id, cluster = %config.node.cluster, peer = %core.advertised, api = %api_address, proxy = %proxy.local_addr(), "started");
        Ok(Self {
            apps,
            settings,
            reloader,
            cluster,
            replica,
            records,
            database,
            files,
            events,
            proxy,
            probe,
            requests_cut,
            tasks,
            draining,
            closing,
            began,
        })
    }
}

/// Applies operator decisions, and watches for a duplicate id, a wrong clock and diverging data.
fn start_guards(
    config: &Config,
    core: &Core,
    tasks: &mut Tasks,
) -> Result<(ConflictLatch, ClockGuard, Scrub), RunError> {
    let Core {
        cluster,
        replica,
        records,
        ..
    } = core;
    operations::apply::apply(cluster, records)?;
    tasks.spawn(
        "operator decisions",
        operations::apply::keep_applying(cluster.clone(), records.clone()),
    );
    tasks.spawn(
        "data of removed nodes",
        operations::apply::keep_giving_up(cluster.clone(), records.clone(), replica.clone()),
    );
    let latch = ConflictLatch::new(cluster.clone(), replica.clone());
    tasks.spawn(
        "two nodes with one id",
        latch.clone().watch(core.advertised),
    );
    let clock = ClockGuard::default();
    tasks.spawn(
        "clock",
        clock.clone().watch(cluster.clone(), replica.clone()),
    );
    let scrub = Scrub::default();
    tasks.spawn(
        "data verification",
        scrub.clone().run(
            config.replication.verify_interval,
            cluster.clone(),
            replica.clone(),
        ),
    );
    Ok((latch, clock, scrub))
}

/// Probes the apps and keeps the balancer's endpoints current.
fn start_routing(
    settings: &watch::Receiver<Arc<Config>>,
    core: &Core,
    proxy: &Proxy,
    balancer: &Balancer,
    app: Target,
    database: &Option<Database>,
    tasks: &mut Tasks,
) -> (Registry, ProbeHandle) {
    let Core {
        cluster,
        replica,
        records,
        ..
    } = core;
    let (registry, following) = Registry::new(records.clone(), proxy.local_addr());
    tasks.spawn("servers without an agent", following);
    tasks.spawn(
        "probes of servers without an agent",
        probes::servers(settings.clone(), registry.clone(), cluster.clone()),
    );

    tasks.spawn(
        "endpoints",
        routing::feed_serving(
            cluster.clone(),
            registry.clone(),
            balancer.clone(),
            replica.clone(),
            Targets::new(
                app.clone(),
                settings.borrow().proxy.app_networks.clone(),
                core.connector.clone(),
                tokio::runtime::Handle::current(),
            ),
            database.clone(),
        ),
    );
    tasks.spawn(
        "replication peers",
        routing::feed_replication(cluster.clone(), replica.clone()),
    );

    let (probe, following) = probes::app(settings.clone(), app);
    tasks.spawn("probe settings", following);
    tasks.spawn(
        "write health",
        health::announce_writes(cluster.clone(), replica.clone()),
    );
    tasks.spawn(
        "app health",
        health::announce(cluster.clone(), probe.watch()),
    );
    (registry, probe)
}
