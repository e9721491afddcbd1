//! Holds the response to the app's first write in a new place, until the cluster has decided whether it adopts that place.
//!
//! The watcher is another process, and reports a write only after [`HOLD`](super::protocol::HOLD). So a response asks it to
//! *flush*: to report at once what it knows. That takes a round trip, which most responses are spared. They read two
//! [`Signals`] instead, which show without the watcher's help that it has nothing to report.

use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use basic_directories::Discovery;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use rustix::io::ioctl_fionread;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::sync::watch;
use tokio::time::timeout;

/// A flush or a decision that takes longer holds no further response. A decision may have to wait for a scan of the mirror.
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Barrier {
    /// Only a cluster that adopts paths has something to wait for.
    is_on: AtomicBool,
    /// `None` while no watcher runs.
    signals: RwLock<Option<Signals>>,
    state: watch::Sender<State>,
}

/// The descriptors that the watcher shares with the agent.
#[derive(Debug)]
pub(super) struct Signals {
    /// Its fanotify group, which the agent never reads.
    events: OwnedFd,
    /// It has a byte to read while the watcher handles events, and while that holds a file which may need adopting. A byte
    /// that the agent writes asks for a flush.
    line: UnixStream,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// When the agent has asked for the flush that is in progress.
    flushing: Option<Instant>,
    /// The inventory has all writes before this time.
    flushed: Option<Instant>,
    /// When the inventory has got the last write that awaits a decision.
    undecided: Option<Instant>,
    /// A response waits for that decision.
    is_awaited: bool,
}

impl Barrier {
    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    /// Returns once a response waits for a decision.
    pub(crate) async fn awaited(&self) {
        let mut state = self.state.subscribe();
        let _ = state.wait_for(|state| state.is_awaited).await;
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.state.borrow().is_awaited
    }

    /// Notes that all writes which the inventory has got before `began` are decided.
    pub(crate) fn note_decided(&self, began: Instant) {
        self.state.send_if_modified(|state| {
            let is_last = state.undecided.take_if(|noted| *noted < began).is_some();
            state.is_awaited &= !is_last;
            is_last
        });
    }

    /// Call this after the write has entered the inventory.
    pub(super) fn note_undecided(&self) {
        self.state
            .send_modify(|state| state.undecided = Some(Instant::now()));
    }

    pub(super) fn note_flushed(&self) {
        self.state
            .send_modify(|state| state.flushed = state.flushing.take());
    }

    /// `None` says that the watcher has ended, and will not complete its flush.
    pub(super) fn set_signals(&self, signals: Option<Signals>) {
        *self.signals.write() = signals;
        self.state.send_modify(|state| state.flushing = None);
    }

    /// Returns once the inventory has all writes so far, or no watcher runs. Concurrent calls share a flush.
    async fn flush(&self) {
        let asked = Instant::now();
        let mut changes = self.state.subscribe();
        while changes.borrow_and_update().flushed < Some(asked) && self.request_flush() {
            let _ = changes.changed().await;
        }
    }

    /// Returns whether a flush is in progress.
    fn request_flush(&self) -> bool {
        let signals = self.signals.read();
        let Some(signals) = signals.as_ref() else {
            return false;
        };
        self.state.send_if_modified(|state| {
            if state.flushing.is_none() {
                state.flushing = Some(Instant::now());
                // This fails only if the watcher has ended, which `set_signals` will then report.
                let _ = (&signals.line).write_all(&[0]);
            }
            false
        });
        true
    }

    fn needs_flush(&self) -> bool {
        // The watcher lowers its signal before the agent has read its reports, so the state is read last.
        let has_news = self.signals.read().as_ref().is_some_and(Signals::has_news);
        let flushing = self.state.borrow().flushing;
        flushing.map_or(has_news, |asked| asked.elapsed() < WAIT_MAX)
    }
}

impl State {
    fn awaits_decision(&self, since: Instant) -> bool {
        self.undecided
            .is_some_and(|noted| noted >= since && noted.elapsed() < WAIT_MAX)
    }
}

impl Discovery for Barrier {
    fn is_decided(&self, since: Instant) -> bool {
        !self.is_on.load(Relaxed)
            || !self.needs_flush() && !self.state.borrow().awaits_decision(since)
    }

    fn decided(&self, since: Instant) -> BoxFuture<'_, bool> {
        let waiting = async move {
            if !self.is_on.load(Relaxed) {
                return;
            } else if self.needs_flush() {
                self.flush().await;
            }
            self.state.send_if_modified(|state| {
                state.awaits_decision(since) && !std::mem::replace(&mut state.is_awaited, true)
            });
            let mut state = self.state.subscribe();
            let _ = state.wait_for(|state| !state.awaits_decision(since)).await;
        };
        Box::pin(async { timeout(WAIT_MAX, waiting).await.is_ok() })
    }
}

impl Signals {
    /// The watcher's first message: the group and the line, or nothing if it cannot watch.
    pub(super) fn send(agent: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(descriptors));
        sendmsg(
            agent,
            &[IoSlice::new(&[0])],
            &mut control,
            SendFlags::empty(),
        )?;
        Ok(())
    }

    pub(super) fn receive(watcher: &UnixStream) -> io::Result<Option<Self>> {
        let flags = cfg_select! {
            target_os = "linux" => RecvFlags::CMSG_CLOEXEC,
            _ => RecvFlags::empty(),
        };
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::io::retry_on_intr(|| {
            recvmsg(
                watcher,
                &mut [IoSliceMut::new(&mut [0])],
                &mut control,
                flags,
            )
        })?;
        let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next() else {
            return Ok(None);
        };
        let pair = descriptors.next().zip(descriptors.next());
        Ok(pair.map(|(events, line)| Self {
            events,
            line: line.into(),
        }))
    }

    /// The watcher raises the line before it takes an event from the group, so in this order one of them shows each write.
    fn has_news(&self) -> bool {
        ioctl_fionread(&self.events) != Ok(0) || ioctl_fionread(&self.line) != Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsFd as _;

    use futures_util::FutureExt as _;

    use super::*;

    /// A barrier, and the watcher's ends of its group and of its line.
    fn watched() -> (Barrier, UnixStream, UnixStream) {
        let [link, group, line] = [(); 3].map(|()| UnixStream::pair().unwrap());
        Signals::send(&link.0, &[group.1.as_fd(), line.1.as_fd()]).unwrap();
        let barrier = Barrier::default();
        barrier.set_signals(Signals::receive(&link.1).unwrap());
        barrier.set_on(true);
        line.0.set_nonblocking(true).unwrap();
        (barrier, group.0, line.0)
    }

    fn flush_requests(mut line: &UnixStream) -> usize {
        line.read(&mut [0; 8]).unwrap_or(0)
    }

    #[tokio::test]
    async fn a_response_waits_for_a_flush_that_began_after_it_and_then_for_the_decision() {
        let (barrier, mut group, line) = watched();
        let sent = Instant::now();
        assert!(barrier.is_decided(sent));
        group.write_all(b"an event").unwrap();
        assert!(!barrier.is_decided(sent));

        let (mut first, mut second) = (barrier.decided(sent), barrier.decided(sent));
        assert_eq!((&mut first).now_or_never(), None);
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!(flush_requests(&line), 1);
        barrier.note_flushed();
        assert_eq!(first.now_or_never(), Some(true));
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!(flush_requests(&line), 1);

        let earlier_round = Instant::now();
        barrier.note_undecided();
        barrier.note_flushed();
        barrier.note_decided(earlier_round);
        assert_eq!((&mut second).now_or_never(), None);
        assert!(barrier.is_awaited());
        barrier.note_decided(Instant::now());
        assert_eq!(second.now_or_never(), Some(true));
        assert!(!barrier.is_awaited());
    }

    #[tokio::test]
    async fn a_later_request_does_not_wait_for_the_decision() {
        let (barrier, _group, _line) = watched();
        let sent = Instant::now();
        barrier.note_undecided();
        assert!(!barrier.is_decided(sent));
        assert!(barrier.is_decided(Instant::now() + Duration::from_millis(1)));
    }

    #[tokio::test]
    async fn no_response_waits_for_a_watcher_that_has_ended_or_hangs() {
        let (barrier, _group, mut line) = watched();
        let sent = Instant::now();
        line.write_all(&[0]).unwrap();
        let mut waiting = barrier.decided(sent);
        assert_eq!((&mut waiting).now_or_never(), None);
        barrier
            .state
            .send_modify(|state| state.flushing = sent.checked_sub(WAIT_MAX));
        assert!(barrier.is_decided(sent));
        barrier.set_signals(None);
        assert_eq!(waiting.now_or_never(), Some(true));
    }
}
