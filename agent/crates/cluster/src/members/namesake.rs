//! Checks whether a joining node's id belongs to a live member.
//!
//! A [`Protocol::Join`] client has the id in its certificate, so it sends no request. The response is one JSON
//! value: the peer address of the live member with that id, or `null`. A second value follows unless the agent is of
//! its cluster's first [`Generation`].

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use basic_membership::{Cluster, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use basic_peer::{Connector, Incoming, PeerName, PeerStream, Protocol};

use crate::generation::Generation;

/// Maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 256;
/// The timeout for sending or reading a response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Responds to each connection until the channel closes.
pub async fn answer(
    mut incoming: mpsc::Receiver<Incoming>,
    cluster: Cluster,
    generation: Generation,
) {
    while let Some(Incoming { stream, peer, .. }) = incoming.recv().await {
        // Serve sequentially, because a response fits in the kernel's buffer. A write error means
        // that the client has disconnected.
        let _ = timeout(
            TIMEOUT,
            respond(stream, live_address(&peer, &cluster), generation),
        )
        .await;
    }
}

/// Asks the agent at `address` for the address of the live member that has this connector's id.
///
/// # Errors
/// There is no response, for example because the agent is unreachable.
pub async fn ask(connector: &Connector, address: SocketAddr) -> io::Result<Option<SocketAddr>> {
    Ok(exchange(connector, address).await?.0)
}

/// Asks the agent at `address` for its generation. The connector's scope does not matter.
pub async fn ask_generation(connector: &Connector, address: SocketAddr) -> io::Result<Generation> {
    Ok(exchange(connector, address).await?.1)
}

async fn exchange(
    connector: &Connector,
    address: SocketAddr,
) -> io::Result<(Option<SocketAddr>, Generation)> {
    let connected = connector.connect(address, Protocol::Join).await;
    let (stream, _) = connected.map_err(io::Error::other)?;
    let mut response = Vec::new();
    let mut stream = stream.take(RESPONSE_BYTES_MAX);
    timeout(TIMEOUT, stream.read_to_end(&mut response)).await??;
    let mut values = serde_json::Deserializer::from_slice(&response);
    let live_address = serde::Deserialize::deserialize(&mut values)?;
    let generation = values.into_iter().next().transpose()?;
    Ok((live_address, generation.unwrap_or_default()))
}

fn live_address(name: &PeerName, cluster: &Cluster) -> Option<SocketAddr> {
    let id: NodeId = name.as_str().parse().ok()?;
    let members = cluster.members();
    let member = members.find(&id).filter(|member| member.is_present());
    member.map(|member| member.peer)
}

async fn respond(
    mut stream: PeerStream,
    live_address: Option<SocketAddr>,
    generation: Generation,
) -> io::Result<()> {
    let mut response = serde_json::to_string(&live_address)?;
    if generation != Generation::default() {
        response = format!("{response} {}", generation.to_file());
    }
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
