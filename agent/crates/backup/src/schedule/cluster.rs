//! Collects the scheduled backups of all nodes, because each keeps its own.

use std::future::ready;

use basic_agent_cluster::rpc::Rpc;
use basic_agent_types::autopilot::{BackupReport, ClusterBackupList, NodeBackups};
use basic_agent_types::series::UnreachableNode;

use crate::CALL_TIMEOUT;
use crate::schedule::Backups;
use crate::service::CurrentBackups;

const METHOD: &str = "backups.report";

/// The scheduled backups of all nodes.
#[derive(Clone, Debug)]
pub struct ClusterBackups {
    rpc: Rpc,
}

impl ClusterBackups {
    /// Serves this node's report, or the fact that it has no schedule.
    pub fn new(own: CurrentBackups, rpc: Rpc) -> Self {
        rpc.handle(METHOD, move |()| {
            ready(Ok(own.get().as_deref().map(Backups::report)))
        });
        Self { rpc }
    }

    /// Asks every node.
    pub async fn list(&self) -> ClusterBackupList {
        let results = self
            .rpc
            .call_all::<Option<BackupReport>>(METHOD, &(), CALL_TIMEOUT)
            .await;
        let mut list = ClusterBackupList::default();
        for (node, result) in results {
            let node = node.to_string();
            match result {
                Ok(Some(report)) => list.nodes.push(NodeBackups::new(node, report)),
                Ok(None) => {}
                Err(error) => list.unreachable.push(UnreachableNode {
                    node,
                    error: error.to_string(),
                }),
            }
        }
        list
    }
}
