//! Compares and repairs the stores of all nodes (`crate::verify` describes the algorithm).
//!
//! - `responder`: serves requests from this node's store. It allows a few concurrent comparisons
//!   and tells others to retry.
//! - `client`: queries this node, or a peer over a dedicated connection
//!   ([`Lane::Verify`](crate::codec::Lane)) that blocks neither pushes nor pulls.
//! - `walk`: scans the key space, a few ranges at a time.
//! - `divergence`: rechecks differing keys after the nodes catch up, then repairs them.
//! - `heal`: replaces this node's corrupt documents in the background.
//! - `tables`: checks each node's internal tables.
//! - `report`: options and results.
//!
//! A run takes [`VerifyOptions`] and returns a [`Report`], which also lists nodes that could not be
//! queried. A node starts one run at a time. Memory use is one page of keys or documents per node,
//! plus bounded lists of findings.

mod client;
mod divergence;
mod heal;
mod report;
mod responder;
mod tables;
mod walk;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinSet;

use super::incoming::Greeting;
use super::{Connector, Peer};
use crate::model::{PeerId, Timestamp};
use crate::verify::{Answer, Request};
use client::Client;
pub(super) use responder::Responder;

pub use heal::Corruption;
pub use report::{
    FINDINGS_MAX, Finding, NodeReport, Outcome, Remedy, Repair, Report, VerifyError, VerifyOptions,
};

/// Runs comparisons. Clones share their state.
#[derive(Clone)]
pub(super) struct Verifier {
    pub(super) responder: Responder,
    pub(super) connector: Arc<dyn Connector>,
    pub(super) greeting: Greeting,
    pub(super) in_progress: Arc<Semaphore>,
    pub(super) corruption: watch::Sender<Corruption>,
    progress: Arc<Progress>,
}

/// The progress counters of the running comparison.
#[derive(Debug, Default)]
struct Progress {
    documents: AtomicU64,
    differing: AtomicU64,
}

/// The progress of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerifyProgress {
    /// The number of this node's documents scanned.
    pub documents: u64,
    /// Keys that were found to differ.
    pub differing: u64,
}

impl Verifier {
    pub(super) fn new(
        responder: Responder,
        connector: Arc<dyn Connector>,
        greeting: Greeting,
    ) -> Self {
        Self {
            responder,
            connector,
            greeting,
            in_progress: Arc::new(Semaphore::new(1)),
            corruption: watch::Sender::default(),
            progress: Arc::default(),
        }
    }

    /// The progress of the comparison that this node is running, if any.
    pub(super) fn progress(&self) -> Option<VerifyProgress> {
        let idle = self.in_progress.available_permits() > 0;
        (!idle).then(|| VerifyProgress {
            documents: self.progress.documents.load(Ordering::Relaxed),
            differing: self.progress.differing.load(Ordering::Relaxed),
        })
    }

    /// Compares this node with these peers.
    ///
    /// # Errors
    /// [`VerifyError`].
    pub(super) async fn run(
        &self,
        peers: Vec<Peer>,
        options: VerifyOptions,
    ) -> Result<Report, VerifyError> {
        let place = self.in_progress.clone().try_acquire_owned();
        let _place = place.map_err(|_| VerifyError::UnderWay)?;
        let started = Instant::now();
        self.progress.documents.store(0, Ordering::Relaxed);
        self.progress.differing.store(0, Ordering::Relaxed);
        let floor = self.responder.floor().map_err(VerifyError::Own)?;
        let mut run = self.begin(peers, &options, started).await;
        run.floor = floor;
        if options.repair == Repair::Apply
            && let Some(absent) = run.report.nodes.iter().find(|node| node.failed.is_some())
        {
            return Err(VerifyError::Incomplete {
                node: absent.node.clone(),
                reason: absent.failed.clone().unwrap_or_default(),
            });
        }
        run.walk().await?;
        if options.deep || options.repair != Repair::No {
            run.check_tables().await;
        }
        run.report.took = started.elapsed();
        Ok(run.report)
    }

    async fn begin(&self, peers: Vec<Peer>, options: &VerifyOptions, started: Instant) -> Run {
        let mut connecting = JoinSet::new();
        for (at, peer) in peers.iter().cloned().enumerate() {
            let Self {
                connector,
                greeting,
                ..
            } = self.clone();
            connecting
                .spawn(async move { (at, client::connect(&*connector, &greeting, &peer).await) });
        }
        let own = PeerId::new(&self.greeting.node);
        let mut nodes = vec![NodeReport::new(own)];
        nodes.extend(peers.into_iter().map(|peer| NodeReport::new(peer.id)));
        let mut clients: Vec<Option<Arc<Mutex<Client>>>> = nodes.iter().map(|_| None).collect();
        let own = Client::Own(self.responder.clone());
        clients[0] = Some(Arc::new(Mutex::new(own)));
        while let Some(connected) = connecting.join_next().await {
            // If a task panicked, its node is left without a client.
            let Ok((at, connected)) = connected else {
                continue;
            };
            match connected {
                Ok(client) => clients[at + 1] = Some(Arc::new(Mutex::new(client))),
                Err(reason) => nodes[at + 1].failed = Some(reason),
            }
        }
        for (node, client) in nodes.iter_mut().zip(&clients) {
            if client.is_none() && node.failed.is_none() {
                node.failed = Some("it could not be queried".to_owned());
            }
        }
        Run {
            responder: self.responder.clone(),
            progress: self.progress.clone(),
            clients,
            options: options.clone(),
            deadline: started.checked_add(options.limit),
            catch_up_timeout: divergence::TIMEOUT,
            floor: Timestamp::default(),
            found: BTreeSet::new(),
            report: Report {
                nodes,
                ..Report::default()
            },
        }
    }
}

/// A running comparison.
struct Run {
    responder: Responder,
    progress: Arc<Progress>,
    /// The client for each node of the report, or `None` if the node has failed.
    clients: Vec<Option<Arc<Mutex<Client>>>>,
    options: VerifyOptions,
    /// When the run stops even if incomplete. `None` if the time limit overflows.
    deadline: Option<Instant>,
    /// How long to wait for the nodes to catch up.
    catch_up_timeout: std::time::Duration,
    /// This node's low watermark. No node has garbage-collected a later tombstone, because each
    /// collects only up to the lowest watermark of all.
    floor: Timestamp,
    /// Differing keys that still need to be rechecked.
    found: BTreeSet<Bytes>,
    report: Report,
}

impl Run {
    fn is_over(&self) -> bool {
        self.deadline
            .is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// The indexes of the nodes that still participate.
    fn participants(&self) -> Vec<usize> {
        (0..self.clients.len())
            .filter(|node| self.clients[*node].is_some())
            .collect()
    }

    /// Sends each node its request, concurrently. A node that fails is dropped from the run and has
    /// no response in the result.
    async fn request(&mut self, requests: Vec<(usize, Request)>) -> Vec<(usize, Answer)> {
        let mut asking = JoinSet::new();
        for (node, request) in requests {
            if let Some(client) = self.clients[node].clone() {
                asking.spawn(async move { (node, client.lock().await.request(&request).await) });
            }
        }
        let mut answers = Vec::new();
        while let Some(asked) = asking.join_next().await {
            // The panic has already been reported. The node's response is omitted.
            let Ok((node, response)) = asked else {
                continue;
            };
            match response {
                Ok(response) => answers.push((node, response)),
                Err(reason) => self.lose(node, reason),
            }
        }
        answers.sort_by_key(|(node, _)| *node);
        answers
    }

    /// Sends the same request to all participating nodes.
    async fn request_all(&mut self, request: &Request) -> Vec<(usize, Answer)> {
        let nodes = self.participants().into_iter();
        let requests = nodes.map(|node| (node, request.clone())).collect();
        self.request(requests).await
    }

    /// Drops a node from the run and records the reason.
    fn lose(&mut self, node: usize, reason: String) {
        self.clients[node] = None;
        self.report.nodes[node].failed.get_or_insert(reason);
    }

    /// Drops a node whose response does not match the request.
    fn drop_for_bad_response(&mut self, node: usize) {
        self.lose(node, "its response does not match the request".to_owned());
    }
}
