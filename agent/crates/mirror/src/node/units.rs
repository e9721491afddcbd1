//! Chooses the team's timers and services that run only on the writer, and starts and stops those services with the role.

use std::sync::Arc;

use basic_agent_config::{Config, RunOn};
use basic_os::host::units::full_name;
use tokio::time::sleep;
use tracing::warn;

use super::report::Role;
use super::{Mirror, helper};
use crate::error::{Error, Result};
use crate::snapshot::{Index, Retained};
use crate::system::services::{self, Services};
use crate::system::timers::{self, Timers};
use crate::system::{System, cron};
use crate::{WAIT_INTERVAL, blocking};

/// The timers and the services of a snapshot. It blocks.
pub(super) fn of_team(
    index: &Index,
    settings: &Config,
    previous: &System,
    retained: &Retained,
) -> Result<(Timers, Services)> {
    // The agent runs these already, or they have a place of their own.
    let mut others = Vec::from_iter(settings.units().into_iter().map(full_name));
    others.extend(settings.dismiss.iter().cloned());
    others.extend(
        index
            .scope
            .server
            .iter()
            .map(|server| full_name(&server.unit)),
    );
    others.extend(
        settings
            .stores
            .values()
            .filter_map(|store| store.unit.clone()),
    );
    let mut timers = timers::enabled(|path| index.has(path))?;
    timers.retain(|timer, service| !others.contains(timer) && !others.contains(service));
    let mut services = services::enabled(
        |path| index.has(path),
        &(&previous.services | &services::gated()),
        &(&previous.initial_services() | &retained.services),
        &settings.dismiss,
    )?;
    services.retain(|unit| !others.contains(unit) && !timers.values().any(|other| other == unit));
    // The app may call such a service on each of its hosts.
    services.retain(|_| settings.run_on == RunOn::Writer);
    Ok((timers, services))
}

impl Mirror {
    /// Keeps what a snapshot of this host has from running here once another host is the writer.
    pub(super) async fn gate(self: &Arc<Self>, system: System) -> Result<()> {
        let System {
            uses_cron, timers, ..
        } = system;
        let retained = self.locked(|this| Retained::of_writer(&this.store)).await?;
        let services = &system.services - &retained.services;
        if uses_cron && !cron::has_gate()
            || timers != timers::gated()
            || services != services::gated()
        {
            self.ask_helper(helper::Request::Gate {
                uses_cron,
                timers,
                services,
            })
            .await?;
        }
        Ok(())
    }

    /// Never returns.
    pub(super) async fn keep_placing_services(&self) {
        let mut placed = None;
        loop {
            let situation = || (self.role() == Role::Writer, self.own.borrow().head.clone());
            let before = situation();
            // A rehearsal must not act in production's name.
            let is_writer = before.0 && !self.parts.settings.borrow().config.node.is_rehearsal();
            let outcome = async {
                let wanted = (is_writer, blocking(|| Ok(services::gated())).await?);
                if placed.as_ref() != Some(&wanted)
                    && (!wanted.1.is_empty() || services::has_flag())
                {
                    self.ask_helper(helper::Request::PlaceServices { is_writer })
                        .await?;
                }
                Ok::<_, Error>(wanted)
            };
            match outcome.await {
                Ok(wanted) => {
                    placed = Some(wanted);
                    self.until(|| situation() != before).await;
                }
                Err(error) => {
                    warn!(%error, is_writer, "cannot start or stop the team's services");
                    sleep(5 * WAIT_INTERVAL).await;
                }
            }
        }
    }
}
