//! This node's end of the gossip network: one socket, and a connection path.
//!
//! The endpoint encrypts outgoing frames, validates incoming ones, and outlives the chitchat
//! instances that use it. It never returns send errors to chitchat, because an unreachable peer is
//! not a local fault and gossip retransmits. Dropped frames are counted. Nothing is queued here;
//! the socket buffer and the agent's channels are the bounds.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::addresses::Source;
use super::clocks;
use super::datagrams::Datagrams;
use super::keyring::{KeyId, Keyring};
use super::large_frames::{FRAME_LEN_MAX, LargeFrameLink, LargeFrames, ReceivedFrame};
use super::sealed::{self, Envelope, FrameKind};
use super::validation::{Accepted, Sender, Validator, Verdict};
use super::{DATAGRAM_LEN_MAX, DATAGRAM_LEN_MAX_FRAGMENTED};
use crate::diagnostics::RejectReason;
use crate::diagnostics::journal::{Journal, Refused};
use crate::heartbeat::{HeartbeatTable, Moment};
use crate::identity::{Identity, Incarnation};
use crate::name::{ClusterName, NAME_LEN_MAX, NodeId};

/// The endpoint's settings and dependencies.
pub(crate) struct EndpointConfig {
    pub(crate) cluster: ClusterName,
    pub(crate) keyring: Keyring,
    pub(crate) identity: Identity,
    pub(crate) advertise: SocketAddr,
    pub(crate) heartbeats: HeartbeatTable,
    pub(crate) link: Option<LargeFrameLink>,
    pub(crate) journal: Arc<Journal>,
}

/// The destination of a frame, on either path.
pub(crate) struct Destination {
    address: SocketAddr,
    /// The intended node, or `None` for any node at the address.
    recipient: Option<NodeId>,
    /// Keys that the recipient can decrypt with, in order of preference.
    keys: Vec<KeyId>,
}

impl Destination {
    /// The destination for a response: the sender's authenticated, advertised address. The source
    /// address is not used, because a captured frame can be resent from anywhere. An attacker
    /// therefore can neither receive a response nor reflect it to another host.
    pub(crate) fn reply_destination(sender: &Sender) -> Destination {
        Destination {
            address: sender.address,
            recipient: Some(sender.node.clone()),
            keys: sender.keys.best_first().to_vec(),
        }
    }
}

/// Sends and receives encrypted gossip frames.
pub(crate) struct Endpoint {
    cluster: ClusterName,
    keyring: Keyring,
    node: NodeId,
    advertise: SocketAddr,
    datagrams: Box<dyn Datagrams>,
    outgoing: Option<Arc<dyn LargeFrames>>,
    incoming: tokio::sync::Mutex<Option<mpsc::Receiver<ReceivedFrame>>>,
    journal: Arc<Journal>,
    /// Increases with each frame, across incarnations.
    sequence: AtomicU64,
    /// Held for a few microseconds at a time, never across an await.
    validator: Mutex<Validator>,
}

impl Endpoint {
    pub(crate) fn new(datagrams: impl Datagrams, config: EndpointConfig) -> Endpoint {
        let (outgoing, incoming) = match config.link {
            Some(link) => (Some(link.outgoing), Some(link.incoming)),
            None => (None, None),
        };
        let validator = Validator::new(
            config.cluster.clone(),
            config.keyring.clone(),
            config.identity.id.clone(),
            config.identity.chitchat_id(config.advertise),
            config.heartbeats,
        );
        Endpoint {
            cluster: config.cluster,
            keyring: config.keyring,
            node: config.identity.id,
            advertise: config.advertise,
            datagrams: Box::new(datagrams),
            outgoing,
            incoming: tokio::sync::Mutex::new(incoming),
            journal: config.journal,
            sequence: AtomicU64::new(0),
            validator: Mutex::new(validator),
        }
    }

    /// Locks the per-sender validation state.
    pub(crate) fn validator(&self) -> MutexGuard<'_, Validator> {
        self.validator.lock()
    }

    /// The destination for any node at `address`. Its keys are known if it was heard from recently.
    /// Otherwise each frame uses a random installed key, since an agent that was offline may have
    /// only one of them.
    pub(crate) fn destination_at(&self, address: SocketAddr) -> Destination {
        let known = self.validator().keys_at(address, Instant::now());
        Destination {
            address,
            recipient: None,
            keys: match known {
                Some(keys) => keys.to_vec(),
                None => any_of(&self.keyring.installed()).into_iter().collect(),
            },
        }
    }

    /// Sends a message.
    pub(crate) async fn send(&self, to: &Destination, kind: FrameKind, body: &[u8]) {
        let envelope = Envelope {
            kind,
            sender: self.node.clone(),
            incarnation: Incarnation(self.validator().own().generation_id),
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
            cluster: self.cluster.clone(),
            recipient: to.recipient.clone(),
            address: self.advertise,
            clock_ms: clocks::clock_ms(SystemTime::now()),
        };
        match sealed::seal(&self.keyring.sealing(&to.keys), &envelope, body) {
            Ok(frame) => self.transmit(to.address, frame).await,
            Err(error) => {
                self.journal.count(|counters| counters.frames_dropped += 1);
                warn!(to = %to.address, %error, "a gossip message was not sent");
            }
        }
    }

    /// Returns the next valid message. Cancel safe.
    pub(crate) async fn receive(&self, buffer: &mut [u8]) -> Accepted {
        let mut incoming = self.incoming.lock().await;
        loop {
            let accepted = tokio::select! {
                received = self.datagrams.recv_from(buffer) => match received {
                    Ok((len, from)) => {
                        self.journal.count(|counters| {
                            counters.datagrams_received += 1;
                            counters.bytes_received += len as u64;
                        });
                        let frame = buffer.get(..len).unwrap_or_default();
                        if self.journal.probes.receive(frame) {
                            continue;
                        }
                        self.accept(Source::Datagram(from), frame, Moment::now()).await
                    }
                    Err(error) => {
                        back_off_after(&error).await;
                        None
                    }
                },
                received = next_large_frame(&mut incoming) => {
                    self.journal.count(|counters| counters.large_frames_received += 1);
                    let source = Source::Connection(received.from);
                    self.accept(source, &received.frame, Moment::now()).await
                }
            };
            if let Some(accepted) = accepted {
                return accepted;
            }
        }
    }

    async fn accept(&self, source: Source, frame: &[u8], now: Moment) -> Option<Accepted> {
        let verdict = self.validator().examine(source, frame, now);
        match verdict {
            Verdict::Accepted(accepted) => {
                if accepted.begins_exchange {
                    self.journal
                        .count(|counters| counters.exchanges_received += 1);
                }
                self.record_excluded(&accepted, now.instant);
                return Some(accepted);
            }
            Verdict::Ignored => {}
            Verdict::Refused(refused) => self.refuse(refused, now.instant),
            Verdict::OtherCluster { refused, notify } => {
                self.refuse(refused, now.instant);
                if let Some(sender) = notify {
                    let to = Destination::reply_destination(&sender);
                    self.send(&to, FrameKind::OtherCluster, &[]).await;
                }
            }
        }
        None
    }

    fn record_excluded(&self, accepted: &Accepted, now: Instant) {
        if accepted.implausible > 0 {
            let Sender { source, node, .. } = &accepted.sender;
            let refused = Refused::by(source.address(), RejectReason::Faulty);
            let refused = refused.sent_by(node);
            self.journal.count(|counters| {
                counters.heartbeats_refused += accepted.implausible as u64;
            });
            self.refuse(refused.because("it relays an implausible heartbeat"), now);
        }
        if accepted.overflow > 0 && self.journal.count_overflow(accepted.overflow, now) {
            warn!(
                members = accepted.overflow,
                "member limit reached; new members are ignored until others are removed"
            );
        }
    }

    fn refuse(&self, refused: Refused, now: Instant) {
        if let Some(rejection) = self.journal.reject(refused, now) {
            warn!(source = %rejection.source, reason = ?rejection.reason, "{rejection}");
        }
    }

    async fn transmit(&self, to: SocketAddr, frame: Vec<u8>) {
        let len = frame.len();
        match &self.outgoing {
            Some(outgoing) if (DATAGRAM_LEN_MAX + 1..=FRAME_LEN_MAX).contains(&len) => {
                match outgoing.send(to, Bytes::from(frame)) {
                    Ok(()) => self
                        .journal
                        .count(|counters| counters.large_frames_sent += 1),
                    Err(error) => self.drop_frame(to, len, &error.to_string()),
                }
            }
            _ if len <= DATAGRAM_LEN_MAX_FRAGMENTED => {
                match self.datagrams.send_to(&frame, to).await {
                    Ok(()) => self.journal.count(|counters| {
                        counters.datagrams_sent += 1;
                        counters.bytes_sent += len as u64;
                    }),
                    Err(error) => self.drop_frame(to, len, &error.to_string()),
                }
            }
            _ => self.drop_frame(to, len, "it is too large for every transport"),
        }
    }

    fn drop_frame(&self, to: SocketAddr, len: usize, reason: &str) {
        self.journal.count(|counters| counters.frames_dropped += 1);
        debug!(%to, len, reason, "a gossip frame was dropped");
    }
}

const _: () = assert!(sealed::BODY_LEN_MAX + sealed::OVERHEAD + 3 * NAME_LEN_MAX <= FRAME_LEN_MAX);

/// Picks a random installed key.
fn any_of(installed: &[KeyId]) -> Option<KeyId> {
    let mut lot = [0];
    if installed.len() > 1 {
        // If the random source fails, encryption fails too.
        getrandom::fill(&mut lot).ok()?;
    }
    let place = usize::from(lot[0]) % installed.len().max(1);
    installed.get(place).copied()
}

/// Never completes once the agent has closed the connection path.
async fn next_large_frame(incoming: &mut Option<mpsc::Receiver<ReceivedFrame>>) -> ReceivedFrame {
    if let Some(frames) = incoming {
        if let Some(frame) = frames.recv().await {
            return frame;
        }
        *incoming = None;
    }
    std::future::pending().await
}

/// Datagram socket errors are not fatal, but some recur immediately, so back off.
async fn back_off_after(error: &io::Error) {
    debug!(%error, "receiving a datagram failed");
    sleep(Duration::from_millis(10)).await;
}

#[cfg(test)]
mod tests;
