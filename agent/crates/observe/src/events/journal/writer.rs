//! The background task that writes the journal to disk.
//!
//! It reads unwritten records directly from memory, without a queue. If the disk stays slow or full, the oldest
//! records are evicted unwritten and counted, and the files continue after the gap.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::store::Store;
use super::{EventId, Shared};

/// Delay between a write and its fsync, unless a flush is requested earlier.
const SYNC_DELAY: Duration = Duration::from_secs(1);
/// Backoff before retrying after a disk error.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);

/// Writes records until the future is dropped. Does nothing without files.
pub(super) async fn run(shared: Arc<Shared>, store: Option<Store>, last: EventId) {
    let Some(store) = store else {
        return std::future::pending().await;
    };
    let mut newest = shared.newest.subscribe();
    let mut wanted = shared.wanted.subscribe();
    let mut writer = Writer {
        shared,
        store: Some(store),
        written: last,
        sync_at: None,
        retry_at: None,
    };
    // Also write the records that were appended before this task started.
    newest.mark_changed();
    loop {
        let due = writer.retry_at.or(writer.sync_at);
        tokio::select! {
            changed = newest.changed(), if writer.retry_at.is_none() => {
                if changed.is_err() {
                    return std::future::pending().await;
                }
                writer.write(false).await;
            }
            Ok(()) = wanted.changed() => writer.write(true).await,
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                writer.write(true).await;
            }
        }
    }
}

struct Writer {
    shared: Arc<Shared>,
    /// `None` while a blocking task is writing to them.
    store: Option<Store>,
    written: EventId,
    /// When the next fsync is due.
    sync_at: Option<Instant>,
    /// When to retry after a disk error.
    retry_at: Option<Instant>,
}

impl Writer {
    async fn write(&mut self, durably: bool) {
        let Some(mut store) = self.store.take() else {
            return;
        };
        let (after, records) = self.shared.unwritten(self.written);
        let lost = after > self.written && after > store.last();
        let sync = durably || self.sync_at.is_some_and(|at| at <= Instant::now());
        let writing = spawn_blocking(move || {
            let result = store.append(after, &records).and_then(|()| match sync {
                true => store.sync(),
                false => Ok(()),
            });
            (store, result)
        });
        let Ok((store, result)) = writing.await else {
            // The blocking task panicked, and the open files were lost with it.
            self.fail(&io::Error::other("writing them failed"), None);
            return;
        };
        let last = store.last();
        if lost && last > after {
            self.count_lost(after);
        }
        self.written = self.written.max(last);
        let low_watermark = store.low_watermark();
        self.store = Some(store);
        match result {
            Ok(()) => {
                self.succeed(low_watermark);
                if sync {
                    self.sync_at = None;
                    self.shared.durable.send_replace(self.written);
                } else {
                    self.sync_at
                        .get_or_insert_with(|| Instant::now() + SYNC_DELAY);
                }
            }
            Err(error) => self.fail(&error, Some(low_watermark)),
        }
    }

    /// Counts the records after the last written one, up to `after`, which were evicted from memory
    /// unwritten.
    fn count_lost(&self, after: EventId) {
        // Ids within one run are consecutive, so the difference is the count, unless a run started
        // in between.
        let missing = after.0.saturating_sub(self.written.0);
        let mut disk = self.shared.disk.lock();
        disk.unwritten = disk.unwritten.saturating_add(missing);
        drop(disk);
        warn!(
            missing,
            "events were evicted from memory before they were written; they are missing from the journal"
        );
    }

    fn succeed(&mut self, low_watermark: EventId) {
        self.retry_at = None;
        let mut disk = self.shared.disk.lock();
        disk.low_watermark = Some(low_watermark);
        let recovered = disk.failure.take().is_some();
        drop(disk);
        if recovered {
            info!("events are kept on disk again");
        }
    }

    fn fail(&mut self, error: &io::Error, low_watermark: Option<EventId>) {
        self.retry_at = Some(Instant::now() + RETRY_BACKOFF);
        let mut disk = self.shared.disk.lock();
        disk.low_watermark = low_watermark.or(disk.low_watermark);
        let first = disk.failure.replace(error.to_string()).is_none();
        drop(disk);
        if first {
            warn!(%error, "events are kept in memory only, because their files cannot be written; free space on the disk of the data directory");
        }
    }
}
