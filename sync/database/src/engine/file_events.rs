//! Learns from the kernel that the server has touched a file, at the cost of one system call.
//!
//! inotify queues an event before the server's own call returns. So whatever the server sends
//! afterwards finds the event here, which no timer or background task could promise.

use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;

use crate::Result;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Write,
    /// The opening of a directory's file whose name has this prefix.
    Open(&'static str),
}

pub(crate) struct FileEvents {
    event: Event,
    /// Without inotify, every look counts as an event.
    inotify: Option<OwnedFd>,
    /// How many looks have found events.
    seen: Mutex<u64>,
    handled: AtomicU64,
    handling: tokio::sync::Mutex<()>,
}

impl FileEvents {
    /// A watch begins with one event, for whatever has happened earlier.
    pub(crate) fn watch(path: &Path, event: Event) -> Self {
        let inotify = try_on_pipe().and_then(|()| open(path, event));
        let inotify = inotify.inspect_err(|error| {
            let next = "the agent needs CAP_SYS_PTRACE, and an instance within fs.inotify.max_user_instances";
            tracing::warn!(%error, ?path, next, "cannot watch the database server; asking it instead slows every query");
        });
        Self {
            event,
            inotify: inotify.ok(),
            seen: Mutex::new(1),
            handled: AtomicU64::new(0),
            handling: tokio::sync::Mutex::default(),
        }
    }

    /// Returns once some caller's `work` has begun after the last event, and has succeeded.
    pub(crate) async fn handle(&self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let seen = self.look();
        if self.handled.load(SeqCst) >= seen {
            return Ok(());
        }
        let _turn = self.handling.lock().await;
        if self.handled.load(SeqCst) < seen {
            let seen = self.look();
            work.await?;
            self.handled.store(seen, SeqCst);
        }
        Ok(())
    }

    /// Adds an event that the kernel has not reported.
    pub(crate) fn raise(&self) {
        *self.seen.lock() += 1;
    }

    /// The lock keeps others from finding an empty queue before its events are counted.
    fn look(&self) -> u64 {
        let mut seen = self.seen.lock();
        *seen += u64::from((self.inotify.as_ref()).is_none_or(|it| drain(it, self.event)));
        *seen
    }
}

/// An emulated kernel may accept a watch, and never report anything.
fn try_on_pipe() -> io::Result<()> {
    let (_reader, mut writer) = io::pipe()?;
    let path = format!("/proc/self/fd/{}", writer.as_raw_fd());
    let inotify = open(Path::new(&path), Event::Write)?;
    writer.write_all(b"-")?;
    if drain(&inotify, Event::Write) {
        Ok(())
    } else {
        Err(io::Error::other(
            "inotify does not report a write to a pipe",
        ))
    }
}

#[cfg(target_os = "linux")]
fn open(path: &Path, event: Event) -> io::Result<OwnedFd> {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    let flags = match event {
        Event::Write => WatchFlags::MODIFY,
        Event::Open(_) => WatchFlags::OPEN,
    };
    inotify::add_watch(&inotify, path, flags)?;
    Ok(inotify)
}

/// Empties the queue, and returns whether the event may have happened.
#[cfg(target_os = "linux")]
fn drain(inotify: &OwnedFd, event: Event) -> bool {
    use rustix::fs::inotify::{ReadFlags, Reader};
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let mut reader = Reader::new(inotify, &mut buffer);
    let mut has_happened = false;
    loop {
        has_happened |= match (reader.next(), event) {
            (Err(error), _) => return has_happened || error != rustix::io::Errno::AGAIN,
            (Ok(_), Event::Write) => true,
            (Ok(next), Event::Open(prefix)) => {
                let name = next.file_name().unwrap_or_default().to_bytes();
                name.starts_with(prefix.as_bytes())
                    || next.events().contains(ReadFlags::QUEUE_OVERFLOW)
            }
        };
    }
}

#[cfg(not(target_os = "linux"))]
fn open(_: &Path, _: Event) -> io::Result<OwnedFd> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn drain(_: &OwnedFd, _: Event) -> bool {
    true
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn has_event(events: &FileEvents) -> bool {
        let mut has_run = false;
        let work = async {
            has_run = true;
            Ok(())
        };
        assert_eq!(events.handle(work).now_or_never(), Some(Ok(())));
        has_run
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn an_event_is_handled_once() {
        let directory = tempfile::tempdir().unwrap();
        let events = FileEvents::watch(directory.path(), Event::Open("log."));
        assert!(has_event(&events) && !has_event(&events));
        std::fs::write(directory.path().join("other"), "").unwrap();
        assert!(!has_event(&events));
        std::fs::write(directory.path().join("log.1"), "").unwrap();
        assert!(has_event(&events) && !has_event(&events));
    }

    #[test]
    fn without_a_watch_the_work_is_always_done() {
        let events = FileEvents::watch(Path::new(""), Event::Write);
        assert!(has_event(&events) && has_event(&events));
    }
}
