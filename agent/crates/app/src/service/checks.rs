//! Probes the app or a service, and feeds the results to its life cycle.
//!
//! An app with few workers answers a probe only after the requests ahead of it. Where a failure would move the writer,
//! a probe that has timed out therefore goes on waiting, for as long as those requests make progress.
//! It also goes on waiting while the app serves its front page, because then only the health check is slow.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use basic_agent_cluster::instrumentation::logs;
use basic_agent_cluster::settings;
use basic_agent_config::Config;
use basic_agent_config::WebhookUrl;
use basic_agent_types::autopilot::Phase;
use basic_agent_types::candidacy::Symptom;
use basic_balancer::Target;
use basic_balancer::probe::ProbeConfig;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::Service;
use crate::life_cycle::LifeCycle;
use crate::probing::{Fault, Head, Prober, may_be_cached, uncached};

const STARTUP_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a passing check is repeated past a web server's cache. Each repetition may add an entry to that cache.
const UNCACHED_INTERVAL: Duration = Duration::from_secs(4);

/// What the checks of one service keep between them.
#[derive(Default)]
struct Checker {
    /// A service's URL, which is resolved once.
    url: Option<WebhookUrl>,
    target: Option<Target>,
    prober: Prober,
    /// When the last request past the cache was sent, unless it has failed.
    uncached: Option<Instant>,
    /// The app has accepted such a request, so an error is not due to its unusual URL.
    accepts_query: bool,
    /// The response to the last check was a redirect.
    is_redirected: bool,
}

impl Service {
    /// Replaces its health check. With `must_pass`, a running service keeps the old one unless it passes the new one.
    pub(crate) async fn set_health(
        &self,
        url: Option<&WebhookUrl>,
        must_pass: bool,
    ) -> Result<(), String> {
        if self.health.lock().as_ref() == url {
            return Ok(());
        }
        if url.is_some() && must_pass && self.phase() == Phase::Ready {
            let failed = |fault: Fault| {
                format!(
                    "{} fails its new health check: {}",
                    self.title(),
                    fault.message
                )
            };
            let config = self.context.settings.borrow().clone();
            self.try_health(&config, url).await.map_err(failed)?;
        }
        *self.health.lock() = url.cloned();
        self.update(|state| state.life.set_checked(url.is_some(), Instant::now()));
        Ok(())
    }

    /// Fails if the running app fails the health check of `new`, although it passes the previous one.
    pub(crate) async fn confirm_app_health(&self, new: &Config) -> Result<(), String> {
        let Some(old) = self.passed_with.lock().clone() else {
            return Ok(());
        };
        if !self.is_up() || old.app == new.app {
            return Ok(());
        }
        match self.try_health(new, None).await {
            Err(fault) if self.try_health(&old, None).await.is_ok() => Err(format!(
                "the app fails its new health check: {}",
                fault.message
            )),
            _ => Ok(()),
        }
    }

    async fn try_health(&self, config: &Config, url: Option<&WebhookUrl>) -> Result<(), Fault> {
        let probe = self.probe(config, url, &mut None).await?;
        let limit = self.context.busy_timeout();
        let response = timeout(limit, Prober::default().request(&probe)).await;
        match response.map_err(|_| Fault::timed_out(limit))?? {
            Some(head) if !probe.options.accepts(head.status()) => Err(Fault::rejected(&head)),
            _ => Ok(()),
        }
    }

    /// Returns only on a node that runs no app.
    pub(super) async fn keep_checking(&self) {
        let mut settings = self.context.settings.clone();
        let node = settings.borrow().node.clone();
        if node.is_witness() || node.is_dormant() {
            return;
        }
        let mut checker = Checker::default();
        loop {
            self.until(|state| state.life.is_up() && state.life.is_checked())
                .await;
            let url = self.health.lock().clone();
            if checker.url != url {
                checker = Checker {
                    url,
                    ..Checker::default()
                };
            }
            let life = self.state.borrow().life.clone();
            let config = settings.borrow_and_update().clone();
            tokio::select! {
                () = self.check(&life, &config, &mut checker) => {}
                () = self.until(|state| state.life.epoch() != life.epoch()) => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// Makes one check, and waits until the next is due.
    async fn check(&self, life: &LifeCycle, config: &Arc<Config>, checker: &mut Checker) {
        let began = Instant::now();
        let was_redirected = checker.is_redirected;
        let mut result = self.check_health(life, config, checker).await;
        if result.is_ok() {
            *self.passed_with.lock() = Some(config.clone());
        }
        self.page.is_needed.store(result.is_err(), Relaxed);
        // If only the front page of a running writer changes, the operator may have changed or be updating the site. A
        // failover would undo that.
        let is_page_binding = life.is_on_trial()
            || !self.is_on_writer()
            || checker.is_redirected && config.app.health.as_str() != "/";
        match &mut result {
            Ok(_) if self.is_app() && self.is_supervised() && is_page_binding => {
                let is_fresh = !life.has_been_ready()
                    || life.checks.failed > 0
                    || checker.is_redirected != was_redirected;
                result = self.check_page(is_fresh).await.and(result);
            }
            Err(fault)
                if fault.symptom == Symptom::Unavailable && life.phase() == Phase::Starting =>
            {
                fault.is_own = fault.is_own || self.serves_page(fault.symptom).await == Some(true);
            }
            _ => {}
        }
        if result.is_err() && life.has_been_ready() {
            // If systemd or an operator is restarting it, it is starting and not failing.
            self.look_at_unit().await;
            self.await_container_exit().await;
        }
        if result
            .as_ref()
            .is_err_and(|fault| fault.symptom == Symptom::Down)
        {
            self.look_for_inner_restart().await;
        }
        let is_starting = self.update(|state| {
            if state.life.epoch() == life.epoch() && life.is_up() {
                match result {
                    Ok(latency) => {
                        state
                            .life
                            .pass(Instant::now(), latency, config.app.probes_up.into());
                    }
                    Err(failed) => state.life.fail(failed, config.app.probes_down.into()),
                }
            }
            state.life.phase() == Phase::Starting
        });
        let mut interval = config.app.probe_interval;
        if is_starting {
            interval = interval.min(STARTUP_INTERVAL);
        }
        sleep(interval.saturating_sub(began.elapsed())).await;
    }

    /// Returns how long the health check has taken.
    async fn check_health(
        &self,
        life: &LifeCycle,
        config: &Config,
        checker: &mut Checker,
    ) -> Result<Duration, Fault> {
        let began = Instant::now();
        let probe = self
            .probe(config, checker.url.as_ref(), &mut checker.target)
            .await?;
        logs::omit_checks(self.source(), probe.path.as_str());
        let head = self.send(life, &probe, &mut checker.prober).await?;
        let latency = began.elapsed();
        checker.is_redirected = head
            .as_ref()
            .is_some_and(|head| head.status().is_redirection());
        if let Some(head) = head
            .as_ref()
            .filter(|head| !probe.options.accepts(head.status()))
        {
            let mut fault = Fault::rejected(head);
            // Traefik responds so until it has found the container behind it, and visitors must wait for that.
            if head.status() == 404 && self.is_front() {
                fault.symptom = Symptom::Down;
                fault.is_own = false;
            }
            return Err(fault);
        }
        if !life.has_been_ready() && self.unit().or(self.container()).is_some() {
            check_gateway(&probe, &mut checker.prober).await?;
        }
        let is_due = !life.has_been_ready()
            || checker
                .uncached
                .is_none_or(|last| last.elapsed() >= UNCACHED_INTERVAL);
        if is_due && self.is_supervised() && head.as_ref().is_some_and(may_be_cached) {
            checker.uncached = None;
            let head = self
                .send(life, &uncached(&probe), &mut checker.prober)
                .await?;
            // An app that routes by the whole URL responds with 404, which also shows that it runs.
            let error = head.filter(|head| {
                head.status().is_server_error() && !probe.options.accepts(head.status())
            });
            match error.as_ref().map(Fault::rejected) {
                Some(fault) if checker.accepts_query || !fault.is_own => return Err(fault),
                fault => checker.accepts_query = fault.is_none(),
            }
            checker.uncached = Some(began);
        }
        Ok(latency)
    }

    async fn probe(
        &self,
        config: &Config,
        url: Option<&WebhookUrl>,
        target: &mut Option<Target>,
    ) -> Result<ProbeConfig, Fault> {
        let Some(url) = url else {
            return Ok(settings::probe(config, self.context.app.clone()));
        };
        if target.is_none() {
            let found = settings::service(url)
                .await
                .map_err(|error| Fault::new(Symptom::Down, error))?;
            *target = Some(found);
        }
        let target = target.clone().expect("it was resolved above");
        Ok(settings::service_probe(config, target, url))
    }

    async fn send(
        &self,
        life: &LifeCycle,
        probe: &ProbeConfig,
        prober: &mut Prober,
    ) -> Result<Option<Head>, Fault> {
        let began = Instant::now();
        let mut checking = pin!(prober.request(probe));
        if let Ok(result) = timeout(probe.timeout, &mut checking).await {
            return result;
        }
        let waiting = async {
            if self.yield_to_page(began).await {
                sleep(probe.timeout).await;
            }
            self.page.is_needed.store(true, Relaxed);
            // An app on every node has others to take its requests, so its first timeout counts at once.
            let is_urgent = !self.context.is_app_on_writer()
                && life.phase() == Phase::Ready
                && life.checks.failed == 0;
            if is_urgent {
                self.want_page();
            } else if self.outlast_slow_check(life, began, probe.timeout).await {
                return Fault {
                    is_own: true,
                    ..Fault::timed_out(self.context.busy_timeout())
                };
            }
            let may_be_busy = matches!(life.phase(), Phase::Ready | Phase::Busy)
                && self.context.is_app_on_writer();
            let limit = if may_be_busy {
                self.outlast_rush(began).await;
                self.stay_busy(began).await
            } else {
                None
            };
            Fault::timed_out(limit.unwrap_or(probe.timeout))
        };
        tokio::select! {
            result = checking => result,
            fault = waiting => Err(fault),
        }
    }

    /// Waits while the app serves its front page within `limit`, and returns whether it has for all of `busy_timeout`. A
    /// new probe in each interval would occupy all workers of an app whose health check waits for another service.
    async fn outlast_slow_check(&self, life: &LifeCycle, began: Instant, limit: Duration) -> bool {
        while self.serves_page_within(limit).await == Some(true) {
            self.update(|state| {
                state.life.checks.has_responded |= state.life.epoch() == life.epoch();
            });
            if began.elapsed() >= self.context.busy_timeout() {
                return true;
            }
            sleep(PROGRESS_INTERVAL).await;
        }
        false
    }

    /// Waits during a rush, for up to `busy_timeout`.
    async fn outlast_rush(&self, began: Instant) {
        while self.is_in_rush() && began.elapsed() < self.context.busy_timeout() {
            self.update(|state| state.life.wait());
            sleep(PROGRESS_INTERVAL).await;
        }
    }

    /// Returns once no request can explain why the probe of `began` is waiting, with the timeout if it has used that.
    async fn stay_busy(&self, began: Instant) -> Option<Duration> {
        let node = &self.context.node;
        let proxies = self.context.proxies.get()?;
        let mut asked = Instant::now();
        // No proxy sees the requests of a service.
        if proxies.activity(node).await.in_flight == 0 && self.is_app() {
            return None;
        }
        info!(
            "{} is busy; its health check is waiting behind requests",
            self.title()
        );
        self.update(|state| state.life.wait());
        let limit = self.context.busy_timeout();
        let mut progressed = began;
        while progressed.elapsed() < limit {
            sleep(PROGRESS_INTERVAL).await;
            let waited = std::mem::replace(&mut asked, Instant::now()) - began;
            // The kernel accepts the first bytes of later requests even for an app that hangs.
            if proxies.activity(node).await.transfer_age >= waited {
                progressed = Instant::now();
            }
        }
        self.update(|state| state.life.give_up());
        Some(limit)
    }
}

/// A web server in front of a starting unit passes a check that only connects, or that accepts its 502.
async fn check_gateway(probe: &ProbeConfig, prober: &mut Prober) -> Result<(), Fault> {
    let options = &probe.options;
    if !options.connect_only && !options.statuses.iter().any(|range| range.contains(&502)) {
        return Ok(());
    }
    let mut probe = probe.clone();
    probe.options.connect_only = false;
    match timeout(probe.timeout, prober.request(&probe)).await {
        Ok(Ok(Some(head))) if matches!(head.status().as_u16(), 502..=504) => {
            Err(Fault::rejected(&head))
        }
        _ => Ok(()),
    }
}
