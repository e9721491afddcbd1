//! The stages in which a planned change of writer moves the clients' connections. No IO.
//!
//! Each node's relay counts its connections by role, and the nodes pass each stage together. So a subscriber or a
//! blocked client leaves the old writer after the last command of any node, and reaches the new one before the first.

use std::time::{Duration, Instant};

use super::{View, is_same_term};
use crate::status::Status;

/// The writer waits this long in any case, for the connections whose replies cannot be counted.
const DRAIN_MIN: Duration = Duration::from_millis(200);
/// How long commands may take to finish, unless the server is busy, ...
const SENDING_MAX: Duration = Duration::from_secs(5);
/// ... and how long the whole drain may take. The connections that remain are closed.
const DRAIN_MAX: Duration = Duration::from_secs(7);
/// This replaces both if the writer loses packets. The commands would not finish, and all new ones wait meanwhile.
const LOSSY_DRAIN_MAX: Duration = Duration::from_millis(500);
/// How long commands wait for the listeners to reach the new writer.
const RESUMPTION_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Stage {
    /// Commands wait, and no connection moves.
    #[default]
    Closed,
    Open,
    /// New commands wait, and those in flight finish.
    Draining,
    /// No node has a command in flight, so the listeners leave.
    Quiet,
    /// The new writer is open, but only to the listeners.
    Resuming,
}

/// What a connection does, for which a stage must wait.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Role {
    /// The connection may have a command in flight.
    Sending,
    /// The connection is subscribed or blocked on the old writer, ...
    Listening,
    /// ... or not yet on the new one.
    Resuming,
}

#[derive(Default)]
pub(crate) struct Handover {
    /// The number of connections in each role.
    connections: [usize; 3],
    draining_since: Option<Instant>,
    is_writer_lossy: bool,
    resumption: Option<Resumption>,
}

#[derive(Clone, Copy)]
enum Resumption {
    Due,
    Until(Instant),
}

impl Stage {
    pub(crate) fn is_draining(self) -> bool {
        matches!(self, Self::Draining | Self::Quiet)
    }
}

impl Handover {
    pub(crate) fn change_role(&mut self, from: Option<Role>, to: Option<Role>) {
        if let Some(role) = from {
            self.connections[role as usize] -= 1;
        }
        if let Some(role) = to {
            self.connections[role as usize] += 1;
        }
    }

    pub(crate) fn has(&self, role: Role) -> bool {
        self.connections[role as usize] > 0
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining_since.is_some()
    }

    /// Whether this node keeps the others from [`Stage::Quiet`].
    pub(crate) fn is_sending(&self, now: Instant) -> bool {
        self.has(Role::Sending) && self.awaits_clients(SENDING_MAX, now)
    }

    fn awaits_clients(&self, usual: Duration, now: Instant) -> bool {
        self.is_younger(
            if self.is_writer_lossy {
                LOSSY_DRAIN_MAX
            } else {
                usual
            },
            now,
        )
    }

    fn is_younger(&self, age: Duration, now: Instant) -> bool {
        self.draining_since.is_some_and(|since| now < since + age)
    }
}

impl View {
    /// Whether a planned handover has named its successor, whose server is sound and is about to open.
    pub(crate) fn awaits_successor(&self) -> bool {
        let successor = self
            .record()
            .and_then(|record| self.status(&record.writer.name));
        let access = self.access();
        matches!(self.handover.resumption, Some(Resumption::Due))
            && !access.is_open
            && !access.is_cut_off
            && successor.is_some_and(|status| status.position.is_some())
    }

    /// `is_open` is whether the writer accepts commands.
    pub(crate) fn stage(&self, is_open: bool) -> Stage {
        let version = self.record().map(|record| record.version);
        let is_quiet = |node: &Status| node.version == version && !node.is_sending;
        match (is_open, self.handover.resumption) {
            (true, None) => Stage::Open,
            (true, Some(_)) => Stage::Resuming,
            _ if !self.handover.is_draining() => Stage::Closed,
            _ if self.participants().all(is_quiet) => Stage::Quiet,
            _ => Stage::Draining,
        }
    }

    pub(crate) fn follow_drain(&mut self, now: Instant) {
        let draining = self.record().filter(|record| record.successor().is_some());
        let Some(record) = draining else {
            self.handover.draining_since = None;
            self.handover.is_writer_lossy = false;
            self.local.is_profile_final = false;
            return;
        };
        let writer = self.status(&record.writer.name);
        let is_stalled = writer.is_some_and(|status| status.is_stalled);
        // A lossy writer's status is missing at times.
        self.handover.is_writer_lossy |= writer.is_some_and(|status| status.is_lossy);
        if is_stalled || self.handover.draining_since.is_none() {
            self.handover.draining_since = Some(now);
        }
        self.handover.resumption = Some(Resumption::Due);
    }

    pub(crate) fn follow_resumption(&mut self, now: Instant) {
        let until = match self.handover.resumption {
            Some(Resumption::Due) if self.access().is_open => now + RESUMPTION_MAX,
            Some(Resumption::Until(until)) => until,
            _ => return,
        };
        let has_resumed = |node: &Status| {
            node.is_lossy || is_same_term(node.version, self.term) && !node.is_resuming
        };
        let is_over = now >= until || self.participants().all(has_resumed);
        self.handover.resumption = (!is_over).then_some(Resumption::Until(until));
    }

    /// Whether the writer must not hand over yet.
    pub(crate) fn delays_handover(&self, now: Instant) -> bool {
        let handover = &self.handover;
        let is_leading = self.is_leading();
        let successor = self
            .record()
            .and_then(|record| self.status(&record.successor()?.name));
        let has_passed_profile = self.local.is_profile_final
            && successor.is_some_and(|status| status.profile == self.local.adopted);
        let has_clients = handover.has(Role::Sending) || handover.has(Role::Listening);
        let has_work = has_clients && handover.awaits_clients(DRAIN_MAX, now)
            || is_leading && !has_passed_profile;
        is_leading && handover.is_younger(DRAIN_MIN, now)
            || has_work && handover.is_younger(DRAIN_MAX, now)
    }

    /// The nodes that can be expected to learn of a change to the record.
    fn participants(&self) -> impl Iterator<Item = &Status> {
        let peers = self.peers.values();
        peers
            .filter(|peer| peer.id.is_some() && !peer.waiting)
            .chain([&self.own])
    }
}
