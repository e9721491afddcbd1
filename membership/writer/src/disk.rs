//! Notices a disk that no longer completes syncs. A server on it still answers queries, but cannot commit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
/// A busy disk can take seconds for one sync, and a change of writer would not help it.
pub(crate) const STALL_MIN: Duration = Duration::from_secs(6);
/// After this long, the disk may be about to stall.
pub(crate) const SLOW_MIN: Duration = Duration::from_secs(2);

/// When the oldest sync began that has not succeeded.
type Pending = Mutex<Option<Instant>>;

/// The running probes of this process, by device.
static PROBES: Mutex<BTreeMap<u64, Weak<Pending>>> = Mutex::new(BTreeMap::new());

/// Rewrites and syncs one byte of an unnamed file. The probes of one disk share a thread, which ends with the last.
#[derive(Debug)]
pub(crate) struct DiskProbe {
    directory: PathBuf,
    pending: Arc<Pending>,
}

impl DiskProbe {
    pub(crate) fn start(directory: &Path) -> io::Result<Self> {
        let file = tempfile::tempfile_in(directory)?;
        let device = file.metadata()?.dev();
        let mut probes = PROBES.lock().unwrap_or_else(PoisonError::into_inner);
        let pending = match probes.get(&device).and_then(Weak::upgrade) {
            Some(pending) => pending,
            None => {
                let pending = Arc::default();
                let shared = Arc::downgrade(&pending);
                let thread = std::thread::Builder::new().name("disk-probe".to_owned());
                thread.spawn(move || run(&file, &shared))?;
                probes.insert(device, Arc::downgrade(&pending));
                pending
            }
        };
        let directory = directory.to_owned();
        Ok(Self { directory, pending })
    }

    /// For how long the disk has completed no sync.
    pub(crate) fn delay(&self) -> Duration {
        let since = *self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// A message, if the disk is stalled.
    pub(crate) fn stall(&self) -> Option<String> {
        (self.delay() >= STALL_MIN).then(|| {
            let directory = self.directory.display();
            format!("the disk of {directory} has completed no sync for {STALL_MIN:?}")
        })
    }
}

fn run(file: &File, pending: &Weak<Pending>) {
    while let Some(pending) = pending.upgrade() {
        let lock = || pending.lock().unwrap_or_else(PoisonError::into_inner);
        lock().get_or_insert_with(Instant::now);
        match file.write_all_at(&[0], 0).and_then(|()| file.sync_data()) {
            // A full disk has its own report.
            Err(error) if !is_full(&error) => tracing::debug!(%error, "cannot sync the disk"),
            _ => *lock() = None,
        }
        std::thread::sleep(INTERVAL);
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_directories_of_one_disk_share_a_probe() {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [first, second] = directories
            .each_ref()
            .map(|it| DiskProbe::start(it.path()).unwrap());
        assert!(Arc::ptr_eq(&first.pending, &second.pending));
    }
}
