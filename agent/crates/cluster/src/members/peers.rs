//! Streams of the peer port, for replication and for large gossip frames.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use basic_membership::{LargeFrameError, LargeFrameLink, ReceivedFrame};
use basic_sync::model::PeerId;
use basic_sync::net::{Connecting, Handle, Peer, Stream};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use basic_peer::large_frames::{Driver, LargeFrames};
use basic_peer::{ConnectError, Connector, Incoming, PeerStream, Protocol};

/// The capacity of the gossip thread's queue of large frames. Excess frames are dropped; gossip
/// resends their contents.
const LARGE_FRAMES_WAITING: usize = 64;

/// Opens replication connections over the peer port.
pub struct ReplicationConnector {
    connector: Connector,
}

impl ReplicationConnector {
    /// Wraps a peer connector.
    pub fn new(connector: Connector) -> Self {
        Self { connector }
    }
}

impl basic_sync::net::Connector for ReplicationConnector {
    fn connect<'c>(&'c self, peer: &'c Peer) -> Connecting<'c> {
        Box::pin(async move {
            let connector = &self.connector;
            let stream = connect_to(connector, peer.id.as_str(), peer.address, Protocol::Sync);
            Ok(Box::new(stream.await?) as Box<dyn Stream>)
        })
    }
}

/// Connects to the agent of `node`. Fails if another node now has its address.
pub(crate) async fn connect_to(
    connector: &Connector,
    node: &str,
    address: SocketAddr,
    protocol: Protocol,
) -> io::Result<PeerStream> {
    let connected = connector.connect(address, protocol).await;
    let (stream, name) = connected.map_err(|error| match error {
        ConnectError::NotServed { .. } => io::Error::new(io::ErrorKind::Unsupported, error),
        _ => io::Error::other(error),
    })?;
    if name.as_str() != node {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("the agent at {address} is \"{name}\", not \"{node}\""),
        ));
    }
    Ok(stream)
}

/// Hands replication connections that peers open to the replica.
pub async fn serve_replication(mut incoming: mpsc::Receiver<Incoming>, replica: Handle) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = incoming.recv() => {
                let Some(Incoming { stream, peer, .. }) = accepted else { return };
                let replica = replica.clone();
                connections.spawn(async move {
                    replica.serve(Box::new(stream), PeerId::new(peer.as_str())).await;
                });
            }
            // Reap finished connections.
            Some(_) = connections.join_next() => {}
        }
    }
}

struct Outgoing(LargeFrames);

impl basic_membership::LargeFrames for Outgoing {
    fn send(&self, to: SocketAddr, frame: Bytes) -> Result<(), LargeFrameError> {
        self.0.send(to, frame)
    }
}

/// Sets up the transport for gossip frames that are too large for a datagram. Returns membership's
/// end of it, and the task that drives it.
pub fn large_frames(
    connector: Connector,
    advertised: SocketAddr,
    incoming: mpsc::Receiver<Incoming>,
) -> (LargeFrameLink, impl Future<Output = ()> + Send + 'static) {
    let (outgoing, driver) = LargeFrames::new(connector, advertised);
    let (forward, received) = mpsc::channel(LARGE_FRAMES_WAITING);
    let link = LargeFrameLink {
        outgoing: Arc::new(Outgoing(outgoing)),
        incoming: received,
    };
    (link, run_large_frames(driver, incoming, forward))
}

async fn run_large_frames(
    driver: Driver,
    incoming: mpsc::Receiver<Incoming>,
    forward: mpsc::Sender<ReceivedFrame>,
) {
    let (received, mut frames) = mpsc::channel(LARGE_FRAMES_WAITING);
    let forwarding = async {
        while let Some((from, frame)) = frames.recv().await {
            // A full queue drops the frame; gossip resends its contents.
            let _ = forward.try_send(ReceivedFrame { from, frame });
        }
    };
    tokio::join!(driver.run(incoming, received), forwarding);
}
