//! Measures when each agent sees a member in a state, by polling all of them concurrently.
//!
//! Polling is limited to [`QUESTIONS`] requests per second in total, so its cost does not grow with
//! the cluster. The per-agent polling interval is the measurement's resolution.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::http::Client;
use tokio::task::JoinSet;

/// The total polling rate over all agents, in requests per second.
const QUESTIONS: u32 = 2000;
/// The timeout for every agent to report the state.
const SEEN_MAX: Duration = Duration::from_secs(60);

/// The polling tasks. Dropping this cancels them.
pub(crate) struct Views {
    looking: JoinSet<anyhow::Result<Instant>>,
}

impl Views {
    /// Polls each URL, which is one agent's view of a member, until it reports `state`.
    pub(crate) fn look(client: &Arc<Client>, urls: Vec<String>, state: &'static str) -> Views {
        let agents = u32::try_from(urls.len()).unwrap_or(u32::MAX);
        let interval = Duration::from_secs(1) * agents / QUESTIONS;
        let mut looking = JoinSet::new();
        for url in urls {
            looking.spawn(look(Arc::clone(client), url, state, interval));
        }
        Views { looking }
    }

    /// Waits for all agents, and returns how long after `moment` each reported the state.
    pub(crate) async fn since(mut self, moment: Instant) -> anyhow::Result<Vec<Duration>> {
        let mut seen = Vec::new();
        while let Some(finished) = self.looking.join_next().await {
            let at = finished.context("a task that looks panicked")??;
            seen.push(at.saturating_duration_since(moment));
        }
        Ok(seen)
    }
}

async fn look(
    client: Arc<Client>,
    url: String,
    state: &'static str,
    interval: Duration,
) -> anyhow::Result<Instant> {
    let start = Instant::now();
    loop {
        let member = client.get(&url).await?.json();
        if member["state"] == state {
            return Ok(Instant::now());
        }
        anyhow::ensure!(
            start.elapsed() < SEEN_MAX,
            "{url} is never {state}, it tells {member}"
        );
        tokio::time::sleep(interval).await;
    }
}
