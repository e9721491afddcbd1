//! Remembers which members are witnesses, for when gossip has forgotten their labels.
//!
//! A witness stores its incarnation in a replicated record. A node that later takes over its id has
//! another incarnation, so it is never mistaken for a witness.

use std::time::Duration;

use basic_membership::{Cluster, Incarnation, MemberState, NodeId, RosterEntry};
use basic_os::pace;
use tracing::debug;

use crate::records::{Records, System};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the record of this node, a witness, up to date. Never returns.
pub async fn announce(cluster: Cluster, records: Records) {
    loop {
        let own = cluster
            .members()
            .iter()
            .find(|member| member.is_self)
            .cloned();
        if let Some(own) = own
            && own.state == MemberState::Active
            && stored(&records, &own.id) != Some(own.incarnation)
            && let Err(error) = records
                .put(System::Database, &key(&own.id), &own.incarnation)
                .await
        {
            // A failing store has findings of its own.
            debug!(%error, "cannot store the witness record");
        }
        pace::tick(REFRESH_INTERVAL).await;
    }
}

pub(super) fn contains(records: &Records, entry: &RosterEntry) -> bool {
    stored(records, &entry.id) == Some(entry.incarnation)
}

fn stored(records: &Records, node: &NodeId) -> Option<Incarnation> {
    records.get(System::Database, &key(node)).ok().flatten()
}

fn key(node: &NodeId) -> String {
    format!("witness-{node}")
}
