//! Runs a [`Register`], and its connections.
//!
//! Each node connects to every other and reads the messages meant for it, so it is the reader that
//! notices a silent connection. A message is a big-endian 32-bit length and that many bytes of JSON.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_os::meter;
use futures_util::future::BoxFuture;
use futures_util::{SinkExt, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout, timeout_at};
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::disk::{DiskProbe, SLOW_MIN};
use crate::log::json;
use crate::quorum::Quorum;
use crate::reconnect::follow_peers;
use crate::reconnect::hear_within;
use crate::record::Record;
use crate::register::{Members, Message, Register, SILENCE_MAX, TICK};

/// Messages beyond these bounds are dropped. Every message is repeated in some form.
const EVENTS_MAX: usize = 1024;
const OUTGOING_MAX: usize = 64;
/// Nodes that begin to stop within this time of each other stop together.
pub(crate) const JOINT_STOP_WINDOW: Duration = Duration::from_millis(1500);

/// A private, authenticated connection to another agent.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Connects to the named node, which passes the connection to [`Voter::serve`].
pub type Connect =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync>;

/// Replaces the stored state, atomically and durably.
pub type Save = Box<dyn FnMut(&[u8]) -> io::Result<()> + Send>;

type Outcomes = mpsc::Receiver<io::Result<()>>;

/// The handle of a running register. Clones share it.
#[derive(Clone, Debug)]
pub struct Voter {
    events: mpsc::Sender<Event>,
    inputs: watch::Sender<Inputs>,
    quorum: watch::Sender<Quorum>,
    /// When the majority on which `quorum` rests was last heard.
    observed: watch::Sender<Instant>,
    echoed: watch::Sender<Instant>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Inputs {
    members: Members,
    proposal: Option<Record>,
    stopping: bool,
    leaving: bool,
}

enum Event {
    InputsChanged,
    Received(String, Message),
    Disconnected(String),
    Subscribed(String, mpsc::Sender<Message>),
}

impl Voter {
    /// Returns the handle, and the task that runs the register until it is dropped.
    pub fn new(
        register: Register,
        save: Save,
        connect: Connect,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (events, queue) = mpsc::channel(EVENTS_MAX);
        let voter = Self {
            events,
            inputs: watch::Sender::default(),
            quorum: watch::Sender::new(register.quorum()),
            observed: watch::Sender::new(Instant::now()),
            echoed: watch::Sender::new(Instant::now()),
        };
        let this = voter.clone();
        let task = async move {
            tokio::select! {
                () = this.run(register, save, queue) => {}
                () = this.follow_voters(connect) => {}
            }
        };
        (voter, task)
    }

    /// The record and its voters, as they change.
    pub fn quorum(&self) -> watch::Receiver<Quorum> {
        self.quorum.subscribe()
    }

    /// How old [`Voter::quorum`] is. It grows while the disk, or a majority of the voters, is silent.
    pub fn age(&self) -> Duration {
        self.observed.borrow().elapsed()
    }

    /// When a majority of the voters is last known to have heard this node.
    pub fn echoed(&self) -> Instant {
        *self.echoed.borrow()
    }

    /// Updates the other nodes.
    pub fn set_members(&self, members: Members) {
        if self.inputs.borrow().members != members {
            self.change(|inputs| inputs.members = members);
        }
    }

    /// Sets whether this node refrains from replacing a writer that has failed.
    pub fn set_paused(&self, is_paused: bool) {
        self.quorum.send_if_modified(|quorum| {
            std::mem::replace(&mut quorum.is_paused, is_paused) != is_paused
        });
    }

    /// Sets the change that this node wants.
    pub fn propose(&self, proposal: Option<Record>) {
        self.change(|inputs| inputs.proposal = proposal);
    }

    /// Sets [`Quorum::stall`] while the disk of one of these directories hangs. One that does not
    /// exist yet stands for its nearest ancestor. Never returns.
    pub async fn watch_disks(&self, directories: Vec<PathBuf>) {
        let start = move || {
            let mut probes = BTreeMap::new();
            for directory in &directories {
                let mut ancestors = directory.ancestors();
                let found = ancestors.find_map(|path| Some((path, path.metadata().ok()?.dev())));
                if let Some((path, device)) = found.filter(|(_, it)| !probes.contains_key(it)) {
                    match DiskProbe::start(path) {
                        Ok(probe) => drop(probes.insert(device, probe)),
                        Err(error) => {
                            tracing::warn!(%error, ?path, "cannot watch this disk for hangs");
                        }
                    }
                }
            }
            probes
        };
        let probes = spawn_blocking(start).await.unwrap_or_default();
        loop {
            let delay = probes.values().map(DiskProbe::delay).max();
            let delay = delay.unwrap_or_default();
            let stall = probes.values().find_map(DiskProbe::stall);
            let may_stall = delay >= SLOW_MIN && stall.is_none();
            self.quorum.send_if_modified(|quorum| {
                let is_new = quorum.stall != stall || quorum.may_stall != may_stall;
                (quorum.stall, quorum.may_stall) = (stall, may_stall);
                is_new
            });
            sleep(SLOW_MIN.saturating_sub(delay).max(2 * TICK)).await;
        }
    }

    /// Announces that this node is about to stop, and returns whether all others are too. Then it
    /// must keep its roles, so that any majority can resume.
    pub async fn stops_with_all(&self) -> bool {
        // The only voter is needed in any case.
        if self.quorum.borrow().voters.len() <= 1 {
            return false;
        }
        self.change(|inputs| inputs.stopping = true);
        let mut quorum = self.quorum();
        let _ = timeout(JOINT_STOP_WINDOW, quorum.wait_for(|it| it.is_frozen)).await;
        self.change(|inputs| inputs.stopping = false);
        self.quorum.borrow().is_frozen
    }

    /// Gives up the vote. Waits while another connected node could take it over. If all nodes are
    /// stopping, it waits for the writer instead, whose last writes need their standbys.
    pub async fn leave(&self) {
        self.change(|inputs| inputs.leaving = true);
        let _ = self.quorum().wait_for(Quorum::has_left).await;
    }

    /// Sends the named peer its messages, on a connection that it has opened.
    pub async fn serve(self, peer: String, stream: Box<dyn Stream>) {
        let (sender, mut messages) = mpsc::channel(OUTGOING_MAX);
        self.notify(Event::Subscribed(peer, sender));
        let mut frames = Framed::new(stream, LengthDelimitedCodec::new());
        let mut batch = Vec::new();
        while messages.recv_many(&mut batch, OUTGOING_MAX).await > 0 {
            // The messages of one flush leave in one packet.
            let encoded = batch.drain(..).map(|it| Ok(Bytes::from(json(&it))));
            let sent = timeout(SILENCE_MAX, frames.send_all(&mut stream::iter(encoded))).await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
    }

    async fn run(&self, mut register: Register, save: Save, mut queue: mpsc::Receiver<Event>) {
        let (states, mut outcomes) = match save_on_thread(save) {
            Ok(channels) => channels,
            Err(error) => return tracing::error!(%error, "cannot start the voter thread"),
        };
        let (mut subscribers, mut events) = (BTreeMap::new(), Vec::new());
        loop {
            if let Some(due) = register.next_tick() {
                let _ = timeout_at(due.into(), queue.recv_many(&mut events, EVENTS_MAX)).await;
            }
            let now = Instant::now();
            for event in events.drain(..) {
                match event {
                    Event::InputsChanged => {}
                    Event::Received(peer, message) => register.receive(&peer, message, now),
                    Event::Disconnected(peer) => register.disconnect(&peer),
                    Event::Subscribed(peer, sender) => drop(subscribers.insert(peer, sender)),
                }
            }
            let inputs = self.inputs.borrow().clone();
            register.set_members(inputs.members);
            register.propose(inputs.proposal);
            register.set_stopping(inputs.stopping);
            if inputs.leaving {
                register.leave();
            }
            register.keep_time(now);
            let mut saved = None;
            if let Some(state) = register.begin_flush() {
                let _ = states.send(state).await;
                saved = outcomes.recv().await;
                if saved.is_none() {
                    return;
                }
            }
            subscribers.retain(|_, sender| !sender.is_closed());
            for (peer, message) in register.end_flush(saved) {
                if let Some(sender) = subscribers.get(&peer) {
                    let _ = sender.try_send(message);
                }
            }
            self.publish(&register, now);
        }
    }

    fn publish(&self, register: &Register, now: Instant) {
        self.quorum.send_if_modified(|known| {
            let mut current = register.quorum();
            (current.stall, current.is_paused) = (known.stall.clone(), known.is_paused);
            current.may_stall = known.may_stall;
            std::mem::replace(known, current) != *known
        });
        if let Some(heard) = register.heard(now) {
            self.observed.send_replace(heard);
        }
        if let Some(echoed) = register.echoed(now) {
            self.echoed.send_replace(echoed);
        }
    }

    fn change(&self, change: impl FnOnce(&mut Inputs)) {
        self.inputs.send_modify(change);
        self.notify(Event::InputsChanged);
    }

    fn notify(&self, event: Event) {
        let _ = self.events.try_send(event);
    }

    async fn follow_voters(&self, connect: Connect) {
        let expected = |inputs: &Inputs| Vec::from_iter(inputs.members.expected.clone());
        let follow = |peer: String| {
            let (this, connect) = (self.clone(), connect.clone());
            meter::named("votes", async move {
                if let Err(error) = this.follow(&peer, &connect).await {
                    tracing::debug!(%error, peer, "no votes from a peer");
                }
                this.notify(Event::Disconnected(peer));
            })
        };
        follow_peers(self.inputs.subscribe(), expected, follow).await;
    }

    async fn follow(&self, peer: &str, connect: &Connect) -> io::Result<()> {
        let stream = timeout(2 * SILENCE_MAX, connect(peer.to_owned())).await??;
        let mut frames = Framed::new(stream, LengthDelimitedCodec::new());
        while let Some(frame) = hear_within(SILENCE_MAX, frames.next()).await? {
            if self.inputs.borrow().members.removed.contains(peer) {
                break;
            }
            // Later versions may add kinds of messages.
            if let Ok(message) = serde_json::from_slice(&frame?) {
                self.notify(Event::Received(peer.to_owned(), message));
            }
        }
        Ok(())
    }
}

/// Saves each state that is sent, and returns the outcome. The connections are served while the disk is slow.
fn save_on_thread(mut save: Save) -> io::Result<(mpsc::Sender<Vec<u8>>, Outcomes)> {
    let (sender, mut states) = mpsc::channel::<Vec<u8>>(1);
    let (outcomes, receiver) = mpsc::channel(1);
    let thread = std::thread::Builder::new().name("voter".to_owned());
    thread.spawn(move || {
        while let Some(state) = states.blocking_recv() {
            let _ = outcomes.blocking_send(save(&state));
        }
    })?;
    Ok((sender, receiver))
}
