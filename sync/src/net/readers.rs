//! Limits concurrent blocking store reads on an async runtime.
//!
//! Most reads are served from memory in microseconds, which does not justify waking another thread.
//! A hung disk, however, would block one runtime worker after another, and finally the whole agent.
//! The limit always leaves one worker free.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

use crate::storage::{Finish, Reader, Storage, StoreError, Writer};

/// A store wrapper for reads on a runtime's worker threads.
pub(super) struct Readers {
    storage: Arc<dyn Storage>,
    reading: AtomicUsize,
}

/// A guard that counts one read in progress.
struct Reading<'r>(&'r AtomicUsize);

impl Readers {
    pub(super) fn new(storage: Arc<dyn Storage>) -> Self {
        Self {
            storage,
            reading: AtomicUsize::new(0),
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The worker count of the current runtime, if it is multi-threaded.
fn workers() -> Option<usize> {
    let runtime = Handle::try_current().ok()?;
    let stand_in = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    stand_in.then(|| runtime.metrics().num_workers())
}

impl Storage for Readers {
    fn read(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let before = self.reading.fetch_add(1, Ordering::Relaxed);
        let _reading = Reading(&self.reading);
        match workers() {
            // Hand this worker's other tasks to another thread.
            Some(workers) if before + 1 >= workers => block_in_place(|| self.storage.read(work)),
            _ => self.storage.read(work),
        }
    }

    fn write(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        self.storage.write(work)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::{Condvar, Mutex};

    use super::*;
    use crate::storage::MemoryStorage;

    /// A disk that blocks all reads until it is released.
    #[derive(Default)]
    struct Hanging {
        storage: MemoryStorage,
        is_released: Mutex<bool>,
        changed: Condvar,
    }

    impl Storage for Hanging {
        fn read(
            &self,
            work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
        ) -> Result<(), StoreError> {
            self.changed
                .wait_while(&mut self.is_released.lock(), |is_released| !*is_released);
            self.storage.read(work)
        }

        fn write(
            &self,
            work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
        ) -> Result<(), StoreError> {
            self.storage.write(work)
        }
    }

    #[test]
    fn a_read_that_waits_for_the_disk_leaves_a_worker_free() {
        for workers in 1..=3 {
            let disk = Arc::new(Hanging::default());
            let readers = Arc::new(Readers::new(disk.clone()));
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(workers)
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                let read = |readers: Arc<Readers>| async move { readers.read(&mut |_| Ok(())) };
                let reading: Vec<_> = (0..8)
                    .map(|_| tokio::spawn(read(readers.clone())))
                    .collect();
                while readers.reading.load(Ordering::Relaxed) < reading.len() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                tokio::spawn(async {}).await.unwrap();
                *disk.is_released.lock() = true;
                disk.changed.notify_all();
                for one in reading {
                    one.await.unwrap().unwrap();
                }
            });
            assert_eq!(readers.reading.load(Ordering::Relaxed), 0);
        }
    }
}
