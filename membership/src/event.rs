//! The stream of membership events.
//!
//! Each state transition becomes one [`Event`] with its evidence. Every stream has its own position
//! in a shared buffer of [`EVENTS_BUFFERED`] events. A slow reader loses the oldest events,
//! receives their count ([`Lagged`]), and can resynchronize with
//! [`Cluster::members`](crate::Cluster::members). Readers never apply backpressure.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::broadcast;

use crate::identity::Incarnation;
use crate::member::MemberState;
use crate::name::NodeId;

/// The number of events buffered for a slow reader.
pub const EVENTS_BUFFERED: usize = 1024;

/// A change to a member, or to this node's own gossip.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// When this node detected the change, by the local clock.
    pub at: SystemTime,
    /// The affected member.
    pub id: NodeId,
    /// The member's incarnation after the event.
    pub incarnation: Incarnation,
    /// What happened.
    pub kind: EventKind,
}

/// The cause of a member's state transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The node announced the state itself.
    Announced,
    /// An operator directive.
    Operator,
    /// The failure detector: heartbeats were received or missed.
    Heard,
}

impl Cause {
    /// The name used in the API, in kebab case.
    pub fn as_str(self) -> &'static str {
        match self {
            Cause::Announced => "announced",
            Cause::Operator => "operator",
            Cause::Heard => "heard",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// What happened.
#[derive(Debug, Clone, PartialEq)]
pub enum EventKind {
    /// A running node was seen for the first time.
    Joined {
        /// The state it announces.
        state: MemberState,
    },
    /// Its metadata changed, other than its announced state.
    Updated,
    /// A state transition that no other variant covers.
    StateChanged {
        /// The previous state.
        from: MemberState,
        /// The new state.
        to: MemberState,
        /// The cause of the transition.
        cause: Cause,
    },
    /// This node suspects that the member has failed. The member keeps its traffic until it either
    /// fails or is heard from again.
    Suspected {
        /// The previous state.
        from: MemberState,
        /// How long ago its heartbeat last advanced.
        heartbeat_age: Option<Duration>,
        /// The heartbeat age in mean heartbeat intervals.
        phi: Option<f64>,
        /// Whether the member would have been marked failed, had a local stall not deferred failure
        /// detection.
        held: bool,
    },
    /// An operator has removed it.
    Removed {
        /// The previous state.
        from: MemberState,
    },
    /// Its heartbeats stopped without an announcement.
    Failed {
        /// The previous state.
        from: MemberState,
        /// How long ago its heartbeat last advanced.
        heartbeat_age: Option<Duration>,
        /// The heartbeat age in mean heartbeat intervals.
        phi: Option<f64>,
    },
    /// The member left gracefully.
    Left {
        /// The previous state.
        from: MemberState,
    },
    /// A failed or left node is running again.
    Returned {
        /// The previous state.
        from: MemberState,
        /// The state it announces now.
        to: MemberState,
        /// How long it was away.
        away: Duration,
    },
    /// A newer incarnation replaced the member before a failure was detected.
    Restarted {
        /// The previous incarnation.
        previous: Incarnation,
        /// The state it announces now.
        state: MemberState,
    },
    /// The member's grace period expired and it was dropped from the member list.
    Forgotten,
    /// Another process announces the id of this node.
    IdentityConflict {
        /// The other process's incarnation.
        other: Incarnation,
        /// Where its datagrams come from.
        address: SocketAddr,
    },
    /// This node's gossip protocol was restarted.
    GossipRestarted {
        /// The reason for the restart.
        reason: String,
    },
}

/// The reader fell behind and missed events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{missed} events were missed because the reader was too slow; read the members again")]
pub struct Lagged {
    /// Events lost.
    pub missed: u64,
}

/// One reader's position in the event stream.
#[derive(Debug)]
pub struct EventStream {
    receiver: broadcast::Receiver<Event>,
}

impl EventStream {
    pub(crate) fn new(receiver: broadcast::Receiver<Event>) -> EventStream {
        EventStream { receiver }
    }

    /// Returns the next event, [`Lagged`] if events were missed, or `None` once gossip has stopped.
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Event, Lagged>> {
        match self.receiver.recv().await {
            Ok(event) => Some(Ok(event)),
            Err(broadcast::error::RecvError::Lagged(missed)) => Some(Err(Lagged { missed })),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_reader_is_notified_of_missed_events() {
        let (sender, receiver) = broadcast::channel(4);
        let mut stream = EventStream::new(receiver);
        let event = |n| Event {
            at: SystemTime::UNIX_EPOCH,
            id: "n1".parse().unwrap(),
            incarnation: Incarnation(n),
            kind: EventKind::Updated,
        };
        for n in 0..7 {
            sender.send(event(n)).unwrap();
        }
        assert_eq!(stream.next().await, Some(Err(Lagged { missed: 3 })));
        assert_eq!(stream.next().await, Some(Ok(event(3))));
        drop(sender);
        for n in 4..7 {
            assert_eq!(stream.next().await, Some(Ok(event(n))));
        }
        assert_eq!(stream.next().await, None);
    }
}
