//! A standby's own part of the test: it takes the writer's role, checks itself, and gives the role back if it fails.
//!
//! The standby does this itself, so a broken one does not stay the writer if the coordinator is lost. The proxies keep
//! the visitors' requests waiting until the check has passed.

use std::time::Duration;

use basic_agent_api_types::autopilot::{Phase, ServiceProcess};
use basic_agent_config::Settings;
use tokio::time::{Instant, sleep};

use super::pages::Visitor;
use super::{Baseline, POLL_INTERVAL, Proofs};
use crate::service::Service;
use crate::supervisor::Restarting;

/// A visitor's request waits for 60 s, within which the role must be able to return.
const START_MAX: Duration = Duration::from_secs(45);
/// How long everything must keep running, because a service without a health check counts as ready at once.
const SETTLING_TIME: Duration = Duration::from_millis(1500);
/// An app that responds with errors for this long is asked for the pages, which name the error.
const ERRING_MAX: Duration = Duration::from_secs(3);
/// How long the last lines of a program may take to arrive from the journal.
const OUTPUT_DELAY: Duration = Duration::from_millis(500);
/// A service may open its port some time after its start.
const PORT_MAX: Duration = Duration::from_secs(10);

impl Proofs {
    /// Returns why this node cannot stand in for the writer.
    pub(super) async fn visit(&self, baseline: &Baseline) -> Result<(), Vec<String>> {
        let settings = self.settings();
        let supervisor = &self.parts.supervisor;
        let causes = match self.host_facts(&settings).await {
            Ok(own) => own.lacks(&baseline.host),
            Err(error) => vec![error],
        };
        let missing = self.services().filter_map(|it| it.part().missing);
        let mut causes = Vec::from_iter(causes.into_iter().chain(missing));
        causes.extend(self.parts.site.ensure_server_runs().await.err());
        if !causes.is_empty() {
            return Err(causes);
        }
        let one = |cause: String| vec![cause];
        let public = Visitor::of_public_port(&settings).map_err(one)?;
        let at_public_port = |cause| one(format!("at its public port, {cause}"));
        let through_public = public.survey().await.map_err(at_public_port)?;

        // An earlier failure keeps the role away from this node, and the operator may have repaired it since.
        supervisor.all().for_each(|it| it.forget_failure());
        let previous = self.writer();
        let mut waiting = Some(Restarting::new(supervisor));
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
        let _waiting = waiting.unwrap_or_else(|| Restarting::new(supervisor));
        if let Some(previous) = previous
            && let Err(cause) = self.move_writer(&previous).await
        {
            causes.push(format!(
                "it could not give the role back to {previous}: {cause}"
            ));
        }
        Err(causes)
    }

    /// The app and the services that keep running.
    fn services(&self) -> impl Iterator<Item = &Service> {
        let supervisor = &self.parts.supervisor;
        supervisor
            .kept(true)
            .into_iter()
            .chain(supervisor.kept(false))
    }

    async fn check_app(
        &self,
        settings: &Settings,
        baseline: &Baseline,
        before: &[ServiceProcess],
    ) -> Result<(), Vec<String>> {
        let supervisor = &self.parts.supervisor;
        let app = Visitor::of_app(settings, &supervisor.context.app);
        let (service, cause) = match self.await_start(before, SETTLING_TIME).await {
            Err(failure) => failure,
            Ok(()) => match app.compare(&baseline.pages).await {
                Ok(()) => return Ok(()),
                Err(cause) => (supervisor.app(), cause),
            },
        };
        sleep(OUTPUT_DELAY).await;
        Err(vec![match &service.last_lines()[..] {
            [] => cause,
            lines => {
                let lines = Vec::from_iter(lines.iter().map(|it| it.trim())).join(" | ");
                format!("{cause}. The last lines of {}: {lines}", service.title())
            }
        }])
    }

    /// Waits until the app and the services have been ready for some time, or one has failed.
    pub(super) async fn await_start(
        &self,
        before: &[ServiceProcess],
        settling: Duration,
    ) -> Result<(), (&Service, String)> {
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
                if has_failed(before.iter().find(|it| it.name == now.name), &now) {
                    let error = now.error.unwrap_or_else(|| "it has exited".to_owned());
                    return Err((service, format!("{} fails: {error}", service.title())));
                } else if !matches!(now.phase, Phase::Ready | Phase::Busy) {
                    unready = Some(service);
                    unready_at = Instant::now();
                }
            }
            let app = self.parts.supervisor.app();
            if !app.part().life.checks.has_responded || unready.is_none_or(|it| !it.is_app()) {
                silent_at = Instant::now();
            }
            if unready.is_none() && has_settled {
                return Ok(());
            }
            if let Some(service) = unready
                .filter(|_| silent_at.elapsed() >= ERRING_MAX || began.elapsed() >= START_MAX)
            {
                let cause = service.part().life.checks.error;
                let cause = cause.unwrap_or_else(|| {
                    format!("it has not started within {} s", START_MAX.as_secs())
                });
                return Err((
                    service,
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
            while let Err(error) = forwarder.clone().connect_here(port).await {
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

fn has_failed(before: Option<&ServiceProcess>, now: &ServiceProcess) -> bool {
    let crashes = |it: &ServiceProcess| it.restarts + it.unit_crashes;
    now.phase == Phase::Failing || crashes(now) > before.map_or(0, crashes)
}
