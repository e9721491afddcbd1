//! Applies reloaded `[services]` and `[jobs]`. Only those that have changed are restarted.

use std::sync::Arc;
use std::time::Duration;

use basic_agent_app::supervisor::Restarting;
use basic_agent_app::turn::{Cover, Purpose};
use basic_agent_cluster::operations::Actor;
use tokio::time::timeout;
use tracing::warn;

use super::Rollouts;
use super::turns::LOAN_MAX;

/// How long requests may take to leave a node.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

impl Rollouts {
    /// Never returns.
    pub async fn follow_settings(self: Arc<Self>) {
        let mut loaded = self.parts.reloader.loaded();
        loop {
            loaded.mark_unchanged();
            // A health check that was held back applies after all if `configure` does not take it back.
            let limit = if self.apply_settings().await {
                Duration::MAX
            } else {
                LOAN_MAX
            };
            if let Ok(Err(_)) = timeout(limit, loaded.changed()).await {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until the reloaded settings are applied. Returns what has failed since `configure` took this node's turn.
    pub(super) async fn finish_settings(&self) -> Option<String> {
        // The signal with which `configure` asks for the reload may not have been handled yet.
        let actor = Actor::new(Some("configure"), None, None).expect("the name is short");
        if let Err(error) = self.parts.reloader.clone().reload(actor).await {
            return Some(error.to_string());
        }
        self.apply_settings().await;
        self.settings_failure.lock().await.take()
    }

    /// Returns whether that has succeeded.
    async fn apply_settings(&self) -> bool {
        let mut failure = self.settings_failure.lock().await;
        let Err(cause) = self.replace_tasks().await else {
            return true;
        };
        warn!(cause, "a changed service does not work");
        *failure = Some(cause);
        false
    }

    async fn replace_tasks(&self) -> Result<(), String> {
        let settings = self.parts.reloader.loaded().borrow().config.clone();
        let supervisor = self.parts.apps.supervisor();
        let changes = supervisor.changes(&settings);
        let mut turn = None;
        let mut restarting = None;
        if changes.concerns_visitors() {
            let cover = match self.turns.lent_cover() {
                Some(cover) => cover,
                None => {
                    turn.insert(self.take_turn(Purpose::Restart, self.restart_max()).await)
                        .cover
                }
            };
            restarting = Some(Restarting::new(supervisor));
            if cover == Cover::Another && !self.context().is_app_on_writer() {
                self.parts
                    .apps
                    .await_idle(&self.context().node, DRAIN_TIMEOUT)
                    .await;
            }
            supervisor.await_held().await;
        }
        let limit = if restarting.is_some() && self.context().is_app_on_writer() {
            supervisor.trial_timeout()
        } else {
            self.context().start_timeout()
        };
        let replaced = supervisor.replace(changes, limit).await;
        drop((restarting, turn));
        replaced.and(
            supervisor
                .set_health_checks(&settings, self.turns.is_lent())
                .await,
        )
    }
}
