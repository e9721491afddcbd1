//! A constant-rate load generator that records each request's outcome.
//!
//! The load is open-loop: each request is sent on schedule whether or not earlier ones have
//! completed. Latency is measured from the scheduled time, which avoids coordinated omission when
//! the server stalls. A request that would exceed [`IN_FLIGHT_MAX`] is recorded as failed. Every
//! request has a unique `X-Request-Id`, so that a server can detect duplicates.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Uri};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use crate::harness::http::Client;

/// The maximum number of requests in flight.
pub const IN_FLIGHT_MAX: usize = 4096;
/// The maximum number of requests per load, so that a load that is never stopped still ends.
pub const REQUESTS_MAX: usize = 1_000_000;

/// What to send, and how often.
#[derive(Clone, Debug)]
pub struct Load {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
    interval: Duration,
    timeout: Duration,
}

/// The URL of a load cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("{url} is not a URL")]
pub struct LoadUrlError {
    url: String,
    #[source]
    source: http::uri::InvalidUri,
}

/// A load that is being sent.
pub struct RunningLoad {
    answered_by: Arc<Mutex<BTreeSet<String>>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Report>,
}

/// The outcomes of a load.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// One outcome per request, in scheduled order.
    pub outcomes: Vec<Outcome>,
}

/// The outcome of one request.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The request's `X-Request-Id`.
    pub id: String,
    /// The scheduled send time, relative to the start of the load.
    pub due: Duration,
    /// The time from `due` until the response was complete or the request failed.
    pub latency: Duration,
    /// The response, or the error message with its chain of causes.
    pub reply: Result<Reply, String>,
}

/// The recorded parts of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The node that served the request, from the `Basic-Node` header.
    pub node: Option<String>,
}

impl Load {
    /// A load of 100 GET requests per second, each with a 10 s timeout.
    ///
    /// # Errors
    /// When the URL is invalid.
    pub fn get(url: &str) -> Result<Self, LoadUrlError> {
        Self::new(Method::GET, url)
    }

    /// Like [`get`](Self::get), but with POST requests, which a proxy must not retry.
    ///
    /// # Errors
    /// When the URL is invalid.
    pub fn post(url: &str) -> Result<Self, LoadUrlError> {
        Self::new(Method::POST, url)
    }

    fn new(method: Method, url: &str) -> Result<Self, LoadUrlError> {
        let uri = url.parse().map_err(|source| LoadUrlError {
            url: url.to_owned(),
            source,
        })?;
        Ok(Self {
            method,
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            interval: Duration::from_millis(10),
            timeout: Duration::from_secs(10),
        })
    }

    /// Sets the request rate. 0 is treated as 1.
    #[must_use]
    pub fn per_second(mut self, rate: u32) -> Self {
        self.interval = Duration::from_secs(1) / rate.max(1);
        self
    }

    /// Sets the timeout of each request.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Adds a header to every request.
    #[must_use]
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.append(name, value);
        self
    }

    /// Gives every request a JSON body.
    #[must_use]
    pub fn json(mut self, value: &serde_json::Value) -> Self {
        self.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.body = Bytes::from(value.to_string());
        self
    }

    /// Starts sending requests until [`RunningLoad::stop`] is called.
    pub fn start(self) -> RunningLoad {
        let (stop, stopped) = oneshot::channel();
        let answered_by = Arc::default();
        let task = tokio::spawn(send_until(self, Arc::clone(&answered_by), stopped));
        RunningLoad {
            answered_by,
            stop,
            task,
        }
    }

    /// Sends requests for `duration`, then waits for the outstanding responses.
    pub async fn run_for(self, duration: Duration) -> Report {
        let running = self.start();
        tokio::time::sleep(duration).await;
        running.stop().await
    }

    fn request(&self, id: &str) -> Request<Bytes> {
        let mut request = Request::new(self.body.clone());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        if let Ok(id) = HeaderValue::from_str(id) {
            request.headers_mut().insert("x-request-id", id);
        }
        request
    }
}

impl RunningLoad {
    /// Whether this node has served any request so far.
    pub fn is_answered_by(&self, node: &str) -> bool {
        let nodes = self.answered_by.lock();
        nodes.unwrap_or_else(PoisonError::into_inner).contains(node)
    }

    /// Stops sending and waits for the outstanding responses.
    pub async fn stop(self) -> Report {
        // A load that has reached its limit has stopped already.
        let _ = self.stop.send(());
        // A panic in the task is a bug in the harness, so it must fail the test.
        self.task
            .await
            .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

async fn send_until(
    load: Load,
    answered_by: Arc<Mutex<BTreeSet<String>>>,
    mut stopped: oneshot::Receiver<()>,
) -> Report {
    let load = Arc::new(load);
    let client = Arc::new(Client::with_timeout(load.timeout));
    let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let name = load_name();
    let start = Instant::now();
    let mut requests = JoinSet::new();
    for number in 0..REQUESTS_MAX {
        let due = load.interval * u32::try_from(number).unwrap_or(u32::MAX);
        tokio::select! {
            () = tokio::time::sleep_until((start + due).into()) => {}
            _ = &mut stopped => break,
        }
        let id = format!("{name}-{number}");
        let (load, client) = (load.clone(), client.clone());
        let answered_by = answered_by.clone();
        let slot = slots.clone().try_acquire_owned();
        requests.spawn(async move {
            let reply = match slot {
                Ok(_slot) => send(&client, load.request(&id)).await,
                Err(_) => Err(format!("not sent: {IN_FLIGHT_MAX} requests are under way")),
            };
            let latency = start.elapsed().saturating_sub(due);
            if let Ok(Reply {
                node: Some(node), ..
            }) = &reply
            {
                let nodes = answered_by.lock();
                let mut nodes = nodes.unwrap_or_else(PoisonError::into_inner);
                nodes.insert(node.clone());
            }
            Outcome {
                id,
                due,
                latency,
                reply,
            }
        });
    }
    let mut outcomes = requests.join_all().await;
    outcomes.sort_by_key(|outcome| outcome.due);
    Report { outcomes }
}

async fn send(client: &Client, request: Request<Bytes>) -> Result<Reply, String> {
    match client.send(request).await {
        Ok(answer) => Ok(Reply {
            status: answer.status.as_u16(),
            node: answer.header("basic-node").map(str::to_owned),
        }),
        Err(error) => Err(with_causes(&error)),
    }
}

/// A request id prefix that is unique across loads and processes.
fn load_name() -> String {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    format!("load-{}-{:x}", std::process::id(), now.as_nanos())
}

fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

impl Outcome {
    /// Whether the response had a 2xx status.
    pub fn is_success(&self) -> bool {
        matches!(&self.reply, Ok(reply) if (200..300).contains(&reply.status))
    }
}

impl Report {
    /// The requests that did not get a 2xx response.
    pub fn failures(&self) -> Vec<&Outcome> {
        self.outcomes
            .iter()
            .filter(|outcome| !outcome.is_success())
            .collect()
    }

    /// The number of responses from each node.
    pub fn answers_by_node(&self) -> BTreeMap<&str, usize> {
        let replies = self
            .outcomes
            .iter()
            .filter_map(|outcome| outcome.reply.as_ref().ok());
        counted(replies.map(|reply| reply.node.as_deref().unwrap_or("unnamed")))
    }

    /// The number of requests by status code or error message.
    pub fn endings(&self) -> BTreeMap<String, usize> {
        counted(self.outcomes.iter().map(|outcome| match &outcome.reply {
            Ok(reply) => reply.status.to_string(),
            Err(error) => error.clone(),
        }))
    }

    /// The latency at quantile `share`, from 0 to 1.
    pub fn latency(&self, share: f64) -> Duration {
        let mut latencies: Vec<_> = self
            .outcomes
            .iter()
            .map(|outcome| outcome.latency)
            .collect();
        latencies.sort_unstable();
        quantile(&latencies, share)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let milliseconds = |share| self.latency(share).as_secs_f64() * 1000.0;
        writeln!(
            f,
            "{} requests, {} failed; latency p50 {:.2} ms, p99 {:.2} ms, worst {:.2} ms",
            self.outcomes.len(),
            self.failures().len(),
            milliseconds(0.5),
            milliseconds(0.99),
            milliseconds(1.0),
        )?;
        writeln!(f, "  by node: {:?}", self.answers_by_node())?;
        write!(f, "  by ending: {:?}", self.endings())
    }
}

fn counted<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    for key in keys {
        *counts.entry(key).or_default() += 1;
    }
    counts
}

/// The nearest-rank quantile: the smallest element that at least `share` of the elements do not
/// exceed.
///
/// `sorted` must be in ascending order.
pub fn quantile(sorted: &[Duration], share: f64) -> Duration {
    let wanted = share.clamp(0.0, 1.0) * sorted.len() as f64;
    let rank = (1..sorted.len())
        .find(|rank| *rank as f64 >= wanted)
        .unwrap_or(sorted.len());
    rank.checked_sub(1)
        .and_then(|index| sorted.get(index))
        .copied()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Mutex;

    use axum::Router;
    use axum::routing::any;
    use http::HeaderMap;

    use super::*;

    #[test]
    fn quantiles_are_elements_by_nearest_rank() {
        let sorted: Vec<_> = (1..=10).map(Duration::from_secs).collect();
        assert_eq!(quantile(&sorted, 0.0), Duration::from_secs(1));
        assert_eq!(quantile(&sorted, 0.5), Duration::from_secs(5));
        assert_eq!(quantile(&sorted, 0.99), Duration::from_secs(10));
        assert_eq!(quantile(&sorted, 1.0), Duration::from_secs(10));
        assert_eq!(quantile(&[], 0.5), Duration::ZERO);
    }

    async fn serve(router: Router) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async { axum::serve(listener, router).await });
        address
    }

    #[tokio::test]
    async fn every_request_is_recorded_and_has_an_id_of_its_own() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let record = {
            let seen = seen.clone();
            move |headers: HeaderMap| {
                let id = headers["x-request-id"].to_str().unwrap().to_owned();
                seen.lock().unwrap().push(id);
                std::future::ready([("basic-node", "n1")])
            }
        };
        let address = serve(Router::new().route("/", any(record))).await;
        let load = Load::post(&format!("http://{address}/"))
            .unwrap()
            .per_second(200);
        let report = load.run_for(Duration::from_millis(200)).await;

        assert!(report.failures().is_empty(), "{report}");
        let mut recorded: Vec<_> = report.outcomes.iter().map(|o| o.id.clone()).collect();
        let mut arrived = seen.lock().unwrap().clone();
        recorded.sort();
        arrived.sort();
        assert!(!recorded.is_empty());
        assert_eq!(recorded, arrived);
        assert_eq!(report.answers_by_node()["n1"], recorded.len());
    }

    #[tokio::test]
    async fn a_request_without_a_response_is_a_failure() {
        let free = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let load = Load::get(&format!("http://{free}/")).unwrap();
        let report = load.run_for(Duration::from_millis(50)).await;
        assert!(!report.outcomes.is_empty());
        assert_eq!(report.failures().len(), report.outcomes.len());
    }
}
