//! Brings a former writer's withheld changes to the new writer, once the site has failed there too.
//!
//! A writer publishes nothing while its site fails, so that a broken release spoils no standby. If the site fails in the
//! same way without those changes, they were not the cause. They may be the repair, as a database's new password is.

use std::sync::Arc;

use basic_agent_api_types::candidacy::ConditionKind;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Mirror;
use super::publish::{OBSERVATION, Proof};
use super::report::{self, Role};
use super::requests::{FLUSH_TIMEOUT, RELEASE};
use crate::RETRY_INTERVAL;
use crate::error::{Error, Result};
use crate::snapshot::Head;

impl Mirror {
    pub(super) async fn keep_fetching_withheld(self: &Arc<Self>) {
        loop {
            self.until_holder(|holder| holder.is_some()).await;
            // A failure that passes must not bring a broken release here.
            let ended = timeout(OBSERVATION, self.until_holder(|holder| holder.is_none()));
            if ended.await.is_err()
                && let Some(node) = self.holder()
                && let Err(error) = self.fetch_withheld(&node).await
            {
                warn!(%error, node, "the former writer's last changes have not repaired the site");
                if !matches!(error, Error::Restart(_)) {
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// The former writer's side: makes a snapshot although the site has never worked with it. No standby follows that.
    pub(super) async fn release_withheld(self: Arc<Self>) -> Result<Option<Head>> {
        let _turn = self.turn.lock().await;
        if self.role() != Role::FormerWriter {
            return Ok(None);
        }
        self.publish(self.capture().await?, Proof::Waived).await?;
        Ok(self.own.borrow().head.clone())
    }

    async fn fetch_withheld(self: &Arc<Self>, node: &str) -> Result<()> {
        let released: Option<Head> = self.call(node, RELEASE, (), FLUSH_TIMEOUT).await?;
        let Some(head) = released else { return Ok(()) };
        self.fetch(node, head.index).await?;
        let _turn = self.turn.lock().await;
        let own = self.own.borrow().head.clone();
        if self.role() != Role::Writer || own.is_none_or(|own| own == head || !head.includes(&own))
        {
            return Ok(());
        } else if self.deployment()? != head.deployment {
            return Err(Error::Deploying);
        }
        info!(
            node,
            "the site fails here too, so the former writer's last changes follow it"
        );
        self.install(head).await
    }

    /// The node to ask now.
    fn holder(&self) -> Option<String> {
        let has = |kind| self.parts.conditions.has(kind);
        let fails_alike = has(ConditionKind::SharedSymptom) && has(ConditionKind::AppFailing);
        fails_alike
            .then(|| report::holder_of_withheld(&self.reports.all(), self.node()))
            .flatten()
    }

    async fn until_holder(&self, holds: impl Fn(Option<String>) -> bool) {
        let mut conditions = self.parts.conditions.changes();
        loop {
            tokio::select! {
                () = self.until(|| holds(self.holder())) => return,
                _ = conditions.changed() => {}
            }
        }
    }
}
