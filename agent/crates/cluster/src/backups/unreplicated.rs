//! The state of the app that no setting covers, so that no backup has it and a failover can lose it.
//!
//! Only the node that runs the app sees that state, and another node may take the backup or report on the data's safety. So each
//! node publishes its lists as records, which also outlive a lost host.

use std::collections::BTreeSet;

use basic_database_types::Omission;
use basic_membership::Cluster;

use crate::records::{RecordError, Records, Table};

/// Both are by node.
const TABLE: Table = Table::new("agent.state.unreplicated");
const AT_RISK: Table = Table::new("agent.state.at-risk");

/// What one node has found.
#[derive(Debug)]
pub struct Lists {
    /// What the backups omit, in words.
    pub omissions: Vec<String>,
    /// The paths and addresses of the data that a failover can lose.
    pub at_risk: Vec<String>,
}

/// Stores this node's lists unless they are unchanged, and deletes the lists of nodes that have left the cluster.
pub async fn publish(records: &Records, cluster: &Cluster, own: &Lists) -> Result<(), RecordError> {
    store(records, TABLE, cluster, &own.omissions).await?;
    store(records, AT_RISK, cluster, &own.at_risk).await
}

/// The data that a failover can lose, each as `PLACE on NODE`.
///
/// # Errors
/// The records cannot be read.
pub fn at_risk(records: &Records) -> Result<Vec<String>, RecordError> {
    let mut all = Vec::new();
    for (node, places) in records.all::<Vec<String>>(AT_RISK)? {
        all.extend(places.iter().map(|place| format!("{place} on {node}")));
    }
    Ok(all)
}

async fn store(
    records: &Records,
    table: Table,
    cluster: &Cluster,
    own: &[String],
) -> Result<(), RecordError> {
    let node = cluster.identity().id.as_str();
    let members = cluster.members();
    let mut is_stored = own.is_empty();
    for (name, stored) in records.all::<Vec<String>>(table)? {
        let is_member = members.iter().any(|member| member.id.as_str() == name);
        if name == node && !own.is_empty() {
            is_stored = stored == own;
        } else if name == node || !is_member {
            records.delete(table, &name).await?;
        }
    }
    if !is_stored {
        records.put(table, node, &own).await?;
    }
    Ok(())
}

/// What all nodes have published.
pub fn omissions(records: &Records) -> Vec<Omission> {
    match records.all::<Vec<String>>(TABLE) {
        Ok(lists) => {
            let all = BTreeSet::from_iter(lists.into_iter().flat_map(|(_, list)| list));
            all.into_iter().map(Omission::inherent).collect()
        }
        Err(error) => vec![Omission::failed(
            "the list of the app's state that is not replicated",
            error,
        )],
    }
}
