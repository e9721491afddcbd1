//! Transactions that go straight into the base, and when they must not.

use super::*;

/// The rows that survive a power loss.
fn left(storage: JournaledStorage, base: &MemoryStorage, disk: &Disk) -> Model {
    crash(storage, disk);
    rows(&open(base, &disk.lose_power(|| false)).unwrap())
}

/// A store in bootstrap mode whose base fails at the next transaction.
fn about_to_fail(keeps: bool) -> (JournaledStorage, MemoryStorage, Disk) {
    let base = FailingBase {
        keeps,
        ..FailingBase::default()
    };
    let disk = Disk::default();
    let storage = open_over(Box::new(base.clone()), &disk).unwrap();
    storage.set_filling(true);
    *base.fault.lock() = Some(0);
    (storage, base.base, disk)
}

#[test]
fn snapshot_data_is_written_once_and_after_all_earlier_writes() {
    let (base, disk) = (MemoryStorage::default(), Disk::default());
    let storage = open(&base, &disk).unwrap();
    put(&storage, &[(1, Some(1)), (2, Some(1)), (3, Some(1))]).unwrap();
    storage.set_filling(true);
    stage(&storage, &[(1, Some(2)), (2, None)]).unwrap();
    assert_eq!(rows(&storage).len(), 3, "it is not durable yet");
    storage.settle().unwrap();
    assert_eq!(storage.shared.log.lock().last_seq(), 1, "it has no record");
    let expected = Model::from([(1, 2), (3, 1)]);
    assert_eq!(rows(&storage), expected);
    assert_eq!(left(storage, &base, &disk), expected);
}

#[test]
fn a_record_whose_sync_failed_does_not_come_back_over_a_snapshot() {
    let (base, disk) = (MemoryStorage::default(), Disk::default());
    let storage = open(&base, &disk).unwrap();
    // Otherwise preallocating the next segment might hit the fault.
    Log::prepare(storage.shared.log.lock());
    disk.break_after(1, Fault::SyncKept);
    put(&storage, &[(1, Some(1))]).unwrap_err();
    storage.set_filling(true);
    put(&storage, &[(1, Some(2))]).unwrap();
    assert_eq!(left(storage, &base, &disk), Model::from([(1, 2)]));
}

#[test]
fn the_journal_is_used_if_the_base_fails() {
    for keeps in [false, true] {
        let (storage, base, disk) = about_to_fail(keeps);
        put(&storage, &[(1, Some(1))]).unwrap();
        assert_eq!(rows(&storage), Model::from([(1, 1)]));
        assert_eq!(left(storage, &base, &disk), Model::from([(1, 1)]));
    }
}

#[test]
fn if_both_fail_readers_see_what_recovery_would_find() {
    for keeps in [false, true] {
        let (storage, base, disk) = about_to_fail(keeps);
        disk.break_after(0, Fault::Dead);
        let failed = put(&storage, &[(1, Some(1))]);
        assert!(matches!(failed, Err(StoreError::Io(_))), "{failed:?}");
        let seen = rows(&storage);
        assert_eq!(seen.len(), usize::from(keeps));
        assert_eq!(left(storage, &base, &disk), seen);
    }
}
