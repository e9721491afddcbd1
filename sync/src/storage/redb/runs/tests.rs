use proptest::prelude::*;
use redb::backends::InMemoryBackend;

use super::*;

/// A file that records its writes and fails some of them.
#[derive(Debug)]
struct CensusState {
    file: InMemoryBackend,
    fails: Mutex<Vec<bool>>,
    writes: Mutex<Vec<(u64, usize)>>,
}

impl CensusState {
    fn new(length: u64, fails: Vec<bool>) -> Self {
        let file = InMemoryBackend::new();
        file.set_len(length).unwrap();
        Self {
            file,
            fails: Mutex::new(fails),
            writes: Mutex::default(),
        }
    }
}

impl StorageBackend for CensusState {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.fails.lock().pop() == Some(true) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        self.writes.lock().push((offset, data.len()));
        self.file.write(offset, data)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write { at: u64, length: usize },
    Read { at: u64, length: usize },
    Sync,
    SetLength(u64),
}

/// The file's size, in pages of [`PAGE`] bytes.
const PAGES: u64 = 96;
const PAGE: u64 = PAGE_BYTES as u64;

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // Mostly aligned pages of several sizes, as redb writes them, and some unaligned ranges.
    let place = prop_oneof![
        8 => (0..PAGES, 0..3_u32).prop_map(|(page, order)| {
            let length = PAGE << order;
            (page * PAGE / length * length, usize::try_from(length).unwrap())
        }),
        1 => (0..PAGES * PAGE - 400, 1..400_usize),
    ];
    let place = place.prop_map(|(at, length)| {
        let buffer = usize::try_from(PAGES * PAGE - at).unwrap();
        (at, length.min(buffer))
    });
    let step = prop_oneof![
        8 => place.clone().prop_map(|(at, length)| Step::Write { at, length }),
        3 => place.prop_map(|(at, length)| Step::Read { at, length }),
        1 => Just(Step::Sync),
        1 => (PAGES / 2..=PAGES).prop_map(|pages| Step::SetLength(pages * PAGE)),
    ];
    proptest::collection::vec(step, 1..120)
}

proptest! {
    #[test]
    fn buffered_pages_read_as_if_they_were_in_the_file(
        steps in steps(),
        fails in proptest::collection::vec(proptest::bool::weighted(0.2), 0..40),
    ) {
        let runs = Runs::over(CensusState::new(PAGES * PAGE, fails));
        let mut model = vec![0; usize::try_from(PAGES * PAGE).unwrap()];
        let range = |at: u64, length: usize| {
            let at = usize::try_from(at).unwrap();
            at..at + length
        };
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Write { at, length } if range(at, length).end <= model.len() => {
                    let page = vec![u8::try_from(number % 251).unwrap() + 1; length];
                    // As redb does with a page that it could not write.
                    while runs.write(at, &page).is_err() {}
                    model[range(at, length)].copy_from_slice(&page);
                }
                Step::Read { at, length } if range(at, length).end <= model.len() => {
                    let mut read = vec![0; length];
                    while runs.read(at, &mut read).is_err() {}
                    prop_assert_eq!(&read, &model[range(at, length)]);
                }
                Step::Write { .. } | Step::Read { .. } => {}
                Step::Sync => {
                    if runs.sync_data().is_ok() {
                        let mut file = vec![0; model.len()];
                        runs.file.read(0, &mut file).unwrap();
                        prop_assert_eq!(&file, &model);
                    }
                }
                Step::SetLength(length) => {
                    while runs.set_len(length).is_err() {}
                    model.resize(usize::try_from(length).unwrap(), 0);
                }
            }
            let waiting = runs.waiting.lock();
            prop_assert!(waiting.newest.slots.len() <= PAGES_MAX);
            prop_assert!(waiting.flushing.slots.is_empty());
        }
    }
}

#[test]
fn pages_that_follow_one_another_are_written_at_once() {
    let file = CensusState::new(1 << 20, Vec::new());
    let runs = Runs::over(file);
    // In an order like redb's.
    for stripe in 0..8_u64 {
        for page in (stripe..9).step_by(8) {
            runs.write(4096 * page, &[1; 4096]).unwrap();
        }
    }
    runs.write(4096 * 20, &[1; 4096]).unwrap();
    assert!(runs.file.writes.lock().is_empty());
    runs.sync_data().unwrap();
    let writes = runs.file.writes.lock();
    assert_eq!(
        *writes,
        [(0, 8 * 4096), (8 * 4096, 4096), (20 * 4096, 4096)]
    );
}

/// Direct and cached I/O see each other's writes.
#[test]
fn direct_io_writes_the_same_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let file = File::create_new(&path).unwrap();
    drop(file);
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let bootstrapping = Arc::new(AtomicBool::new(false));
    let runs = Runs::new(file, &path, bootstrapping.clone()).unwrap();
    let length = 32 * PAGE_BYTES;
    runs.set_len(length as u64).unwrap();
    let mut model = vec![0; length];
    for round in 1..=40_u8 {
        bootstrapping.store(round % 3 > 0, Ordering::Relaxed);
        let begin = usize::from(round) * 7 % 12 * PAGE_BYTES;
        let end = begin + DIRECT_RUN_PAGES_MIN * PAGE_BYTES + usize::from(round) % 4 * PAGE_BYTES;
        model[begin..end].fill(round);
        runs.write(begin as u64, &model[begin..end]).unwrap();
        runs.sync_data().unwrap();
        assert!(std::fs::read(&path).unwrap() == model, "round {round}");
    }
}
