//! Returns a node to the rotation if the restart that took it out has been interrupted.
//!
//! The agent that coordinates a restart sets the node's weight to 0, and restores it afterwards. It may be killed or cut
//! off in between. So it first leaves a record, and the node itself restores its weight once that agent no longer
//! confirms the restart. Health checks keep an app that is still starting from getting requests.

use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::operations::{Action, Actor, OperationError};
use basic_agent_cluster::records::{Records, Table};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use super::Apps;
use crate::CALL_TIMEOUT;

/// The keys are the nodes that are out of rotation.
const TABLE: Table = Table::new("agent.state.restarts");
/// Asks whether an agent coordinates a restart.
pub(super) const IS_RESTARTING: &str = "app.is-restarting";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Withdrawal {
    coordinator: String,
    /// The operator's weight before the restart.
    weight: Option<u32>,
}

impl Apps {
    /// Sets the weight of `node` to 0. It had `weight` before.
    pub(super) async fn withdraw(
        &self,
        node: &str,
        weight: Option<u32>,
        actor: &Actor,
        force: bool,
    ) -> Result<(), OperationError> {
        let context = &self.supervisor.context;
        let withdrawal = Withdrawal {
            coordinator: context.node.clone(),
            weight,
        };
        context.records.put(TABLE, node, &withdrawal).await?;
        self.operations
            .decide(node, Action::Weight(Some(0)), actor, force)
            .await
            .map(drop)
    }

    /// Undoes [`Self::withdraw`].
    pub(super) async fn reinstate(
        &self,
        node: &str,
        weight: Option<u32>,
        actor: &Actor,
        force: bool,
    ) -> Result<(), OperationError> {
        self.operations
            .decide(node, Action::Weight(weight), actor, force)
            .await?;
        self.supervisor.context.records.delete(TABLE, node).await?;
        Ok(())
    }

    /// Runs for as long as the agent does.
    pub async fn finish_restarts(self: Arc<Self>) {
        let records = &self.supervisor.context.records;
        let mut changes = records.changes(TABLE);
        let node = &self.supervisor.context.node;
        loop {
            if let Ok(None) = records.get::<Withdrawal>(TABLE, node) {
                changes.changed().await;
            }
            sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.finish_restart(records, node).await {
                warn!(%error, "cannot return this node to the rotation after an interrupted restart");
            }
        }
    }

    async fn finish_restart(&self, records: &Records, node: &str) -> Result<(), OperationError> {
        let Some(Withdrawal {
            coordinator,
            weight,
        }) = records.get(TABLE, node)?
        else {
            return Ok(());
        };
        let members = self.cluster.members();
        if let Some(member) = members
            .iter()
            .find(|member| member.id.as_str() == coordinator)
        {
            match self
                .rpc
                .call(member, IS_RESTARTING, &(), CALL_TIMEOUT)
                .await
            {
                Ok(true) => return Ok(()),
                // A coordinator that gossips is only slow, and ends the restart itself.
                Err(_) if member.is_present() => return Ok(()),
                Ok(false) | Err(_) => {}
            }
        }
        // An operator may have chosen another weight since.
        let members = self.cluster.members();
        if members
            .iter()
            .any(|member| member.is_self && member.directive.weight == Some(0))
        {
            warn!(
                coordinator,
                "a restart was interrupted; returning this node to the rotation"
            );
            let actor = Actor::new(Some("agent"), None, Some("the restart was interrupted"))
                .expect("the texts are short");
            return self.reinstate(node, weight, &actor, true).await;
        }
        Ok(records.delete(TABLE, node).await.map(drop)?)
    }
}
