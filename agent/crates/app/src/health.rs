//! The conditions of a node's app and of its checked services, and the verdict that follows from them. No IO.
//!
//! An app on every node is healthy only while it can serve, because other nodes take its requests meanwhile. An app
//! on the writer is unhealthy only while it is failing, because that can move the writer. Its requests wait instead.

use std::time::Instant;

use basic_agent_types::autopilot::Phase;
use basic_agent_types::candidacy::{AppCause, ConditionKind, NodeCondition, Symptom};
use basic_balancer::probe::AppState;
use basic_membership::Hold;

use crate::diagnosis::Blame;
use crate::life_cycle::LifeCycle;

/// The app or a checked service.
pub struct Part<'a> {
    /// `None` for the app.
    pub(crate) service: Option<&'a str>,
    pub life: LifeCycle,
    /// Why this host cannot start its unit.
    pub missing: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Verdict {
    pub(crate) state: AppState,
    pub(crate) hold: Option<Hold>,
    pub(crate) cause: Option<AppCause>,
    pub(crate) reason: Option<String>,
}

impl Part<'_> {
    fn condition(&self, kind: ConditionKind, cause: &str) -> NodeCondition {
        let condition = match self.service {
            Some(name) => NodeCondition::new(kind, format!("its service {name} fails: {cause}"))
                .with_cause(Some(AppCause::Service)),
            None => NodeCondition::new(kind, cause).with_cause(
                self.life
                    .has_client_error()
                    .then_some(AppCause::ClientError),
            ),
        };
        condition.with_symptom(self.life.trouble())
    }

    /// What speaks against this node as the writer.
    fn failure(&self, now: Instant) -> Option<NodeCondition> {
        match (self.life.phase(), &self.missing) {
            (Phase::Failing, _) => {
                Some(self.condition(ConditionKind::AppFailing, &self.life.cause()?))
            }
            (Phase::Stopped, Some(missing)) => {
                Some(self.condition(ConditionKind::AppCannotStart, missing))
            }
            (Phase::Stopped, None) => {
                let failure = self.life.recent_failure(now)?;
                let kind = if failure.had_served {
                    ConditionKind::AppFailedHere
                } else {
                    ConditionKind::AppCannotStart
                };
                Some(
                    self.condition(kind, &failure.cause)
                        .with_symptom(failure.symptom),
                )
            }
            _ => None,
        }
    }
}

impl Verdict {
    pub(crate) fn of(conditions: &[NodeCondition]) -> Self {
        use ConditionKind::{
            AppCannotStart, AppFailedHere, AppFailing, AppUnchecked, AppWaiting, Updating,
            Withdrawn,
        };
        let find = |kinds: &[ConditionKind]| {
            conditions
                .iter()
                .find(|condition| kinds.contains(&condition.kind))
        };
        let withdrawal = find(&[Updating, Withdrawn]);
        let failure = find(&[AppFailing, AppFailedHere, AppCannotStart]);
        let state = match failure {
            Some(_) => AppState::Unhealthy,
            None if withdrawal.or(find(&[AppUnchecked])).is_some() => AppState::Unknown,
            None => AppState::Healthy,
        };
        let delay = withdrawal.or(find(&[AppWaiting]).filter(|_| state != AppState::Unknown));
        // A failure matters more than a delay. A restart that has met one is not expected to end soon.
        let decisive = failure.or(delay);
        let cause = decisive.and_then(|condition| condition.cause);
        let hold = delay.map(|delay| match delay.kind {
            _ if cause == Some(AppCause::Restart) => Hold::Restart,
            Updating => Hold::Update,
            Withdrawn => Hold::Withdrawal,
            _ => Hold::Start,
        });
        Self {
            state,
            hold,
            cause,
            reason: decisive.map(|condition| condition.reason.clone()),
        }
    }
}

// Upgrade from 0.2.0: that release recognizes the next two conditions by their reasons, so do not reword them.

/// The condition of an app whose processes the agent is replacing. `kind` says whether its requests wait.
pub(crate) fn restarting(kind: ConditionKind) -> NodeCondition {
    NodeCondition::new(kind, "restarting").with_cause(Some(AppCause::Restart))
}

/// The condition of an app that a deployment is updating.
pub fn updating(version: &str) -> NodeCondition {
    NodeCondition::new(
        ConditionKind::Updating,
        format!("being updated to {version}"),
    )
}

/// The condition of an app that is ready, while one of its services has yet to open its ports.
pub(crate) fn opening(is_app_on_writer: bool) -> NodeCondition {
    if is_app_on_writer {
        NodeCondition::new(ConditionKind::AppWaiting, "starting")
    } else {
        NodeCondition::unchecked()
    }
}

/// Goes on reporting a shared symptom after its end, until the previous writer has forgotten its own failure. That node
/// may miss a report that lasts only a moment. `last` keeps the report between the calls.
pub(crate) fn repeat_shared_symptom(
    conditions: &mut Vec<NodeCondition>,
    last: &mut Option<NodeCondition>,
    others: impl FnOnce() -> Vec<Vec<NodeCondition>>,
) {
    use ConditionKind::{AppCannotStart, AppFailedHere, AppFailing, OnlyCheckFails, SharedSymptom};
    let find = |kind| conditions.iter().find(|own| own.kind == kind);
    // A recovering app may serve its pages before it passes its check. The report resumes after that.
    if find(OnlyCheckFails).is_some() {
        return;
    }
    // A new failure has a diagnosis of its own, and the old report must not excuse it.
    if find(SharedSymptom).or(find(AppFailing)).is_some() {
        *last = find(SharedSymptom).cloned();
        return;
    }
    *last = last.take().filter(|shared| {
        others().iter().flatten().any(|other| {
            matches!(other.kind, AppFailedHere | AppCannotStart) && other.symptom == shared.symptom
        })
    });
    conditions.extend(last.clone());
}

/// For an app on every node.
pub(crate) fn of_any_node(parts: &[Part<'_>]) -> Vec<NodeCondition> {
    // Such a service loses only its own requests. The node's other pages must not go to nodes that may be as busy.
    let is_slow_service = |part: &Part<'_>| {
        let life = &part.life;
        part.service.is_some() && life.has_been_ready() && life.trouble() == Some(Symptom::Silent)
    };
    let failure = |part: &Part<'_>| {
        let cause = part.life.cause().filter(|_| !is_slow_service(part))?;
        Some(part.condition(ConditionKind::AppFailing, &cause))
    };
    let can_serve = |part: &Part<'_>| match part.life.phase() {
        Phase::Failing => is_slow_service(part),
        Phase::Ready | Phase::Busy => true,
        Phase::Stopped => part.service.is_some(),
        _ => false,
    };
    let unchecked = || (!parts.iter().all(can_serve)).then(NodeCondition::unchecked);
    Vec::from_iter(parts.iter().find_map(failure).or_else(unchecked))
}

/// For an app that serves only on the writer. With `is_restarting`, its requests wait in any case.
pub(crate) fn of_writer(
    parts: &[Part<'_>],
    is_restarting: bool,
    blame: Blame,
    now: Instant,
) -> Vec<NodeCondition> {
    let failure = parts.iter().find_map(|part| part.failure(now));
    // A start that fails as the previous writer's app did is over, and waiting for it would only withhold visitors.
    let is_shared = |part: &Part<'_>| blame == Blame::Everywhere && part.life.trouble().is_some();
    let delay = |part: &Part<'_>| match part.life.phase() {
        Phase::Stopped if part.service.is_none() => Some("standing by"),
        Phase::Starting if part.life.is_overdue() => None,
        Phase::Starting
            if failure.is_none() && !part.life.checks.has_responded && !is_shared(part) =>
        {
            Some("starting")
        }
        // Anybody could use an installer, so visitors wait for the decision about another host.
        Phase::Failing
            if part.life.trouble() == Some(Symptom::Diverted) && blame == Blame::Undecided =>
        {
            Some("starting")
        }
        _ => None,
    };
    let delay = parts
        .iter()
        .find_map(delay)
        .map(|delay| NodeCondition::new(ConditionKind::AppWaiting, delay))
        .or_else(|| is_restarting.then(|| restarting(ConditionKind::AppWaiting)));
    let mut conditions = Vec::from_iter(delay);
    if parts.iter().any(|part| part.life.phase() == Phase::Unknown) {
        conditions.push(NodeCondition::unchecked());
    }
    if let Some(failure) = failure {
        let excuse = blame
            .excuse()
            .filter(|_| failure.kind == ConditionKind::AppFailing);
        conditions.extend(excuse.map(|excuse| excuse.with_symptom(failure.symptom)));
        conditions.push(failure);
    } else if let Some(part) = parts
        .iter()
        .find(|part| is_shared(part) && part.life.checks.has_responded)
    {
        // This clears the previous writer, even if the symptom ends before the start has timed out.
        conditions.extend(
            blame
                .excuse()
                .map(|excuse| excuse.with_symptom(part.life.trouble())),
        );
    }
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::life_cycle::tests::{launched, ready, status};

    fn parts(app: LifeCycle, service: LifeCycle) -> [Part<'static>; 2] {
        [(None, app), (Some("auth"), service)].map(|(service, life)| Part {
            service,
            life,
            missing: None,
        })
    }

    fn of_writer(parts: &[Part<'_>], is_restarting: bool, now: Instant) -> Verdict {
        Verdict::of(&super::of_writer(parts, is_restarting, Blame::Host, now))
    }

    fn of_any_node(parts: &[Part<'_>]) -> Verdict {
        Verdict::of(&super::of_any_node(parts))
    }

    #[test]
    fn a_brief_shared_symptom_is_reported_until_the_previous_writer_has_heard_of_it() {
        use ConditionKind::{AppFailedHere, AppFailing, SharedSymptom};
        let with_symptom =
            |kind: &ConditionKind| NodeCondition::new(*kind, "").with_symptom(Some(Symptom::Error));
        let mut last = None;
        let mut reports = |own: &[ConditionKind], other: &[ConditionKind]| {
            let mut own = Vec::from_iter(own.iter().map(with_symptom));
            repeat_shared_symptom(&mut own, &mut last, || {
                vec![other.iter().map(with_symptom).collect()]
            });
            own.iter().any(|own| own.kind == SharedSymptom)
        };
        assert!(reports(&[SharedSymptom], &[AppFailedHere]));
        assert!(reports(&[], &[AppFailedHere]));
        assert!(!reports(&[], &[]));
        assert!(!reports(&[], &[AppFailedHere]));
        assert!(reports(&[SharedSymptom], &[AppFailedHere]));
        assert!(!reports(
            &[AppFailing, ConditionKind::OnlyCheckFails],
            &[AppFailedHere]
        ));
        assert!(reports(&[], &[AppFailedHere]));
        assert!(!reports(&[AppFailing], &[AppFailedHere]));
        assert!(!reports(&[], &[AppFailedHere]));
    }

    #[test]
    fn requests_do_not_wait_for_a_health_check_that_has_failed_on_the_previous_writer_too() {
        let now = Instant::now();
        let mut service = launched(true, now);
        service.fail(status(503), 1);
        let parts = parts(ready(now), service);
        let judge = |blame| Verdict::of(&super::of_writer(&parts, false, blame, now));
        assert_eq!(judge(Blame::Host), waiting(AppState::Healthy, "starting"));
        assert_eq!(judge(Blame::Everywhere), verdict(AppState::Healthy, ""));
    }

    fn verdict(state: AppState, reason: &str) -> Verdict {
        let reason = Some(reason.to_owned()).filter(|reason| !reason.is_empty());
        Verdict {
            state,
            hold: None,
            cause: None,
            reason,
        }
    }

    fn waiting(state: AppState, reason: &str) -> Verdict {
        Verdict {
            hold: Some(Hold::Start),
            ..verdict(state, reason)
        }
    }

    #[test]
    fn the_hold_follows_from_the_condition_whatever_its_reason_says() {
        use ConditionKind::{AppFailing, AppWaiting, Withdrawn};
        let hold = |condition| Verdict::of(&[condition]).hold;
        assert_eq!(hold(updating("v2")), Some(Hold::Update));
        assert_eq!(hold(restarting(AppWaiting)), Some(Hold::Restart));
        assert_eq!(hold(restarting(Withdrawn)), Some(Hold::Restart));
        let worded = |kind| NodeCondition::new(kind, "restarting");
        assert_eq!(hold(worded(Withdrawn)), Some(Hold::Withdrawal));
        assert_eq!(hold(worded(AppFailing)), None);
    }

    #[test]
    fn only_a_status_from_400_to_499_is_a_client_error() {
        let now = Instant::now();
        let cause = |code| {
            let mut app = ready(now);
            app.fail(status(code), 1);
            of_any_node(&parts(app, ready(now))).cause
        };
        assert_eq!(cause(404), Some(AppCause::ClientError));
        assert_eq!(cause(503), None);
    }

    #[test]
    fn requests_wait_for_the_writers_app_until_it_has_responded_itself() {
        let now = Instant::now();
        let judge = |app: &LifeCycle| of_writer(&parts(app.clone(), ready(now)), false, now);
        let standing_by = waiting(AppState::Healthy, "standing by");
        assert_eq!(judge(&LifeCycle::stopped(true)), standing_by);
        let mut app = launched(true, now);
        app.fail(status(502), 1);
        assert_eq!(judge(&app), waiting(AppState::Healthy, "starting"));
        app.fail(status(500), 1);
        assert_eq!(judge(&app), verdict(AppState::Healthy, ""));
    }

    #[test]
    fn a_standby_is_unhealthy_after_a_failure_or_without_its_unit() {
        let now = Instant::now();
        let mut app = ready(now);
        app.fail(status(500), 1);
        app.stop(now);
        let expected = waiting(AppState::Unhealthy, "status 500");
        assert_eq!(of_writer(&parts(app, ready(now)), false, now), expected);
        let mut parts = parts(LifeCycle::stopped(true), ready(now));
        parts[0].missing = Some("no unit".into());
        assert_eq!(of_writer(&parts, false, now).state, AppState::Unhealthy);
    }

    #[test]
    fn a_slow_service_leaves_its_node_in_rotation_and_a_slow_app_does_not() {
        let now = Instant::now();
        let mut slow = ready(now);
        slow.fail(
            crate::probing::Fault::timed_out(std::time::Duration::from_secs(1)),
            1,
        );
        assert_eq!(
            of_any_node(&parts(ready(now), slow.clone())).state,
            AppState::Healthy
        );
        assert_eq!(
            of_any_node(&parts(slow, ready(now))).state,
            AppState::Unhealthy
        );
    }

    #[test]
    fn a_service_counts_unless_it_is_stopped() {
        let now = Instant::now();
        let judge = |service: LifeCycle| of_any_node(&parts(ready(now), service));
        assert_eq!(judge(LifeCycle::stopped(true)).state, AppState::Healthy);
        assert_eq!(judge(launched(true, now)).state, AppState::Unknown);
        let mut service = ready(now);
        service.fail(status(503), 1);
        let expected = Verdict {
            cause: Some(AppCause::Service),
            ..verdict(AppState::Unhealthy, "its service auth fails: status 503")
        };
        assert_eq!(judge(service.clone()), expected);
        assert_eq!(of_writer(&parts(ready(now), service), false, now), expected);
    }
}
