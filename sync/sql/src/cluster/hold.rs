//! Write requests: admission to the writer, and holding the response until it is replicated.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout, timeout_at};

use super::Database;
use super::view::View;
use super::wire::Request;
use super::writer::HANDOVER_TIMEOUT;
use crate::error::{Code, Error, Result};

/// Writes that may wait for a writer.
pub(super) const QUEUED_WRITES_MAX: usize = 4096;
/// How long they wait while no handover is under way.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the news that a node lags to reach the other proxies before the client does.
const PROPAGATION: Duration = Duration::from_millis(25);
/// What a proxy allows the writer on top of `apply_wait`.
const NETWORK_ALLOWANCE: Duration = Duration::from_millis(250);

/// Counts one write request as in flight until it is dropped.
#[derive(Debug)]
pub struct Permit {
    database: Database,
    writer: Option<String>,
}

/// Lets responses share flush requests: one that starts after a response has arrived covers it.
pub(super) struct Flushes {
    slots: Semaphore,
    requested: AtomicU64,
    completed: AtomicU64,
}

impl Default for Flushes {
    fn default() -> Self {
        Self {
            slots: Semaphore::new(6),
            requested: AtomicU64::new(0),
            completed: AtomicU64::new(0),
        }
    }
}

impl Database {
    /// Admits a write request, waiting out a handover or a failover.
    ///
    /// # Errors
    /// If no node accepts writes.
    pub async fn admit(&self) -> Result<Permit> {
        let began = Instant::now();
        loop {
            let route = self.update(|view| {
                let route = view.route_write();
                if let Some(Ok(Some(writer))) = &route {
                    *view.in_flight.entry(writer.clone()).or_default() += 1;
                }
                route
            });
            if let Some(writer) = route {
                return Ok(Permit {
                    database: self.clone(),
                    writer: writer?,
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
                return Err(Error::new(
                    Code::NoWriter,
                    "no node's database is ready for writes",
                ));
            }
            self.until(|view| view.route_write().is_some() || expired(view))
                .await;
        }
    }

    /// Captures what is committed here, and waits up to `apply_wait` until every serving node has
    /// applied it. Returns whether they have; those that have not leave rotation.
    pub async fn flush(&self) -> bool {
        if self.view().own.claim.is_none() {
            return false;
        }
        let deadline = tokio::time::Instant::now() + self.0.config.apply_wait;
        let ticket = self.0.capture_requests.fetch_add(1, SeqCst) + 1;
        self.wake_worker();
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
                (
                    applied,
                    self.update(|view| view.note_lagging(&vector, Instant::now())),
                )
            }
            None => (false, self.update(|view| view.note_uncaptured(ticket))),
        };
        if news {
            sleep(PROPAGATION).await;
        }
        applied
    }

    async fn flush_peer(&self, node: &str) -> Result<bool> {
        let flushes = &self.link(node)?.flushes;
        let ticket = flushes.requested.fetch_add(1, SeqCst) + 1;
        let _slot = flushes.slots.acquire().await;
        let covered = flushes.requested.load(SeqCst);
        if flushes.completed.load(SeqCst) < ticket && self.call(node, Request::Flush).await? {
            flushes.completed.fetch_max(covered, SeqCst);
        }
        Ok(flushes.completed.load(SeqCst) >= ticket)
    }
}

impl Permit {
    /// The node that must serve the request; `None` means any.
    pub fn writer(&self) -> Option<&str> {
        self.writer.as_deref()
    }

    /// Holds the response of `node`. Returns whether its commits are readable on every serving node.
    pub async fn replicated(&self, node: &str) -> bool {
        let (database, config) = (&self.database, &self.database.0.config);
        let replicated = match node == config.node {
            true => database.flush().await,
            false => {
                timeout(
                    config.apply_wait + NETWORK_ALLOWANCE,
                    database.flush_peer(node),
                )
                .await
                    == Ok(Ok(true))
            }
        };
        database
            .0
            .pending_responses
            .fetch_add((!replicated).into(), SeqCst);
        replicated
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
