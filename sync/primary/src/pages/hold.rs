//! Admits requests to the writer's app, and holds each response until a standby has its commits.
//!
//! After a response has arrived, the proxy raises a ticket in its status. The writer then captures,
//! and returns the ticket in its own status once that capture is durable. So responses share the work.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use basic_sql::{Code, Error};
use basic_writer::Version;
use tokio::time::timeout;

use crate::history::Position;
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
    /// On the writer, the tickets that each capture covers, ...
    captures: VecDeque<(Position, Tickets)>,
    /// ... and those of the last that a standby has.
    pub(crate) acknowledged: Tickets,
}

/// Counts one request as in flight until it is dropped.
#[derive(Debug)]
pub struct Permit {
    primary: Primary,
    writer: String,
    term: Option<Version>,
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
        }
    }
}

impl Requests {
    pub(super) fn captured(&mut self, position: Position, tickets: Tickets) {
        self.captures.truncate(CAPTURES_MAX - 1);
        self.captures.push_back((position, tickets));
    }

    pub(crate) fn acknowledge(&mut self, is_durable: impl Fn(&Position) -> bool) {
        while let Some((_, tickets)) = self
            .captures
            .pop_front_if(|(position, _)| is_durable(position))
        {
            self.acknowledged = tickets;
        }
    }

    pub(crate) fn end_term(&mut self) {
        (self.captures, self.acknowledged) = Default::default();
    }
}

impl View {
    pub(super) fn tickets(&self) -> Tickets {
        let nodes = self.peers.iter().chain([(&self.config.node, &self.own)]);
        nodes
            .map(|(node, status)| (node.clone(), status.ticket))
            .collect()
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
            let admitted = self.update(|view| match view.route() {
                Route::Open(writer) => {
                    view.requests.in_flight += 1;
                    Some((writer, view.term))
                }
                _ => None,
            });
            if let Some((writer, term)) = admitted {
                return Ok(Permit {
                    primary: self.clone(),
                    writer,
                    term,
                });
            }
        }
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
        if !self.primary.0.config.has_files() {
            return Ok(());
        }
        let ticket = self.primary.update(|view| {
            view.requests.ticket += 1;
            view.requests.ticket
        });
        let decided = self.primary.found(|view| {
            let writer = view
                .record()
                .filter(|_| view.term == self.term)
                .and_then(|record| view.leader(record));
            match writer {
                Some(writer) if writer.acknowledged.get(&view.config.node) >= Some(&ticket) => {
                    Some(Ok(()))
                }
                _ if view.term != self.term => Some(Err("the writer changed")),
                _ => matches!(view.route(), Route::Refused(_))
                    .then_some(Err("this node is cut off from the others")),
            }
        });
        let verdict = timeout(ACKNOWLEDGE_TIMEOUT, decided).await;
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

impl Drop for Permit {
    fn drop(&mut self) {
        self.primary.update(|view| view.requests.in_flight -= 1);
    }
}
