//! Starts everything that must run before the proxy accepts a request, and then the proxy.

use std::num::NonZeroUsize;
use std::sync::Arc;

use basic_agent_autopilot::supervisor::Supervisor;
use basic_agent_config::ApplicationConfig;
use basic_agent_links::Links;
use basic_agent_observe::traces::Traces;
use basic_agent_peer::link::{LinkKeys, LinkStream};
use basic_agent_rollout::splits::{self, Splits};
use basic_agent_wiring::hold::Holds;
use basic_agent_wiring::{adoption, directories, primary, witnesses};
use basic_balancer::probe::{Probe, ProbeHandle};
use basic_balancer::{Balancer, Proxy, RunningProxy, Target};
use basic_directories::Directories;
use basic_sql::Database;
use basic_writer::Voter;
use tokio::sync::{mpsc, watch};

use crate::config::{Config, Topology};
use crate::error::RunError;
use crate::features;
use crate::keys::Keys;
use crate::operations::{self, AuditLog, ConflictLatch, Operations};
use crate::peer_port::{Protocol, Routes};
use crate::servers::Registry;
use crate::tasks::Tasks;
use crate::wiring::clock::ClockGuard;
use crate::wiring::isolation::Isolation;
use crate::wiring::relay::Relay;
use crate::wiring::scrub::Scrub;
use crate::wiring::targets::Targets;
use crate::wiring::{database, health, probes, readiness, routing, voting};

use super::RELAY_TASK;
use super::core::Core;
use super::open::OpenedTraffic;
use super::site::Site;
use super::writer::Roles;

/// Queued peer connections for the app or the database; many arrive at once when a load begins.
const INCOMING_APP_WAITING: usize = 256;

pub(super) struct Traffic {
    pub(super) core: Core,
    pub(super) clock: ClockGuard,
    pub(super) scrub: Scrub,
    pub(super) database: Option<Database>,
    pub(super) directories: Option<Directories>,
    pub(super) voter: Option<Voter>,
    pub(super) roles: Roles,
    pub(super) supervisor: Arc<Supervisor>,
    pub(super) registry: Registry,
    pub(super) probe: ProbeHandle,
    pub(super) balancer: Balancer,
    pub(super) operations: Operations,
    pub(super) splits: Arc<Splits>,
    pub(super) keys: Keys,
    pub(super) links: Arc<Links>,
    pub(super) site: Site,
    pub(super) traces: Option<Arc<Traces>>,
    pub(super) proxy: RunningProxy,
}

impl Traffic {
    pub(super) async fn start(
        opened: OpenedTraffic,
        settings: &watch::Receiver<Arc<Config>>,
        application: &ApplicationConfig,
        draining: watch::Receiver<bool>,
        closed: watch::Receiver<bool>,
        tasks: &mut Tasks,
    ) -> Result<Self, RunError> {
        let OpenedTraffic {
            node,
            balancer,
            proxy,
            site,
            keys,
            app,
        } = opened;
        let initial = settings.borrow().clone();
        let config = &*initial;
        let mut routes = Routes::new();
        let relay = Relay::new(app.clone(), config.proxy.connect_timeout, draining)
            .with_threads(NonZeroUsize::new(config.proxy.workers.into()));
        let relay_holds = relay.holds();
        let relaying = relay.serve(routes.serve(Protocol::App, INCOMING_APP_WAITING));
        tasks.spawn(RELAY_TASK, relaying);
        let database = database::settings(config, node.identity.id.as_str())
            .map(|own| (own, routes.serve(Protocol::Database, INCOMING_APP_WAITING)));
        let link_port = routes.serve_links();
        let core = Core::start(config, node, &keys, &app, routes, closed.clone(), tasks).await?;
        let Core {
            cluster,
            replica,
            records,
            ..
        } = &core;
        let isolation = Isolation::at_start(config, cluster, records);
        let voting = voting::open_with(
            config,
            application,
            cluster,
            &core.rpc,
            Some(records.clone()),
        )
        .map_err(RunError::feature("voting"))?;
        let (voter, voting) = voting.unzip();
        if let Some(voting) = voting {
            tasks.spawn("voting", voting);
        }
        if let Some(voter) = voter.clone() {
            let pausing = basic_agent_wiring::pause::follow(records.clone(), voter);
            tasks.spawn("pause of failover", pausing);
        }
        let (latch, clock, scrub) = start_guards(config, &core, tasks)?;

        let open = |(own, incoming)| {
            let (cluster, replica, records) = (cluster.clone(), replica.clone(), records.clone());
            database::open(
                own,
                core.connector.clone(),
                incoming,
                cluster,
                replica,
                records,
            )
        };
        let (database, replicating) = database.map(open).unzip();
        if let Some(database) = database
            .as_ref()
            .filter(|_| application.pauses_on_migrations)
        {
            database.pause_on_migrations();
        }
        let directories = directories::settings(config, application)
            .map(|settings| directories::open(&settings, cluster, &core.rpc, records.clone()))
            .transpose()
            .map_err(RunError::feature("directories"))?
            .map(|(directories, replicating)| {
                tasks.spawn("directories", replicating);
                directories
            });
        let (supervisor, supervising) = Supervisor::new(
            settings.clone(),
            cluster.identity().id.as_str(),
            app.clone(),
        );
        tasks.spawn("app supervision", supervising);
        let (roles, running_server) = Roles::open(
            (config, application),
            &core,
            voter.as_ref(),
            database.as_ref(),
            directories.as_ref(),
            &supervisor,
            tasks,
        )?;
        let holds = Holds::new(cluster, voter.as_ref(), directories.clone(), roles.pages());
        let holds = (!holds.is_empty()).then(|| relay_holds.get_or_init(|| holds).clone());
        let pages = roles.primary.clone();
        let pages = pages.filter(|_| primary::replicates_sqlite_files(config, application));
        if let Some(directories) = &directories {
            basic_agent_wiring::directories::sqlite::connect(config, directories, pages.clone());
        }
        if let Some((placement, directories)) = roles.placement.as_ref().zip(directories.clone()) {
            if let Some(pages) = pages {
                tasks.spawn(
                    "SQLite files",
                    primary::follow_sqlite_files(pages, directories.clone()),
                );
            }
            placement.include(directories);
        }
        let is_probed = roles
            .placement
            .as_ref()
            .map(|placement| placement.is_probed());
        let is_probed = is_probed.filter(|is_probed| !*is_probed.borrow());
        let (registry, probe) = start_routing(
            settings,
            &core,
            &proxy,
            &balancer,
            (app, is_probed),
            &database,
            tasks,
        );
        // Before there is anybody to send requests to, clients wait in the kernel's queue.
        readiness::discover(config, core.advertised, cluster, replica).await;
        let operations = Operations::new(
            cluster.clone(),
            replica.clone(),
            records.clone(),
            balancer.clone(),
            latch,
        );
        let audit = operations.audit();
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
        let site = site.start(&core, &keys, &proxy, closed, tasks);
        let links = start_links(config, &core, &keys, audit, &database, link_port, tasks)?;
        if let Some(running_server) = running_server {
            tasks.spawn("database server", running_server);
        }
        // A link decides which id offsets the database may use.
        if let Some(replicating) = replicating {
            let (fenced, cluster, own) = (
                database
                    .clone()
                    .zip(voter.clone())
                    .filter(|_| roles.primary.is_none()),
                cluster.clone(),
                core.advertised,
            );
            tasks.spawn("database", async move {
                let Some((database, voter)) = fenced else {
                    return replicating.await;
                };
                let fencing = async {
                    tokio::join!(
                        database.follow_voter(&voter),
                        isolation.hold(&database, &cluster, own)
                    )
                };
                tokio::select! {
                    // Both must be in force before the first round.
                    biased;
                    _ = fencing => {}
                    () = replicating => {}
                }
            });
        }
        if let Some(database) = database.clone() {
            tasks.spawn(
                "adoption",
                adoption::task(config, database, roles.primary.clone()),
            );
        }
        let traces = features::observe::traces(config, &core, tasks)?;
        let proxy = proxy.with_tracer(traces.clone().map(|traces| traces as _));
        let proxy = match roles.gate(database.as_ref(), config).await {
            Some(gate) => proxy.with_write_gate(gate),
            None => proxy,
        };
        let proxy = proxy.with_response_gate(holds.map(|holds| holds as _));
        let proxy = proxy.run()?;
        Ok(Self {
            core,
            clock,
            scrub,
            database,
            directories,
            voter,
            roles,
            supervisor,
            registry,
            probe,
            balancer,
            operations,
            splits,
            keys,
            links,
            site,
            traces,
            proxy,
        })
    }
}

fn start_links(
    config: &Config,
    core: &Core,
    keys: &Keys,
    audit: &AuditLog,
    database: &Option<Database>,
    (accepted, incoming): (LinkKeys, mpsc::Receiver<LinkStream>),
    tasks: &mut Tasks,
) -> Result<Arc<Links>, RunError> {
    let is_per_node = config.database.topology == Topology::PerNode;
    let links = Links::open(basic_agent_links::Parts {
        config: config.clone(),
        cluster: core.cluster.clone(),
        replica: core.replica.clone(),
        records: core.records.clone(),
        rpc: core.rpc.clone(),
        keys: keys.clone(),
        audit: audit.clone(),
        database: database.clone().filter(|_| is_per_node),
        accepted,
    })
    .map_err(RunError::feature("links"))?;
    tasks.spawn("links", links.clone().run(incoming));
    Ok(links)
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
    (app, is_probed): (Target, Option<watch::Receiver<bool>>),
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
        "replication peers",
        routing::feed_replication(cluster.clone(), replica.clone()),
    );
    tasks.spawn(
        "write health",
        health::announce_writes(cluster.clone(), replica.clone()),
    );
    // A witness cannot tell which databases are current, so its proxy has no endpoints.
    if settings.borrow().node.is_witness() {
        tasks.spawn(
            "witness record",
            witnesses::announce(cluster.clone(), records.clone()),
        );
        return (registry, Probe::idle());
    }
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

    let (probe, following) = probes::app_while(settings.clone(), app, is_probed);
    tasks.spawn("probe settings", following);
    tasks.spawn(
        "app health",
        health::announce(cluster.clone(), probe.watch()),
    );
    (registry, probe)
}
