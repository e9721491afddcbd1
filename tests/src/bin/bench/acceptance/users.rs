//! The users, the visibility probe and the sink's receiver.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use axum::Router;
use basic_tests::harness::http::{Answer, Client, RequestError};
use basic_tests::harness::layout::NodeLayout;
use basic_tests::sql::Connection;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::report::Report;
use super::{SURVIVOR, TIMEOUT, connect};
use crate::progress;

pub(super) const USERS: u32 = 1000;
/// The time between the starts of one user's requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2500);
/// One request in this many is a write.
const WRITE_PERIOD: u32 = 10;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct Traffic {
    pub(super) nodes: Vec<NodeLayout>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The node that was killed and is not ready again yet.
    pub(super) down: Option<usize>,
    /// When the slow start of the last restarted node ends.
    pub(super) warm_at: Option<Instant>,
    pub(super) stopped: bool,
    /// The latest resource sample, for the progress line.
    pub(super) resources: String,
    /// Indexed by the number that is the row's username; two bytes per write.
    writes: Vec<Write>,
    responses: Histogram,
    visibility: Histogram,
    failed: usize,
    /// When this minute's failed requests were sent, by cause.
    failures: BTreeMap<String, Vec<Duration>>,
    /// This minute's reads and all its requests by serving node, while all nodes were up.
    served: Vec<[u32; 2]>,
}

#[derive(Default)]
struct Write {
    acknowledged: bool,
    delivered: bool,
}

/// Counts by duration, rounded up to 0.1 ms. Timeouts bound the number of buckets.
#[derive(Default)]
struct Histogram(BTreeMap<u128, usize>);

impl Traffic {
    pub(super) fn new(nodes: Vec<NodeLayout>) -> Self {
        let state = Mutex::new(State {
            served: vec![[0; 2]; nodes.len()],
            ..State::default()
        });
        Self { nodes, state }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts the sink's CloudEvents and its health checks.
    pub(super) fn receiver(self: &Arc<Self>) -> Router {
        let traffic = Arc::clone(self);
        Router::new().fallback(move |body: Bytes| {
            let event: Value = serde_json::from_slice(&body).unwrap_or_default();
            let name = event["data"]["username"].as_str().unwrap_or_default();
            if let Ok(number) = name.parse::<usize>()
                && let Some(write) = traffic.lock().writes.get_mut(number)
            {
                let kind = event["type"].as_str().unwrap_or_default();
                write.delivered = !kind.ends_with("deleted");
            }
            std::future::ready(())
        })
    }

    /// Starts the users and the probe, which run until `stopped` is set.
    pub(super) fn start(self: &Arc<Self>) -> JoinSet<()> {
        let (mut tasks, start) = (JoinSet::new(), Instant::now());
        for index in 0..USERS {
            tasks.spawn(Arc::clone(self).user(index, start));
        }
        tasks.spawn(Arc::clone(self).probe());
        tasks
    }

    /// Registers a new user through a node's proxy. Returns its number and the response.
    pub(super) async fn write(
        &self,
        client: &Client,
        node: usize,
    ) -> anyhow::Result<(usize, Answer)> {
        let number = {
            let mut state = self.lock();
            state.writes.push(Write::default());
            state.writes.len() - 1
        };
        let url = format!("http://{}/api/v1/auth/register", self.nodes[node].proxy());
        let user = json!({ "username": number.to_string(), "email": "a@example.org", "password": "secret" });
        let response = successful(client.post_json(&url, &user).await?)?;
        self.lock().writes[number].acknowledged = true;
        Ok((number, response))
    }

    async fn request(&self, client: &Client, node: usize, write: bool) -> anyhow::Result<Answer> {
        if write {
            return Ok(self.write(client, node).await?.1);
        }
        let url = format!("http://{}/api/v1/users", self.nodes[node].proxy());
        successful(client.get(&url).await?)
    }

    async fn user(self: Arc<Self>, index: u32, start: Instant) {
        let home = index as usize % self.nodes.len();
        // Each client holds one connection, and replacing the client closes it.
        let (mut entry, mut client) = (home, Client::default());
        let mut ticks = interval_at(start + REQUEST_INTERVAL * index / USERS, REQUEST_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for turn in index.. {
            ticks.tick().await;
            if self.lock().stopped {
                return;
            }
            let down = self.lock().down;
            if entry != home && down != Some(home) {
                (entry, client) = (home, Client::default());
            }
            let (write, sent) = (turn.is_multiple_of(WRITE_PERIOD), Instant::now());
            let mut result = self.request(&client, entry, write).await;
            let error = result.as_ref().err().and_then(|error| error.downcast_ref());
            if error.is_some_and(RequestError::is_unsent) && self.lock().down == Some(entry) {
                entry = (entry + 1 + index as usize % 2) % self.nodes.len();
                client = Client::default();
                result = self.request(&client, entry, write).await;
            }

            let mut state = self.lock();
            state.responses.add(sent.elapsed());
            match result {
                Ok(response) if state.down.is_none() && state.warm_at <= Some(sent) => {
                    let id = response.header("basic-node").unwrap_or_default();
                    if let Some(node) = self.nodes.iter().position(|node| node.id() == id) {
                        state.served[node][0] += u32::from(!write);
                        state.served[node][1] += 1;
                    }
                }
                Ok(_) => {}
                Err(error) => {
                    state.failed += 1;
                    let kind = if write { "write" } else { "read" };
                    let cause = format!("{kind}s failed: {:.160}", error.to_string());
                    state.failures.entry(cause).or_default().push(sent - start);
                }
            }
        }
    }

    /// Measures the time from sending a write until every live node's database has it.
    async fn probe(self: Arc<Self>) {
        let client = Client::default();
        let mut connections: Vec<_> = self.nodes.iter().map(|_| None).collect();
        while !self.lock().stopped {
            sleep(PROBE_INTERVAL).await;
            let (sent, down) = (Instant::now(), self.lock().down);
            let Ok((number, _)) = self.write(&client, SURVIVOR).await else {
                continue;
            };
            for (node, connection) in connections.iter_mut().enumerate() {
                while down != Some(node)
                    && self.lock().down != Some(node)
                    && sent.elapsed() < TIMEOUT
                    && !matches!(
                        has_row(&self.nodes[node], connection, number).await,
                        Ok(true)
                    )
                {
                    sleep(POLL_INTERVAL).await;
                }
            }
            self.lock().visibility.add(sent.elapsed());
        }
    }
}

impl State {
    pub(super) fn acknowledged(&self) -> Vec<usize> {
        let numbers = 0..self.writes.len();
        numbers.filter(|n| self.writes[*n].acknowledged).collect()
    }

    /// The number of acknowledged writes that the receiver does not have.
    pub(super) fn backlog(&self) -> usize {
        let writes = self.writes.iter();
        writes.filter(|w| w.acknowledged && !w.delivered).count()
    }

    /// Reports the minute's spread, logs its failures, and returns totals for the progress line.
    pub(super) fn end_minute(&mut self, report: &mut Report) -> String {
        for (kind, key) in ["read_spread_percent", "spread_percent"].iter().enumerate() {
            let counts = self.served.iter().map(|counts| counts[kind]);
            let mean = f64::from(counts.clone().sum::<u32>()) / self.served.len() as f64;
            if let (Some(min), Some(max @ 1..)) = (counts.clone().min(), counts.max()) {
                report.add(key, f64::from(max - min) / mean * 100.0);
            }
        }
        let reads: Vec<_> = self.served.iter().map(|counts| counts[0]).collect();
        self.served.fill([0; 2]);
        for (cause, mut times) in std::mem::take(&mut self.failures) {
            times.sort_unstable();
            let (count, first, last) = (times.len(), times[0], times[times.len() - 1]);
            progress(format!(
                "acceptance: {first:.2?} to {last:.2?}: {count} {cause}"
            ));
        }
        let requests = self.responses.count();
        format!(
            "reads per node {reads:?}; {} of {requests} requests failed so far; {}",
            self.failed, self.resources
        )
    }

    pub(super) fn report(&self, report: &mut Report) {
        let (requests, writes) = (self.responses.count(), self.acknowledged().len());
        report.add("requests", requests as f64);
        report.add("failed", self.failed as f64);
        report.add_share("availability_percent", requests - self.failed, requests);
        report.add("acknowledged", writes as f64);
        report.add_share("delivered_percent", writes - self.backlog(), writes);
        for (key, histogram, percent) in [
            ("response_p50_ms", &self.responses, 50),
            ("response_p99_ms", &self.responses, 99),
            ("response_max_ms", &self.responses, 100),
            ("visible_p50_ms", &self.visibility, 50),
            ("visible_p99_ms", &self.visibility, 99),
            ("visible_max_ms", &self.visibility, 100),
        ] {
            if let Some(time) = histogram.percentile(percent) {
                report.add(key, time);
            }
        }
    }
}

impl Histogram {
    fn add(&mut self, time: Duration) {
        *self.0.entry(time.as_micros().div_ceil(100)).or_default() += 1;
    }

    fn count(&self) -> usize {
        self.0.values().sum()
    }

    /// The nearest-rank percentile, in milliseconds.
    fn percentile(&self, percent: usize) -> Option<f64> {
        let (rank, mut seen) = ((self.count() * percent).div_ceil(100), 0);
        let (bucket, _) = self.0.iter().find(|(_, count)| {
            seen += **count;
            seen >= rank
        })?;
        Some(*bucket as f64 / 10.0)
    }
}

fn successful(response: Answer) -> anyhow::Result<Answer> {
    ensure!(
        response.status == 200,
        "{} {}",
        response.status,
        response.text().trim()
    );
    Ok(response)
}

/// Looks for a write in a node's database. After an error, the next call reconnects.
async fn has_row(
    node: &NodeLayout,
    slot: &mut Option<Connection>,
    number: usize,
) -> anyhow::Result<bool> {
    let mut connection = match slot.take() {
        Some(connection) => connection,
        None => connect(node).await?,
    };
    let query = format!("SELECT 1 FROM users WHERE username = '{number}'");
    let rows = connection.query(&query, &[]).await?;
    *slot = Some(connection);
    Ok(!rows.is_empty())
}
