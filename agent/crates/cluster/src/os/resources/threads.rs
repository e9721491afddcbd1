//! The CPU time and the wake-ups of this process's threads.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use basic_os::meter::Reading;
use parking_lot::Mutex;
use procfs_core::FromRead as _;
use procfs_core::process::{Stat, Status};

use super::Usage;

static TOTALS: Mutex<Totals> = Mutex::new(Totals {
    by_name: BTreeMap::new(),
    last: BTreeMap::new(),
});

/// A thread's id and its start time, because ids are reused.
type Key = (i32, u64);

/// Sums that do not fall when a thread ends.
#[derive(Default)]
struct Totals {
    by_name: BTreeMap<String, Reading>,
    last: BTreeMap<Key, Reading>,
}

impl Totals {
    fn add(&mut self, threads: impl IntoIterator<Item = (Key, String, Reading)>) {
        let last = std::mem::take(&mut self.last);
        for (key, name, now) in threads {
            let before = last.get(&key).copied().unwrap_or_default();
            let total = self.by_name.entry(name).or_default();
            total.wakeups += now.wakeups.saturating_sub(before.wakeups);
            total.time += now.time.saturating_sub(before.time);
            self.last.insert(key, now);
        }
    }
}

/// The totals by thread name. A thread that has ended counts as of the last call that saw it.
pub fn thread_readings() -> io::Result<BTreeMap<String, Reading>> {
    let mut totals = TOTALS.lock();
    let mut threads = Vec::new();
    for entry in fs::read_dir("/proc/self/task")? {
        let path = entry?.path();
        match read(&path) {
            Ok(thread) => threads.push(thread),
            Err(_) if !path.try_exists()? => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    totals.add(threads);
    Ok(totals.by_name.clone())
}

fn read(thread: &Path) -> procfs_core::ProcResult<(Key, String, Reading)> {
    let stat = Stat::from_file(thread.join("stat"))?;
    let status = Status::from_file(thread.join("status"))?;
    let reading = Reading {
        wakeups: status.voluntary_ctxt_switches.unwrap_or(0),
        time: Usage::new(&stat, None).processor,
    };
    Ok(((stat.pid, stat.starttime), stat.comm, reading))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_keeps_the_threads_that_have_ended() {
        let thread = |id, wakeups| {
            (
                (id, 0),
                "pool".to_owned(),
                Reading {
                    wakeups,
                    ..Reading::default()
                },
            )
        };
        let mut totals = Totals::default();
        totals.add([thread(1, 10), thread(2, 5)]);
        totals.add([thread(1, 12), thread(3, 1)]);
        assert_eq!(totals.by_name["pool"].wakeups, 18);
    }
}
