//! Blocking work that must get done even when the process can start no more threads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{SendError, SyncSender, sync_channel};
use std::thread;

use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

/// One thread, which starts on first use and ends when this is dropped.
#[derive(Default)]
pub(super) struct Background(Option<SyncSender<Job>>);

impl Background {
    /// Runs `work` on the thread, or on the caller's if it cannot be started (`spawn_blocking`
    /// would panic). The receiver always gets the result or the panic.
    pub(super) fn run<T: Send + 'static>(
        &mut self,
        thread: thread::Builder,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<thread::Result<T>> {
        let jobs = self.0.get_or_insert_with(|| {
            let (jobs, queue) = sync_channel::<Job>(1);
            // A failure drops the queue, so that sending fails.
            let _ = thread.spawn(move || queue.into_iter().for_each(|job| job()));
            jobs
        });
        let (sender, result) = oneshot::channel();
        let job = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
        if let Err(SendError(job)) = jobs.send(Box::new(job)) {
            self.0 = None;
            job();
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_runs_on_the_caller_only_while_no_thread_starts() {
        let id = || thread::current().id();
        let mut background = Background::default();
        let mut ran_on = |thread| background.run(thread, id).blocking_recv().unwrap().unwrap();
        let impossible = || thread::Builder::new().stack_size(usize::MAX / 4);
        assert_eq!(ran_on(impossible()), id());
        let worker = ran_on(thread::Builder::new());
        assert_ne!(worker, id());
        assert_eq!(ran_on(impossible()), worker);
    }
}
