//! `doctor`: checks this host for problems, whether or not the agent is running.
//!
//! It takes the same input as `run` and produces a [`Report`] with a verdict, evidence and a next step for each
//! check. The checks cover node removal, the configuration and secret, the systemd service, ports and their holders, the local app and its
//! unreplicated state, Redis, the seeds and advertised address (over TLS), the round trip to the writer, peer clocks, the disk, process limits, the hook command, the access
//! log, the configured paths, the proxy's certificate, and conflicts with another agent.
//!
//! A rule that `status` applies too is in [`basic_agent_cluster::checks`].
//!
//! Checks have no lasting effect: they bind ports briefly, measure the disk with an unnamed file, and briefly take
//! a shared lock on the store. An agent that starts at that moment could find a port in use; a running one sees a
//! few connections. Each check times out after [`CHECK_MAX`], and independent checks run concurrently. A check
//! reports failure only through its verdict and never prints a secret.

mod access_log;
mod advertised;
mod app;
mod certificate;
mod clocks;
mod configuration;
mod data_dir;
mod database;
mod disk;
mod holder;
mod hooks;
mod limits;
mod paths;
mod ports;
mod redis;
mod removal;
mod report;
mod round_trip;
mod running;
mod sandbox;
mod seeds;
mod service;
mod standby_site;
mod state;
pub(crate) mod trust;

#[cfg(test)]
mod tests;

use std::time::Duration;

use http::HeaderMap;
use tokio::time::timeout;

pub use report::{Check, Report, Verdict};

use basic_agent_backup::standby::StandbyFiles;
use basic_agent_config::{Config, Sources};
use basic_peer::Connector;
use data_dir::Store;
use running::{AtApi, Running};

/// How long a check may take.
pub const CHECK_MAX: Duration = Duration::from_secs(5);
/// How long one connection to another agent may take, TLS included.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The inputs that the checks share.
struct Subject {
    config: Config,
    /// The node's name: configured, or kept in the data directory.
    id: Option<String>,
    /// What has the store open.
    store: Store,
    /// What responds at the API's address.
    at_api: AtApi,
    /// The connector for reaching other agents; `None` without a secret.
    connector: Option<Connector>,
}

impl Subject {
    /// The agent of this configuration, if it is running and responds.
    fn own_agent(&self) -> Option<&Running> {
        match &self.at_api {
            AtApi::Agent(running) if running.is_of(&self.config, self.id.as_deref()) => {
                Some(running)
            }
            _ => None,
        }
    }

    /// The agent's pid, as it reports it or as the holder of the store's lock.
    fn own_pid(&self) -> Option<u32> {
        let reported = self
            .own_agent()
            .and_then(|running| running.status.process.pid);
        reported.or_else(|| self.store.holder().map(|holder| holder.pid))
    }
}

/// Runs all checks. If the configuration is invalid, the checks that depend on it are skipped.
pub async fn examine(sources: &Sources) -> Report {
    examine_with(sources, &HeaderMap::new()).await
}

/// Runs all checks, sending `credentials` to the agent's API.
pub(crate) async fn examine_with(sources: &Sources, credentials: &HeaderMap) -> Report {
    if let Some(checks) = service::examine_without_node(sources) {
        return Report::of(checks);
    }
    let loaded = match Config::load(sources) {
        Ok(loaded) => loaded,
        Err(errors) => return Report::of(configuration::refused(&errors)),
    };
    let secret = loaded.peer_secret.read();
    let mut checks = vec![
        configuration::accepted(&loaded),
        configuration::secret(&loaded, &secret),
    ];
    checks.extend(configuration::environment(&loaded));
    checks.extend(configuration::access(&loaded));
    let directory = loaded.config.node.data_dir.clone();
    let (identity, store, removed) = blocking(move || {
        let identity = data_dir::identity(&directory);
        let removed = removal::examine(&directory);
        (identity, Store::look(&directory), removed)
    })
    .await;
    if let Some(removed) = removed {
        // Listed first, because no other fix brings a removed node back.
        checks.insert(0, removed);
    }
    let id = data_dir::id(&loaded.config, &identity);
    let known = secret.ok().flatten();
    let (connector, keys) = trust::examine(&loaded.config, known.as_ref(), id.as_deref());
    checks.extend(keys);
    let copy = loaded.clone();
    let configured = blocking(move || paths::examine(&copy));
    checks.extend(limited("paths", configured).await);
    if service::uses(loaded.file.as_deref()) {
        let unit = blocking(|| Vec::from_iter(service::examine()));
        checks.extend(limited("service", unit).await);
    }
    let subject = Subject {
        at_api: running::probe(loaded.config.api.listen, credentials).await,
        config: loaded.config,
        id,
        store,
        connector,
    };
    let settings = &subject.config;
    checks.push(running::examine(
        &subject.at_api,
        &subject.config,
        subject.id.as_deref(),
    ));
    if let Some(agent) = subject.own_agent() {
        checks.extend(agent.unread.iter().cloned());
    }
    // Check the ports before the others, because the check of the advertised address binds one of
    // them again.
    let ports = limited("ports", ports::examine(&subject, settings.redis.as_ref())).await;
    if StandbyFiles::in_data_dir(&subject.config.node.data_dir).exist() {
        checks.extend(ports);
        checks.extend(limited("data directory", data_dir::examine(&subject, &identity)).await);
        checks.extend(limited("disk", disk::examine(&subject)).await);
        checks.extend(limited("Redis", redis::examine(settings.redis.as_ref())).await);
        checks.extend(standby_site::examine(&subject));
        checks.extend(certificate::examine(&subject));
        return Report::of(checks);
    }
    let (data, disk, app, state, database, seeds, advertised) = tokio::join!(
        limited("data directory", data_dir::examine(&subject, &identity)),
        limited("disk", disk::examine(&subject)),
        limited("app", app::examine(&subject)),
        limited("app's state", state::examine(&subject, settings)),
        limited("database", database::examine(&subject)),
        limited("seeds", seeds::examine(&subject)),
        limited("advertised address", advertised::examine(&subject)),
    );
    let rest = [ports, data, disk, app, state, database, seeds, advertised];
    checks.extend(rest.into_iter().flatten());
    checks.extend(limited("Redis", redis::examine(settings.redis.as_ref())).await);
    checks.extend(limited("round trip", round_trip::examine(&subject, settings.run_on)).await);
    checks.push(clocks::examine(&subject));
    checks.push(limits::examine(&subject));
    checks.extend(hooks::examine(&subject));
    checks.extend(access_log::examine(&subject));
    checks.extend(certificate::examine(&subject));
    checks.extend(certificate::examine_domains(&subject, &settings.https));
    Report::of(checks)
}

/// The checks of a node that is about to be set up: its ports, its database and its app.
pub(crate) async fn examine_setup(config: Config) -> Report {
    let subject = Subject {
        at_api: running::probe(config.api.listen, &HeaderMap::new()).await,
        id: data_dir::id(&config, &data_dir::identity(&config.node.data_dir)),
        store: Store::look(&config.node.data_dir),
        connector: None,
        config,
    };
    let mut checks = limited("ports", ports::examine(&subject, None)).await;
    checks.extend(limited("database", database::examine(&subject)).await);
    if subject.config.launch.command.words().is_empty() {
        // The app may be started later.
        let app = limited("app", app::examine(&subject)).await;
        checks.extend(app.into_iter().map(|check| Check {
            verdict: check.verdict.min(Verdict::Warning),
            ..check
        }));
    }
    Report::of(checks)
}

/// Whether an operator has removed the node with this data directory from its cluster.
pub(crate) fn is_removed(data_dir: &std::path::Path) -> bool {
    removal::examine(data_dir).is_some()
}

/// Runs a check with a timeout.
async fn limited(name: &str, check: impl Future<Output = Vec<Check>>) -> Vec<Check> {
    let found = timeout(CHECK_MAX, check).await;
    found.unwrap_or_else(|_| {
        let waited = humantime::format_duration(CHECK_MAX);
        vec![Check::unknown(
            name,
            format!("no result within {waited}; the check timed out"),
        )]
    })
}

/// Runs blocking work without stalling the other checks.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        // It is never cancelled, so it panicked.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}
