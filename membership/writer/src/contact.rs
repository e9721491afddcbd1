//! When each peer was last heard, and when it last heard this node. No IO.
//!
//! Every `Hello` carries its sender's clock, and echoes the last clock of each peer. A [`crate::Lease`] is renewed only up
//! to shortly after the time that a majority has echoed. So a node that nobody has heard for
//! [`SILENT_AFTER`] runs nothing under a lease, whatever it has heard itself, and a new writer need not wait
//! that long again after its election.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::Lease;

/// How much later than the last echoed time a renewal may count. An echo takes up to two heartbeats.
pub(crate) const ECHO_DELAY: Duration = Duration::from_millis(500);
/// The time for killing the processes of a lease that has run out.
const KILL_TIME: Duration = Duration::from_millis(750);
const SILENT_AFTER: Duration = Lease::DURATION
    .saturating_add(ECHO_DELAY)
    .saturating_add(KILL_TIME);

/// The part of a `Hello` that changes with the time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Beat {
    /// The milliseconds since the sender's start.
    clock: u64,
    /// The last `clock` of each peer that is not silent.
    echoes: BTreeMap<String, u64>,
    /// The peers that the sender has not heard for so long that its own have expired.
    pub(crate) silent: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Contacts {
    /// The first time that was given, and the latest.
    started: Option<Instant>,
    now: Option<Instant>,
    peers: BTreeMap<String, Contact>,
}

struct Contact {
    heard: Instant,
    clock: u64,
    /// A time at or after which the peer has heard this node.
    echoed: Option<Instant>,
}

impl Contacts {
    pub(crate) fn advance(&mut self, now: Instant) {
        self.started.get_or_insert(now);
        self.now = self.now.max(Some(now));
    }

    /// Notes a `Hello` from `peer` to this node, whose name is `own`.
    pub(crate) fn receive(&mut self, own: &str, peer: &str, beat: &Beat, now: Instant) {
        self.advance(now);
        let echoed = beat.echoes.get(own).and_then(|clock| self.time_of(*clock));
        let contact = Contact {
            heard: now,
            clock: beat.clock,
            echoed,
        };
        self.peers.insert(peer.to_owned(), contact);
    }

    /// Stops echoing a peer's clock, which its next process would take for its own.
    pub(crate) fn disconnect(&mut self, peer: &str) {
        if let Some(contact) = self.peers.get_mut(peer) {
            contact.clock = 0;
        }
    }

    /// Forgets the silent peers that are no longer members.
    pub(crate) fn retain(&mut self, members: &BTreeSet<String>) {
        let now = self.now;
        self.peers
            .retain(|peer, contact| members.contains(peer) || !contact.is_silent(now));
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.peers.keys()
    }

    pub(crate) fn echoed_by(&self, peer: &str) -> Option<Instant> {
        self.peers.get(peer)?.echoed
    }

    pub(crate) fn silent(&self) -> impl Iterator<Item = &String> {
        let silent = self
            .peers
            .iter()
            .filter(|(_, contact)| contact.is_silent(self.now));
        silent.map(|(peer, _)| peer)
    }

    pub(crate) fn beat(&self) -> Beat {
        let age = self
            .now
            .zip(self.started)
            .map_or(Duration::ZERO, |(now, started)| now - started);
        let heard = self
            .peers
            .iter()
            .filter(|(_, contact)| !contact.is_silent(self.now));
        Beat {
            clock: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            echoes: heard
                .map(|(peer, contact)| (peer.clone(), contact.clock))
                .collect(),
            silent: self.silent().cloned().collect(),
        }
    }

    /// `None` for a clock that this process has not reached.
    fn time_of(&self, clock: u64) -> Option<Instant> {
        let time = self.started?.checked_add(Duration::from_millis(clock));
        time.filter(|_| time <= self.now)
    }
}

impl Contact {
    fn is_silent(&self, now: Option<Instant>) -> bool {
        now >= Some(self.heard + SILENT_AFTER)
    }
}
