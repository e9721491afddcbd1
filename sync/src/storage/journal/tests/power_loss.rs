//! Power loss at every write and sync of the base file.
//!
//! Journal segments are removed after a checkpoint, so a page that is synced late or never means
//! permanent data loss. These tests run a workload, then reopen the store from several possible
//! crash states for each write and sync.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;
use crate::storage::redb::lossy::{Change, Cut, Loss, Lossy, Random, SyncFault};

/// So small that pages are written before they are synced, and read again.
const CACHE_BYTES: usize = 64 * 1024;

/// One in this many cuts is followed by further cuts during recovery.
const RECOVERY_CUT_EVERY: usize = 5;

type Rows = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

const TABLES: [Table; 3] = [Table::Entries, Table::Feed, Table::Past];

/// The state that clients have observed.
#[derive(Clone, Default)]
struct Observed {
    acknowledged: Arc<Rows>,
    /// The state if an unacknowledged write was applied.
    in_doubt: Option<Arc<Rows>>,
    commits: u64,
}

/// The state at a cut, apart from the file.
#[derive(Clone)]
struct Moment {
    journal: Disk,
    observed: Observed,
}

/// Interleaves writes with a checkpoint. After a set number of file changes, one write is requested
/// and awaited, so that each seed is deterministic.
struct Interleaver {
    ask: Sender<()>,
    answered: Receiver<()>,
    left: u32,
    changes: u32,
}

impl Interleaver {
    fn count(&mut self) {
        self.changes += 1;
        if self.left > 0 && self.changes.is_multiple_of(12) {
            self.left -= 1;
            self.ask.send(()).unwrap();
            self.answered.recv().unwrap();
        }
    }
}

/// A machine whose power may fail.
struct Machine {
    file: Lossy<Moment>,
    journal: Disk,
    observed: Arc<Mutex<Observed>>,
    interleaver: Arc<Mutex<Option<Interleaver>>>,
}

impl Machine {
    fn new(file: Vec<u8>, journal: Disk, observed: Observed) -> Self {
        let observed = Arc::new(Mutex::new(observed));
        let interleaver = Arc::new(Mutex::new(None::<Interleaver>));
        let moment = {
            let (journal, observed, interleaver) =
                (journal.clone(), observed.clone(), interleaver.clone());
            move || {
                let moment = Moment {
                    observed: observed.lock().clone(),
                    journal: journal.restart(),
                };
                if let Some(interleaver) = &mut *interleaver.lock() {
                    interleaver.count();
                }
                moment
            }
        };
        Self {
            file: Lossy::new(file, moment),
            journal,
            observed,
            interleaver,
        }
    }

    fn base(&self) -> Result<RedbStorage, OpenError> {
        RedbStorage::over(self.file.clone(), CACHE_BYTES)
    }

    fn open(&self) -> Result<JournaledStorage, OpenError> {
        open_over(Box::new(self.base()?), &self.journal)
    }

    fn observed(&self) -> Observed {
        self.observed.lock().clone()
    }

    /// Stages a commit of a few random rows.
    fn stage(&self, storage: &JournaledStorage, random: &mut Random) {
        let mut observed = self.observed();
        observed.commits += 1;
        let mut rows = (*observed.acknowledged).clone();
        let mut changes = Batch::default();
        for _ in 0..=random.below(6) {
            let table = TABLES[usize::try_from(random.below(3)).unwrap()];
            let key = random.below(150).to_be_bytes()[6..].to_vec();
            let length = match random.below(100) {
                0..20 => 0,
                20..90 => 8 + random.below(600),
                90..99 => 8 + random.below(9_000),
                _ => 80_000,
            };
            let bytes = observed.commits.to_be_bytes().into_iter().cycle();
            let bytes: Vec<u8> = bytes.take(usize::try_from(length).unwrap()).collect();
            let value = Some(bytes).filter(|bytes| !bytes.is_empty());
            match &value {
                Some(value) => rows.insert((table, key.clone()), value.clone()),
                None => rows.remove(&(table, key.clone())),
            };
            changes.set(table, key, value);
        }
        self.stage_all(storage, observed, rows, &changes);
    }

    /// Stages a commit that removes almost all rows.
    fn stage_removal(&self, storage: &JournaledStorage) {
        let mut observed = self.observed();
        observed.commits += 1;
        let mut rows = (*observed.acknowledged).clone();
        let mut changes = Batch::default();
        for (table, key) in observed.acknowledged.keys().skip(10) {
            rows.remove(&(*table, key.clone()));
            changes.set(*table, key.clone(), None);
        }
        self.stage_all(storage, observed, rows, &changes);
    }

    fn stage_all(
        &self,
        storage: &JournaledStorage,
        mut observed: Observed,
        rows: Rows,
        changes: &Batch,
    ) {
        observed.in_doubt = Some(Arc::new(rows));
        *self.observed.lock() = observed;
        let staged = storage.stage(&mut |writer| {
            for (table, key, value) in changes.iter() {
                match value {
                    Some(value) => writer.insert(table, key, value)?,
                    None => writer.remove(table, key)?,
                }
            }
            Ok(Finish::Commit)
        });
        staged.unwrap();
    }

    /// Makes the staged commit durable.
    fn settle(&self, storage: &JournaledStorage) {
        storage.settle().unwrap();
        let mut observed = self.observed.lock();
        if let Some(rows) = observed.in_doubt.take() {
            observed.acknowledged = rows;
        }
    }

    fn commit(&self, storage: &JournaledStorage, random: &mut Random) {
        self.stage(storage, random);
        self.settle(storage);
    }

    /// Runs a checkpoint with concurrent writes.
    fn checkpoint(&self, storage: &JournaledStorage, random: &mut Random) {
        let (ask, asked) = channel();
        let (answer, answered) = channel();
        *self.interleaver.lock() = Some(Interleaver {
            ask,
            answered,
            left: 3,
            changes: 0,
        });
        std::thread::scope(|scope| {
            let checkpoint = scope.spawn(|| {
                let outcome = storage.checkpoint();
                // The thread goes on to flush what was written meanwhile.
                while outcome.is_ok() && !storage.shared.is_idle() {
                    std::thread::yield_now();
                }
                self.interleaver.lock().take();
                outcome
            });
            while asked.recv().is_ok() {
                self.settle(storage);
                self.stage(storage, random);
                answer.send(()).unwrap();
            }
            checkpoint.join().unwrap().unwrap();
        });
    }
}

/// Runs a workload in which the store grows, is reopened, shrinks and is closed.
fn work(seed: u64, rounds: u64) -> Machine {
    let mut random = Random(seed);
    let new = Machine::new(Vec::new(), Disk::default(), Observed::default());
    // A new file gets its final name only after it is initialized.
    drop(new.base().unwrap());
    let machine = Machine::new(new.file.bytes(), new.journal, Observed::default());
    let mut storage = machine.open().unwrap();
    for round in 1..=rounds {
        for _ in 0..random.below(10) {
            machine.commit(&storage, &mut random);
        }
        if round % 3 == 0 {
            machine.stage_removal(&storage);
        } else {
            machine.stage(&storage, &mut random);
        }
        // Checkpoint while a commit is staged.
        machine.checkpoint(&storage, &mut random);
        machine.settle(&storage);
        if round % 2 == 0 {
            drop(storage);
            storage = machine.open().unwrap();
            // Some commits bypass the journal, and journaled ones follow.
            storage.set_filling(true);
            for _ in 0..2 {
                machine.commit(&storage, &mut random);
            }
            storage.set_filling(false);
        }
    }
    drop(storage);
    machine
}

/// A store's rows, without its metadata.
fn all_rows(storage: &dyn Storage) -> Result<Rows, StoreError> {
    crate::storage::read(storage, |reader| {
        let mut rows = Rows::new();
        for table in TABLES {
            reader.scan(table, &[], None, &mut |key, value| {
                rows.insert((table, key.to_vec()), value.to_vec());
                ControlFlow::Continue(())
            })?;
        }
        Ok(rows)
    })
}

/// Compares the rows and summarizes any difference.
fn compare(found: &Rows, expected: &Rows) -> Result<(), String> {
    let missing = expected.iter().filter(|(key, _)| !found.contains_key(*key));
    let other = found
        .iter()
        .filter(|(key, row)| expected.get(*key) != Some(row));
    match (missing.count(), other.count()) {
        (0, 0) => Ok(()),
        (missing, other) => Err(format!(
            "of {} rows {missing} are missing, and {other} are others",
            expected.len()
        )),
    }
}

/// Coverage counters.
#[derive(Default, Debug)]
struct Coverage {
    writes: u32,
    syncs: u32,
    growths: u32,
    shrinkings: u32,
    openings: u32,
    /// How often an unacknowledged write survived.
    kept: u32,
    /// How often it was lost.
    dropped: u32,
}

/// Opens the store after a cut, and checks that its data is complete and that it still works.
fn open_after_cut(
    cut: &Cut<'_, Moment>,
    loss: Loss,
    random: &mut Random,
    coverage: &mut Coverage,
) -> Result<Machine, String> {
    let message = |error: OpenError| format!("it cannot be opened: {error:?}");
    let journal = cut.moment.journal.lose_power(|| match loss {
        Loss::Everything => false,
        Loss::Nothing => true,
        Loss::Random => random.one_in(2),
    });
    let machine = Machine::new(cut.left(loss, random), journal, cut.moment.observed.clone());
    let storage = machine.open().map_err(message)?;
    machine.file.make_safe();
    coverage.openings += 1;

    let observed = machine.observed();
    let found = all_rows(&storage).map_err(|error| format!("{error:?}"))?;
    let found = match observed.in_doubt {
        Some(rows) if compare(&found, &rows).is_ok() => {
            coverage.kept += 1;
            rows
        }
        in_doubt => {
            compare(&found, &observed.acknowledged)?;
            coverage.dropped += u32::from(in_doubt.is_some());
            observed.acknowledged
        }
    };
    *machine.observed.lock() = Observed {
        acknowledged: found,
        in_doubt: None,
        commits: observed.commits,
    };

    machine.commit(&storage, random);
    // A clean shutdown flushes everything to the file.
    drop(storage);
    let mut base = machine.base().map_err(message)?;
    let found = all_rows(&base).map_err(|error| format!("{error:?}"))?;
    compare(&found, &machine.observed().acknowledged)?;
    match base.is_sound() {
        Ok(true) => Ok(machine),
        unsound => Err(format!("its pages do not fit each other: {unsound:?}")),
    }
}

/// Cuts the power at every step of the workload, and again during recovery.
fn cut_everywhere(
    seed: u64,
    rounds: u64,
    sync_fault: SyncFault,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let mut random = Random(!seed);
    let mut length = 0;
    let checked = |cut: &Cut<'_, Moment>, loss, random: &mut Random, coverage: &mut Coverage| {
        let opened = catch_unwind(AssertUnwindSafe(|| {
            open_after_cut(cut, loss, random, coverage)
        }));
        let opened = opened.unwrap_or_else(|panic| Err(format!("a panic: {}", text(&*panic))));
        opened.map_err(|message| format!("seed {seed}, change {}, {loss:?}: {message}", cut.number))
    };
    work(seed, rounds).file.each_cut(sync_fault, |cut| {
        match cut.change {
            Change::Write(..) => coverage.writes += 1,
            Change::Sync => coverage.syncs += 1,
            Change::SetLength(_) if cut.length < length => coverage.shrinkings += 1,
            Change::SetLength(_) => coverage.growths += 1,
        }
        length = cut.length;
        for loss in [Loss::Everything, Loss::Nothing] {
            checked(cut, loss, &mut random, coverage)?;
        }
        let machine = checked(cut, Loss::Random, &mut random, coverage)?;
        if !cut.number.is_multiple_of(RECOVERY_CUT_EVERY) {
            return Ok(());
        }
        machine.file.each_cut(SyncFault::Nothing, |second| {
            let again = checked(second, Loss::Random, &mut random, coverage);
            again
                .map(drop)
                .map_err(|message| format!("change {}, then {message}", cut.number))
        })
    })
}

fn text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied())
        .unwrap_or_default()
}

/// The number of workloads to run. Set `POWER_LOSS_SEEDS` for more.
fn seeds() -> u64 {
    let seeds = std::env::var("POWER_LOSS_SEEDS");
    seeds.map_or(2, |seeds| {
        seeds.parse().expect("POWER_LOSS_SEEDS is a number")
    })
}

#[test]
fn acknowledged_writes_survive_power_loss_at_every_write_and_sync() {
    let mut coverage = Coverage::default();
    for seed in 0..seeds() {
        cut_everywhere(seed, 4, SyncFault::Nothing, &mut coverage).unwrap();
    }
    eprintln!("{coverage:?}");
    assert!(
        coverage.growths > 0 && coverage.shrinkings > 0,
        "{coverage:?}"
    );
    assert!(coverage.kept > 0 && coverage.dropped > 0, "{coverage:?}");
}

#[test]
fn a_seed_always_does_the_same() {
    let (one, other) = (work(7, 4), work(7, 4));
    assert_eq!(one.file.changes(), other.file.changes());
    assert!(one.file.bytes() == other.file.bytes());
}

/// Asserts that the power loss test detects an injected fault. redb may panic on the resulting file.
fn assert_detected(sync_fault: SyncFault) {
    let noticed = cut_everywhere(0, 4, sync_fault, &mut Coverage::default());
    eprintln!(
        "{sync_fault:?}: {}",
        noticed.expect_err("nothing is noticed")
    );
}

#[test]
fn a_missing_sync_is_detected() {
    assert_detected(SyncFault::NoSync);
}

#[test]
fn a_sync_before_the_buffered_pages_is_detected() {
    assert_detected(SyncFault::EarlySync);
}

#[test]
fn a_page_dropped_before_a_sync_is_detected() {
    assert_detected(SyncFault::LostPage);
}
