//! Dispatches tasks to the workers while the agent runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_membership::{AnnouncedState, NodeId};
use basic_sync::model::{Collection, Key};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::attempt;
use super::record::Record;
use super::shared::Shared;
use super::table::TaskTable;
use super::takeover;
use basic_agent_cluster::records::{RecordError, Records, System};

/// Loads this node's tasks from the store into the table. Returns the number of unfinished ones.
pub(super) fn find(
    table: &mut TaskTable,
    records: &Records,
    own: &NodeId,
) -> Result<usize, RecordError> {
    let is_own = |record: &Record| record.told.node == own.as_str();
    let mut found: Vec<(String, Record)> = records.some(System::Tasks, is_own)?;
    // Finished tasks in order of completion, the others in order of acceptance.
    found.sort_by_cached_key(|(_, record)| (record.told.finished_at.clone(), record.number));
    let mut unfinished = 0;
    for (id, mut record) in found {
        let task = &record.told;
        let written = match task.written_at.is_some() && !task.status.is_final() {
            true => records.find::<Record>(System::Tasks, &id)?,
            false => None,
        };
        let written =
            written.and_then(|(record, revision)| attempt::written_as(&record, &revision));
        let collection = Collection::new(&task.collection)?;
        let document = Key::new(collection, &task.key)?;
        unfinished += usize::from(!task.status.is_final());
        if let Some(written) = written {
            record.told.version = Some(written.to_string());
        }
        let write = written.map(|written| written.version.dot);
        table.resume(id.as_str().into(), record, document, write);
    }
    Ok(unfinished)
}

/// Runs tasks until the agent stops. Waits first for this node to catch up with its peers, because
/// a restored store may show long-finished tasks as waiting.
pub(super) async fn run(shared: Arc<Shared>) {
    wait_until_caught_up(&shared).await;
    let evicted = shared.table().forget();
    attempt::delete_records(&shared, evicted).await;
    tokio::join!(work(&shared), takeover::keep_taking_over(&shared));
}

async fn work(shared: &Arc<Shared>) {
    let workers = usize::from(shared.config.workers);
    let mut running = JoinSet::new();
    loop {
        while running.len() < workers {
            let next = shared.table().take(shared.began.elapsed());
            let Some((id, job)) = next else { break };
            running.spawn(attempt::run(shared.clone(), id, job));
        }
        let due = shared.table().next_due();
        tokio::select! {
            () = shared.wake.notified() => {}
            () = until(shared.began, due), if due.is_some() && running.len() < workers => {}
            Some(ended) = running.join_next() => {
                // A panic is a bug. Propagate it, so that the agent reports this component and
                // stops.
                if let Err(error) = ended && error.is_panic() {
                    warn!("a task failed");
                    std::panic::resume_unwind(error.into_panic());
                }
            }
        }
    }
}

async fn wait_until_caught_up(shared: &Shared) {
    let mut members = shared.cluster.watch();
    let announced = members.wait_for(|members| {
        let own = members.find(&shared.own);
        own.is_some_and(|own| {
            !matches!(
                own.metadata.announced,
                AnnouncedState::Joining | AnnouncedState::CatchingUp
            )
        })
    });
    if announced.await.is_err() {
        // Gossip has stopped, so the agent is about to stop too.
        std::future::pending::<()>().await;
    }
}

async fn until(began: Instant, due: Option<Duration>) {
    let wait = due.unwrap_or_default().saturating_sub(began.elapsed());
    sleep(wait).await;
}
