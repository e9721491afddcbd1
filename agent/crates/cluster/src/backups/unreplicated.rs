//! The state of the app that no setting covers, so that no backup has it.
//!
//! Only the node that runs the app sees that state, and another node may take the backup. So each node publishes its list
//! as a record.

use std::collections::BTreeSet;

use basic_database_types::Omission;
use basic_membership::Cluster;

use crate::records::{RecordError, Records, Table};

/// By node.
const TABLE: Table = Table::new("agent.state.unreplicated");

/// Stores this node's list unless it is unchanged, and deletes the lists of nodes that have left the cluster.
pub async fn publish(
    records: &Records,
    cluster: &Cluster,
    own: &[String],
) -> Result<(), RecordError> {
    let node = cluster.identity().id.as_str();
    let members = cluster.members();
    let mut is_stored = own.is_empty();
    for (name, stored) in records.all::<Vec<String>>(TABLE)? {
        let is_member = members.iter().any(|member| member.id.as_str() == name);
        if name == node && !own.is_empty() {
            is_stored = stored == own;
        } else if name == node || !is_member {
            records.delete(TABLE, &name).await?;
        }
    }
    if !is_stored {
        records.put(TABLE, node, &own).await?;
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
