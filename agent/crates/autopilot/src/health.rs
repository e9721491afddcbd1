//! The health that a node announces, from the life cycles of its app and of its checked services. No IO.
//!
//! An app on every node is healthy only while it can serve, because other nodes take its requests meanwhile. An app
//! on the writer is unhealthy only while it is failing, because that moves the writer. Its requests wait instead.

use std::time::Instant;

use basic_agent_api_types::app_reason;
use basic_agent_api_types::autopilot::Phase;
use basic_balancer::probe::AppState;

use crate::life_cycle::LifeCycle;

/// The app or a checked service.
pub(crate) struct Part<'a> {
    /// `None` for the app.
    pub(crate) service: Option<&'a str>,
    pub(crate) life: LifeCycle,
    /// Why this host cannot start its unit.
    pub(crate) missing: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Verdict {
    pub(crate) state: AppState,
    pub(crate) reason: Option<String>,
}

impl Part<'_> {
    fn named(&self, cause: &str) -> String {
        match self.service {
            Some(name) => app_reason::service(name, cause),
            None => cause.to_owned(),
        }
    }
}

/// For an app on every node.
pub(crate) fn of_any_node(parts: &[Part<'_>]) -> Verdict {
    let cause = |part: &Part<'_>| Some(part.named(&part.life.cause()?));
    let reason = parts.iter().find_map(cause);
    let can_serve = |part: &Part<'_>| match part.life.phase() {
        Phase::Ready | Phase::Busy => true,
        Phase::Stopped => part.service.is_some(),
        _ => false,
    };
    let state = match reason {
        Some(_) => AppState::Unhealthy,
        None if parts.iter().all(can_serve) => AppState::Healthy,
        None => AppState::Unknown,
    };
    Verdict { state, reason }
}

/// For an app that serves only on the writer. With `is_restarting`, its requests wait in any case.
pub(crate) fn of_writer(parts: &[Part<'_>], is_restarting: bool, now: Instant) -> Verdict {
    let failure = |part: &Part<'_>| {
        let cause = match part.life.phase() {
            Phase::Failing => part.life.cause(),
            Phase::Stopped => {
                (part.missing.clone()).or_else(|| part.life.recent_failure(now).map(str::to_owned))
            }
            _ => None,
        };
        Some(part.named(&cause?))
    };
    let failure = parts.iter().find_map(failure);
    let delay = |part: &Part<'_>| match part.life.phase() {
        Phase::Stopped if part.service.is_none() => Some("standing by"),
        Phase::Starting if failure.is_none() && !part.life.checks.has_responded => Some("starting"),
        _ => None,
    };
    let delay = (parts.iter().find_map(delay)).or(is_restarting.then_some("restarting"));
    let is_unknown = parts.iter().any(|part| part.life.phase() == Phase::Unknown);
    let state = match failure {
        Some(_) => AppState::Unhealthy,
        None if is_unknown => AppState::Unknown,
        None => AppState::Healthy,
    };
    let reason = match delay.filter(|_| state != AppState::Unknown) {
        Some(delay) => Some(app_reason::waiting(failure.as_deref().unwrap_or(delay))),
        None => failure,
    };
    Verdict { state, reason }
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

    fn verdict(state: AppState, reason: &str) -> Verdict {
        let reason = Some(reason.to_owned()).filter(|reason| !reason.is_empty());
        Verdict { state, reason }
    }

    #[test]
    fn requests_wait_for_the_writers_app_until_it_has_responded_itself() {
        let now = Instant::now();
        let judge = |app: &LifeCycle| of_writer(&parts(app.clone(), ready(now)), false, now);
        let standing_by = verdict(AppState::Healthy, "not serving: standing by");
        assert_eq!(judge(&LifeCycle::stopped(true)), standing_by);
        let mut app = launched(true, now);
        app.fail(status(502), 1);
        assert_eq!(
            judge(&app),
            verdict(AppState::Healthy, "not serving: starting")
        );
        app.fail(status(500), 1);
        assert_eq!(judge(&app), verdict(AppState::Healthy, ""));
    }

    #[test]
    fn a_standby_is_unhealthy_after_a_failure_or_without_its_unit() {
        let now = Instant::now();
        let mut app = ready(now);
        app.fail(status(500), 1);
        app.stop(now);
        let expected = verdict(AppState::Unhealthy, "not serving: status 500");
        assert_eq!(of_writer(&parts(app, ready(now)), false, now), expected);
        let mut parts = parts(LifeCycle::stopped(true), ready(now));
        parts[0].missing = Some("no unit".into());
        assert_eq!(of_writer(&parts, false, now).state, AppState::Unhealthy);
    }

    #[test]
    fn a_service_counts_unless_it_is_stopped() {
        let now = Instant::now();
        let judge = |service: LifeCycle| of_any_node(&parts(ready(now), service));
        assert_eq!(judge(LifeCycle::stopped(true)).state, AppState::Healthy);
        assert_eq!(judge(launched(true, now)).state, AppState::Unknown);
        let mut service = ready(now);
        service.fail(status(503), 1);
        let expected = verdict(AppState::Unhealthy, "its service auth fails: status 503");
        assert_eq!(judge(service.clone()), expected);
        assert_eq!(of_writer(&parts(ready(now), service), false, now), expected);
    }
}
