//! Decides whether a failure of the writer's app is its host's. Only then can another host do better. No IO.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use basic_agent_types::candidacy::{ConditionKind, NodeCondition, Symptom};

use crate::life_cycle::FAILURE_MEMORY;
use crate::responses::Responses;

/// The visitors' responses of this many examinations count.
const SAMPLES_MAX: usize = 30;

/// What a failure is put down to.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Blame {
    #[default]
    Undecided,
    Host,
    Lock,
    /// Only the health check fails.
    Check,
    /// The symptom has followed the writer.
    Everywhere,
}

/// The results of one examination.
pub(crate) struct Evidence {
    pub(crate) symptom: Symptom,
    /// The app itself fails, and not one of its services.
    pub(crate) is_app: bool,
    /// It has neither been ready nor responded yet, so its symptom may be that of an ordinary start.
    pub(crate) is_starting: bool,
    /// Whether the app has served its front page. `None` if that page shows nothing about the app.
    pub(crate) serves_page: Option<bool>,
    /// What visitors have got since the last examination.
    pub(crate) responses: Responses,
    /// `None` if the database has not told.
    pub(crate) has_lock_wait: Option<bool>,
    /// The app has worked on this node for a while, so the symptom has not come with the role.
    pub(crate) was_stable: bool,
    /// The conditions of each other running node that could run the app.
    pub(crate) others: Vec<Vec<NodeCondition>>,
}

#[derive(Debug, Default)]
pub(crate) struct Diagnosis {
    failure: Option<Failure>,
    /// The symptom that belongs to no host, and when it was last seen. It outlasts a recovery, since it may come and go.
    shared: Option<(Symptom, Instant)>,
    /// If the symptom is shared only because the app has started on none of the other nodes, their number.
    tried: Option<usize>,
}

/// What is known about the current failure.
#[derive(Debug)]
struct Failure {
    began: Instant,
    last_lock_wait: Option<Instant>,
    responses: VecDeque<Responses>,
    has_served_visitors: bool,
    /// The symptom that has come with the role. The previous writer forgets its own failure once it hears of that.
    followed: Option<Symptom>,
}

impl Diagnosis {
    /// Notes that the app no longer fails.
    pub(crate) fn end(&mut self) {
        self.failure = None;
    }

    /// After a lock wait, the app gets `busy_timeout` for the requests that have piled up.
    pub(crate) fn judge(
        &mut self,
        evidence: &Evidence,
        busy_timeout: Duration,
        now: Instant,
    ) -> Blame {
        let failure = self.failure.get_or_insert(Failure {
            began: now,
            last_lock_wait: None,
            responses: VecDeque::new(),
            has_served_visitors: false,
            followed: None,
        });
        if evidence.has_lock_wait == Some(true) {
            failure.last_lock_wait = Some(now);
        }
        // The node that has come back may be the one on which the app works.
        if self
            .tried
            .take_if(|tried| evidence.others.len() > *tried)
            .is_some()
        {
            self.shared = None;
            failure.followed = None;
        }
        let was_shared = self.shared.is_some_and(|(symptom, seen)| {
            symptom == evidence.symptom && now < seen + FAILURE_MEMORY
        });
        if evidence.has_followed_writer() {
            failure.followed = Some(evidence.symptom);
            let mut conditions = evidence.others.iter().flatten();
            let has_served = conditions.any(|other| other.kind == ConditionKind::AppFailedHere);
            self.tried = (!has_served).then_some(evidence.others.len());
        }
        if failure.spares_visitors(evidence) {
            Blame::Check
        } else if failure
            .last_lock_wait
            .is_some_and(|seen| now < seen + busy_timeout)
        {
            Blame::Lock
        } else if was_shared || !evidence.was_stable && failure.followed == Some(evidence.symptom) {
            if !evidence.is_starting {
                self.shared = Some((evidence.symptom, now));
            }
            Blame::Everywhere
        } else if evidence.has_lock_wait.is_none() && now < failure.began + busy_timeout {
            Blame::Undecided
        } else {
            Blame::Host
        }
    }
}

impl Failure {
    fn spares_visitors(&mut self, evidence: &Evidence) -> bool {
        self.responses.push_front(evidence.responses);
        self.responses.truncate(SAMPLES_MAX);
        let recent = self
            .responses
            .iter()
            .copied()
            .fold(Responses::default(), Responses::plus);
        self.has_served_visitors |= recent.all > recent.errors;
        let responds = matches!(evidence.symptom, Symptom::Unavailable | Symptom::Error);
        evidence.is_app
            && match evidence.serves_page {
                Some(true) => {
                    (responds || evidence.symptom == Symptom::Silent) && !recent.are_failing()
                }
                // An API has no front page, so only its clients' responses can vouch for it.
                None => responds && self.has_served_visitors && recent.errors == 0,
                Some(false) => false,
            }
    }
}

impl Evidence {
    /// A host on which the app has never started shows little, because two new hosts often lack the same thing. Such
    /// hosts count only if there is no other to try.
    fn has_followed_writer(&self) -> bool {
        let had = |node: &[NodeCondition], kind| {
            node.iter()
                .any(|condition| condition.kind == kind && condition.symptom == Some(self.symptom))
        };
        let others = || self.others.iter();
        !self.was_stable
            && !self.others.is_empty()
            && (others().any(|node| had(node, ConditionKind::AppFailedHere))
                || others().all(|node| had(node, ConditionKind::AppCannotStart)))
    }
}

impl Blame {
    /// The condition that keeps the writer in its role.
    pub(crate) fn excuse(self) -> Option<NodeCondition> {
        let (kind, reason) = match self {
            Self::Host => return None,
            Self::Undecided => (ConditionKind::Diagnosing, "the cause is being examined"),
            Self::Lock => (
                ConditionKind::LockWait,
                "its queries wait for a lock in the database",
            ),
            Self::Check => (ConditionKind::OnlyCheckFails, "visitors get their pages"),
            Self::Everywhere => (
                ConditionKind::SharedSymptom,
                "it has failed in the same way on the previous writer",
            ),
        };
        Some(NodeCondition::new(kind, reason))
    }
}

#[cfg(test)]
mod tests {
    use basic_agent_types::candidacy::{Duty, Rank, candidacy};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::health::{Part, of_writer};
    use crate::life_cycle::LifeCycle;
    use crate::life_cycle::tests::{ready, status};

    const BUSY: Duration = Duration::from_secs(30);

    fn evidence(change: impl FnOnce(&mut Evidence)) -> Evidence {
        let mut evidence = Evidence {
            symptom: Symptom::Unavailable,
            is_app: true,
            is_starting: false,
            serves_page: Some(false),
            responses: Responses::default(),
            has_lock_wait: Some(false),
            was_stable: false,
            others: vec![Vec::new()],
        };
        change(&mut evidence);
        evidence
    }

    #[test]
    fn a_health_check_is_overruled_only_while_visitors_are_served() {
        let judge = |serves_page, all, errors| {
            let evidence = Evidence {
                serves_page,
                responses: Responses { all, errors },
                ..evidence(|_| {})
            };
            Diagnosis::default().judge(&evidence, BUSY, Instant::now())
        };
        assert_eq!(judge(Some(true), 0, 0), Blame::Check);
        assert_eq!(judge(Some(true), 1000, 3), Blame::Check);
        assert_eq!(judge(None, 5, 0), Blame::Check);
        assert_eq!(judge(Some(true), 10, 3), Blame::Host);
        assert_eq!(judge(None, 0, 0), Blame::Host);
        assert_eq!(judge(Some(false), 5, 0), Blame::Host);
    }

    #[test]
    fn a_lock_wait_of_any_length_keeps_the_writer_and_a_failed_query_does_for_a_while() {
        let start = Instant::now();
        let mut diagnosis = Diagnosis::default();
        let mut judge = |lock, seconds| {
            diagnosis.judge(
                &evidence(|found| found.has_lock_wait = lock),
                BUSY,
                start + Duration::from_secs(seconds),
            )
        };
        assert_eq!(judge(None, 0), Blame::Undecided);
        assert_eq!(judge(Some(true), 1), Blame::Lock);
        assert_eq!(judge(Some(true), 9000), Blame::Lock);
        assert_eq!(judge(Some(false), 9029), Blame::Lock);
        assert_eq!(judge(None, 9030), Blame::Host);
    }

    #[test]
    fn a_symptom_stays_shared_once_the_previous_writer_has_forgotten_its_failure() {
        let mut diagnosis = Diagnosis::default();
        let failed = NodeCondition::new(ConditionKind::AppFailedHere, "")
            .with_symptom(Some(Symptom::Unavailable));
        let starting = evidence(|found| {
            found.is_starting = true;
            found.others = vec![vec![failed]];
        });
        let mut judge = |evidence| diagnosis.judge(&evidence, BUSY, Instant::now());
        assert_eq!(judge(starting), Blame::Everywhere);
        assert_eq!(judge(evidence(|_| {})), Blame::Everywhere);
    }

    #[test]
    fn a_returning_node_is_tried_if_the_app_has_started_on_no_other() {
        let failed = NodeCondition::new(ConditionKind::AppCannotStart, "")
            .with_symptom(Some(Symptom::Unavailable));
        let mut diagnosis = Diagnosis::default();
        let mut judge = |others| {
            diagnosis.judge(
                &evidence(|found| found.others = others),
                BUSY,
                Instant::now(),
            )
        };
        assert_eq!(judge(vec![vec![failed]]), Blame::Everywhere);
        assert_eq!(judge(vec![vec![]]), Blame::Everywhere);
        assert_eq!(judge(vec![vec![], vec![]]), Blame::Host);
    }

    /// Runs the life cycles, the diagnosis and the candidacy of `size` nodes for an hour, and returns the writers in
    /// their order. `respond` gives the status of a node's app in each second, or `None` to stop it by hand.
    fn writers(size: usize, mut respond: impl FnMut(usize, u64) -> Option<u16>) -> Vec<usize> {
        let start = Instant::now();
        let mut lives = vec![LifeCycle::stopped(true); size];
        lives[0] = ready(start);
        let mut diagnosis = Diagnosis::default();
        let mut writers = vec![0];
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            let writer = writers[writers.len() - 1];
            let response = respond(writer, second);
            match response {
                Some(200) | None => lives[writer].pass(now, Duration::ZERO, 1),
                Some(code) => lives[writer].fail(status(code), 2),
            }
            lives[writer].tick(now, 4 * BUSY);
            let conditions = |at: usize, blame| {
                of_writer(
                    &[Part {
                        service: None,
                        life: lives[at].clone(),
                        missing: None,
                    }],
                    false,
                    blame,
                    now,
                )
            };
            let mut others = (1..size).map(|step| (writer + step) % size);
            let blame = lives[writer].trouble().map_or(Blame::Undecided, |symptom| {
                let evidence = evidence(|found| {
                    found.symptom = symptom;
                    found.is_starting = lives[writer].starting_since().is_some();
                    found.was_stable = lives[writer].was_stable();
                    found.others = others
                        .clone()
                        .map(|at| conditions(at, Blame::Undecided))
                        .collect();
                });
                diagnosis.judge(&evidence, BUSY, now)
            });
            let keeps_role =
                response.is_some() && candidacy(&conditions(writer, blame), Duty::Site).keeps_duty;
            let is_fit = |at: &usize| {
                candidacy(&conditions(*at, Blame::Undecided), Duty::Site).rank == Rank::Fit
            };
            if !keeps_role && let Some(successor) = others.find(is_fit) {
                // The end of the process may be noticed before the stop.
                lives[writer].lose(now);
                lives[writer].stop(now);
                lives[successor].begin(now);
                lives[successor].launch(now);
                diagnosis = Diagnosis::default();
                writers.push(successor);
            }
        }
        writers
    }

    #[test]
    fn a_symptom_that_all_hosts_share_moves_the_writer_once_even_if_it_comes_and_goes() {
        for seed in 0..40 {
            let mut rng = StdRng::seed_from_u64(seed);
            let code = [500, 502, 503, 504][rng.random_range(0..4)];
            let relief = rng.random_range(0..25);
            let period = relief + rng.random_range(5..200);
            let respond = |_, second| Some(if second % period < relief { 200 } else { code });
            assert_eq!(
                writers(rng.random_range(2..6), respond),
                [0, 1],
                "seed {seed}"
            );
        }
    }

    #[test]
    fn the_role_passes_hosts_with_faults_of_their_own() {
        assert_eq!(writers(3, |at, _| Some([504, 500, 200][at])), [0, 1, 2]);
        // Both standbys lack the same thing, which shows after a handover.
        assert_eq!(
            writers(3, |at, second| (second > 0).then_some([200, 500, 500][at])),
            [0, 1, 2, 0]
        );
        // The second writer is slow to start, and has worked for a minute before it hangs like the first.
        assert_eq!(
            writers(3, |at, second| Some(
                if (5..[0, 65, 9999][at]).contains(&second) {
                    200
                } else {
                    504
                }
            )),
            [0, 1, 2]
        );
    }
}
