//! An operator's pause of automatic failover. It is a replicated record, and ends by itself.

use std::time::{Duration, SystemTime};

use basic_agent_types::millis;
use basic_os::pace;
use basic_writer::Voter;

use crate::records::{RecordError, Records, Table};

const TABLE: Table = Table::new("agent.state.failover");
/// Its value is the end of the pause, in milliseconds since 1970.
const KEY: &str = "paused-until";
/// A pause that nobody remembers must not last.
pub const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Pauses automatic failover on all nodes. Zero ends a pause.
///
/// # Errors
/// If the record cannot be written.
pub async fn set(records: &Records, time: Duration) -> Result<(), RecordError> {
    if time.is_zero() {
        return records.delete(TABLE, KEY).await.map(drop);
    }
    records
        .put(TABLE, KEY, &millis(SystemTime::now() + time))
        .await
}

/// Passes the pause on to this node's voter. Never returns.
pub async fn follow(records: Records, voter: Voter) {
    let mut changes = records.changes(TABLE);
    loop {
        let found = records.find::<u64>(TABLE, KEY);
        let is_paused = matches!(found, Ok(Some((end, _))) if end > millis(SystemTime::now()));
        voter.set_paused(is_paused);
        if is_paused || found.is_err() {
            // The end is a time of the wall clock, which may be set.
            let _ = pace::until_tick(Duration::from_secs(1), changes.changed()).await;
        } else {
            changes.changed().await;
        }
    }
}
