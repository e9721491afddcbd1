//! From observations to members and events: a state machine without IO.
//!
//! The driver periodically passes in chitchat's state for each incarnation of each node, the
//! operator directives and the time. The view selects each node's current incarnation and returns
//! the members and the events since the previous view. It cannot fail. The rules are:
//!
//! - A node appears when it is live and its metadata is complete. A node known only indirectly (it
//!   died before we joined) appears as failed or left after `introduce_after` of silence.
//! - The current incarnation is the highest live one, else the previous choice, else the highest. A
//!   dead process with the same id and a later incarnation says nothing about the node that
//!   outlived it.
//! - A node fails when phi exceeds the threshold *and* it has been silent for `silence_min`, six
//!   gossip rounds. A shorter silence only makes it suspect, and phi alone raises no suspicion
//!   before a third of that time. chitchat evaluates phi once per round, half a round late on
//!   average and a full round at worst, so the view also evaluates it and accepts either verdict.
//!   The view returns the next deadline to avoid polling ([`View::detect_failures`]).
//! - While removals are on hold, silence causes no node to fail, appear or disappear.
//! - A node missing from the observations counts as silent. It is forgotten after `forget_after`,
//!   unless an operator has marked it as away.
//! - Each state change emits one event. A node that was never live here, or that an operator
//!   excludes, appears without an event.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::clock::ClockOffset;
use crate::directive::Directives;
use crate::event::Event;
use crate::heartbeat::{Moment, Silence};
use crate::identity::Incarnation;
use crate::member::Members;
use crate::metadata::Metadata;
use crate::name::NodeId;

pub(crate) mod duplicates;
mod known;

use known::{Known, Round};

/// One incarnation of one node, complete with metadata.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) peer: SocketAddr,
    pub(crate) metadata: Arc<Metadata>,
    /// The verdict of chitchat's failure detector, which may be up to a round old until the view
    /// re-evaluates it.
    pub(crate) live: bool,
    pub(crate) silence: Option<Silence>,
    pub(crate) clock_offset: Option<ClockOffset>,
    pub(crate) is_self: bool,
}

/// The result of one round of observations.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) events: Vec<Event>,
    /// Whether anything but heartbeat ages, phi and clock offsets changed since the last round.
    pub(crate) changed: bool,
}

/// The current state of all members.
#[derive(Debug)]
pub(crate) struct View {
    known: BTreeMap<NodeId, Known>,
    /// Incarnations never seen alive here, and when each was first observed.
    unconfirmed: HashMap<(NodeId, Incarnation), Instant>,
    settings: Settings,
}

/// The timeouts and thresholds of a [`View`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) thresholds: FailureThresholds,
    pub(crate) introduce_after: Duration,
    pub(crate) forget_after: Duration,
}

/// How long a node may be silent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailureThresholds {
    /// A node is dead above this phi. Suspicion starts at a fraction of it.
    pub(crate) phi_threshold: f64,
    /// A shorter silence causes only suspicion, regardless of phi. With frequent heartbeats, even a
    /// harmless stall spans many mean intervals.
    pub(crate) silence_min: Duration,
}

impl FailureThresholds {
    /// The heartbeat age at which the node fails. `None` if no interval has been measured yet,
    /// which leaves the decision to chitchat.
    fn limit(&self, observation: &Observation) -> Option<Duration> {
        if !observation.live {
            return Some(self.silence_min);
        }
        let mean = observation.silence?.interval_mean?;
        Some(mean.mul_f64(self.phi_threshold).max(self.silence_min))
    }
}

impl View {
    pub(crate) fn new(settings: Settings) -> View {
        View {
            known: BTreeMap::new(),
            unconfirmed: HashMap::new(),
            settings,
        }
    }

    /// Marks nodes that have been silent too long as dead, without waiting for chitchat. Returns
    /// the earliest failure deadline of the remaining nodes.
    pub(crate) fn detect_failures(
        &self,
        observations: &mut [Observation],
        now: Instant,
    ) -> Option<Instant> {
        let mut next_deadline = None;
        for observation in observations {
            let limit = self.settings.thresholds.limit(observation);
            let Some((silence, limit)) = observation.silence.zip(limit) else {
                continue;
            };
            let left = limit.saturating_sub(silence.age);
            if left.is_zero() {
                observation.live = false;
            } else {
                let due = now.checked_add(left);
                next_deadline = next_deadline.into_iter().chain(due).min();
            }
        }
        next_deadline
    }

    /// Applies one round of observations and directives. `held` defers failure detection.
    pub(crate) fn observe(
        &mut self,
        observations: Vec<Observation>,
        directives: &Directives,
        held: bool,
        now: Moment,
    ) -> Outcome {
        let mut outcome = Outcome::default();
        let mut counting = self.choose(observations, held, now.instant);
        let Settings {
            thresholds,
            forget_after,
            ..
        } = self.settings;
        let round = |id: &NodeId| Round {
            directive: directives.get(id).copied().unwrap_or_default(),
            held,
            now,
            thresholds,
        };
        self.known.retain(|id, known| match counting.remove(id) {
            Some(observation) => {
                known.take(observation, &round(id), &mut outcome);
                true
            }
            None => known.miss(&round(id), forget_after, &mut outcome),
        });
        for (id, observation) in counting {
            let known = Known::introduce(observation, &round(&id), &mut outcome);
            self.known.insert(id, known);
        }
        outcome
    }

    /// The members now.
    pub(crate) fn members(&self) -> Members {
        let members = self.known.values().map(Known::member);
        Members::from_ordered(members.cloned().collect())
    }

    /// Selects each node's effective incarnation. Incarnations never seen alive are skipped during
    /// a hold and until they have been observed for `introduce_after`.
    fn choose(
        &mut self,
        observations: Vec<Observation>,
        held: bool,
        now: Instant,
    ) -> BTreeMap<NodeId, Observation> {
        let mut unconfirmed = HashMap::new();
        let mut counting: BTreeMap<NodeId, Observation> = BTreeMap::new();
        for observation in observations {
            if !observation.live && !self.is_known(&observation) {
                let key = (observation.id.clone(), observation.incarnation);
                let since = self.unconfirmed.get(&key).copied().unwrap_or(now);
                unconfirmed.insert(key, since);
                if held || now.saturating_duration_since(since) < self.settings.introduce_after {
                    continue;
                }
            }
            // The address is only a tie-breaker, so that the input order does not matter.
            let rank = |one: &Observation| {
                let counted_before = !one.live && self.is_known(one);
                (one.live, counted_before, one.incarnation, one.peer)
            };
            match counting.get(&observation.id) {
                Some(best) if rank(best) >= rank(&observation) => {}
                _ => drop(counting.insert(observation.id.clone(), observation)),
            }
        }
        self.unconfirmed = unconfirmed;
        counting
    }

    fn is_known(&self, observation: &Observation) -> bool {
        let known = self.known.get(&observation.id);
        known.is_some_and(|known| known.member().incarnation == observation.incarnation)
    }
}

impl Outcome {
    fn push(&mut self, event: Event) {
        self.events.push(event);
        self.changed = true;
    }
}

#[cfg(test)]
mod tests;
