//! Counts how often each background task wakes, and for how long it then runs.
//!
//! Tasks with the same name share their counters, which outlive them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

static COUNTERS: Mutex<BTreeMap<&'static str, Arc<Counters>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Counters {
    wakeups: AtomicU64,
    nanoseconds: AtomicU64,
}

/// What the tasks or the threads of one name have used.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reading {
    pub wakeups: u64,
    pub time: Duration,
}

/// Counts `task` under this name. Wrap only what is spawned, because a part of a task is polled with all of it.
///
/// The time is that for which it occupies its thread. It exceeds the CPU time if the task blocks or is preempted.
pub fn named<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut all = COUNTERS.lock().unwrap_or_else(PoisonError::into_inner);
    let counters = all.entry(name).or_default().clone();
    let mut task = Box::pin(task);
    poll_fn(move |context| {
        let began = Instant::now();
        let outcome = task.as_mut().poll(context);
        let nanoseconds = began.elapsed().as_nanos().try_into().unwrap_or(u64::MAX);
        counters.wakeups.fetch_add(1, Relaxed);
        counters.nanoseconds.fetch_add(nanoseconds, Relaxed);
        outcome
    })
}

/// The totals of this process, by name.
pub fn readings() -> BTreeMap<&'static str, Reading> {
    let all = COUNTERS.lock().unwrap_or_else(PoisonError::into_inner);
    let read = |counters: &Counters| Reading {
        wakeups: counters.wakeups.load(Relaxed),
        time: Duration::from_nanos(counters.nanoseconds.load(Relaxed)),
    };
    all.iter()
        .map(|(name, counters)| (*name, read(counters)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tasks_of_one_name_add_up() {
        let work = Duration::from_millis(2);
        named("counted", tokio::task::yield_now()).await;
        named("counted", async { std::thread::sleep(work) }).await;
        let reading = readings()["counted"];
        assert_eq!(reading.wakeups, 3);
        assert!(reading.time >= work);
    }
}
