//! Holds the response to the app's first write in a new place, until the cluster has decided whether it adopts that place.
//!
//! The watcher is another process, and reports a write only after [`HOLD`](super::protocol::HOLD). So a response asks it to
//! *flush*: to report at once what it knows. That takes a round trip, which most responses are spared. They read two
//! [`Signals`] instead, which show without the watcher's help that it has nothing to report.
//!
//! A write is not acknowledged if its decision is overdue, or if a watcher has ended while its request ran.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use basic_directories::{Discovery, ProgramChange};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use super::protocol::{Flush, Heard, send};

/// A watcher that takes longer for a flush is replaced.
const FLUSH_MAX: Duration = Duration::from_secs(20);
/// A decision may have to wait for a scan of the mirror.
const DECISION_MAX: Duration = Duration::from_secs(120);
/// If no watcher has run for this long, the site goes on without one, and `status` says what a failover can lose.
const ABSENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Barrier {
    /// Only a cluster that adopts paths has something to wait for.
    is_on: AtomicBool,
    /// `None` while no watcher runs.
    signals: RwLock<Option<Signals>>,
    state: watch::Sender<State>,
    /// The responses that wait for a listing of the programs' changes.
    askers: Mutex<Askers>,
}

type Listing = Arc<BTreeMap<PathBuf, Heard>>;

#[derive(Debug, Default)]
struct Askers {
    next: Option<watch::Sender<Option<Listing>>>,
    current: Option<watch::Sender<Option<Listing>>>,
}

/// The descriptors that the watcher shares with the agent.
#[derive(Debug)]
pub(super) struct Signals {
    /// Its queues of events, which the agent never reads.
    groups: Vec<OwnedFd>,
    /// It has a byte to read while the watcher handles events, and while that holds a file which may need adopting. The
    /// agent writes a [`Flush`] to it.
    line: UnixStream,
    /// The watcher's connection.
    socket: UnixStream,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// Since when a watcher should have been running.
    absent: Option<Instant>,
    /// A watcher has ended, and its successor does not watch yet.
    is_interrupted: bool,
    /// When the last interruption was over.
    resumed: Option<Instant>,
    /// The start of the oldest request that waits for the next flush.
    oldest: Option<Instant>,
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

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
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

    pub(super) fn note_flushed(&self, programs: Option<BTreeMap<PathBuf, Heard>>) {
        if let Some(askers) = self.askers.lock().current.take() {
            askers.send_replace(programs.map(Arc::new));
        }
        self.state
            .send_modify(|state| state.flushed = state.flushing.take());
    }

    /// Whether the cluster adopts paths, and a watcher should have been running for some time.
    pub(crate) fn has_given_up(&self) -> bool {
        self.is_on.load(Relaxed) && self.state.borrow().has_given_up()
    }

    pub(super) fn expect_watcher(&self) {
        self.state
            .send_modify(|state| state.absent = Some(Instant::now()));
    }

    pub(super) fn set_signals(&self, signals: Signals) {
        *self.signals.write() = Some(signals);
    }

    pub(super) fn note_watching(&self) {
        self.state.send_modify(|state| {
            if state.is_interrupted && !state.has_given_up() {
                state.resumed = Some(Instant::now());
            }
            state.absent = None;
            state.is_interrupted = false;
        });
    }

    /// The watcher will not complete its flush, and the writes that it had not reported are lost.
    pub(super) fn note_ended(&self) {
        // A response must not find the signals gone before it can know why.
        let mut signals = self.signals.write();
        self.state.send_modify(|state| {
            state.flushing = None;
            state.is_interrupted |= state.absent.is_none();
            state.absent.get_or_insert_with(Instant::now);
        });
        *signals = None;
    }

    /// Returns once the inventory has all writes so far, or no watcher runs. Concurrent calls share a flush.
    async fn flush(&self, since: Instant) {
        self.state.send_if_modified(|state| {
            state.note_waiting(since);
            false
        });
        let asked = Instant::now();
        let mut changes = self.state.subscribe();
        while changes.borrow_and_update().flushed < Some(asked) && self.request_flush() {
            let current = changes.borrow().flushing;
            let is_over = |state: &State| current.is_none() || state.flushing != current;
            if timeout(FLUSH_MAX, changes.wait_for(is_over)).await.is_err() {
                self.disconnect();
            }
        }
    }

    /// The receiver has the listing once the next flush is over.
    fn ask_for_programs(&self, since: Instant) -> watch::Receiver<Option<Listing>> {
        let mut listing = None;
        // The state's lock keeps a flush from taking one of the two without the other.
        self.state.send_if_modified(|state| {
            state.note_waiting(since);
            listing = Some(self.askers.lock().next.get_or_insert_default().subscribe());
            false
        });
        listing.expect("the closure has run")
    }

    /// Makes the agent take the watcher for ended.
    fn disconnect(&self) {
        if let Some(signals) = &*self.signals.read() {
            // This fails only if the watcher has ended already.
            let _ = signals.socket.shutdown(Shutdown::Both);
        }
    }

    /// Returns whether a flush is in progress.
    fn request_flush(&self) -> bool {
        let signals = self.signals.read();
        // A watcher that is still adding its watches could not respond in time.
        let is_watching = self.state.borrow().absent.is_none();
        let Some(signals) = signals.as_ref().filter(|_| is_watching) else {
            return false;
        };
        self.state.send_if_modified(|state| {
            if state.flushing.is_none() {
                let now = Instant::now();
                state.flushing = Some(now);
                let mut askers = self.askers.lock();
                askers.current = askers.next.take();
                let flush = Flush {
                    since: wall_time(state.oldest.take().unwrap_or(now)),
                    lists_programs: askers.current.is_some(),
                };
                // This fails only if the watcher has ended, which `note_ended` will then report.
                let _ = send(&signals.line, &flush);
            }
            false
        });
        true
    }

    fn needs_flush(&self) -> bool {
        // The watcher lowers its signal before the agent has read its reports, so the state is read last.
        let has_news = self.signals.read().as_ref().is_some_and(Signals::has_news);
        has_news || self.state.borrow().flushing.is_some()
    }
}

impl State {
    fn note_waiting(&mut self, since: Instant) {
        self.oldest = self.oldest.into_iter().chain([since]).min();
    }

    fn awaits_decision(&self, since: Instant) -> bool {
        self.undecided >= Some(since)
    }

    fn has_given_up(&self) -> bool {
        (self.absent).is_some_and(|since| since.elapsed() >= ABSENCE_MAX)
    }

    fn may_have_missed(&self, since: Instant) -> bool {
        self.is_interrupted && !self.has_given_up() || self.resumed > Some(since)
    }
}

impl Discovery for Barrier {
    fn is_decided(&self, since: Instant) -> bool {
        let is_open = |state: &State| state.awaits_decision(since) || state.may_have_missed(since);
        !self.is_on.load(Relaxed) || !self.needs_flush() && !is_open(&self.state.borrow())
    }

    fn decided(&self, since: Instant) -> BoxFuture<'_, bool> {
        let waiting = async move {
            if !self.is_on.load(Relaxed) {
                return true;
            } else if self.needs_flush() {
                self.flush(since).await;
            }
            if self.state.borrow().may_have_missed(since) {
                return false;
            }
            self.state.send_if_modified(|state| {
                state.awaits_decision(since) && !std::mem::replace(&mut state.is_awaited, true)
            });
            let mut state = self.state.subscribe();
            let _ = state.wait_for(|state| !state.awaits_decision(since)).await;
            true
        };
        Box::pin(async { timeout(DECISION_MAX, waiting).await == Ok(true) })
    }

    fn program_changes<'a>(
        &'a self,
        directory: &'a Path,
        since: Instant,
    ) -> BoxFuture<'a, Option<Vec<ProgramChange>>> {
        Box::pin(async move {
            if !self.is_on.load(Relaxed) {
                return None;
            }
            let start = wall_time(since);
            let listing = self.ask_for_programs(since);
            self.flush(since).await;
            let listing = listing.borrow().clone()?;
            listing.get(directory)?.changes_since(start)
        })
    }

    fn started(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let mut state = self.state.subscribe();
            let Some(absent) = state.borrow().absent.filter(|_| self.is_on.load(Relaxed)) else {
                return;
            };
            let watching = state.wait_for(|state| state.absent.is_none());
            let _ = timeout_at((absent + ABSENCE_MAX).into(), watching).await;
        })
    }
}

/// The clock that both processes can name. The result errs on the early side.
fn wall_time(time: Instant) -> SystemTime {
    SystemTime::now() - time.elapsed()
}

impl Signals {
    /// The watcher's first message: the line and the groups, or nothing if it cannot watch.
    pub(super) fn send(agent: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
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
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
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
        let socket = watcher.try_clone()?;
        Ok(descriptors.next().map(|line| Self {
            line: line.into(),
            groups: descriptors.collect(),
            socket,
        }))
    }

    /// The watcher raises the line before it takes an event from a group, so in this order one of them shows each write.
    /// poll(2) looks at them in order, and unlike `FIONREAD` does not walk a group's queue.
    fn has_news(&self) -> bool {
        let sources = self
            .groups
            .iter()
            .map(AsFd::as_fd)
            .chain([self.line.as_fd()]);
        let readable = |source| PollFd::from_borrowed_fd(source, PollFlags::IN);
        poll(
            &mut Vec::from_iter(sources.map(readable)),
            Some(&Timespec::default()),
        ) != Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use futures_util::FutureExt as _;

    use super::*;

    /// A barrier, and the watcher's ends of its group and of its line.
    fn watched() -> (Barrier, UnixStream, UnixStream) {
        let [link, group, line] = [(); 3].map(|()| UnixStream::pair().unwrap());
        Signals::send(&link.0, &[line.1.as_fd(), group.1.as_fd()]).unwrap();
        let barrier = Barrier::default();
        barrier.expect_watcher();
        barrier.set_signals(Signals::receive(&link.1).unwrap().unwrap());
        barrier.note_watching();
        barrier.set_on(true);
        line.0.set_nonblocking(true).unwrap();
        // The watcher keeps its connection open.
        std::mem::forget(link.0);
        (barrier, group.0, line.0)
    }

    fn flush_requests(mut line: &UnixStream) -> Vec<Flush> {
        let mut bytes = Vec::new();
        let _ = line.read_to_end(&mut bytes);
        let lines = serde_json::Deserializer::from_slice(&bytes).into_iter();
        lines.map(Result::unwrap).collect()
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
        assert_eq!(flush_requests(&line).len(), 1);
        barrier.note_flushed(None);
        assert_eq!(first.now_or_never(), Some(true));
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!(flush_requests(&line).len(), 1);

        let earlier_round = Instant::now();
        barrier.note_undecided();
        barrier.note_flushed(None);
        barrier.note_decided(earlier_round);
        assert_eq!((&mut second).now_or_never(), None);
        assert!(barrier.is_awaited());
        barrier.note_decided(Instant::now());
        assert_eq!(second.now_or_never(), Some(true));
        assert!(!barrier.is_awaited());
    }

    #[tokio::test]
    async fn only_a_new_flush_lists_the_programs_changes() {
        let (barrier, mut group, line) = watched();
        let sent = Instant::now() - Duration::from_secs(5);
        let heard = |seconds| {
            let heard = Heard {
                since: SystemTime::now() - Duration::from_secs(seconds),
                changes: [].into(),
            };
            Some([("/data".into(), heard)].into())
        };
        for (directory, seconds, expected) in [
            ("/data", 0, None),
            ("/other", 60, None),
            ("/data", 60, Some(vec![])),
        ] {
            group.write_all(b"an event").unwrap();
            let mut other = barrier.decided(Instant::now());
            assert_eq!((&mut other).now_or_never(), None);
            let mut asking = barrier.program_changes(directory.as_ref(), sent);
            assert_eq!((&mut asking).now_or_never(), None);
            assert!(!flush_requests(&line)[0].lists_programs);
            barrier.note_flushed(None);
            assert_eq!((&mut asking).now_or_never(), None);
            let flush = flush_requests(&line).remove(0);
            assert!(flush.lists_programs && flush.since.elapsed().unwrap().as_secs() >= 4);
            barrier.note_flushed(heard(seconds));
            assert_eq!(asking.await, expected);
        }
        barrier.note_ended();
        assert_eq!(barrier.program_changes("/data".as_ref(), sent).await, None);
    }

    #[tokio::test]
    async fn a_later_request_does_not_wait_for_the_decision() {
        let (barrier, _group, _line) = watched();
        let sent = Instant::now();
        barrier.note_undecided();
        assert!(!barrier.is_decided(sent));
        assert!(barrier.is_decided(Instant::now() + Duration::from_millis(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_fails_if_its_decision_is_overdue() {
        let (barrier, _group, _line) = watched();
        let sent = Instant::now();
        barrier.note_undecided();
        assert!(!barrier.decided(sent).await);
        assert!(!barrier.is_decided(sent));
    }

    #[tokio::test(start_paused = true)]
    async fn a_watcher_that_hangs_is_disconnected_and_the_waiting_write_fails() {
        let (barrier, _group, mut line) = watched();
        line.write_all(&[0]).unwrap();
        let ending = async {
            tokio::time::sleep(FLUSH_MAX + Duration::from_secs(1)).await;
            let socket = barrier.signals.read().as_ref().unwrap().socket.try_clone();
            let error = socket.unwrap().write(&[0]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
            barrier.note_ended();
        };
        assert!(!tokio::join!(barrier.decided(Instant::now()), ending).0);
    }

    #[tokio::test]
    async fn a_write_fails_if_its_request_overlaps_an_interruption_of_the_watch() {
        let (barrier, _group, _line) = watched();
        let before = Instant::now();
        barrier.note_ended();
        let during = Instant::now();
        assert!(!barrier.is_decided(during) && !barrier.decided(during).await);
        let mut started = barrier.started();
        assert_eq!((&mut started).now_or_never(), None);
        barrier.note_watching();
        started.await;
        assert!(!barrier.decided(before).await && !barrier.decided(during).await);
        assert!(barrier.is_decided(Instant::now()));
    }

    #[tokio::test]
    async fn the_site_goes_on_without_a_watcher_that_does_not_return() {
        let (barrier, _group, _line) = watched();
        let sent = Instant::now();
        barrier.note_ended();
        assert!(!barrier.has_given_up());
        barrier
            .state
            .send_modify(|state| state.absent = sent.checked_sub(ABSENCE_MAX));
        barrier.note_ended();
        barrier.started().await;
        assert!(barrier.has_given_up() && barrier.is_decided(sent));
        barrier.note_watching();
        assert!(!barrier.has_given_up() && barrier.is_decided(sent));
    }
}
