//! Reads continue while a sync does not return.

use std::sync::mpsc;
use std::thread;

use super::*;

/// The rows that a reader gets during the first sync of `work`, unless it has to wait for that sync.
fn read_during_sync(work: fn(&JournaledStorage) -> Result<(), StoreError>) -> Option<Model> {
    let disk = Disk::default();
    let storage = open(&MemoryStorage::default(), &disk).unwrap();
    put(&storage, &[(1, Some(1))]).unwrap();
    let hang = Arc::new(Barrier::new(2));
    disk.with(|disk| disk.hang = Some(hang.clone()));
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(|| work(&storage).unwrap());
        hang.wait();
        scope.spawn(|| sender.send(rows(&storage)));
        let read = receiver.recv_timeout(std::time::Duration::from_secs(30));
        hang.wait();
        read.ok()
    })
}

#[test]
fn a_read_does_not_wait_for_a_commit() {
    let read = read_during_sync(|storage| put(storage, &[(1, Some(2))]));
    assert_eq!(read, Some(Model::from([(1, 1)])));
}

#[test]
fn a_read_does_not_wait_for_a_checkpoint() {
    let read = read_during_sync(JournaledStorage::checkpoint);
    assert_eq!(read, Some(Model::from([(1, 1)])));
}
