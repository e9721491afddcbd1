//! The lease under which the app and the jobs run on one node at a time. No IO.
//!
//! Their processes are killed unless the writer keeps renewing it. A new writer starts them only
//! once every other node has reported that it runs none, or has been silent for longer than a lease
//! lasts. Unlike the safety of writes, this relies on clocks that advance at about the same rate.

use std::time::{Duration, Instant};

use crate::contact::ECHO_DELAY;
use crate::quorum::Quorum;
use crate::record::{Phase, Version};

/// The lease is not renewed from an older view of the voters. [`Clearance::SILENCE_MIN`] allows for this.
const QUORUM_AGE_MAX: Duration = Duration::from_millis(750);

/// One node's lease.
#[derive(Clone, Debug)]
pub struct Lease {
    /// A term from before the agent started is over, even if the stored record says otherwise.
    stale: Option<Version>,
    /// The time until which processes of an earlier agent may be running.
    unsure_until: Instant,
    idle_until: Instant,
    /// The term for which processes may be running.
    held: Option<Version>,
    renewed: Instant,
    /// No renewal counts as later than this.
    renewal_max: Option<Instant>,
}

/// A new writer's wait for one other node to stop its processes.
#[derive(Clone, Copy, Debug)]
pub struct Clearance {
    heard: Instant,
    has_heard: bool,
    /// The node has responded at some time, and may have renewed its lease for that reason.
    has_responded: bool,
}

impl Lease {
    /// How long processes outlive the last renewal.
    pub const DURATION: Duration = Duration::from_secs(3);

    /// For an agent that starts with this stored state.
    pub fn new(now: Instant, quorum: &Quorum) -> Self {
        let stored = quorum.record.as_ref();
        let unsure_until = now + stored.map_or(Duration::ZERO, |_| Self::DURATION);
        let opened = stored.filter(|record| !matches!(record.phase, Phase::Fencing { .. }));
        Self {
            stale: opened.map(|record| record.version),
            unsure_until,
            idle_until: unsure_until,
            held: None,
            renewed: now,
            renewal_max: None,
        }
    }

    /// The time before which this node must not leave the cluster, because nobody waits for one that has left.
    pub fn unsure_until(&self) -> Instant {
        self.unsure_until
    }

    /// The time before which it must not be acquired.
    pub fn idle_until(&self) -> Instant {
        self.idle_until
    }

    /// The term for which this node should get a [`Clearance`] from every other.
    pub fn wanted(&self, quorum: &Quorum) -> Option<Version> {
        let version = quorum.record.as_ref()?.version;
        let is_stale = self.stale.is_some_and(|stale| stale.same_term(&version));
        (quorum.leads(&version) && !is_stale).then_some(version)
    }

    /// Limits the renewals by [`crate::Voter::echoed`], on which other nodes' [`Clearance::is_needless`] relies. Call it
    /// before each other call, with a value that was read before the quorum.
    pub fn limit(&mut self, echoed: Instant) {
        self.renewal_max = Some(echoed + ECHO_DELAY);
    }

    /// Returns whether the processes may start. `age` is that of `quorum`, as [`crate::Voter::age`] has it.
    pub fn acquire(&mut self, term: Version, now: Instant, quorum: &Quorum, age: Duration) -> bool {
        debug_assert!(self.held.is_none() && now >= self.idle_until);
        let renewed = self.renewal(now);
        if age < QUORUM_AGE_MAX && quorum.leads(&term) && now < renewed + Self::DURATION / 2 {
            self.held = Some(term);
            self.renewed = renewed;
        }
        self.held.is_some()
    }

    /// Renews the lease if certainly no other writer has opened. Call it several times a second.
    ///
    /// A successor asks for a [`Clearance`] only once it has opened. So the processes may use their whole time to stop,
    /// however long its promotion takes.
    pub fn renew(&mut self, now: Instant, quorum: &Quorum, age: Duration) {
        let is_vacant = quorum.has_majority()
            && (quorum.record.as_ref()).is_some_and(|it| matches!(it.phase, Phase::Fencing { .. }));
        let may_stop_slowly = is_vacant && self.is_held() && !self.has_expired(now);
        if age < QUORUM_AGE_MAX && (self.is_valid(now, quorum) || may_stop_slowly) {
            self.renewed = self.renewal(now);
        }
    }

    /// When the lease was last renewed.
    pub fn renewed(&self) -> Instant {
        self.renewed
    }

    /// Whether processes may be running.
    pub fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Whether the processes may keep running.
    pub fn is_valid(&self, now: Instant, quorum: &Quorum) -> bool {
        !self.has_expired(now) && self.held.is_some_and(|term| quorum.leads(&term))
    }

    /// Records that the processes have exited.
    pub fn release(&mut self, now: Instant) {
        // After a freeze, what this node knows of the writer is out of date.
        if self.held.take().is_some() && self.has_expired(now) {
            self.idle_until = now + Clearance::SILENCE_MIN;
        }
    }

    /// Responds to the writer of `term`. As long as that hears the responses, it waits, so the
    /// processes may take their time to stop.
    pub fn has_stopped(
        &mut self,
        term: Version,
        has_heard: bool,
        now: Instant,
        quorum: &Quorum,
    ) -> bool {
        let is_informed = (quorum.record.as_ref()).is_some_and(|record| record.version >= term);
        let is_outdated = self.held.is_some_and(|held| held < term);
        if is_outdated && is_informed && has_heard && !self.has_expired(now) {
            self.renewed = self.renewal(now);
        }
        is_informed && now >= self.unsure_until && self.held.is_none_or(|held| held > term)
    }

    /// The time from which a renewal at `now` counts.
    fn renewal(&self, now: Instant) -> Instant {
        self.renewal_max
            .map_or(now, |limit| limit.min(now))
            .max(self.renewed)
    }

    fn has_expired(&self, now: Instant) -> bool {
        now >= self.renewed + Self::DURATION
    }
}

impl Clearance {
    /// A former writer renews its lease for up to a second after a new term has begun without it.
    pub const SILENCE_MIN: Duration = Lease::DURATION.saturating_add(Duration::from_secs(1));

    /// Starts the wait at `now`.
    pub fn new(now: Instant) -> Self {
        Self {
            heard: now,
            has_heard: false,
            has_responded: false,
        }
    }

    /// Whether the node's lease has certainly run out, because no node has heard it for longer than that lasts.
    pub fn is_needless(&self, node: &str, quorum: &Quorum) -> bool {
        !self.has_responded && quorum.expired.contains(node)
    }

    /// The argument for the node's next [`Lease::has_stopped`].
    pub fn has_heard(&self) -> bool {
        self.has_heard
    }

    /// Records the response to [`Lease::has_stopped`], if one has arrived, and returns whether the wait is over.
    pub fn is_granted(&mut self, has_stopped: Option<bool>, now: Instant) -> bool {
        self.has_heard = has_stopped.is_some();
        if self.has_heard {
            self.heard = now;
            self.has_responded = true;
        }
        has_stopped.unwrap_or(now >= self.heard + Self::SILENCE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::record::{Node, Record};

    #[test]
    fn processes_may_stop_slowly_until_the_successor_opens_or_the_majority_is_lost() {
        let own = Node::new("n1", 1);
        let successor = Node::new("n2", 2);
        let nodes = BTreeSet::from([own.clone(), successor.clone()]);
        let open = Record {
            version: Version::founded(None, &own, 1),
            standbys: [successor.clone()].into(),
            phase: Phase::Open,
            writer: own.clone(),
        };
        let mut quorum = Quorum {
            node: own.clone(),
            voters: nodes.clone(),
            connected: nodes,
            ..Quorum::default()
        };
        let mut now = Instant::now();
        let mut lease = Lease::new(now, &quorum);
        quorum.record = Some(open.clone());
        assert!(lease.acquire(open.version, now, &quorum, Duration::ZERO));

        let fencing = open.taken_over(successor, 2);
        quorum.record = Some(fencing.clone());
        for _ in 0..10 {
            now += Duration::from_secs(1);
            lease.renew(now, &quorum, Duration::ZERO);
            assert!(lease.renewed() == now && !lease.is_valid(now, &quorum));
        }

        let cut_off = Quorum {
            connected: [own].into(),
            ..quorum.clone()
        };
        let opened = Quorum {
            record: Some(fencing.next(Phase::Open)),
            ..quorum.clone()
        };
        let soon = now + Duration::from_secs(1);
        lease.renew(soon, &cut_off, Duration::ZERO);
        lease.renew(soon, &opened, Duration::ZERO);
        lease.renew(soon, &quorum, QUORUM_AGE_MAX);
        lease.renew(now + Lease::DURATION, &quorum, Duration::ZERO);
        assert_eq!(lease.renewed(), now);
    }
}
