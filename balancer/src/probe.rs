//! Active HTTP health checks of one app.
//!
//! [`ProbeConfig`] sets the target and interval. [`AppHealth`] is published in a watch channel;
//! receivers wake on transitions and can read the latest values at any time. Each check has its own
//! connection and timeout, because a hung server may still accept connections. Only the status
//! matters (2xx and 3xx are healthy), since health page bodies have no common format. The gRPC
//! health path selects the gRPC health protocol (`call.rs`). Counting is pure (`results.rs`); the IO
//! is here. A failed check is a result, not an error.

mod call;
mod results;

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use http::uri::PathAndQuery;
use http::{HeaderMap, StatusCode};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use results::CheckResults;

use crate::get::Get;
use crate::target::{HttpVersion, Target};

/// The target, interval and thresholds of health checks.
#[derive(Clone, Debug)]
pub struct ProbeConfig {
    /// The app's address.
    pub target: Target,
    /// The path to request. `/grpc.health.v1.Health/Check` selects a gRPC check.
    pub path: PathAndQuery,
    /// The interval between checks, with ±10% jitter so that agents do not synchronize. Default 1 s.
    pub interval: Duration,
    /// The timeout for receiving the response head. Default 1 s.
    pub timeout: Duration,
    /// Consecutive successful checks that mark the app healthy. Default 1.
    pub healthy_threshold: u32,
    /// Consecutive failed checks that mark a healthy app unhealthy. Default 2.
    pub unhealthy_threshold: u32,
    /// What a check sends and accepts.
    pub options: ProbeOptions,
}

impl ProbeConfig {
    /// The default settings for checking `path` on `target`.
    pub fn new(target: impl Into<Target>, path: PathAndQuery) -> Self {
        Self {
            target: target.into(),
            path,
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            healthy_threshold: 1,
            unhealthy_threshold: 2,
            options: ProbeOptions::default(),
        }
    }
}

/// What a check sends and accepts.
#[derive(Clone, Debug, Default)]
pub struct ProbeOptions {
    /// Send no request: an app that accepts the connection is healthy.
    pub connect_only: bool,
    /// Headers of an HTTP check. They replace the default ones of the same name, including `Host`.
    pub headers: HeaderMap,
    /// Healthy statuses. Empty means 2xx and 3xx.
    pub statuses: Vec<RangeInclusive<u16>>,
}

impl ProbeOptions {
    /// Whether this status counts as healthy.
    pub fn accepts(&self, status: StatusCode) -> bool {
        if self.statuses.is_empty() {
            return status.is_success() || status.is_redirection();
        }
        self.statuses
            .iter()
            .any(|range| range.contains(&status.as_u16()))
    }
}

/// What the checks have found so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppHealth {
    /// The verdict.
    pub state: AppState,
    /// When the current state began; for [`AppState::Unknown`], when probing began.
    pub since: SystemTime,
    /// Failed checks since the last successful one.
    pub consecutive_failures: u32,
    /// The error of the latest failed check, if any.
    pub last_error: Option<String>,
    /// The duration of the latest successful check.
    pub latency: Option<Duration>,
}

/// The health state of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppState {
    /// Too few checks have been made.
    Unknown,
    /// It passes its checks.
    Healthy,
    /// It does not respond, or reports that it is unhealthy.
    Unhealthy,
}

impl AppHealth {
    /// Whether the app is known to be healthy.
    pub fn is_healthy(&self) -> bool {
        self.state == AppState::Healthy
    }
}

/// Why a check failed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    #[error("cannot connect to {target}: {source}")]
    Connect {
        target: Target,
        source: std::io::Error,
    },
    #[error("the request cannot be written: {0}")]
    Request(#[from] http::Error),
    #[error("no HTTP response: {0}")]
    Http(#[from] hyper::Error),
    #[error("answered with status {0}")]
    Status(StatusCode),
    #[error(transparent)]
    Call(#[from] call::CallError),
}

/// What the agent's own requests have in their `User-Agent`.
pub const PROBE_AGENT: &str = "basic-agent-probe";

/// Why [`request_once`] or the check of its status failed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct FailedCheck(CheckError);

impl FailedCheck {
    /// The failure of a check that got no response within `limit`.
    pub fn timed_out(limit: Duration) -> Self {
        Self(CheckError::TimedOut(limit))
    }

    /// The failure of a check that got this status.
    pub fn rejected(status: StatusCode) -> Self {
        Self(CheckError::Status(status))
    }
}

/// Makes one request, for a caller that has its own timeout and judges the response itself. There is no response to judge
/// if the check only connects, or is a gRPC call.
pub async fn request_once(config: &ProbeConfig) -> Result<Option<http::Response<()>>, FailedCheck> {
    request(config).await.map_err(FailedCheck)
}

/// Whether a check with these settings is an ordinary HTTP request.
pub fn is_http(config: &ProbeConfig) -> bool {
    !config.options.connect_only && config.path.path() != call::METHOD
}

/// Constructors for a running probe.
#[derive(Debug)]
pub struct Probe;

impl Probe {
    /// Starts the checks. Must be called on a tokio runtime.
    pub fn spawn(config: ProbeConfig) -> ProbeHandle {
        Self::following(watch::channel(config).1)
    }

    /// Like [`Probe::spawn`], with settings that may change. A change keeps the verdict and starts a check.
    pub fn following(settings: watch::Receiver<ProbeConfig>) -> ProbeHandle {
        let config = settings.borrow().clone();
        let results = CheckResults::new(config.healthy_threshold, config.unhealthy_threshold);
        let (publisher, health) = watch::channel(results.health(SystemTime::now()));
        let task = tokio::spawn(probe(settings, results, publisher));
        ProbeHandle { health, task }
    }
}

/// A running probe. It stops when this is dropped.
#[derive(Debug)]
pub struct ProbeHandle {
    health: watch::Receiver<AppHealth>,
    task: JoinHandle<()>,
}

impl ProbeHandle {
    /// Watches the app's health. Only transitions notify, but the value always reflects the latest check.
    pub fn watch(&self) -> watch::Receiver<AppHealth> {
        self.health.clone()
    }

    /// Stops the checks. Receivers keep the last value and see the channel close.
    pub async fn stop(mut self) {
        self.task.abort();
        // The task was either cancelled or panicked, and a panic has already been reported.
        let _ = (&mut self.task).await;
    }
}

impl Drop for ProbeHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn probe(
    mut settings: watch::Receiver<ProbeConfig>,
    mut results: CheckResults,
    publisher: watch::Sender<AppHealth>,
) {
    loop {
        let config = settings.borrow_and_update().clone();
        results.set_thresholds(config.healthy_threshold, config.unhealthy_threshold);
        let started = Instant::now();
        let result = match timeout(config.timeout, check(&config)).await {
            Ok(Ok(())) => Ok(started.elapsed()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(CheckError::TimedOut(config.timeout).to_string()),
        };
        let now = SystemTime::now();
        let is_transition = results.record(now, result);
        publisher.send_if_modified(|health| {
            *health = results.health(health.since);
            is_transition
        });
        if is_transition {
            let health = publisher.borrow();
            tracing::info!(
                app = %config.target,
                state = ?health.state,
                error = health.last_error.as_deref().filter(|_| !health.is_healthy()),
                "app health changed"
            );
        }
        let delay = jittered(config.interval, rand::random());
        tokio::select! {
            () = sleep(delay.saturating_sub(started.elapsed())) => {}
            Ok(()) = settings.changed() => {}
        }
    }
}

async fn check(config: &ProbeConfig) -> Result<(), CheckError> {
    match request(config).await? {
        Some(response) if !config.options.accepts(response.status()) => {
            Err(CheckError::Status(response.status()))
        }
        _ => Ok(()),
    }
}

async fn request(config: &ProbeConfig) -> Result<Option<http::Response<()>>, CheckError> {
    let target = &config.target;
    let is_call = config.path.path() == call::METHOD;
    let version = if is_call {
        HttpVersion::Http2
    } else {
        HttpVersion::Http1
    };
    let stream = target
        .connect(version)
        .await
        .map_err(|source| CheckError::Connect {
            target: target.clone(),
            source,
        })?;
    if config.options.connect_only {
        return Ok(None);
    }
    if is_call {
        call::check(stream, target.scheme()).await?;
        return Ok(None);
    }
    let request = Get::new(&target.host(), config.path.as_str(), PROBE_AGENT)?;
    let request = request.with_headers(config.options.headers.clone());
    Ok(Some(request.head(stream).await?))
}

/// `interval` with ±10% jitter; `random` must be uniformly distributed.
fn jittered(interval: Duration, random: u32) -> Duration {
    let shortest = interval - interval / 10;
    shortest + (interval / 5).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn jitter_is_at_most_a_tenth(millis in 0u64..100_000, random: u32) {
            let interval = Duration::from_millis(millis);
            let jittered = jittered(interval, random);
            prop_assert!(jittered >= interval.mul_f64(0.899) && jittered <= interval.mul_f64(1.101));
        }
    }
}
