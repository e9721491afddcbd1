//! Write requests: admission to the writer, and holding the response until it is replicated.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_writer::Version;
use tokio::time::{sleep, timeout, timeout_at};

use super::Database;
use super::peers::unreachable;
use super::view::View;
use super::view::fencing::unacknowledged;
use super::view::writer::HANDOVER_TIMEOUT;
use super::wire::Request;
use crate::error::Result;

/// Writes that may wait for a writer.
pub(super) const QUEUED_WRITES_MAX: usize = 4096;
/// How long they wait while no handover is under way.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the news that a node lags to reach the other proxies before the client does.
const PROPAGATION: Duration = Duration::from_millis(25);
/// How long a write waits, after `apply_wait`, for a standby or for the vote that drops it.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(30);
/// What a proxy allows the writer on top of `apply_wait`.
const NETWORK_ALLOWANCE: Duration = Duration::from_millis(250);

/// Counts one write request as in flight until it is dropped.
#[derive(Debug)]
pub struct Permit {
    database: Database,
    writer: Option<String>,
    /// The writer record under which it was admitted.
    term: Option<Version>,
}

/// What became of a write whose response was held.
#[derive(Debug, PartialEq)]
pub enum Acknowledgement {
    /// It is readable on every serving node.
    Replicated,
    /// The client may see the response, but some nodes lack the write.
    Pending,
    /// The client must not see the response, because a failover could lose the write.
    Unknown(Error),
}

impl Database {
    /// Admits a write request, waiting out a handover or a failover.
    ///
    /// # Errors
    /// If no node accepts writes.
    pub async fn admit(&self) -> Result<Permit> {
        let began = Instant::now();
        let is_routed = |view: &View| view.route_write().is_some_and(|it| it.is_ok());
        self.0.started.allow(self.until(is_routed)).await;
        loop {
            let (route, term) = self.update(|view| {
                let route = view.route_write();
                if let Some(Ok(Some(writer))) = &route {
                    *view.in_flight.entry(writer.clone()).or_default() += 1;
                }
                (route, view.record().map(|record| record.version))
            });
            if let Some(writer) = route {
                return Ok(Permit {
                    database: self.clone(),
                    writer: writer?,
                    term,
                });
            }
            let expired = |view: &View| {
                let handing_over = view
                    .own
                    .writer()
                    .is_some_and(|writer| view.is_serving(writer));
                began.elapsed()
                    > VACANCY_TIMEOUT
                        + if handing_over {
                            HANDOVER_TIMEOUT
                        } else {
                            Duration::ZERO
                        }
            };
            let place = self.0.queued_writes.try_acquire();
            if place.is_err() || expired(&self.view()) {
                let unready =
                    || Error::new(Code::NoWriter, "no node's database is ready for writes");
                return Err(self.view().blocked_election().unwrap_or_else(unready));
            }
            self.until(|view| view.route_write().is_some() || expired(view))
                .await;
        }
    }

    /// Captures what is committed here, and waits up to `apply_wait` until every serving node has
    /// applied it. Returns whether they have, and it has left this node. Those that lack it leave rotation.
    pub async fn flush(&self) -> bool {
        let has_writer = self.view().own.claim.is_some();
        has_writer && self.replicate(self.request_capture()).await
    }

    /// Like [`Database::flush`], but also waits until an in-sync standby has it in `term`.
    pub(super) async fn acknowledge(&self, term: Version) -> Result<bool> {
        let (ticket, mut write, mut verdict) = (self.request_capture(), None, None);
        let replicated = self.replicate(ticket).await;
        let decided = self.until(|view| {
            if view.captured >= ticket {
                write.get_or_insert_with(|| view.own.vector.clone());
            }
            verdict = view.verdict(&term, write.as_ref());
            verdict.is_some()
        });
        let _ = timeout(ACKNOWLEDGE_TIMEOUT, decided).await;
        let late = || Err(unacknowledged("no in-sync standby confirmed it in time"));
        verdict.unwrap_or_else(late).map(|()| replicated)
    }

    pub(super) fn request_capture(&self) -> u64 {
        let ticket = self.0.capture_requests.fetch_add(1, SeqCst) + 1;
        self.wake_worker();
        ticket
    }

    async fn replicate(&self, ticket: u64) -> bool {
        let deadline = tokio::time::Instant::now() + self.0.config.apply_wait;
        let was_alone = self.view().own.has_unreplicated_rows();
        let _ = timeout_at(
            deadline,
            self.until(|view| view.captured >= ticket || !view.own.is_ready()),
        )
        .await;
        let vector = {
            let view = self.view();
            (view.captured >= ticket).then(|| view.own.vector.clone())
        };
        let (applied, news) = match vector {
            Some(vector) => {
                let applied = timeout_at(deadline, self.until(|view| view.is_applied(&vector)))
                    .await
                    .is_ok();
                self.update(|view| {
                    let news = view.note_lagging(&vector, self.now())
                        || (view.own.has_unreplicated_rows() && !was_alone);
                    (applied && view.has_left_node(&vector), news)
                })
            }
            None => (false, self.update(|view| view.note_uncaptured(ticket))),
        };
        if news {
            sleep(PROPAGATION).await;
        }
        applied
    }

    async fn flush_peer(&self, node: &str, term: Option<Version>) -> Result<bool> {
        let flushes = &self.client(node)?.flushes;
        let ticket = flushes.requested.fetch_add(1, SeqCst) + 1;
        let _slot = flushes.slots.acquire().await;
        let covered = flushes.requested.load(SeqCst);
        if matches!(*flushes.completed.lock(), (done, of) if done >= ticket && of == term) {
            return Ok(true);
        }
        let replicated = self
            .call(node, term.map_or(Request::Flush, Request::Acknowledge))
            .await?;
        let mut completed = flushes.completed.lock();
        if replicated && covered > completed.0 {
            *completed = (covered, term);
        }
        Ok(replicated)
    }
}

impl Permit {
    /// The node that must serve the request; `None` means any.
    pub fn writer(&self) -> Option<&str> {
        self.writer.as_deref()
    }

    /// Whether the request runs under a fenced writer, so that it may turn out unacknowledged.
    pub fn is_fenced(&self) -> bool {
        self.term.is_some()
    }

    /// Holds the response of `node`. Returns whether its commits are readable on every serving node.
    pub async fn replicated(&self, node: &str) -> bool {
        self.acknowledged(node).await == Acknowledgement::Replicated
    }

    /// Holds the response of `node`, and decides whether the client may see it.
    pub async fn acknowledged(&self, node: &str) -> Acknowledgement {
        let (database, config) = (&self.database, &self.database.0.config);
        let outcome = match self.term {
            Some(term) if node == config.node => database.acknowledge(term).await,
            None if node == config.node => Ok(database.flush().await),
            term => {
                let extra = term.map_or(Duration::ZERO, |_| ACKNOWLEDGE_TIMEOUT);
                let limit = config.apply_wait + NETWORK_ALLOWANCE + extra;
                let flushed = timeout(limit, database.flush_peer(node, term)).await;
                flushed.unwrap_or_else(|_| Err(unreachable(node)))
            }
        };
        match outcome {
            Ok(true) => Acknowledgement::Replicated,
            Err(error) if error.code == Code::Unacknowledged => Acknowledgement::Unknown(error),
            Err(_) if self.is_fenced() => {
                Acknowledgement::Unknown(unacknowledged("the writer became unreachable"))
            }
            _ => {
                database.0.pending_responses.fetch_add(1, SeqCst);
                Acknowledgement::Pending
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            self.database
                .update(|view| *view.in_flight.entry(writer).or_insert(1) -= 1);
        }
    }
}
