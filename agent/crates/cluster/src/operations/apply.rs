//! Applies operator decisions to membership and detects this node's own removal.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, UNIX_EPOCH};

use basic_agent_types::audit::Order;
use basic_membership::{Cluster, Identity, MemberState, NodeId};
use basic_sync::model::PeerId;
use basic_sync::net::Handle;
use futures_util::FutureExt;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::decision::{self, Kind, Misread, RemovalOrder};
use super::subject;
use crate::records::{RecordError, Records, System};

/// Maximum number of unparsable documents remembered as already logged.
const MENTIONED_MAX: usize = 1024;
/// How long to wait before checking again whether a removed node has an unfenced replica.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// This node was removed from its cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} was removed from the cluster at {} by {}{}, through the agent on {}. To bring it back, ask for a token \
     on one of the other nodes (`basic-agent token`) and join here again: `basic-agent join -`",
    .order.at, .order.by, why(.order), .order.on
)]
pub struct Removed {
    /// The node's id.
    pub node: String,
    /// Who removed it.
    pub order: Box<Order>,
}

fn why(order: &Order) -> String {
    let why = order.why.as_ref();
    why.map_or_else(String::new, |why| format!(" (\"{why}\")"))
}

/// Applies the decisions that are stored now. Called before anything is routed, so that a node that starts does not
/// send requests where an operator has forbidden it.
///
/// # Errors
/// [`RecordError`].
pub fn apply(cluster: &Cluster, records: &Records) -> Result<Vec<Misread>, RecordError> {
    let (directives, misread) = decision::directives(&subject::documents(records)?);
    cluster.set_directives(directives);
    Ok(misread)
}

/// Applies the decisions at each change, for as long as the agent runs.
pub async fn keep_applying(cluster: Cluster, records: Records) {
    let mut changes = records.changes(System::Members);
    let mut mentioned = HashSet::new();
    loop {
        match apply(&cluster, &records) {
            Ok(misread) => mention(misread, &mut mentioned),
            // The previous decisions stay in force. The next change triggers another attempt.
            Err(error) => error!(%error, "cannot read operator decisions"),
        }
        changes.changed().await;
    }
}

/// Fences the replicas of removed nodes until the agent stops, so that no node waits for their data
/// or keeps tombstones for them.
///
/// A node that is running when it is removed learns that it was fenced before it stops, and
/// continues under a new replica id until then. The check is therefore repeated, but only after a
/// delay: otherwise fencing and renewal would loop for as long as that node runs.
pub async fn keep_giving_up(cluster: Cluster, records: Records, replica: Handle) {
    let mut decisions = records.changes(System::Members);
    loop {
        match removed_nodes(&cluster, &records, &replica) {
            Ok(removed) => {
                for node in unfenced(&replica, &removed) {
                    info!(%node, "fencing the replica of a removed node");
                    replica.give_up(node).await;
                }
            }
            Err(error) => error!(%error, "cannot read operator decisions"),
        }
        tokio::select! {
            () = decisions.changed() => {}
            () = cluster.until_any_removed().then(|()| sleep(RECHECK_INTERVAL)) => {}
        }
    }
}

/// The names of the other nodes that are removed and have not joined again since, even if gossip does not know them.
///
/// # Errors
/// If the decisions cannot be read.
pub fn removed_names(cluster: &Cluster, records: &Records) -> Result<Vec<String>, RecordError> {
    let removed = removed_nodes(cluster, records, records.replica())?;
    Ok(removed
        .iter()
        .map(|node| node.as_str().to_owned())
        .collect())
}

/// The other nodes that are removed and have not joined again since.
pub(super) fn removed_nodes(
    cluster: &Cluster,
    records: &Records,
    replica: &Handle,
) -> Result<BTreeSet<PeerId>, RecordError> {
    let (directives, _) = decision::directives(&subject::documents(records)?);
    let members = cluster.members();
    let roster = cluster.roster();
    let joined = |id: &NodeId| {
        let member = members.find(id).map(|member| member.metadata.joined);
        let entry = roster.iter().find(|entry| entry.id == *id);
        member.max(entry.map(|entry| entry.joined))
    };
    // Gossip forgets offline nodes, and a newer node never knew them. So a replica created after
    // the removal also shows that its node has rejoined.
    let status = replica.status().borrow().clone();
    let has_begun_anew = |id: &NodeId| {
        let removal = records.get::<RemovalOrder>(System::Members, &Kind::Removed.key(id));
        let removal = removal.ok().flatten();
        let at = removal.and_then(|removal| humantime::parse_rfc3339(&removal.order.at).ok());
        let copies = status.roster.iter().filter(|line| !line.fenced);
        let mut copies = copies.filter(|line| line.name.as_str() == id.as_str());
        let begun =
            |at| copies.any(|line| UNIX_EPOCH + Duration::from_millis(line.born.millis()) > at);
        at.is_some_and(begun)
    };
    let removed = directives.iter().filter(|(id, directive)| {
        let is_removed = joined(id).map(|joined| directive.removes(joined));
        let by_copy = || directive.removed.is_some() && !has_begun_anew(id);
        **id != cluster.identity().id && is_removed.unwrap_or_else(by_copy)
    });
    Ok(removed.map(|(id, _)| PeerId::new(id.as_str())).collect())
}

/// The removed nodes that still have an unfenced replica.
fn unfenced(replica: &Handle, removed: &BTreeSet<PeerId>) -> BTreeSet<PeerId> {
    let copies = subject::copies(replica).into_iter();
    copies.filter(|name| removed.contains(name)).collect()
}

/// The stored removal that applies to this node, if any.
///
/// # Errors
/// [`RecordError`].
pub fn own_removal(records: &Records, identity: &Identity) -> Result<Option<Removed>, RecordError> {
    let key = Kind::Removed.key(&identity.id);
    let removal = match records.get::<RemovalOrder>(System::Members, &key) {
        // As everywhere, a record that cannot be parsed has no effect.
        Err(RecordError::Unintelligible { .. }) => None,
        found => found?,
    };
    let removal = removal.filter(|removal| identity.joined <= removal.joined);
    Ok(removal.map(|removal| Removed {
        node: identity.id.to_string(),
        order: Box::new(removal.order),
    }))
}

/// Waits until this node is removed while it runs; returns who did it.
pub async fn removed_meanwhile(cluster: Cluster, records: Records) -> Removed {
    let identity = cluster.identity().clone();
    let mut changes = cluster.watch();
    loop {
        let members = changes.borrow_and_update().clone();
        let own = members.find(&identity.id);
        if own.is_some_and(|own| own.is_self && own.state == MemberState::Removed) {
            match own_removal(&records, &identity) {
                Ok(Some(removed)) => return removed,
                Ok(None) => {}
                Err(error) => warn!(%error, "the record that removes this node cannot be read"),
            }
        }
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn mention(misread: Vec<Misread>, mentioned: &mut HashSet<(String, String)>) {
    for Misread { key, reason } in misread {
        if mentioned.len() >= MENTIONED_MAX {
            mentioned.clear();
        }
        if mentioned.insert((key.clone(), reason.clone())) {
            warn!(
                key,
                reason, "ignoring a decision that cannot be parsed; did a newer agent write it?"
            );
        }
    }
}
