//! The threads that relay connections, each with a runtime of its own.
//!
//! A connection stays on one, so a packet wakes only the thread that forwards it, and packets that
//! arrive together share that wake-up. A work-stealing runtime would wake another thread for them.

use std::future::poll_fn;
use std::io;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::warn;

/// Each starts with its first use, and ends when this is dropped.
#[derive(Debug)]
pub struct Threads {
    name: &'static str,
    threads: Vec<OnceLock<Option<Thread>>>,
    turn: AtomicUsize,
}

#[derive(Debug)]
struct Thread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Threads {
    /// At most `count` threads with this name.
    pub fn new(name: &'static str, count: NonZeroUsize) -> Self {
        Self {
            name,
            threads: (0..count.get()).map(|_| OnceLock::new()).collect(),
            turn: AtomicUsize::new(0),
        }
    }

    /// One thread for every two cores, because a request costs a server more than it costs the server's relay.
    pub fn for_relay(name: &'static str) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let count = NonZeroUsize::new(cores.div_ceil(2));
        Self::new(name, count.unwrap_or(NonZeroUsize::MIN))
    }

    /// The runtime for the next connection. It is the caller's if no thread can be started.
    pub fn next_runtime(&self) -> Handle {
        let slot = &self.threads[self.turn.fetch_add(1, Relaxed) % self.threads.len()];
        let thread = slot.get_or_init(|| {
            Thread::start(self.name)
                .inspect_err(|error| warn!(%error, self.name, "cannot start a thread"))
                .ok()
        });
        (thread.as_ref()).map_or_else(Handle::current, |thread| thread.runtime.clone())
    }
}

/// Awaits `accepting`, and registers the socket that it creates with `runtime`.
pub async fn accept_for<F: Future>(runtime: &Handle, accepting: F) -> F::Output {
    let mut accepting = pin!(accepting);
    poll_fn(|context| {
        let _entered = runtime.enter();
        accepting.as_mut().poll(context)
    })
    .await
}

impl Thread {
    fn start(name: &str) -> io::Result<Self> {
        let (started, runtime) = std::sync::mpsc::sync_channel(1);
        let (stop, stopped) = oneshot::channel();
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started.send(Err(error))),
        };
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(run)?;
        Ok(Self {
            runtime: runtime.recv().map_err(io::Error::other)??,
            _stop: stop,
        })
    }
}
