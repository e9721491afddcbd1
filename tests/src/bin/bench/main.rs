//! `scripts/bench`: benchmarks against well-known programs.
//!
//! Each bench runs the same workload on an agent cluster and on a peer, in the same run on the same
//! machine. The peers are etcd for replication, serf for membership and failure detection, nginx
//! and HAProxy for the proxy, and Galera for database replication. A peer that is not installed is
//! reported with installation instructions, never silently skipped. Figures are medians over
//! rounds, and every load is bounded in size and duration. For the proxies, instructions can be
//! counted instead, which needs no quiet machine. Everything runs on loopback, as children of this
//! process, in a temporary directory that is kept only if the bench fails. The exception is the
//! failover bench, which runs its cluster through `scripts/cluster`.
//!
//! Exit codes: 0 success, 1 failure (with `--check`, also a missed goal), 2 usage error.

#![forbid(unsafe_code)]

mod acceptance;
mod agents;
mod arguments;
mod backend;
mod bootstrap;
mod callgrind;
mod config;
mod database;
mod detection;
mod documents;
mod exchange;
mod failover;
mod goals;
mod instructions;
mod lines;
mod links;
mod load;
mod logs;
mod peers;
#[cfg_attr(not(target_os = "linux"), path = "processors_shared.rs")]
mod processors;
mod proxy;
mod relay;
mod replication;
mod results;
mod service;
mod services;
mod sightings;
mod storage;
mod table;
mod views;
mod workspace;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::arguments::{Arguments, Bench};
use crate::results::Results;
use crate::workspace::Workspace;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Children are stopped when their handles are dropped, which an unhandled signal would skip.
    let result = tokio::select! {
        result = run(&arguments) => result,
        interrupted = interrupted() => interrupted,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let mut results = Results::new(arguments.json);
    for bench in arguments.benches() {
        for nodes in arguments.sizes(bench) {
            let workspace = Workspace::new(bench.name())?;
            let measured = measure(bench, arguments, *nodes, &workspace, &mut results).await;
            if let Err(error) = measured {
                let kept = workspace.keep();
                results.finish()?;
                return Err(error
                    .context(format!("the {} bench failed", bench.name()))
                    .context(format!("logs and data are kept in {}", kept.display())));
            }
        }
    }
    let missed = results.finish()?;
    anyhow::ensure!(
        !arguments.check || missed.is_empty(),
        "{} of the goals were not kept:\n{}",
        missed.len(),
        missed.join("\n")
    );
    Ok(())
}

async fn measure(
    bench: Bench,
    arguments: &Arguments,
    nodes: u16,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let table = match bench {
        Bench::Replication => replication::run(arguments, nodes, workspace).await?,
        Bench::Config => config::run(arguments, nodes, workspace).await?,
        Bench::Detection => detection::run(arguments, nodes, workspace).await?,
        Bench::Bootstrap => bootstrap::run(arguments, workspace).await?,
        Bench::Services => services::run(arguments, workspace).await?,
        Bench::Storage => storage::run(arguments, workspace).await?,
        Bench::Logs => logs::run(arguments, nodes, workspace).await?,
        Bench::Links => links::run(arguments, nodes, workspace).await?,
        Bench::Proxy if arguments.instructions => {
            let instructions = instructions::run(arguments, workspace).await?;
            results.add_instructions(&instructions)?;
            return Ok(());
        }
        Bench::Proxy => return proxy::run(arguments, workspace, results).await,
        Bench::Database => return database::run(arguments, workspace, results).await,
        Bench::Acceptance => return acceptance::run(arguments, workspace, results).await,
        Bench::Failover => return failover::run(arguments, workspace, results).await,
    };
    results.add_table(&table)?;
    Ok(())
}

async fn interrupted() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = tokio::signal::ctrl_c() => result?,
        _ = terminate.recv() => {}
    }
    anyhow::bail!("interrupted; what was started is stopped")
}

/// Prints a progress message to standard error.
fn progress(text: impl AsRef<str>) {
    let _ = writeln!(io::stderr(), "{}", text.as_ref());
}
