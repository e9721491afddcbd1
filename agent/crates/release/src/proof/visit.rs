//! A standby's own part of the test: it takes the writer's role, checks itself, and gives the role back if it fails.
//!
//! The standby does this itself, so a broken one does not stay the writer if the coordinator is lost. The proxies keep
//! the visitors' requests waiting until the check has passed.

use std::sync::Arc;
use std::time::Duration;

use basic_agent_app::service::Service;
use basic_agent_app::supervisor::Restarting;
use basic_agent_app::turn::Purpose;
use basic_agent_config::Config;
use basic_agent_site::pages::Visitor;
use basic_agent_types::autopilot::{Phase, ServiceProcess};
use tokio::time::{Instant, sleep, timeout};

use super::{Baseline, POLL_INTERVAL, Proofs, QUALIFY_MAX};

/// A visitor's request waits for 60 s, within which the role must be able to return.
pub(super) const START_MAX: Duration = Duration::from_secs(45);
/// The pages may take this many times as long as on the writer, whose caches are warm, and `PAGES_MIN` in any case.
const PAGES_FACTOR: u32 = 5;
const PAGES_MIN: Duration = Duration::from_secs(3);
/// How long everything must keep running, because a service without a health check counts as ready at once.
const SETTLING_TIME: Duration = Duration::from_millis(1500);
/// An app that responds with errors for this long is asked for the pages, which name the error.
const ERRING_MAX: Duration = Duration::from_secs(3);
/// How long the last lines of a program may take to arrive from the journal.
const OUTPUT_DELAY: Duration = Duration::from_millis(500);
/// A service may open its port some time after its start.
const PORT_MAX: Duration = Duration::from_secs(10);

const RAISE: &str = "if this host only needs longer, raise [app] trial_timeout";

impl Proofs {
    /// Returns why this node cannot stand in for the writer.
    pub(super) async fn visit(&self, baseline: &Baseline) -> Result<(), Vec<String>> {
        let settings = self.settings();
        let supervisor = &self.parts.supervisor;
        let differences = self.host_differences().await;
        let causes = match self.host_facts(&settings).await {
            Ok(own) => own.lacks(&baseline.host),
            Err(error) => vec![error],
        };
        let missing = self.services().filter_map(|service| service.part().missing);
        let mut causes = Vec::from_iter(causes.into_iter().chain(missing).chain(differences));
        causes.extend(self.parts.site.ensure_server_runs().await.err());
        match self.missing_files().await {
            Ok(own) => causes.extend(own.difference(&baseline.missing_files).cloned()),
            Err(cause) => causes.push(cause),
        }
        causes.extend(self.parts.forwarder.check_stores().await);
        if !causes.is_empty() {
            return Err(causes);
        }
        let one = |cause: String| vec![cause];
        let at_public_port = |cause| one(format!("at its public port, {cause}"));
        let (public, through_public) = Visitor::survey_public(&settings)
            .await
            .map_err(at_public_port)?;

        // An earlier failure keeps the role away from this node, and the operator may have repaired it since.
        supervisor
            .all()
            .for_each(|service| service.forget_failure());
        let _turn = self
            .parts
            .rollouts
            .take_turn(Purpose::Update, QUALIFY_MAX)
            .await;
        let previous = self.writer();
        // An app on all nodes goes on serving.
        let hold = || {
            supervisor
                .context
                .is_app_on_writer()
                .then(|| Restarting::new(supervisor))
        };
        let mut waiting = hold();
        let before = supervisor.describe();
        let checking = async {
            let cannot_take = |cause| one(format!("it cannot become the writer: {cause}"));
            self.move_writer(self.own_id()).await.map_err(cannot_take)?;
            self.check_app(&settings, baseline, &before).await?;
            waiting = None;
            public
                .compare(&through_public)
                .await
                .map_err(at_public_port)?;
            self.check_ports().await.map_err(one)
        };
        let Err(mut causes) = checking.await else {
            return Ok(());
        };
        let _waiting = waiting.or_else(hold);
        if let Some(previous) = previous
            && let Err(cause) = self.move_writer(&previous).await
        {
            causes.push(format!(
                "it could not give the role back to {previous}: {cause}"
            ));
        }
        Err(causes)
    }

    /// A few pages would not show that a library or a mail relay is missing.
    async fn host_differences(&self) -> Option<String> {
        match self.parts.hosts.as_ref()?.prepare(self.own_id()).await {
            Ok(clauses) if clauses.is_empty() => None,
            Ok(clauses) => Some(format!(
                "its host {}. If the app does not depend on that, `basic-agent status` tells how to dismiss it",
                clauses.join(", ")
            )),
            Err(error) => Some(error.to_string()),
        }
    }

    /// The app and the services that keep running.
    fn services(&self) -> impl Iterator<Item = Arc<Service>> {
        let supervisor = &self.parts.supervisor;
        supervisor
            .kept(true)
            .into_iter()
            .chain(supervisor.kept(false))
    }

    async fn check_app(
        &self,
        settings: &Config,
        baseline: &Baseline,
        before: &[ServiceProcess],
    ) -> Result<(), Vec<String>> {
        let supervisor = &self.parts.supervisor;
        let app = Visitor::of_app(settings, &supervisor.context.app);
        let limit = baseline.trial_timeout.min(START_MAX);
        let began = Instant::now();
        let (service, cause) = match self.await_start(before, SETTLING_TIME, limit).await {
            // A page's own text says more than the status of a health check.
            Err((service, cause))
                if service.is_app() && service.part().life.checks.has_responded =>
            {
                let difference = timeout(PAGES_MIN, app.compare(&baseline.pages))
                    .await
                    .ok()
                    .and_then(Result::err);
                (
                    service,
                    Vec::from_iter([cause].into_iter().chain(difference)).join("; "),
                )
            }
            Err(failure) => failure,
            Ok(()) => {
                let usual = baseline.survey_time * PAGES_FACTOR;
                let left = limit
                    .saturating_sub(began.elapsed())
                    .max(usual)
                    .max(PAGES_MIN);
                let too_slow = |_| {
                    Err(format!(
                        "its pages have not responded within {} s; {RAISE}",
                        left.as_secs()
                    ))
                };
                match timeout(left, app.compare(&baseline.pages))
                    .await
                    .unwrap_or_else(too_slow)
                {
                    Ok(()) => return Ok(()),
                    Err(cause) => (supervisor.app().clone(), cause),
                }
            }
        };
        sleep(OUTPUT_DELAY).await;
        Err(vec![match &service.last_lines()[..] {
            [] => cause,
            lines => {
                let lines = Vec::from_iter(lines.iter().map(|line| line.trim())).join(" | ");
                format!("{cause}. The last lines of {}: {lines}", service.title())
            }
        }])
    }

    /// Waits until the app and the services have been ready for some time, or one has failed.
    pub(super) async fn await_start(
        &self,
        before: &[ServiceProcess],
        settling: Duration,
        limit: Duration,
    ) -> Result<(), (Arc<Service>, String)> {
        let began = Instant::now();
        let mut unready_at = began;
        let mut silent_at = began;
        loop {
            let has_settled = unready_at.elapsed() >= settling;
            let mut unready = None;
            for service in self.services() {
                // The usual look at a unit is too seldom to have seen a crash by now.
                if has_settled {
                    service.look_at_unit().await;
                }
                let now = service.describe();
                // The handover itself delays the checks of what runs on all nodes, so that gets time to recover.
                let is_failing = now.phase == Phase::Failing && service.is_on_writer();
                if is_failing
                    || has_crashed(before.iter().find(|earlier| earlier.name == now.name), &now)
                {
                    let error = now.error.unwrap_or_else(|| "it has exited".to_owned());
                    return Err((
                        service.clone(),
                        format!("{} fails: {error}", service.title()),
                    ));
                } else if !matches!(now.phase, Phase::Ready | Phase::Busy) {
                    unready = Some(service);
                    unready_at = Instant::now();
                }
            }
            let app = self.parts.supervisor.app();
            if !app.part().life.checks.has_responded
                || unready
                    .as_ref()
                    .is_none_or(|service| !service.is_app() || !service.is_on_writer())
            {
                silent_at = Instant::now();
            }
            if unready.is_none() && has_settled {
                return Ok(());
            }
            if let Some(service) =
                unready.filter(|_| silent_at.elapsed() >= ERRING_MAX || began.elapsed() >= limit)
            {
                let late = (began.elapsed() >= limit)
                    .then(|| format!("it has not started within {} s; {RAISE}", limit.as_secs()));
                let cause =
                    Vec::from_iter(service.part().life.cause().into_iter().chain(late)).join("; ");
                return Err((
                    service.clone(),
                    format!("{} is not healthy: {cause}", service.title()),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_ports(&self) -> Result<(), String> {
        let forwarder = &self.parts.forwarder;
        let deadline = Instant::now() + PORT_MAX;
        for (port, owner) in Vec::from_iter(forwarder.ports()) {
            while let Err(error) = forwarder.check_here(port).await {
                if Instant::now() >= deadline {
                    return Err(format!(
                        "{owner} does not accept connections on port {port}: {error}"
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

fn has_crashed(before: Option<&ServiceProcess>, now: &ServiceProcess) -> bool {
    let crashes = |service: &ServiceProcess| service.restarts + service.unit_crashes;
    crashes(now) > before.map_or(0, crashes)
}
