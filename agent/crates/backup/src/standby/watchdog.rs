//! Tells a storage that hangs from a long download. Each request would otherwise wait for its own timeout, which
//! allows for a large object, and a promotion would take minutes.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::storage::{Error, Storage};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `work`, and gives it up once the storage has failed to respond to a small request.
pub(super) async fn watched<T>(
    storage: &Storage,
    work: impl Future<Output = T>,
) -> Result<T, Error> {
    let storage = storage.clone();
    // The probes have a task of their own, because a replay blocks this thread.
    let mut probes = JoinSet::new();
    probes.spawn(async move {
        sleep(PROBE_INTERVAL).await;
        while timeout(PROBE_TIMEOUT, storage.owner()).await.is_ok() {
            sleep(PROBE_INTERVAL).await;
        }
    });
    tokio::select! {
        biased;
        outcome = work => Ok(outcome),
        _ = probes.join_next() => Err(Error::Storage(format!("no response within {PROBE_TIMEOUT:?}"))),
    }
}
