//! Admits requests to the writer's app, and holds each response until a standby has its commits.
//!
//! The writer releases a response at once if no file has changed since the last capture that a standby has. Otherwise
//! the response waits for the next capture, so responses share the work.
//!
//! Another node's proxy usually learns that from the writer together with the response. Failing that, it raises a
//! ticket in its status, which the writer returns in its own status once a later capture is durable.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant, SystemTime};

use basic_sql::{Code, Error};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::history::Position;
use crate::status::Status;
use crate::view::{Route, View};
use crate::{Primary, Result};

/// How long a response waits for a standby, or for the vote that drops it.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Further captures that wait for a standby are merged into the last.
const CAPTURES_MAX: usize = 64;

/// The last ticket of each node.
pub(crate) type Tickets = BTreeMap<String, u64>;

pub(crate) struct Requests {
    /// This proxy's requests at the writer.
    pub(crate) in_flight: usize,
    pub(crate) ticket: u64,
    /// On the writer, the captures that wait for a standby, ...
    captures: VecDeque<Capture>,
    /// ... and the tickets and the pass of the last that a standby has.
    pub(crate) acknowledged: Tickets,
    durable_pass: Option<u64>,
}

/// The responses to release once a position is durable.
pub(super) struct Capture {
    pub(super) position: Position,
    pub(super) tickets: Tickets,
    pub(super) pass: u64,
}

/// Counts one request as in flight until it is dropped.
#[derive(Debug)]
pub struct Permit {
    primary: Primary,
    writer: String,
    admitted: Instant,
}

impl Default for Requests {
    fn default() -> Self {
        // A restarted proxy must not find its tickets acknowledged already.
        let micros = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_micros();
        Self {
            in_flight: 0,
            ticket: micros.try_into().unwrap_or(0),
            captures: VecDeque::new(),
            acknowledged: Tickets::new(),
            durable_pass: None,
        }
    }
}

impl Requests {
    pub(super) fn captured(&mut self, capture: Capture) {
        self.captures.truncate(CAPTURES_MAX - 1);
        self.captures.push_back(capture);
    }

    pub(crate) fn acknowledge(&mut self, is_durable: impl Fn(&Position) -> bool) {
        while let Some(capture) = self.captures.pop_front_if(|it| is_durable(&it.position)) {
            (self.acknowledged, self.durable_pass) = (capture.tickets, Some(capture.pass));
        }
    }

    pub(crate) fn end_term(&mut self) {
        (self.captures, self.acknowledged, self.durable_pass) = Default::default();
    }
}

impl View {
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
        let record = (self.record())
            .filter(|record| self.term_started <= sent && record.writer.name == node);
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

    /// Whether responses must be held for SQLite files.
    pub fn holds_responses(&self) -> bool {
        self.0.config.has_files()
    }

    /// Whether this node has been the writer since `sent`, and all commits so far would survive its loss.
    pub fn is_durable(&self, sent: Instant) -> bool {
        let (pass, view) = (self.0.store.activity.covering_pass(), self.view());
        let is_durable = |_: &Status| view.requests.durable_pass >= Some(pass);
        view.verdict(&view.config.node, sent, is_durable) == Some(Ok(()))
    }

    /// Waits until what the app on `node` has committed so far would survive the loss of that node. It must have been
    /// the writer since `sent`.
    ///
    /// # Errors
    /// If the client must not see the response.
    pub async fn hold(&self, node: &str, sent: Instant) -> Result<()> {
        if !self.holds_responses() {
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
