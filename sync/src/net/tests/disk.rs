//! A replica on a full or hung disk.

use std::sync::atomic::AtomicUsize;

use parking_lot::Condvar;
use tokio::task::JoinSet;

use super::*;
use crate::storage::{Finish, Reader, Storage, StoreError, Writer};

/// The disk timeout in these tests.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);

/// An in-memory store with injectable disk faults.
#[derive(Default)]
struct FaultyDisk {
    store: MemoryStorage,
    fault: Mutex<Fault>,
    changed: Condvar,
    commits: AtomicUsize,
}

#[derive(Clone, Copy, PartialEq, Default)]
enum Fault {
    #[default]
    None,
    /// Nothing can be written.
    Full,
    /// Writes block until the fault is cleared.
    Stuck,
    /// A write fails in its last step but is applied.
    Kept,
}

impl FaultyDisk {
    fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
        self.changed.notify_all();
    }
}

impl Storage for FaultyDisk {
    fn read(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.store.read(work)
    }

    fn write(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        let stuck = |fault: &mut Fault| *fault == Fault::Stuck;
        let fault = {
            let mut fault = self.fault.lock();
            self.changed.wait_while(&mut fault, stuck);
            *fault
        };
        if fault == Fault::Kept {
            let failed = StoreError::Io(io::ErrorKind::Other.into());
            return self.store.write(work).and(Err(failed));
        }
        self.store.write(&mut |writer| match work(writer)? {
            Finish::Commit if fault == Fault::Full => {
                Err(StoreError::Full(io::ErrorKind::StorageFull.into()))
            }
            Finish::Commit => {
                self.commits.fetch_add(1, Ordering::SeqCst);
                Ok(Finish::Commit)
            }
            finish => Ok(finish),
        })
    }
}

/// A single replica on a faulty disk.
fn alone(disk_timeout: Duration) -> (Arc<FaultyDisk>, Node) {
    let disk = Arc::new(FaultyDisk::default());
    let mut options = Options::new("c", "n1");
    options.disk_patience = disk_timeout;
    let open = Arc::new(AtomicBool::new(false));
    let connector = NodeConnector {
        network: Network::default(),
        own: PeerId::new("n1"),
        open: open.clone(),
    };
    let handle = start(disk.clone(), options, Arc::new(connector)).unwrap();
    (disk, Node { handle, open })
}

#[tokio::test]
async fn a_stuck_disk_times_out_and_recovers() {
    let (disk, node) = alone(DISK_TIMEOUT);
    write(&node, put("before", "1")).await.unwrap();
    disk.set(Fault::Stuck);

    let in_progress = write(&node, put("under-way", "2")).await;
    let Err(WriteError::Unanswered(waited)) = in_progress else {
        panic!("{in_progress:?}");
    };
    assert!(waited >= DISK_TIMEOUT, "{waited:?}");
    let later = write(&node, put("later", "3")).await;
    assert!(matches!(later, Err(WriteError::DiskStuck(_))), "{later:?}");
    assert!(node.handle.disk().stuck >= Some(DISK_TIMEOUT));
    let before = node.handle.entry(&key("before")).unwrap();
    assert!(before.is_some(), "reads go on");

    disk.set(Fault::None);
    let again = async {
        while let Err(error) = write(&node, put("after", "4")).await {
            assert!(matches!(error, WriteError::DiskStuck(_)), "{error}");
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, again).await.expect("writes are accepted");
    assert_eq!(node.handle.disk(), DiskStatus::default());
    let held = |name: &str| node.handle.entry(&key(name)).unwrap().is_some();
    assert!(held("under-way"), "it may be done, and here it was");
    assert!(!held("later"), "nothing was changed");
}

#[tokio::test]
async fn a_full_disk_is_reported_until_a_write_succeeds() {
    let (disk, node) = alone(DISK_TIMEOUT);
    disk.set(Fault::Full);
    for _ in 0..2 {
        let refused = write(&node, put("k", "1")).await;
        assert!(
            matches!(refused, Err(WriteError::Refused(WriteRefused::DiskFull))),
            "{refused:?}"
        );
        assert!(node.handle.disk().failure.is_some_and(|found| found.full));
    }
    disk.set(Fault::None);
    let nothing = vec![Operation::new(key("nobody"), Action::Delete)];
    let refused = write(&node, nothing).await;
    assert!(
        matches!(refused, Err(WriteError::Refused(WriteRefused::NotFound(_)))),
        "{refused:?}"
    );
    let still = node.handle.disk().failure;
    assert!(
        still.is_some(),
        "a write that writes nothing proves nothing"
    );
    write(&node, put("k", "1")).await.unwrap();
    assert_eq!(node.handle.disk(), DiskStatus::default());
}

#[tokio::test]
async fn writes_that_come_while_the_disk_is_busy_share_one_commit() {
    const WRITERS: usize = 64;
    let (disk, node) = alone(TIMEOUT);
    write(&node, put("before", "1")).await.unwrap();
    let before = disk.commits.load(Ordering::SeqCst);
    disk.set(Fault::Stuck);
    let node = Arc::new(node);
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let node = node.clone();
        writers.spawn(async move { write(&node, put(&format!("k{number}"), "1")).await });
    }
    for _ in 0..WRITERS {
        tokio::task::yield_now().await;
    }
    disk.set(Fault::None);
    for written in writers.join_all().await {
        written.unwrap();
    }
    let commits = disk.commits.load(Ordering::SeqCst) - before;
    // The first write may have been committed alone.
    assert!(commits <= 3, "{commits} commits for {WRITERS} writes");
}

#[tokio::test]
async fn watchers_see_a_write_that_failed_but_was_applied() {
    let (disk, node) = alone(TIMEOUT);
    let mut watch = node.handle.watch(None, "", None).unwrap();
    let writes = async {
        // After this write, the watcher has caught up and waits for notifications.
        write(&node, put("before", "1")).await.unwrap();
        disk.set(Fault::Kept);
        write(&node, put("kept", "1")).await.unwrap_err();
        disk.set(Fault::None);
        write(&node, put("after", "1")).await.unwrap();
    };
    let watches = async {
        for name in ["before", "kept", "after"] {
            let seen = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
            assert_eq!(seen.item.change.key.name(), name);
        }
    };
    tokio::join!(watches, writes);
}
