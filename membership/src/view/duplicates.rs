//! Detects duplicate node ids among other nodes.
//!
//! The two conflicting processes receive each other's frames
//! ([`IdentityConflict`](crate::IdentityConflict)). A third node sees two incarnations of one node
//! with advancing heartbeats. A quick restart looks the same until the old incarnation times out,
//! so only conflicts that outlast [`DURATION_MIN`] are reported.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Observation;
use crate::diagnostics::{Claimant, ContestedId};
use crate::heartbeat::Moment;
use crate::name::NodeId;

/// Longer than it takes to detect that an old incarnation is dead.
const DURATION_MIN: Duration = Duration::from_secs(5);

/// Since when several incarnations of one node have been live at once.
#[derive(Debug, Default)]
pub(crate) struct Contests {
    since: BTreeMap<NodeId, Moment>,
}

impl Contests {
    /// Processes one round of observations and returns the duplicated ids of other nodes.
    pub(crate) fn observe(
        &mut self,
        observations: &[Observation],
        now: Moment,
    ) -> Vec<ContestedId> {
        let own = observations.iter().find(|one| one.is_self);
        let mut live: BTreeMap<&NodeId, Vec<Claimant>> = BTreeMap::new();
        for one in observations.iter().filter(|one| one.live) {
            live.entry(&one.id).or_default().push(Claimant {
                incarnation: one.incarnation,
                address: one.peer,
            });
        }
        live.retain(|id, claimants| claimants.len() > 1 && own.is_none_or(|own| own.id != **id));
        self.since.retain(|id, _| live.contains_key(id));
        let mut contested = Vec::new();
        for (id, mut claimants) in live {
            let since = *self.since.entry(id.clone()).or_insert(now);
            if now.instant.saturating_duration_since(since.instant) >= DURATION_MIN {
                claimants.sort_by_key(|claimant| (claimant.incarnation, claimant.address));
                contested.push(ContestedId {
                    id: id.clone(),
                    claimants,
                    since: since.wall,
                });
            }
        }
        contested
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use tokio::time::Instant;

    use super::*;
    use crate::identity::Incarnation;
    use crate::metadata::Metadata;

    fn observation(incarnation: u64, live: bool) -> Observation {
        Observation {
            id: "n1".parse().unwrap(),
            incarnation: Incarnation(incarnation),
            peer: ([127, 0, 0, 1], u16::try_from(incarnation).unwrap()).into(),
            metadata: Arc::new(Metadata::new(1)),
            live,
            silence: None,
            clock_offset: None,
            is_self: false,
        }
    }

    fn at(seconds: u64) -> Moment {
        let start = START.with(|start| *start);
        Moment {
            instant: start + Duration::from_secs(seconds),
            wall: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
        }
    }

    thread_local! {
        static START: Instant = Instant::now();
    }

    #[test]
    fn two_live_incarnations_of_one_id_are_reported_with_both_addresses() {
        let mut contests = Contests::default();
        let both = [observation(2, true), observation(1, true)];
        assert_eq!(contests.observe(&both, at(0)), []);
        assert_eq!(contests.observe(&both, at(4)), []);
        let contested = contests.observe(&both, at(5));
        let claimants: Vec<_> = contested[0]
            .claimants
            .iter()
            .map(|claimant| (claimant.incarnation.0, claimant.address.port()))
            .collect();
        assert_eq!(claimants, [(1, 1), (2, 2)]);
        assert_eq!(contested[0].since, at(0).wall);
        assert_eq!(
            contests.observe(&[observation(2, true), observation(1, false)], at(6)),
            []
        );
    }

    #[test]
    fn a_quick_restart_and_the_own_id_are_not_reported_as_duplicates() {
        let mut contests = Contests::default();
        for second in 0..2 {
            contests.observe(&[observation(1, true), observation(2, true)], at(second));
        }
        assert_eq!(contests.observe(&[observation(2, true)], at(2)), []);
        assert_eq!(
            contests.observe(&[observation(2, true), observation(3, true)], at(6)),
            []
        );
        let own = Observation {
            is_self: true,
            ..observation(9, true)
        };
        for second in 10..20 {
            let contested = contests.observe(&[own.clone(), observation(1, true)], at(second));
            assert_eq!(contested, []);
        }
    }
}
