//! Per-member state kept between rounds, including suspicion and events.
//!
//! [`Known`] combines its node's observation, if any, with operator directives and derives the next
//! state with [`MemberState::derived`]. It adds the stateful parts: suspicion has hysteresis,
//! silence during a hold causes suspicion instead of failure, and each state change emits one event
//! with its cause.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::{FailureThresholds, Observation, Outcome};
use crate::directive::Directive;
use crate::event::{Cause, Event, EventKind};
use crate::heartbeat::{Moment, Silence};
use crate::identity::Incarnation;
use crate::member::{Liveness, Member, MemberState};
use crate::metadata::{AnnouncedState, Metadata};

/// Suspicion starts at this fraction of the phi threshold.
const SUSPICION_START: f64 = 0.75;
/// Suspicion ends below this fraction. The hysteresis prevents flapping.
const SUSPICION_END: f64 = 0.5;
/// A silence shorter than `silence_min` divided by this raises no suspicion, regardless of phi. A
/// resumed node responds to its backlog in a burst, after which a normal gap spans many mean
/// intervals.
const SUSPICION_SILENCE_DIVISOR: u32 = 3;

/// A member and the failure detector's verdict on it.
#[derive(Debug)]
pub(super) struct Known {
    member: Member,
    liveness: Liveness,
    /// When its state began.
    since: Instant,
}

/// The inputs of one round, other than the observations.
#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub(super) directive: Directive,
    pub(super) held: bool,
    pub(super) now: Moment,
    pub(super) thresholds: FailureThresholds,
}

/// What changed since the last round, other than the state.
#[derive(Debug, Clone, Copy, Default)]
struct Change {
    /// The previous incarnation, if it changed.
    restarted: Option<Incarnation>,
    announced: bool,
}

impl Known {
    /// Creates the entry for a newly discovered node.
    pub(super) fn introduce(
        observation: Observation,
        round: &Round,
        outcome: &mut Outcome,
    ) -> Known {
        let liveness = if observation.live {
            Liveness::Heard
        } else {
            Liveness::Silent
        };
        let metadata = observation.metadata;
        let state = MemberState::derived(&metadata, liveness, &round.directive);
        let member = Member {
            id: observation.id,
            incarnation: observation.incarnation,
            state,
            since: round.now.wall,
            peer: observation.peer,
            metadata,
            heartbeat_age: observation.silence.map(|silence| silence.age),
            phi: observation.silence.and_then(|silence| silence.phi()),
            live: observation.live,
            directive: round.directive,
            clock_offset: observation.clock_offset,
            is_self: observation.is_self,
        };
        let known = Known {
            member,
            liveness,
            since: round.now.instant,
        };
        outcome.changed = true;
        if state.is_running() {
            outcome.push(known.event(EventKind::Joined { state }, round.now.wall));
        }
        known
    }

    pub(super) fn member(&self) -> &Member {
        &self.member
    }

    /// Applies an observation of the node's effective incarnation.
    pub(super) fn take(&mut self, observation: Observation, round: &Round, outcome: &mut Outcome) {
        let silence = observation.silence;
        self.member.heartbeat_age = silence.map(|silence| silence.age);
        self.member.phi = silence.and_then(|silence| silence.phi());
        self.member.clock_offset = observation.clock_offset;

        let previous = self.member.incarnation;
        let restarted = previous != observation.incarnation;
        let updated = differs_except_state(&self.member.metadata, &observation.metadata)
            || self.member.peer != observation.peer;
        let announced = self.member.metadata.announced != observation.metadata.announced;
        outcome.changed |= restarted || updated || announced;
        self.member.incarnation = observation.incarnation;
        self.member.peer = observation.peer;
        self.member.metadata = observation.metadata;

        if restarted {
            // The suspicion applied to the previous incarnation.
            self.liveness = match self.liveness {
                Liveness::Suspected => Liveness::Heard,
                liveness => liveness,
            };
        }
        self.liveness = self.liveness_now(observation.live, silence, round);
        let change = Change {
            restarted: restarted.then_some(previous),
            announced,
        };
        self.update_state(observation.live, change, round, outcome);
        if updated && !restarted {
            outcome.push(self.event(EventKind::Updated, round.now.wall));
        }
    }

    /// Handles a node that chitchat no longer reports. Returns false once the node should be forgotten.
    pub(super) fn miss(
        &mut self,
        round: &Round,
        forget_after: Duration,
        outcome: &mut Outcome,
    ) -> bool {
        self.liveness = self.liveness_now(false, None, round);
        self.update_state(false, Change::default(), round, outcome);
        let away = round.now.instant.saturating_duration_since(self.since);
        let forgettable =
            !self.member.state.is_running() && self.member.state != MemberState::Maintenance;
        if round.held || !forgettable || away < forget_after {
            return true;
        }
        outcome.push(self.event(EventKind::Forgotten, round.now.wall));
        false
    }

    fn liveness_now(&self, live: bool, silence: Option<Silence>, round: &Round) -> Liveness {
        let part = match self.liveness {
            Liveness::Suspected => SUSPICION_END,
            Liveness::Heard | Liveness::Silent => SUSPICION_START,
        };
        let shorter = |than: Duration| silence.is_some_and(|silence| silence.age < than);
        let too_short = shorter(round.thresholds.silence_min);
        let phi = silence.and_then(|silence| silence.phi());
        let phi =
            phi.filter(|_| !shorter(round.thresholds.silence_min / SUSPICION_SILENCE_DIVISOR));
        match (live, self.liveness) {
            (true, _) if phi.is_some_and(|phi| phi >= part * round.thresholds.phi_threshold) => {
                Liveness::Suspected
            }
            (true, _) => Liveness::Heard,
            (false, Liveness::Heard | Liveness::Suspected) if round.held || too_short => {
                Liveness::Suspected
            }
            (false, _) => Liveness::Silent,
        }
    }

    fn update_state(&mut self, live: bool, change: Change, round: &Round, outcome: &mut Outcome) {
        let directed = self.member.directive != round.directive;
        let missed = self.liveness == Liveness::Silent;
        outcome.changed |= directed || self.member.live == missed;
        self.member.live = !missed;
        self.member.directive = round.directive;

        let from = self.member.state;
        let derived = MemberState::derived(&self.member.metadata, self.liveness, &round.directive);
        let detected = derived == MemberState::Failed && !round.directive.failed;
        let to = if round.held && detected {
            from
        } else {
            derived
        };
        let cause = if directed {
            Cause::Operator
        } else if change.announced {
            Cause::Announced
        } else {
            Cause::Heard
        };
        let kind = match (from.is_running(), to.is_running()) {
            (true, true) if let Some(previous) = change.restarted => EventKind::Restarted {
                previous,
                state: to,
            },
            _ if from == to => return,
            (_, true) if to == MemberState::Suspect && from.is_running() => EventKind::Suspected {
                from,
                heartbeat_age: self.member.heartbeat_age,
                phi: self.member.phi,
                held: round.held && !live,
            },
            (false, true) if cause != Cause::Operator => EventKind::Returned {
                from,
                to,
                away: round.now.instant.saturating_duration_since(self.since),
            },
            _ if to == MemberState::Removed => EventKind::Removed { from },
            _ if to == MemberState::Left => EventKind::Left { from },
            _ if to == MemberState::Failed && detected => EventKind::Failed {
                from,
                heartbeat_age: self.member.heartbeat_age,
                phi: self.member.phi,
            },
            _ => EventKind::StateChanged { from, to, cause },
        };
        self.member.state = to;
        self.member.since = round.now.wall;
        self.since = round.now.instant;
        outcome.push(self.event(kind, round.now.wall));
    }

    fn event(&self, kind: EventKind, at: SystemTime) -> Event {
        Event {
            at,
            id: self.member.id.clone(),
            incarnation: self.member.incarnation,
            kind,
        }
    }
}

fn differs_except_state(a: &Metadata, b: &Metadata) -> bool {
    let stateless = |metadata: &Metadata| Metadata {
        announced: AnnouncedState::Joining,
        ..metadata.clone()
    };
    a != b && stateless(a) != stateless(b)
}
