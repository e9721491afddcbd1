//! `up`: starts a cluster or a linked pair and waits until it is ready, or rolls back on failure.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use basic_tests::harness::database::Engine;
use basic_tests::harness::layout::{Layout, LayoutError, NodeLayout, PORTS_PER_NODE};
use basic_tests::harness::link::{self, End, STANDBY_CLUSTER};
use basic_tests::harness::ports;

use crate::arguments::{UpOptions, usual_directory};
use crate::failure::Failure;
use crate::probe::Probe;
use crate::state::{self, State};
use crate::{down, output, services, start, status};

/// Records the engine. It is in a node's directory so that it is deleted with the data.
const ENGINE_FILE: &str = "node-1/engine.json";
const TOPOLOGY_FILE: &str = "node-1/topology";

/// Starts all nodes and waits until each is ready, sees all members, and proxies requests.
pub(crate) async fn up(directory: PathBuf, options: &UpOptions) -> Result<(), Failure> {
    let has_server = matches!(options.database, Engine::Mariadb | Engine::Postgres);
    if options.topology == "primary" && (!has_server || options.clusters > 1) {
        let needs = "--topology primary needs --database postgres or mariadb, and one cluster";
        return Err(Failure::Usage(needs.to_owned()));
    }
    let layouts =
        layouts(&directory, options).map_err(|error| Failure::Usage(error.to_string()))?;
    let (mut locks, mut new) = (Vec::new(), Vec::new());
    for layout in &layouts {
        locks.push(state::lock(layout.directory())?);
        match State::find(layout.directory())?.filter(State::is_running) {
            Some(running) => already_running(&running, layout, options).await?,
            None => new.push(prepare(layout.clone(), options)?),
        }
    }
    if new.is_empty() {
        return Ok(());
    }

    // Save before starting any process, so that `down` can always find the cluster.
    new.iter().try_for_each(State::save)?;
    let started = Instant::now();
    let start_all = async {
        for state in &mut new {
            bring_up(state, options).await?;
        }
        link(&layouts, options.database).await
    };
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::Failed(anyhow!("interrupted"))),
        outcome = start_all => outcome,
    };
    if let Err(failure) = outcome {
        for state in &new {
            down::stop_all(state).await;
            state.delete()?;
        }
        return Err(failure);
    }
    announce(&directory, started.elapsed()).await
}

/// The first cluster, and the standby if there is one. Its ports follow the first's.
fn layouts(directory: &Path, options: &UpOptions) -> Result<Vec<Layout>, LayoutError> {
    let (base_port, nodes) = (options.base_port, options.nodes);
    let mut layouts = vec![Layout::new(directory.to_owned(), base_port, nodes)?];
    if options.clusters == 2 {
        let directory = state::standby_directory(directory);
        let standby = Layout::new(directory, base_port + PORTS_PER_NODE * nodes, nodes)?;
        layouts.push(standby.named(STANDBY_CLUSTER));
    }
    Ok(layouts)
}

/// Writes the files of a cluster that is not running.
fn prepare(layout: Layout, options: &UpOptions) -> Result<State, Failure> {
    let directory = layout.directory();
    let binaries = options.binaries()?;
    ports::check(&layout).map_err(|taken| {
        Failure::Failed(anyhow!(
            "{taken}; free it, or choose other ports with --base-port"
        ))
    })?;
    if options.fresh {
        delete_nodes(directory)?;
    }
    check_engine(directory, options)?;
    layout
        .write()
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    fs::write(
        directory.join(ENGINE_FILE),
        serde_json::to_vec(&options.database)?,
    )?;
    fs::write(directory.join(TOPOLOGY_FILE), &options.topology)?;
    let is_primary = options.topology == "primary";
    for node in layout.iter() {
        match is_primary {
            true => options.database.configure_primary(&node)?,
            false => options.database.configure(&node)?,
        }
    }
    let mut state = State::new(layout, binaries, options.database);
    state.is_primary = is_primary;
    Ok(state)
}

/// Links a pair of clusters. A link from an earlier run keeps its roles, and reconnects by itself.
async fn link(layouts: &[Layout], engine: Engine) -> Result<(), Failure> {
    let firsts = layouts.iter().filter_map(|layout| layout.node(1));
    let ends: Vec<End> = firsts.map(|node| End::direct(node.api())).collect();
    if let [primary, standby] = ends.as_slice()
        && standby.status().await?.is_none()
    {
        let linked = primary.link(standby, engine != Engine::None).await;
        linked.context("cannot link the clusters")?;
    }
    Ok(())
}

/// Starts every process and waits until all nodes are ready.
async fn bring_up(state: &mut State, options: &UpOptions) -> Result<(), Failure> {
    let nodes: Vec<NodeLayout> = state.layout.iter().collect();
    if options.services {
        services::start(state)?;
    }
    for node in &nodes {
        start::start_missing(state, node).await?;
    }
    let probe = Probe::new();
    let all_up = || async {
        for node in &nodes {
            let not_yet = |reason| format!("node {}: {reason}", node.number());
            probe.up(node, state.layout.len()).await.map_err(not_yet)?;
        }
        Ok(())
    };
    start::wait(state, &nodes, all_up).await
}

/// Refuses to reuse data that was replicated from another engine, or in another way.
fn check_engine(directory: &Path, options: &UpOptions) -> Result<(), Failure> {
    let (wanted, topology) = (
        options.database,
        fs::read_to_string(directory.join(TOPOLOGY_FILE)),
    );
    if let Some(topology) = topology
        .ok()
        .filter(|topology| *topology != options.topology)
    {
        return Err(Failure::Failed(anyhow!(
            "this cluster was created with --topology {topology}; to change that, \
             stop it and add --fresh, which deletes its data, or use another --dir"
        )));
    }
    let name = fs::read_to_string(directory.join(ENGINE_FILE)).unwrap_or_default();
    match serde_json::from_str::<Engine>(&name) {
        Ok(engine) if engine != wanted => Err(Failure::Failed(anyhow!(
            "this cluster was created with --database {name}; to change the engine, \
             stop it and add --fresh, which deletes its data, or use another --dir"
        ))),
        _ => Ok(()),
    }
}

async fn already_running(
    running: &State,
    wanted: &Layout,
    options: &UpOptions,
) -> Result<(), Failure> {
    check_engine(wanted.directory(), options)?;
    if options.services && running.node(1)?.1.services.is_none() {
        return Err(Failure::Failed(anyhow!(
            "the cluster runs without services; run `scripts/cluster down` first"
        )));
    }
    if (running.layout.len(), running.layout.base_port()) != (wanted.len(), wanted.base_port()) {
        return Err(Failure::Failed(anyhow!(
            "a cluster of {} nodes at base port {} is already running; run `scripts/cluster down` \
             first, or give the new one another --dir",
            running.layout.len(),
            running.layout.base_port()
        )));
    }
    let nodes = status::observe(running).await;
    output::line(status::table(&nodes).trim_end());
    match nodes.iter().find(|node| !node.is_up()) {
        None => {
            output::line("\nThe cluster is already running.");
            Ok(())
        }
        Some(node) => Err(Failure::Failed(anyhow!(
            "the cluster is already running, but node {number} is not: run `scripts/cluster \
             restart {number}{flag}` or `cont {number}{flag}`, or `down` and then `up`",
            flag = if wanted.base_port() == options.base_port {
                ""
            } else {
                " --standby"
            },
            number = node.number()
        ))),
    }
}

async fn announce(directory: &Path, took: Duration) -> Result<(), Failure> {
    let (state, standby) = (State::load(directory)?, State::find_standby(directory)?);
    output::line(status::Report::with_standby(directory).await?.text);
    let first = state.node(1)?.0;
    output::line(format!(
        "\n{} nodes ready in {:.1} s.",
        state.layout.len() + standby.as_ref().map_or(0, |standby| standby.layout.len()),
        took.as_secs_f64()
    ));
    output::line(format!("Dashboard: http://{}/", first.api()));
    output::line(format!("API: http://{}/v1/status", first.api()));
    output::line(format!(
        "Logs and data: {}",
        state.layout.directory().display()
    ));
    let is_usual = std::path::absolute(usual_directory()).is_ok_and(|usual| usual == directory);
    let dir = match is_usual {
        true => String::new(),
        false => format!(" --dir {}", directory.display()),
    };
    output::line("\nTry:");
    if state.engine != Engine::None {
        let user = r#"{"username":"ann","email":"ann@example.org","password":"secret"}"#;
        for (node, action) in [(1, "register"), (state.layout.len(), "login")] {
            let proxy = state.node(node)?.0.proxy();
            output::line(format!(
                "  curl http://{proxy}/api/v1/auth/{action} --json '{user}'"
            ));
        }
        output::line(format!(
            "  curl -X POST http://{}/migrate    # run the server's migration scripts",
            first.proxy()
        ));
    }
    if state.processes(&first).services.is_some() {
        output::line(format!(
            "  curl http://{}/    # what each service has received",
            services::address(&first)
        ));
    }
    output::line(format!("  curl http://{}/whoami", first.proxy()));
    output::line(format!("  scripts/cluster kill 2{dir}"));
    if standby.is_some() {
        let name = link::NAME;
        output::line(format!(
            "\nTry a promotion:\n  \
             eval \"$(scripts/cluster env{dir})\"\n  \
             $BASIC_AGENT link status --api $STANDBY_API_1\n  \
             $BASIC_AGENT link promote {name} --api $STANDBY_API_1   # switch over; add --force if the primary is down\n  \
             $BASIC_AGENT link promote {name} --api $API_1           # fail back"
        ));
    }
    Ok(())
}

/// Deletes all node directories, including the standby's and those of an earlier, larger cluster.
fn delete_nodes(directory: &Path) -> Result<(), Failure> {
    let standby = state::standby_directory(directory);
    if State::find(&standby)?.is_some_and(|standby| standby.is_running()) {
        return Err(Failure::Failed(anyhow!(
            "the standby is still running; run `scripts/cluster down` first"
        )));
    } else if standby.exists() {
        delete_nodes(&standby)?;
    }
    for entry in fs::read_dir(directory).context("cannot list the old cluster")? {
        let path = entry.context("cannot list the old cluster")?.path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if name.starts_with("node-") && path.is_dir() {
            fs::remove_dir_all(&path)
                .with_context(|| format!("cannot delete {}", path.display()))?;
        }
    }
    Ok(())
}
