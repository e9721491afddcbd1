//! What the comparison of the hosts and the mirror learn about deployments, and how the mirror changes running code.

use std::io;

use basic_agent_app::supervisor::Restarting;
use basic_agent_app::turn::{Cover, Purpose};
use basic_agent_mirror::Error;
use basic_agent_types::autopilot::Phase;
use futures_util::future::BoxFuture;

use super::Deployments;
use super::node::DRAIN_TIMEOUT;

impl basic_agent_mirror::Deployments for Deployments {
    fn is_in_progress(&self) -> bool {
        self.active().is_some()
    }

    fn last_id(&self) -> io::Result<Option<String>> {
        let history = self.list().map_err(io::Error::other)?.items;
        Ok(history.into_iter().map(|deployment| deployment.id).max())
    }

    fn is_app_starting(&self) -> bool {
        let mut services = self.parts.apps.supervisor().all();
        services.any(|service| service.is_checked() && service.phase() == Phase::Starting)
    }

    fn front_page_fails(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.parts.apps.supervisor().app().fails_page())
    }

    fn accept_files(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.by_hand.record())
    }

    fn replace_code<'a>(
        &'a self,
        writing: BoxFuture<'a, Result<(), Error>>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.write_and_restart(writing))
    }
}

impl Deployments {
    async fn write_and_restart(
        &self,
        writing: BoxFuture<'_, Result<(), Error>>,
    ) -> Result<(), Error> {
        let rollouts = &self.parts.rollouts;
        let apps = &self.parts.apps;
        let supervisor = apps.supervisor();
        if !supervisor.is_started() {
            supervisor.stop_leftover_units().await;
            return writing.await;
        }
        let turn = rollouts
            .take_turn(Purpose::Restart, rollouts.restart_max())
            .await;
        // No step of a deployment runs meanwhile. One that is under way may be waiting for this turn.
        let _working = self.working.try_lock().map_err(|_| Error::Deploying)?;
        if self.active().is_some() || *supervisor.context.is_updating.borrow() {
            return Err(Error::Deploying);
        }
        let _restarting = Restarting::new(supervisor);
        if turn.cover == Cover::Another && !self.is_app_on_writer() {
            apps.await_idle(self.node(), DRAIN_TIMEOUT).await;
        }
        supervisor.await_held().await;
        drop(supervisor.context.forwarded.drain().await);
        supervisor.begin_update().await;
        let written = writing.await;
        supervisor.context.is_updating.send_replace(false);
        written?;
        self.activate(None).await.map_err(Error::Restart)
    }
}
