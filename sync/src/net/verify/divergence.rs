//! Separates real divergence from in-flight writes, and handles the divergent keys.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{FINDINGS_MAX, Finding, Outcome, Remedy, Repair, Run};
use crate::model::VersionVector;
use crate::storage::repair::{Mend, Mended};
use crate::verify::compare::{self, PartDifference};
use crate::verify::message::KEYS_MAX;
use crate::verify::plan::{self, Plan};
use crate::verify::{Answer, Difference, Held, Reason, Request};

/// How long to wait for the nodes to catch up.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The shorter timeout that applies once they have failed to catch up.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// The polling interval while they catch up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a repair is retried for a key that changes concurrently.
const TRIES: usize = 5;
/// The approximate size limit of the documents in one repair request.
const WORK_BYTES: usize = 1024 * 1024;

/// What nodes hold for some keys.
pub(super) struct Fetched {
    /// The nodes' indexes in the report, ascending.
    pub(super) nodes: Vec<usize>,
    /// Each node's version vector.
    pub(super) vectors: Vec<VersionVector>,
    /// For each key, each node's content.
    pub(super) held: Vec<Vec<Held>>,
}

/// The result of comparing some keys.
#[derive(Default)]
struct Comparison {
    /// The keys with differences that in-flight writes do not explain.
    suspects: Vec<Suspect>,
    /// The number of keys that differ only because of in-flight writes.
    in_flight: u64,
}

/// A key with a difference that in-flight writes do not explain.
struct Suspect {
    key: Bytes,
    parts: Vec<PartDifference>,
    /// What each node holds, in the order of `nodes`.
    held: Vec<Held>,
    nodes: Vec<usize>,
}

impl Run {
    /// Rechecks the keys that were found to differ, and handles the confirmed ones.
    pub(super) async fn recheck_found(&mut self) {
        let keys: Vec<Bytes> = std::mem::take(&mut self.found).into_iter().collect();
        let Comparison {
            suspects,
            in_flight,
        } = self.compare_keys(&keys).await;
        self.report.in_flight += in_flight;
        if suspects.is_empty() {
            return;
        }
        let keys: Vec<Bytes> = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        if !self.await_catch_up().await {
            self.report.undecided += u64::try_from(keys.len()).unwrap_or(u64::MAX);
            let capacity = FINDINGS_MAX.saturating_sub(self.report.undecided_keys.len());
            self.report
                .undecided_keys
                .extend(keys.into_iter().take(capacity));
            return;
        }
        let again = self.compare_keys(&keys).await;
        self.report.in_flight += again.in_flight;
        let mut confirmed = Vec::new();
        for mut suspect in again.suspects {
            let Some(before) = suspects.iter().find(|before| before.key == suspect.key) else {
                continue;
            };
            suspect.parts = compare::lasting(&before.parts, suspect.parts);
            if !suspect.parts.is_empty() {
                confirmed.push(suspect);
            }
        }
        for suspects in chunks(confirmed) {
            self.handle_divergent(suspects).await;
        }
    }

    /// Fetches and compares keys, one page at a time.
    async fn compare_keys(&mut self, keys: &[Bytes]) -> Comparison {
        let mut comparison = Comparison::default();
        let mut rest = keys;
        while !rest.is_empty() && !self.is_over() {
            let page = &rest[..rest.len().min(KEYS_MAX)];
            let fetched = self.fetch(page).await;
            if fetched.held.is_empty() {
                break;
            }
            let count = fetched.held.len();
            for (key, held) in page.iter().zip(fetched.held) {
                let parts = compare::parts(&held, &fetched.vectors);
                if parts.is_empty() {
                    let differs = held.windows(2).any(|two| two[0].digest != two[1].digest);
                    comparison.in_flight += u64::from(differs);
                } else {
                    let parts = parts
                        .into_iter()
                        .map(|part| self.placed(part, &fetched.nodes));
                    comparison.suspects.push(Suspect {
                        key: key.clone(),
                        parts: parts.collect(),
                        held,
                        nodes: fetched.nodes.clone(),
                    });
                }
            }
            rest = &rest[count..];
        }
        comparison
    }

    /// Reorders a part's states to match the report's list of nodes.
    fn placed(&self, part: PartDifference, nodes: &[usize]) -> PartDifference {
        let mut states = vec![None; self.report.nodes.len()];
        for (node, state) in nodes.iter().zip(part.states) {
            states[*node] = state;
        }
        PartDifference { states, ..part }
    }

    /// Fetches each node's content for these keys. The result covers the leading keys that all
    /// nodes returned.
    pub(super) async fn fetch(&mut self, keys: &[Bytes]) -> Fetched {
        let mut fetched = Fetched {
            nodes: Vec::new(),
            vectors: Vec::new(),
            held: Vec::new(),
        };
        let request = Request::Documents {
            keys: keys.to_vec(),
        };
        let mut reported = Vec::new();
        for (node, response) in self.request_all(&request).await {
            match response {
                Answer::Documents { vector, held }
                    if held.len() <= keys.len() && (keys.is_empty() || !held.is_empty()) =>
                {
                    fetched.nodes.push(node);
                    fetched.vectors.push(vector);
                    reported.push(held);
                }
                _ => self.drop_for_bad_response(node),
            }
        }
        let count = reported.iter().map(Vec::len).min().unwrap_or(0);
        for _ in 0..count {
            fetched.held.push(Vec::with_capacity(reported.len()));
        }
        for held in reported {
            for (of_key, held) in fetched.held.iter_mut().zip(held) {
                of_key.push(held);
            }
        }
        fetched
    }

    /// Waits until every node has all writes that any of them has now. Returns `false` on timeout.
    async fn await_catch_up(&mut self) -> bool {
        let mut goal = VersionVector::default();
        for vector in self.fetch(&[]).await.vectors {
            goal.merge(&vector);
        }
        let until = Instant::now() + self.catch_up_timeout;
        loop {
            let fetched = self.fetch(&[]).await;
            if fetched.vectors.iter().all(|vector| vector.covers(&goal)) {
                return true;
            }
            if Instant::now() >= until || self.is_over() {
                self.catch_up_timeout = TIMEOUT_AFTER_FAILURE;
                return false;
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Records the differing keys, and plans and applies repairs if requested.
    async fn handle_divergent(&mut self, suspects: Vec<Suspect>) {
        let repair = self.options.repair;
        let plans: Vec<Option<Plan>> = suspects
            .iter()
            .map(|suspect| match repair {
                Repair::No => None,
                _ => plan::plan(&suspect.key, &suspect.held, self.floor),
            })
            .collect();
        let all_there = self.report.nodes.iter().all(|node| node.failed.is_none());
        let open = match repair {
            Repair::No | Repair::Plan => Vec::new(),
            // A node that has failed meanwhile may hold the deciding copy.
            Repair::Apply if !all_there => suspects.iter().map(|one| one.key.clone()).collect(),
            Repair::Apply | Repair::ApplyPartly => self.repair(&suspects, &plans).await,
        };
        for (suspect, plan) in suspects.into_iter().zip(plans) {
            self.report.differing += 1;
            self.progress.differing.fetch_add(1, Ordering::Relaxed);
            let outcome = match (repair, &plan) {
                (_, None) => Outcome::Impossible,
                (_, Some(plan)) if plan.reason == Reason::Forgotten => Outcome::Doubtful,
                (Repair::No | Repair::Plan, _) => Outcome::Planned,
                _ if open.contains(&suspect.key) => Outcome::Open,
                _ => Outcome::Mended,
            };
            if outcome == Outcome::Mended {
                self.report.mended += 1;
                info!(key = ?String::from_utf8_lossy(&suspect.key), "a key that differed between nodes was repaired");
            } else {
                warn!(key = ?String::from_utf8_lossy(&suspect.key), "a key differs between nodes");
            }
            if self.report.findings.len() >= FINDINGS_MAX {
                continue;
            }
            let remedy = (repair != Repair::No).then(|| Remedy {
                nodes: plan.as_ref().map_or_else(Vec::new, |plan| {
                    plan.nodes.iter().map(|at| suspect.nodes[*at]).collect()
                }),
                reason: plan.map(|plan| plan.reason),
                outcome,
            });
            self.report.findings.push(Finding {
                difference: Difference {
                    key: suspect.key,
                    parts: suspect.parts,
                },
                remedy,
            });
        }
    }

    /// Applies the plans and returns the keys that could not be repaired. A key that has changed
    /// meanwhile is planned again.
    async fn repair(&mut self, suspects: &[Suspect], plans: &[Option<Plan>]) -> Vec<Bytes> {
        let mut work = Vec::new();
        for (suspect, plan) in suspects.iter().zip(plans) {
            if let Some(plan) = plan.as_ref().filter(is_certain) {
                work.extend(pieces(&suspect.key, plan, &suspect.held, &suspect.nodes));
            }
        }
        let mut open = self.send_repairs(work).await;
        for _ in 0..TRIES {
            if open.is_empty() || self.is_over() {
                break;
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
            let mut still = Vec::new();
            for key in open {
                let fetched = self.fetch(std::slice::from_ref(&key)).await;
                let Some(held) = fetched.held.first() else {
                    still.push(key);
                    continue;
                };
                let same = held.iter().all(|one| one.digest == held[0].digest);
                match plan::plan(&key, held, self.floor).filter(|plan| is_certain(&plan)) {
                    _ if same => {}
                    Some(plan) => {
                        let work = pieces(&key, &plan, held, &fetched.nodes);
                        still.extend(self.send_repairs(work).await);
                    }
                    None => still.push(key),
                }
            }
            open = still;
        }
        open
    }

    /// Sends repair steps to the nodes. Returns the keys with a step that did not complete.
    pub(super) async fn send_repairs(&mut self, work: Vec<(usize, Mend)>) -> Vec<Bytes> {
        let mut open = Vec::new();
        let mut by_node: Vec<Vec<Mend>> = vec![Vec::new(); self.clients.len()];
        for (node, step) in work {
            by_node[node].push(step);
        }
        for (node, work) in by_node.into_iter().enumerate() {
            let keys: Vec<Bytes> = work.iter().filter_map(key_of).collect();
            let mut outcomes = Vec::new();
            for work in batches(work) {
                for (node, response) in self.request(vec![(node, Request::Mend { work })]).await {
                    match response {
                        Answer::Mended(received) => outcomes.extend(received),
                        _ => self.drop_for_bad_response(node),
                    }
                }
            }
            let outcomes = outcomes.into_iter().chain(std::iter::repeat(Mended::Lost));
            let failed = keys.into_iter().zip(outcomes);
            open.extend(
                failed
                    .filter(|(_, outcome)| *outcome != Mended::Done)
                    .map(|(key, _)| key),
            );
        }
        open.sort();
        open.dedup();
        open
    }
}

fn is_certain(plan: &&Plan) -> bool {
    plan.reason != Reason::Forgotten
}

/// The repair step for each node in a plan.
fn pieces(key: &Bytes, plan: &Plan, held: &[Held], nodes: &[usize]) -> Vec<(usize, Mend)> {
    let piece = |at: &usize| {
        let step = Mend::Replace {
            key: key.clone(),
            expected: held[*at].digest,
            document: plan.document.clone(),
        };
        (nodes[*at], step)
    };
    plan.nodes.iter().map(piece).collect()
}

fn key_of(step: &Mend) -> Option<Bytes> {
    match step {
        Mend::Replace { key, .. } | Mend::Entry { key } | Mend::Dot { key, .. } => {
            Some(key.clone())
        }
        Mend::Feed { .. } | Mend::Sum { .. } => None,
    }
}

/// Splits repair steps into batches that fit in a frame.
fn batches(work: Vec<Mend>) -> Vec<Vec<Mend>> {
    let mut batches: Vec<Vec<Mend>> = Vec::new();
    let mut bytes = usize::MAX;
    for step in work {
        let weight = match &step {
            Mend::Replace { document, .. } => document.weight(),
            _ => 0,
        };
        let full = batches.last().is_none_or(|last| last.len() >= KEYS_MAX);
        if full || bytes.saturating_add(weight) > WORK_BYTES {
            batches.push(Vec::new());
            bytes = 0;
        }
        bytes += weight;
        if let Some(last) = batches.last_mut() {
            last.push(step);
        }
    }
    batches
}

fn chunks(suspects: Vec<Suspect>) -> Vec<Vec<Suspect>> {
    let mut chunks: Vec<Vec<Suspect>> = Vec::new();
    for suspect in suspects {
        match chunks.last_mut() {
            Some(last) if last.len() < KEYS_MAX => last.push(suspect),
            _ => chunks.push(vec![suspect]),
        }
    }
    chunks
}
