//! Admits requests to the writer's app, and holds each response until a standby has its commits.
//!
//! The writer releases a response at once if no file has changed since the last capture that a standby has. Otherwise
//! the response waits for the next capture, so responses share the work.
//!
//! Another node's proxy usually learns that from the writer together with the response. Failing that, it raises a
//! ticket in its status, which the writer returns in its own status once a later capture is durable.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use basic_database_types::{Barrier, Code, Error};
use basic_writer::Record;
use futures_util::future::{FutureExt as _, OptionFuture};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::state::access::Route;
use crate::state::requests::Tickets;
use crate::state::status::Status;
use crate::state::view::View;
use crate::{Primary, Result};

/// How long a response waits for a standby, or for the vote that drops it.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(30);

/// After this many write requests, an app is expected to have created its database.
const WRITES_MIN: u64 = 3;

/// Counts one request as in flight until the permit is dropped.
#[derive(Debug)]
pub struct Permit {
    primary: Primary,
    writer: String,
    admitted: Instant,
}

impl View {
    fn is_in_force(&self) -> bool {
        !self.config.is_beside_server || self.quorum.record.is_some()
    }

    pub(super) fn tickets(&self) -> Tickets {
        let nodes = self.peers.iter().chain([(&self.config.node, &self.own)]);
        nodes
            .map(|(node, status)| (node.clone(), status.ticket))
            .collect()
    }

    /// Whether a response from `node` to a request that was sent at `sent` may be released. `None` while it must wait.
    fn verdict(
        &self,
        node: &str,
        sent: Instant,
        is_durable: impl FnOnce(&Status) -> bool,
    ) -> Option<Result<(), &'static str>> {
        // The app may run before the first term begins, and no other node can have been the writer then.
        let is_same_term = |record: &Record| self.term_started <= sent || record.version.term == 1;
        let record =
            (self.record()).filter(|record| is_same_term(record) && record.writer.name == node);
        match record.map(|record| self.leader(record)) {
            None => Some(Err("the writer changed")),
            Some(Some(writer)) if is_durable(writer) => Some(Ok(())),
            Some(_) => matches!(self.route(), Route::Refused(_))
                .then_some(Err("this node is cut off from the others")),
        }
    }
}

impl Primary {
    /// Admits a request for the writer's app, waiting out a handover or a failover.
    ///
    /// # Errors
    /// If no node is the writer.
    pub async fn permit(&self) -> Result<Permit> {
        loop {
            self.admit().await?;
            let mut admitted = None;
            // The count matters only once a handover begins, which closes the route.
            self.0.mesh.update_silently(|view| {
                if let Route::Open(writer) = view.route() {
                    view.requests.in_flight += 1;
                    admitted = Some((writer, Instant::now()));
                }
            });
            if let Some((writer, admitted)) = admitted {
                return Ok(Permit {
                    primary: self.clone(),
                    writer,
                    admitted,
                });
            }
        }
    }

    /// Waits for a status that `peer` needs before the next heartbeat. The position of SQLite files changes with every
    /// commit, and only the writer waits for it.
    pub(crate) async fn news(
        &self,
        peer: &str,
        mut sent: Status,
        mut statuses: watch::Receiver<Status>,
    ) {
        while statuses.changed().await.is_ok() {
            let is_bystander = self.holds_responses()
                && matches!(&self.0.access.borrow().route, Route::Open(writer) if writer != peer);
            let status = statuses.borrow_and_update();
            if !is_bystander || sent.log.is_some() != status.log.is_some() {
                return;
            }
            sent.log.clone_from(&status.log);
            sent.applied.clone_from(&status.applied);
            if sent != *status {
                return;
            }
        }
    }

    /// Notes that the app has responded to a write request.
    pub fn count_write(&self) {
        if !self.has_served_writes() {
            self.0.writes.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn has_served_writes(&self) -> bool {
        self.0.writes.load(Relaxed) >= WRITES_MIN
    }

    /// Whether responses must be held for SQLite files.
    pub fn holds_responses(&self) -> bool {
        self.0.config.has_files()
    }

    /// Whether the files are this store's. Beside a database server, they are not until it has a record.
    pub fn is_in_force(&self) -> bool {
        self.view().is_in_force()
    }

    /// Waits until [`Primary::is_in_force`] holds.
    pub async fn until_in_force(&self) {
        self.until(View::is_in_force).await;
    }

    /// Whether the app's directories have a SQLite file.
    pub fn has_found_files(&self) -> bool {
        !self.view().found_files.is_empty()
    }

    /// Waits until [`Primary::has_found_files`] holds.
    pub async fn until_files_found(&self) {
        self.until(|view| !view.found_files.is_empty()).await;
    }

    /// Whether this node has been the writer since `sent`, and all commits so far would survive its loss.
    pub fn is_durable(&self, sent: Instant) -> bool {
        if !self.is_in_force() {
            return true;
        }
        let pass = self.0.store.activity.covering_pass();
        let view = self.view();
        let is_durable = |_: &Status| view.requests.durable_pass >= Some(pass);
        view.verdict(&view.config.node, sent, is_durable) == Some(Ok(()))
    }

    /// Like [`Primary::hold`], for this node's processes.
    ///
    /// # Errors
    /// If their last commits may be lost.
    pub async fn hold_here(&self, since: Instant) -> Result<()> {
        self.hold(&self.0.config.node, since).await
    }

    /// Extends what this node's commands to another store wait for by its SQLite commits. A worker commits its result,
    /// and then removes the task from its queue.
    pub fn barrier_after(&self, first: Option<Barrier>) -> Barrier {
        let this = self.clone();
        Arc::new(move || {
            let (first, now) = (first.as_ref().and_then(|first| first()), Instant::now());
            let is_leading = this.view().own.is_leading();
            if !is_leading || this.is_durable(now) {
                return first;
            }
            let this = this.clone();
            let waiting = async move {
                OptionFuture::from(first).await;
                // A node that is cut off cannot complete the command either.
                let _ = this.hold_here(now).await;
            };
            Some(waiting.boxed())
        })
    }

    /// Waits until what the app on `node` has committed so far would survive the loss of that node. The node must have been
    /// the writer since `sent`.
    ///
    /// # Errors
    /// If the client must not see the response.
    pub async fn hold(&self, node: &str, sent: Instant) -> Result<()> {
        if !self.holds_responses() || !self.is_in_force() {
            return Ok(());
        }
        let own = &self.0.config.node;
        let verdict = if node == own {
            let pass = self.0.store.activity.covering_pass();
            if self.view().requests.durable_pass < Some(pass) {
                self.0.capture_wanted.notify_one();
            }
            let decided = self.found(|view| {
                view.verdict(node, sent, |_| view.requests.durable_pass >= Some(pass))
            });
            timeout(ACKNOWLEDGE_TIMEOUT, decided).await
        } else {
            let ticket = self.update(|view| {
                view.requests.ticket += 1;
                view.requests.ticket
            });
            let has_ticket = |writer: &Status| writer.acknowledged.get(own) >= Some(&ticket);
            let decided = self.found(|view| view.verdict(node, sent, has_ticket));
            timeout(ACKNOWLEDGE_TIMEOUT, decided).await
        };
        verdict
            .unwrap_or(Err("no in-sync standby confirmed it in time"))
            .map_err(|cause| {
                Error::new(
                    Code::Unacknowledged,
                    format!("the write may or may not take effect, because {cause}"),
                )
            })
    }
}

impl Permit {
    /// The node that must serve the request.
    pub fn writer(&self) -> &str {
        &self.writer
    }

    /// Waits until what the app has committed so far would survive the loss of the writer.
    ///
    /// # Errors
    /// If the client must not see the response.
    pub async fn acknowledged(&self) -> Result<()> {
        self.primary.hold(&self.writer, self.admitted).await
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut is_draining = false;
        self.primary.0.mesh.update_silently(|view| {
            view.requests.in_flight -= 1;
            is_draining = view.successor().is_some();
        });
        if is_draining {
            self.primary.update(|_| {});
        }
    }
}
