//! Probes the app or a service, and feeds the results to its life cycle.
//!
//! An app with few workers answers a probe only after the requests ahead of it. Where a failure would move the writer,
//! a probe that has timed out therefore goes on waiting, for as long as those requests make progress.

use std::pin::pin;
use std::time::{Duration, Instant};

use basic_agent_api_types::autopilot::Phase;
use basic_agent_config::Config;
use basic_agent_wiring::settings;
use basic_balancer::Target;
use basic_balancer::probe::{FailedCheck, ProbeConfig, ProbeOptions, check_once};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::Service;
use crate::life_cycle::LifeCycle;

const STARTUP_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Service {
    /// Returns only if it has no health check.
    pub(super) async fn keep_checking(&self) {
        let mut settings = self.context.settings.clone();
        let node = settings.borrow().node.clone();
        if !self.is_checked() || node.is_witness() || node.is_dormant() {
            return;
        }
        let mut target = self.is_app().then(|| self.context.app.clone());
        loop {
            self.until(|state| state.life.is_up()).await;
            let life = self.state.borrow().life.clone();
            let config = settings.borrow_and_update().clone();
            tokio::select! {
                () = self.check(&life, &config, &mut target) => {}
                () = self.until(|state| state.life.epoch() != life.epoch()) => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// Makes one check, and waits until the next is due. `target` is resolved once.
    async fn check(&self, life: &LifeCycle, config: &Config, target: &mut Option<Target>) {
        let began = Instant::now();
        let result = match self.probe(config, target).await {
            Ok(probe) if self.is_app() => self.send(life, &probe, config.app.probe_options()).await,
            Ok(probe) => self.send(life, &probe, ProbeOptions::default()).await,
            Err(failed) => Err(failed),
        };
        let result = result.map_err(|mut failed| {
            // Traefik responds so until it has found the container behind it, and visitors must wait for that.
            (failed.status).take_if(|status| *status == 404 && self.is_front());
            failed
        });
        let latency = began.elapsed();
        if result.is_err() && life.has_been_ready() {
            // If systemd or an operator is restarting it, it is starting and not failing.
            self.look_at_unit().await;
            self.await_container_exit().await;
        }
        let is_starting = self.update(|state| {
            if state.life.epoch() == life.epoch() && life.is_up() {
                match result {
                    Ok(()) => state
                        .life
                        .pass(Instant::now(), latency, config.app.probes_up.into()),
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

    async fn probe(
        &self,
        config: &Config,
        target: &mut Option<Target>,
    ) -> Result<ProbeConfig, FailedCheck> {
        let Some(url) = &self.health else {
            return Ok(settings::probe(config, self.context.app.clone()));
        };
        if target.is_none() {
            let found = settings::service(url).await.map_err(|error| FailedCheck {
                message: error.to_string(),
                status: None,
            })?;
            *target = Some(found);
        }
        let target = target.clone().expect("it was resolved above");
        Ok(settings::service_probe(config, target, url))
    }

    async fn send(
        &self,
        life: &LifeCycle,
        probe: &ProbeConfig,
        options: ProbeOptions,
    ) -> Result<(), FailedCheck> {
        let began = Instant::now();
        let mut checking = pin!(check_once(probe, &options));
        if let Ok(result) = timeout(probe.timeout, &mut checking).await {
            result?;
            let is_behind_gateway =
                !life.has_been_ready() && self.unit().or(self.container()).is_some();
            if is_behind_gateway {
                return check_gateway(probe, &options).await;
            }
            return Ok(());
        }
        let may_be_busy = matches!(life.phase(), Phase::Ready | Phase::Busy);
        if !may_be_busy || !self.context.is_app_on_writer() {
            return Err(FailedCheck::timed_out(probe.timeout));
        }
        tokio::select! {
            result = checking => result,
            limit = self.stay_busy(began) => Err(FailedCheck::timed_out(limit.unwrap_or(probe.timeout))),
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
async fn check_gateway(probe: &ProbeConfig, options: &ProbeOptions) -> Result<(), FailedCheck> {
    if !options.connect_only && !options.statuses.iter().any(|range| range.contains(&502)) {
        return Ok(());
    }
    let mut options = options.clone();
    options.connect_only = false;
    options.statuses = vec![100..=501, 505..=999];
    match timeout(probe.timeout, check_once(probe, &options)).await {
        Ok(Err(failed)) if failed.status.is_some() => Err(failed),
        _ => Ok(()),
    }
}
