//! The requests at the writer's app whose responses wait for a standby to have the SQLite files. No IO.

use std::collections::{BTreeMap, VecDeque};
use std::time::SystemTime;

use crate::data::history::Position;

/// Further captures that wait for a standby are merged into the last.
const CAPTURES_MAX: usize = 64;

/// The last ticket of each node.
pub(crate) type Tickets = BTreeMap<String, u64>;

pub(crate) struct Requests {
    /// This proxy's requests at the writer.
    pub(crate) in_flight: usize,
    pub(crate) ticket: u64,
    /// On the writer, the captures that wait for a standby.
    captures: VecDeque<Capture>,
    /// The tickets and the pass of the last capture that a standby has.
    pub(crate) acknowledged: Tickets,
    pub(crate) durable_pass: Option<u64>,
}

/// The responses to release once a position is durable.
pub(crate) struct Capture {
    pub(crate) position: Position,
    pub(crate) tickets: Tickets,
    pub(crate) pass: u64,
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
    pub(crate) fn captured(&mut self, capture: Capture) {
        self.captures.truncate(CAPTURES_MAX - 1);
        self.captures.push_back(capture);
    }

    pub(crate) fn acknowledge(&mut self, is_durable: impl Fn(&Position) -> bool) {
        while let Some(capture) = self.captures.pop_front_if(|it| is_durable(&it.position)) {
            self.acknowledged = capture.tickets;
            self.durable_pass = Some(capture.pass);
        }
    }

    pub(crate) fn end_term(&mut self) {
        self.captures.clear();
        self.acknowledged.clear();
        self.durable_pass = None;
    }
}
