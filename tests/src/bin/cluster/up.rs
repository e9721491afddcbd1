//! `up`: starts a cluster and waits until it is ready, or rolls back on failure.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use basic_tests::harness::database::Engine;
use basic_tests::harness::layout::{Layout, NodeLayout};
use basic_tests::harness::ports;

use crate::arguments::{UpOptions, usual_directory};
use crate::failure::Failure;
use crate::probe::Probe;
use crate::state::{self, State};
use crate::{down, output, services, start, status};

/// Records the engine. It is in a node's directory so that it is deleted with the data.
const ENGINE_FILE: &str = "node-1/engine.json";

/// Starts all nodes and waits until each is ready, sees all, and forwards.
pub(crate) async fn up(directory: PathBuf, options: &UpOptions) -> Result<(), Failure> {
    let layout = Layout::new(directory.clone(), options.base_port, options.nodes)
        .map_err(|error| Failure::Usage(error.to_string()))?;
    let _lock = state::lock(&directory)?;
    if let Some(running) = State::find(&directory)?.filter(State::is_running) {
        check_engine(&directory, options.database)?;
        if options.services && running.node(1)?.1.services.is_none() {
            return Err(Failure::Failed(anyhow!(
                "the cluster runs without services; run `scripts/cluster down` first"
            )));
        }
        return already_running(&running, &layout).await;
    }
    let binaries = options.binaries()?;
    ports::check(&layout).map_err(|taken| {
        Failure::Failed(anyhow!(
            "{taken}; free it, or choose other ports with --base-port"
        ))
    })?;
    if options.fresh {
        delete_nodes(&directory)?;
    }
    check_engine(&directory, options.database)?;
    layout
        .write()
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    fs::write(
        directory.join(ENGINE_FILE),
        serde_json::to_vec(&options.database)?,
    )?;
    for node in layout.iter() {
        options.database.configure(&node)?;
    }

    let started = Instant::now();
    let mut state = State::new(layout, binaries, options.database);
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::Failed(anyhow!("interrupted"))),
        outcome = bring_up(&mut state, options) => outcome,
    };
    if let Err(failure) = outcome {
        down::stop_all(&state).await;
        state.delete()?;
        return Err(failure);
    }
    announce(&state, started.elapsed()).await
}

/// Starts every process and waits until all nodes are ready.
async fn bring_up(state: &mut State, options: &UpOptions) -> Result<(), Failure> {
    let nodes: Vec<NodeLayout> = state.layout.iter().collect();
    // Saved before the first process runs: whatever happens, `down` knows all.
    state.save()?;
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

/// Refuses to reuse data that was replicated from another engine.
fn check_engine(directory: &Path, wanted: Engine) -> Result<(), Failure> {
    let name = fs::read_to_string(directory.join(ENGINE_FILE)).unwrap_or_default();
    match serde_json::from_str::<Engine>(&name) {
        Ok(engine) if engine != wanted => Err(Failure::Failed(anyhow!(
            "this cluster was created with --database {name}; to change the engine, \
             stop it and add --fresh, which deletes its data, or use another --dir"
        ))),
        _ => Ok(()),
    }
}

async fn already_running(running: &State, wanted: &Layout) -> Result<(), Failure> {
    if running.layout != *wanted {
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
             restart {number}` or `cont {number}`, or `down` and then `up`",
            number = node.number()
        ))),
    }
}

async fn announce(state: &State, took: Duration) -> Result<(), Failure> {
    let nodes = status::observe(state).await;
    output::line(status::table(&nodes).trim_end());
    let Some(first) = state.layout.node(1) else {
        return Ok(());
    };
    output::line(format!(
        "\n{} nodes ready in {:.1} s.",
        nodes.len(),
        took.as_secs_f64()
    ));
    output::line(format!("Dashboard: http://{}/", first.api()));
    output::line(format!("API: http://{}/v1/status", first.api()));
    output::line(format!(
        "Logs and data: {}",
        state.layout.directory().display()
    ));
    let directory = state.layout.directory();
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
    }
    if state.processes(&first).services.is_some() {
        output::line(format!(
            "  curl http://{}/    # what each service has received",
            services::address(&first)
        ));
    }
    output::line(format!("  curl http://{}/whoami", first.proxy()));
    output::line(format!("  scripts/cluster kill 2{dir}"));
    Ok(())
}

/// Deletes the directories of all nodes, also of a larger cluster before.
fn delete_nodes(directory: &Path) -> Result<(), Failure> {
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
