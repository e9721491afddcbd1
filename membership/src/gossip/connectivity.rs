//! Conditions that change no member's state: isolation, unresponsive seeds and duplicate node ids.
//!
//! Each round's observations produce the [`Observed`] part of the diagnostics, any conflict over
//! this node's id, and a warning for each unresponsive seed.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::diagnostics::IdentityConflict;
use crate::diagnostics::journal::Observed;
use crate::heartbeat::Moment;
use crate::identity::Incarnation;
use crate::name::NodeId;
use crate::transport::endpoint::Endpoint;
use crate::view::Observation;
use crate::view::duplicates::Contests;

/// A warning is logged for a seed that has not responded within this time.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks isolation, unresponsive seeds and duplicate node ids.
#[derive(Debug)]
pub(super) struct Connectivity {
    started: Instant,
    silent_seeds: BTreeSet<SocketAddr>,
    duplicate: Option<Incarnation>,
    contests: Contests,
    alone: watch::Sender<bool>,
}

impl Connectivity {
    pub(super) fn new(now: Instant) -> Connectivity {
        Connectivity {
            started: now,
            silent_seeds: BTreeSet::new(),
            duplicate: None,
            contests: Contests::default(),
            alone: watch::channel(true).0,
        }
    }

    /// Watches whether this node has no live peers.
    pub(super) fn alone(&self) -> watch::Receiver<bool> {
        self.alone.subscribe()
    }

    /// Processes one round of observations.
    pub(super) fn observe(
        &mut self,
        observations: &[Observation],
        seeds: &BTreeSet<SocketAddr>,
        endpoint: &Endpoint,
        now: Moment,
    ) -> Observed {
        let alone = !observations.iter().any(|node| node.live && !node.is_self);
        self.alone
            .send_if_modified(|before| std::mem::replace(before, alone) != alone);
        self.record_silent_seeds(observations, seeds, endpoint, now.instant);
        let contested = self.contests.observe(observations, now);
        let live: HashSet<&NodeId> = observations
            .iter()
            .filter(|node| node.live)
            .map(|node| &node.id)
            .collect();
        let validator = endpoint.validator();
        Observed {
            silent_seeds: self.silent_seeds.iter().copied().collect(),
            identity_conflict: validator.duplicate(now.instant),
            contested,
            clock_offset_median: validator.clock_offset_median(|id| live.contains(id)),
            last_inbound: validator.last_inbound(now.instant),
            ..Observed::default()
        }
    }

    /// Returns the conflict over this node's id if the other process differs from the last round's.
    pub(super) fn new_conflict<'a>(
        &mut self,
        observed: &'a Observed,
    ) -> Option<&'a IdentityConflict> {
        let conflict = observed.identity_conflict.as_ref();
        let duplicate = conflict.map(|conflict| conflict.incarnation);
        let before = std::mem::replace(&mut self.duplicate, duplicate);
        conflict.filter(|_| duplicate != before)
    }

    fn record_silent_seeds(
        &mut self,
        observations: &[Observation],
        seeds: &BTreeSet<SocketAddr>,
        endpoint: &Endpoint,
        now: Instant,
    ) {
        if now.saturating_duration_since(self.started) < SEED_TIMEOUT {
            return;
        }
        let members: HashSet<SocketAddr> = observations.iter().map(|node| node.peer).collect();
        let silent: BTreeSet<SocketAddr> = {
            let validator = endpoint.validator();
            let responds =
                |seed: &SocketAddr| members.contains(seed) || validator.heard_from(*seed);
            seeds
                .iter()
                .filter(|seed| !responds(seed))
                .copied()
                .collect()
        };
        for seed in silent.difference(&self.silent_seeds) {
            warn!(
                %seed,
                "no agent responds at this seed: it is down, is unreachable, uses another peer \
                 secret, or cannot reach the address that this node advertises"
            );
        }
        self.silent_seeds = silent;
    }
}
