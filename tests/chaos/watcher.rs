//! Records every change in each node's view of the others.
//!
//! One task per node polls its API. States shorter than [`INTERVAL`] can be missed. An unresponsive
//! node, such as a paused one, is polled again, and nothing is inferred from its silence.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use basic_tests::harness::http::Client;
use tokio::task::JoinSet;

use crate::world::World;

/// The polling interval for each node.
const INTERVAL: Duration = Duration::from_millis(50);

/// Polls until it is dropped.
pub(crate) struct Watcher {
    changes: Arc<Mutex<Vec<Change>>>,
    _tasks: JoinSet<()>,
}

/// A change in a member's state, as one node observed it.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) at: Instant,
    pub(crate) observer: u16,
    pub(crate) member: String,
    pub(crate) from: String,
    pub(crate) to: String,
}

impl Watcher {
    /// Starts polling these nodes.
    pub(crate) fn start(world: &World, observers: &[u16]) -> Self {
        let changes = Arc::default();
        let mut tasks = JoinSet::new();
        for observer in observers {
            let url = format!("{}/v1/members", world.api(*observer));
            tasks.spawn(watch(*observer, url, Arc::clone(&changes)));
        }
        Self {
            changes,
            _tasks: tasks,
        }
    }

    /// All changes so far, in the order observed.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let changes = self.changes.lock();
        changes.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn changes_to(&self, state: &str) -> Vec<Change> {
        let mut changes = self.changes();
        changes.retain(|change| change.to == state);
        changes
    }

    /// Asserts that no node has seen any member as `failed`.
    pub(crate) fn assert_nobody_failed(&self) {
        let failed = self.changes_to("failed");
        assert!(failed.is_empty(), "falsely declared failed: {failed:?}");
    }
}

/// Counts each kind of state transition, over all observers and members.
pub(crate) fn counted(changes: &[Change]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for change in changes {
        let step = format!("{} to {}", change.from, change.to);
        *counts.entry(step).or_default() += 1;
    }
    counts
}

/// The time from `since` to each observer's first change for `member`.
pub(crate) fn sightings(changes: &[Change], member: &str, since: Instant) -> Vec<(u16, Duration)> {
    let mut first = BTreeMap::new();
    let of_member = changes.iter().filter(|change| change.member == member);
    for change in of_member.filter(|change| change.at >= since) {
        first
            .entry(change.observer)
            .or_insert_with(|| change.at - since);
    }
    first.into_iter().collect()
}

async fn watch(observer: u16, url: String, changes: Arc<Mutex<Vec<Change>>>) {
    let client = Client::with_timeout(Duration::from_secs(2));
    let mut known = BTreeMap::<String, String>::new();
    loop {
        if let Ok(answer) = client.get(&url).await {
            let at = Instant::now();
            let answer = answer.json();
            for member in answer["members"].as_array().into_iter().flatten() {
                let (Some(id), Some(state)) = (member["id"].as_str(), member["state"].as_str())
                else {
                    continue;
                };
                let before = known.insert(id.to_owned(), state.to_owned());
                if let Some(from) = before.filter(|before| before != state) {
                    let change = Change {
                        at,
                        observer,
                        member: id.to_owned(),
                        from,
                        to: state.to_owned(),
                    };
                    let mut changes = changes.lock().unwrap_or_else(PoisonError::into_inner);
                    changes.push(change);
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
