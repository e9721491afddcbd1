//! The one meaning of starting, ready and crashed, for the app and its services. No IO.
//!
//! A node's start, a restart, a deployment, a shared file and a gray release all judge a launch by this module.

use crate::autopilot::{Phase, ServiceKind, ServiceProcess};

/// The control method that returns a node's `Vec<ServiceProcess>`.
pub const SERVICES_METHOD: &str = "app.services";

#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    /// It is not meant to run here now, or is between two runs.
    Stopped,
    /// It has a health check, and has neither passed that nor exited since its launch.
    Starting,
    Ready,
    /// It fails its health check, or has exited unexpectedly. A restart by systemd or by the agent does not undo that.
    Crashed(Crash),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Crash {
    /// `None` is the app.
    pub service: Option<String>,
    pub cause: String,
}

/// Judges one node's app and services together, over a series of reports.
///
/// A process that systemd restarts at once looks ready in every report, so only the count of its crashes shows them.
#[derive(Debug, Default)]
pub struct Observer {
    /// The app's crashes in the first report.
    app_crashes: Option<u64>,
    /// The crashes of the services, in their order, once everything was ready.
    service_crashes: Option<Vec<u64>>,
}

impl Condition {
    pub fn of(service: &ServiceProcess) -> Self {
        match service.phase {
            Phase::Ready | Phase::Busy | Phase::Unknown => Self::Ready,
            Phase::Failing => Self::Crashed(Crash::of(service)),
            Phase::Starting if service.error.is_some() => Self::Crashed(Crash::of(service)),
            Phase::Starting if service.is_checked => Self::Starting,
            Phase::Starting | Phase::Stopped | Phase::Scheduled => Self::Stopped,
        }
    }

    /// Whether a launch has had an outcome. A service may exit while what it needs is starting too, so only repeated
    /// exits decide about it.
    pub fn is_decided(service: &ServiceProcess) -> bool {
        match Self::of(service) {
            Self::Starting => false,
            Self::Crashed(_) => service.kind == ServiceKind::App || service.phase == Phase::Failing,
            Self::Stopped | Self::Ready => true,
        }
    }
}

impl Crash {
    /// A sentence about it.
    pub fn on(&self, node: &str) -> String {
        match &self.service {
            Some(name) => format!("{node}: its service {name} fails: {}", self.cause),
            None => format!("the app on {node} fails: {}", self.cause),
        }
    }

    fn of(service: &ServiceProcess) -> Self {
        let restarted = || "it has exited, and was restarted".to_owned();
        Self {
            service: (service.kind != ServiceKind::App).then(|| service.name.clone()),
            cause: service.failure().unwrap_or_else(restarted),
        }
    }
}

impl Observer {
    /// The result is `Stopped` if the app is, and nothing else is starting or has crashed.
    pub fn observe(&mut self, all: &[ServiceProcess]) -> Condition {
        let crashes = |service: &ServiceProcess| service.unit_crashes + service.exits;
        let app = all.iter().find(|service| service.kind == ServiceKind::App);
        if let Some(app) = app
            && crashes(app) > *self.app_crashes.get_or_insert(crashes(app))
        {
            return Condition::Crashed(Crash::of(app));
        }
        let mut is_starting = false;
        for (index, service) in all.iter().enumerate() {
            let before = self
                .service_crashes
                .as_ref()
                .and_then(|counts| counts.get(index));
            if before.is_some_and(|before| crashes(service) > *before) {
                return Condition::Crashed(Crash::of(service));
            }
            match Condition::of(service) {
                crashed @ Condition::Crashed(_)
                    if before.is_some() || Condition::is_decided(service) =>
                {
                    return crashed;
                }
                Condition::Crashed(_) | Condition::Starting => is_starting = true,
                Condition::Stopped | Condition::Ready => {}
            }
        }
        let is_stopped = app.is_some_and(|app| Condition::of(app) == Condition::Stopped);
        if is_starting || is_stopped {
            self.service_crashes = None;
            return if is_starting {
                Condition::Starting
            } else {
                Condition::Stopped
            };
        }
        self.service_crashes = Some(all.iter().map(crashes).collect());
        Condition::Ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(kind: ServiceKind, phase: Phase, crashes: u64) -> ServiceProcess {
        ServiceProcess {
            kind,
            phase,
            is_checked: kind == ServiceKind::App,
            unit_crashes: crashes,
            error: (phase == Phase::Starting && crashes > 0).then(|| "exited".to_owned()),
            ..ServiceProcess::default()
        }
    }

    /// Each report has the phase and the crashes of the app, and then those of a worker.
    fn last_condition(reports: &[[(Phase, u64); 2]]) -> Condition {
        let mut observer = Observer::default();
        let conditions = reports.iter().map(|[app, worker]| {
            observer.observe(&[
                process(ServiceKind::App, app.0, app.1),
                process(ServiceKind::Service, worker.0, worker.1),
            ])
        });
        Vec::from_iter(conditions).pop().unwrap()
    }

    #[test]
    fn a_crash_counts_although_systemd_has_hidden_it_and_an_earlier_one_does_not() {
        let before = [(Phase::Ready, 3), (Phase::Ready, 7)];
        assert_eq!(last_condition(&[before, before]), Condition::Ready);
        for now in [
            [(Phase::Ready, 4), before[1]],
            [before[0], (Phase::Ready, 8)],
        ] {
            assert!(matches!(
                last_condition(&[before, now]),
                Condition::Crashed(_)
            ));
        }
    }

    #[test]
    fn a_worker_may_exit_while_the_app_starts_but_not_again_and_again() {
        let starting = [(Phase::Starting, 0), (Phase::Starting, 1)];
        assert_eq!(last_condition(&[starting]), Condition::Starting);
        let ready = [(Phase::Ready, 0), (Phase::Ready, 2)];
        assert_eq!(last_condition(&[starting, ready]), Condition::Ready);
        let failing = [(Phase::Starting, 0), (Phase::Failing, 3)];
        assert!(matches!(
            last_condition(&[starting, failing]),
            Condition::Crashed(_)
        ));
    }

    #[test]
    fn a_planned_restart_is_no_crash() {
        let ready = [(Phase::Ready, 0), (Phase::Ready, 0)];
        let restarting = [(Phase::Starting, 0), (Phase::Starting, 0)];
        assert_eq!(last_condition(&[ready, restarting]), Condition::Starting);
        assert_eq!(
            last_condition(&[ready, restarting, ready]),
            Condition::Ready
        );
    }
}
