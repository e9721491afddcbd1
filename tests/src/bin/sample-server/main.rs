//! A stand-in for Basic Server: one ordinary HTTP server with its own data.
//!
//! It serves the routes of Basic Server that matter to a cluster: health, register, login, users
//! and the JobFirst-compatible cluster status. `/whoami`, `/echo` and `/count` let a test see which
//! requests reached it. Faults are injected per request with headers (see `switches`), or for the
//! whole process through `/control/health`. Users are stored in SQLite, MariaDB or PostgreSQL.
//! `POST /migrate` runs migration scripts like Basic Server's.
//!
//! It is unaware of agents and does no replication, gossip or load balancing. That makes it a fair
//! test of the claim that a server can be clustered unchanged.

mod accounts;
mod bodies;
mod connection;
mod counts;
mod database;
mod health;
mod migrations;
mod routes;
mod switches;

use std::future::IntoFuture;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::connection::{AbortableListener, ConnectionHandle};
use crate::counts::Counts;
use crate::database::Database;

/// How long in-flight requests may take to finish after SIGTERM.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// A stand-in for Basic Server, for tests and demonstrations.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Port to listen on; 0 picks a free one and prints it [default: $SERVER_PORT, else 8080]
    #[arg(long)]
    port: Option<u16>,
    /// Address to listen on [default: $SERVER_HOST, else 127.0.0.1]
    #[arg(long)]
    host: Option<IpAddr>,
    /// File in which to record request ids, so that the counts survive a kill
    #[arg(long, value_name = "FILE")]
    counts: Option<PathBuf>,
    /// Database that stores the users: sqlite:PATH, mysql://… or postgres://…
    #[arg(long, value_name = "URL", default_value = database::IN_MEMORY)]
    database: String,
}

impl Arguments {
    /// Flags take precedence over Basic Server's environment variables.
    fn address(&self) -> anyhow::Result<SocketAddr> {
        let port = match self.port {
            Some(port) => port,
            None => from_environment("SERVER_PORT")?.unwrap_or(8080),
        };
        let host = match self.host {
            Some(host) => host,
            None => from_environment("SERVER_HOST")?.unwrap_or(IpAddr::from([127, 0, 0, 1])),
        };
        Ok(SocketAddr::new(host, port))
    }
}

fn from_environment<T>(name: &str) -> anyhow::Result<Option<T>>
where
    T: std::str::FromStr,
    T::Err: std::error::Error + Send + Sync + 'static,
{
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .map(Some)
            .with_context(|| format!("{name}={text} cannot be used")),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(error) => Err(error).context(name.to_owned()),
    }
}

// One thread is enough for a stand-in, and keeps a local cluster's footprint small.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let address = arguments.address()?;
    let counts = match &arguments.counts {
        Some(path) => {
            Counts::kept_in(path).with_context(|| format!("cannot count in {}", path.display()))?
        }
        None => Counts::default(),
    };
    let database = Database::open(&arguments.database).await?;
    let listener = AbortableListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let address = listener
        .address()
        .context("cannot tell the address it listens on")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;

    // The parent may have closed standard output, which is not an error.
    let _ = writeln!(std::io::stdout(), "listening on http://{address}");

    let (stopping, stopped) = tokio::sync::oneshot::channel::<()>();
    let router = routes::router(address, counts, database);
    let serving = axum::serve(
        listener,
        router.into_make_service_with_connect_info::<ConnectionHandle>(),
    )
    .with_graceful_shutdown(async {
        let _ = stopped.await;
    })
    .into_future();
    tokio::pin!(serving);

    tokio::select! {
        served = &mut serving => return served.context("cannot serve any longer"),
        _ = terminate.recv() => {}
        interrupted = tokio::signal::ctrl_c() => interrupted.context("cannot wait for SIGINT")?,
    }
    drop(stopping);
    match tokio::time::timeout(SHUTDOWN_GRACE, serving).await {
        Ok(served) => served.context("cannot finish its last requests"),
        Err(_) => Ok(()),
    }
}
