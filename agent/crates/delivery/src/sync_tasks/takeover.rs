//! Takes over the tasks of removed nodes.
//!
//! Task records and data replicate everywhere, but each node runs only its own tasks. Once a removed node has
//! stopped, its unfinished tasks pass to the first serving node by id. That node claims each record with a
//! conditional write, and queues the tasks with their original ids, priorities and order.
//!
//! A node that lost its disk recovers its own tasks the same way, once they have replicated back.
//!
//! While membership views differ, two nodes may claim one task. The later record wins, and the other node drops the
//! task when it reaches it; at worst both write the same data. If the first node cannot write, the tasks wait until
//! it can.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use basic_agent_types::tasks::Status;
use basic_membership::{Cluster, Member, MemberState, NodeId};
use basic_os::pace;
use basic_sync::model::document::Revision;
use basic_sync::model::{Collection, Key};
use basic_sync::net::WriteError;
use basic_sync::protocol::{Condition, WriteRefused};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::attempt;
use super::progress::Known;
use super::record::{Record, moment};
use super::shared::Shared;
use basic_agent_cluster::records::{Batch, RecordError, System};

/// How often to check for removed nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often to search again for their tasks: a returning node may bring one that no other node
/// had.
const SEARCH_INTERVAL: Duration = Duration::from_secs(300);

/// Takes over the tasks assigned to this node until the agent stops.
pub(super) async fn keep_taking_over(shared: &Shared) {
    let own = BTreeSet::from([shared.own.clone()]);
    while take_over(shared, &own).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let mut searched: Option<(BTreeSet<NodeId>, Instant)> = None;
    let mut was_refused = false;
    loop {
        let nodes = inherited_nodes(&shared.cluster);
        let is_due = searched
            .as_ref()
            .is_none_or(|(before, at)| *before != nodes || at.elapsed() >= SEARCH_INTERVAL);
        if is_due {
            let taken = take_over(shared, &nodes).await;
            if let Err(error) = &taken
                && !was_refused
            {
                warn!(%error, "the tasks of removed nodes cannot be taken over yet");
            }
            was_refused = taken.is_err();
            searched = taken.is_ok().then(|| (nodes, Instant::now()));
        }
        if !was_refused {
            shared.cluster.until_any_removed().await;
        }
        pace::tick(POLL_INTERVAL).await;
    }
}

/// The removed nodes whose tasks this node takes over.
fn inherited_nodes(cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = cluster.members();
    let takes_traffic =
        |member: &&Member| matches!(member.state, MemberState::Active | MemberState::Suspect);
    let first = members.iter().find(takes_traffic);
    if first.is_none_or(|first| !first.is_self) {
        return BTreeSet::new();
    }
    let directives = cluster.directives();
    let removed = directives
        .iter()
        .filter(|(id, directive)| directive.removed.is_some() && Known::of(id, cluster).is_gone());
    removed.map(|(id, _)| id.clone()).collect()
}

/// Takes over the unfinished tasks of these nodes.
async fn take_over(shared: &Shared, nodes: &BTreeSet<NodeId>) -> Result<(), RecordError> {
    if nodes.is_empty() {
        return Ok(());
    }
    // The store is incomplete while it bootstraps.
    let mut status = shared.replica.status();
    // A stopped replica takes nothing over.
    let _ = status.wait_for(|status| !status.filling).await;
    // Tasks that this node accepted since it started are already queued, or about to be.
    let began = moment(SystemTime::now() - shared.began.elapsed());
    let is_orphan = |record: &Record| {
        let task = &record.told;
        let is_new = task.node == shared.own.as_str() && task.accepted_at >= began;
        let is_theirs = nodes.iter().any(|node| node.as_str() == task.node);
        is_theirs && !is_new && !task.status.is_final()
    };
    let mut orphans: Vec<(String, Record)> = shared.records.some(System::Tasks, is_orphan)?;
    orphans.sort_by_key(|(_, record)| record.number);
    let mut taken = 0;
    for (id, _) in orphans {
        // It may have changed meanwhile.
        let found = shared.records.find::<Record>(System::Tasks, &id)?;
        if let Some((record, revision)) = found.filter(|(record, _)| is_orphan(record)) {
            taken += usize::from(adopt(shared, &id, record, revision).await?);
        }
    }
    if taken > 0 {
        info!(tasks = taken, from = ?nodes, "recovering tasks from the store");
    }
    Ok(())
}

/// Claims a task for this node. Returns whether it did.
async fn adopt(
    shared: &Shared,
    id: &str,
    mut record: Record,
    revision: Revision,
) -> Result<bool, RecordError> {
    if shared.table().record(id).is_some() {
        return Ok(false);
    }
    let document = Key::new(Collection::new(&record.told.collection)?, &record.told.key)?;
    // A document that was lost with its node is written again, if the staged data still exists.
    shared.replica.refresh_status().await;
    let status = shared.replica.status().borrow().clone();
    let written = attempt::written_as(&record, &revision);
    let written = written.filter(|written| status.vector.contains(written.version.dot));
    record.number = shared.table().next_number();
    let task = &mut record.told;
    task.status = Status::Queued;
    task.version = written.map(|written| written.to_string());
    if written.is_none() {
        task.written_at = None;
    }
    let from = std::mem::replace(&mut task.node, shared.own.to_string());
    if from != shared.own.as_str() {
        if task.target_nodes.is_empty() {
            // The task targets all members, which no longer include the removed node.
            task.targets.remove(&from);
        }
        task.taken_over_from = Some(from);
    }
    let batch = Batch::default().put_if(System::Tasks, id, &record, Condition::Is(revision))?;
    match shared.records.write(batch).await {
        Err(RecordError::Write(WriteError::Refused(WriteRefused::ConditionFailed { .. }))) => {
            return Ok(false);
        }
        Err(error) if !attempt::is_outcome_unknown(&error) => return Err(error),
        // If the outcome is unknown, a worker looks up the record before it acts.
        _ => {}
    }
    let write = written.map(|written| written.version.dot);
    shared.table().resume(id.into(), record, document, write);
    shared.wake.notify_one();
    Ok(true)
}

#[cfg(test)]
mod tests;
