//! Starts everything that must run before the proxy accepts a request, and then the proxy.

use std::num::NonZeroUsize;
use std::sync::Arc;

use basic_agent_app::database_server;
use basic_agent_app::supervisor::Supervisor;
use basic_agent_cluster::clock::ClockGuard;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::members::readiness;
use basic_agent_cluster::operations::{self, AuditLog, ConflictLatch, Operations};
use basic_agent_cluster::routing::budget::{self, ProxyBudget};
use basic_agent_cluster::routing::targets::Targets;
use basic_agent_cluster::routing::{self, health, probes};
use basic_agent_cluster::scrub::Scrub;
use basic_agent_cluster::servers::Registry;
use basic_agent_cluster::stores::admission::Admission;
use basic_agent_cluster::stores::hold::{self, Holds};
use basic_agent_cluster::stores::isolation::Isolation;
use basic_agent_cluster::stores::primary::OpenedPrimary;
use basic_agent_cluster::stores::{adoption, database, directories, primary, voting, witnesses};
use basic_agent_cluster::tasks::Tasks;
use basic_agent_cluster::tunnel::client::PortTunnels;
use basic_agent_cluster::tunnel::relay::Relay;
use basic_agent_config::{Config, RunOn};
use basic_agent_delivery::links::Links;
use basic_agent_observe::traces::Traces;
use basic_agent_release::splits::{self, Splits};
use basic_agent_site::ports::{self, Forwarder};
use basic_balancer::{Balancer, Proxy, RunningProxy, Target};
use basic_database::Primary;
use basic_directories::{Directories, SqliteAccess};
use basic_peer::link::{LinkKeys, LinkStream};
use basic_peer::{Protocol, Routes};
use basic_rows::Database;
use basic_writer::Voter;
use tokio::sync::{mpsc, watch};

use crate::features;

use super::core::Core;
use super::open::OpenedTraffic;
use super::site::Site;
use super::writer::{Roles, Stores, start_databases, start_supervisor};
use super::{PORTS_TASK, RELAY_TASK};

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
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) registry: Registry,
    pub(super) balancer: Balancer,
    pub(super) operations: Operations,
    pub(super) splits: Arc<Splits>,
    pub(super) keys: Keys,
    pub(super) links: Arc<Links>,
    pub(super) site: Site,
    pub(super) budget: Arc<ProxyBudget>,
    pub(super) traces: Option<Arc<Traces>>,
    pub(super) proxy: RunningProxy,
}

impl Traffic {
    pub(super) async fn start(
        opened: OpenedTraffic,
        settings: &Config,
        reloaded: &watch::Receiver<Arc<Config>>,
        admission: &Admission,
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
        let diverted = settings.diverted_ports().into_iter();
        diverted.for_each(basic_os::listeners::release_port);
        let mut routes = Routes::new();
        let incoming_app = routes.serve(Protocol::App, INCOMING_APP_WAITING);
        let database = database::settings(settings, node.identity.id.as_str())
            .map(|own| (own, routes.serve(Protocol::Database, INCOMING_APP_WAITING)));
        let link_port = routes.serve_links();
        let core = Core::start(settings, node, &keys, &app, routes, closed, tasks).await?;
        let Core {
            cluster,
            replica,
            records,
            ..
        } = &core;
        let isolation = Isolation::at_start(settings, cluster, records);
        let voting = voting::open(settings, cluster, &core.rpc, records.clone())
            .map_err(RunError::feature("voting"))?;
        let (voter, voting) = voting.unzip();
        if let Some(voting) = voting {
            tasks.spawn("voting", voting);
        }
        if let Some(voter) = voter.clone() {
            let watching = basic_agent_cluster::members::packet_loss::watch(
                voter.clone(),
                core.connector.clone(),
                core.conditions.clone(),
            );
            tasks.spawn("packet loss", watching);
            let pausing = basic_agent_cluster::stores::pause::follow(records.clone(), voter);
            tasks.spawn("pause of failover", pausing);
        }
        let (latch, clock, scrub) = start_guards(settings, &core, tasks)?;

        let opened_primary = voter.clone().and_then(|voter| {
            OpenedPrimary::new(
                settings,
                &core.conditions,
                &core.rpc,
                voter,
                database_server::launcher_with_units(settings),
            )
        });
        let primary = opened_primary.as_ref().map(|opened| opened.primary.clone());
        let databases = start_databases(settings, &core, primary.clone(), tasks)?;
        let (pages, server) = match databases.sqlite_files() {
            Some(files) => (Some(files.pages().clone()), primary.clone()),
            None => (primary.clone().filter(Primary::holds_responses), None),
        };
        let sqlite = directories::sqlite::access(settings, pages.clone(), server);
        let directories = start_directories(settings, &core, sqlite, voter.clone(), tasks)?;
        if let Some((pages, directories)) = pages.clone().zip(directories.clone()) {
            tasks.spawn(
                "SQLite files",
                primary::follow_sqlite_files(pages, directories),
            );
        }
        let barrier = hold::barrier(settings, directories.as_ref());
        if let Some((primary, barrier)) = primary.as_ref().zip(barrier.clone()) {
            databases.set_barrier(&barrier);
            primary.set_barrier(barrier);
        }
        let open = |(own, incoming)| {
            let parts = database::Parts {
                primary: primary.clone().filter(|_| settings.database.is_primary()),
                barrier: barrier.clone(),
                connector: core.connector.clone(),
                incoming,
                conditions: core.conditions.clone(),
                replica: replica.clone(),
                records: records.clone(),
            };
            database::open(own, parts)
        };
        let (database, replicating) = database.map(open).unzip();
        let stores = Stores {
            databases,
            pages: pages.clone(),
            voter: voter.clone(),
            primary,
            database: database.clone(),
            directories: directories.clone(),
            barrier,
        };
        let supervisor = start_supervisor(settings, reloaded, &core, app.clone(), &stores, tasks)?;
        let roles = Roles::open(settings, &core, stores, &supervisor, tasks)?;
        let holds = Holds::new(cluster, voter.as_ref(), directories.clone(), pages);
        let holds = Some(holds).filter(|holds| !holds.is_empty());
        let budget = ProxyBudget::new(cluster.identity().id.as_str(), settings);
        let forwarding = ports::Parts {
            cluster: cluster.clone(),
            tunnels: PortTunnels::new(core.connector.clone()),
            writer: roles.writer.clone(),
            supervisor: supervisor.clone(),
            holds: holds.clone(),
            advertised: core.advertised.ip(),
            rpc: core.rpc.clone(),
            resources: budget.resources(),
        };
        let forwarder = Forwarder::new(settings, forwarding);
        if settings.is_public() {
            proxy.ports().set_filter(forwarder.client_filter());
        }
        tasks.spawn(PORTS_TASK, forwarder.clone().run(draining.clone()));
        super::site::prepare_passthrough(settings).await;
        let local = forwarder.clone();
        let relay = Relay::new(
            app.clone(),
            settings.proxy.connect_timeout,
            draining.clone(),
        )
        .with_ports(Arc::new(move |port, from| {
            Box::pin(local.clone().connect_for_peer(port, from))
        }))
        .with_passthrough(settings.public.is_passthrough())
        .with_resources(budget.resources())
        .with_threads(NonZeroUsize::new(settings.proxy.workers.into()))
        .with_holds(holds.clone());
        tasks.spawn(RELAY_TASK, relay.serve(incoming_app));
        if !settings.node.is_witness() && !settings.node.is_dormant() {
            tasks.spawn(
                "app health",
                health::announce(cluster.clone(), supervisor.health()),
            );
        }
        let registry = start_routing(
            reloaded,
            &core,
            &proxy,
            &balancer,
            (app, settings.run_on),
            &database,
            tasks,
        );
        // Before there is anybody to send requests to, clients wait in the kernel's queue.
        readiness::discover(settings, core.advertised, cluster, replica).await;
        let (conditions, rpc) = (core.conditions.clone(), core.rpc.clone());
        let applying = admission.clone().run(conditions, rpc, core.advertised);
        tasks.spawn("admission", applying);
        let operations = Operations::new(
            cluster.clone(),
            replica.clone(),
            records.clone(),
            balancer.clone(),
            latch,
        )
        .with_sole_copies((roles.writer).sole_copies(&core.rpc, settings.node.is_witness()));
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
        let site = site.start(settings, &core, &keys, &proxy, tasks);
        forwarder.set_maintenance_page(site.maintenance_page());
        let links = start_links(settings, &core, &keys, audit, &database, link_port, tasks)?;
        if let Some(opened) = opened_primary {
            let running = opened.run(core.advertised, records.clone(), directories.clone());
            let has_database = settings.database.is_primary();
            let (admission, mut draining) = (admission.clone(), draining);
            tasks.spawn("database server", async move {
                // Without the cluster's database, this node must not count as a standby. The agent's stop needs the task.
                if !has_database {
                    tokio::select! {
                        () = admission.allowed() => {}
                        _ = draining.wait_for(|is_draining| *is_draining) => {}
                    }
                }
                running.await;
            });
        }
        roles.writer.databases().allow_start();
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
                adoption::task(settings, database, roles.primary.clone()),
            );
        }
        let traces = features::observe::traces(settings, &core, tasks)?;
        let proxy = proxy.with_tracer(traces.clone().map(|traces| traces as _));
        let proxy = match roles
            .gate(database.as_ref(), settings, &core.conditions, admission)
            .await
        {
            Some(gate) => proxy.with_write_gate(gate),
            None => proxy,
        };
        let proxy = proxy.with_response_gate(holds.map(|holds| holds as _));
        let proxy = proxy
            .with_resources(budget.resources())
            .with_spool(budget::spool(settings));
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
            forwarder,
            registry,
            balancer,
            operations,
            splits,
            keys,
            links,
            site,
            budget,
            traces,
            proxy,
        })
    }
}

fn start_directories(
    settings: &Config,
    core: &Core,
    sqlite: Box<dyn SqliteAccess>,
    voter: Option<Voter>,
    tasks: &mut Tasks,
) -> Result<Option<Directories>, RunError> {
    let Some(own) = directories::settings(settings) else {
        return Ok(None);
    };
    let (directories, replicating) = directories::open(
        &own,
        sqlite,
        voter,
        core.conditions.clone(),
        &core.rpc,
        core.records.clone(),
    )
    .map_err(RunError::feature("directories"))?;
    tasks.spawn("directories", replicating);
    Ok(Some(directories))
}

fn start_links(
    settings: &Config,
    core: &Core,
    keys: &Keys,
    audit: &AuditLog,
    database: &Option<Database>,
    (accepted, incoming): (LinkKeys, mpsc::Receiver<LinkStream>),
    tasks: &mut Tasks,
) -> Result<Arc<Links>, RunError> {
    let is_per_node = settings.database.is_per_node();
    let links = Links::open(basic_agent_delivery::links::Parts {
        config: settings.clone(),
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

/// Probes the servers without an agent, and keeps the balancer's endpoints current.
fn start_routing(
    reloaded: &watch::Receiver<Arc<Config>>,
    core: &Core,
    proxy: &Proxy,
    balancer: &Balancer,
    (app, run_on): (Target, RunOn),
    database: &Option<Database>,
    tasks: &mut Tasks,
) -> Registry {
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
    if reloaded.borrow().node.is_witness() {
        tasks.spawn(
            "witness record",
            witnesses::announce(cluster.clone(), records.clone()),
        );
        return registry;
    }
    if reloaded.borrow().node.is_dormant() {
        return registry;
    }
    tasks.spawn(
        "probes of servers without an agent",
        probes::servers(reloaded.clone(), registry.clone(), cluster.clone()),
    );

    tasks.spawn(
        "endpoints",
        routing::feed_balancer(
            core.conditions.clone(),
            registry.clone(),
            balancer.clone(),
            replica.clone(),
            Targets::new(
                app,
                reloaded.borrow().proxy.app_networks.clone(),
                core.connector.clone(),
                tokio::runtime::Handle::current(),
            ),
            database.clone(),
            run_on,
        ),
    );
    registry
}
