//! The first frames of a connection, and protocol version negotiation.
//!
//! The client proposes its newest version. The server responds with the closest version that it
//! supports. The connection is used only if the two are equal; otherwise the client reconnects
//! with the server's version, if it supports that one.
//!
//! Reconnecting keeps [`Hello`] unchanged. An agent that predates negotiation rejects any extra
//! field, but already behaves like a server that supports one version.

use std::io;
use std::ops::RangeInclusive;

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::incoming::{Greeting, HELLO_TIMEOUT, read_hello, silent};
use super::{Connector, Peer, Stream};
use crate::codec::{self, Hello, Lane, PROTOCOL, PROTOCOL_MIN};
use crate::model::PeerId;

type Versions = RangeInclusive<u16>;

/// The versions that this build speaks.
pub(super) const SUPPORTED: Versions = PROTOCOL_MIN..=PROTOCOL;

/// The inner error of a failed negotiation.
#[derive(Debug, thiserror::Error)]
#[error("no common replication protocol version: {detail}")]
struct Incompatible {
    detail: String,
}

/// Whether a handshake has failed because the two nodes share no protocol version.
pub(super) fn is_incompatible(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(|inner| inner.is::<Incompatible>())
}

/// Opens a connection with the newest version that both nodes support.
pub(super) async fn connect(
    connector: &dyn Connector,
    greeting: &Greeting,
    peer: &Peer,
    lane: Lane,
    versions: Versions,
) -> io::Result<Box<dyn Stream>> {
    let mut proposed = *versions.end();
    loop {
        let mut stream = connector.connect(peer).await?;
        send_hello(&mut stream, greeting, proposed, lane).await?;
        let theirs = read_hello(&mut stream).await?;
        greeting.check(&theirs, &peer.id)?;
        if theirs.protocol == proposed {
            return Ok(stream);
        }
        if !(*versions.start()..proposed).contains(&theirs.protocol) {
            return Err(incompatible(&theirs, proposed, &versions));
        }
        proposed = theirs.protocol;
    }
}

/// Responds to a client's hello, and returns the lane that it asks for.
pub(super) async fn accept(
    stream: &mut Box<dyn Stream>,
    greeting: &Greeting,
    peer: &PeerId,
    versions: Versions,
) -> io::Result<Lane> {
    let theirs = read_hello(stream).await?;
    let closest = theirs.protocol.clamp(*versions.start(), *versions.end());
    // Respond before checking, so that both sides can report what is wrong.
    send_hello(stream, greeting, closest, theirs.lane).await?;
    greeting.check(&theirs, peer)?;
    if theirs.protocol != closest {
        return Err(io::Error::other(format!(
            "the peer proposed protocol version {} and was offered {closest}",
            theirs.protocol
        )));
    }
    Ok(theirs.lane)
}

async fn send_hello(
    stream: &mut Box<dyn Stream>,
    greeting: &Greeting,
    protocol: u16,
    lane: Lane,
) -> io::Result<()> {
    let Greeting { cluster, node } = greeting.clone();
    let frame = codec::encode_hello(&Hello {
        protocol,
        cluster,
        node,
        lane,
    });
    let send = async {
        stream.write_all(&frame).await?;
        stream.flush().await
    };
    timeout(HELLO_TIMEOUT, send).await.map_err(|_| silent())?
}

fn incompatible(theirs: &Hello, proposed: u16, versions: &Versions) -> io::Error {
    let Hello { node, protocol, .. } = theirs;
    let oldest = versions.start();
    let detail = match *protocol > proposed {
        true => format!("{node} needs at least {protocol}, this node speaks at most {proposed}"),
        false => format!("{node} speaks at most {protocol}, this node needs at least {oldest}"),
    };
    io::Error::new(io::ErrorKind::Unsupported, Incompatible { detail })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use tokio::io::AsyncReadExt;

    use super::super::Connecting;
    use super::*;

    fn greeting(node: &str) -> Greeting {
        Greeting {
            cluster: "c".to_owned(),
            node: node.to_owned(),
        }
    }

    /// Numbers its connections, and sends the number on each one that it accepts.
    struct Server(Versions, AtomicU8);

    impl Connector for Server {
        fn connect<'c>(&'c self, _: &'c Peer) -> Connecting<'c> {
            let (near, far) = tokio::io::duplex(1024);
            let (versions, number) = (self.0.clone(), self.1.fetch_add(1, Ordering::Relaxed));
            tokio::spawn(async move {
                let mut far: Box<dyn Stream> = Box::new(far);
                accept(&mut far, &greeting("n2"), &PeerId::new("n1"), versions).await?;
                far.write_u8(number).await
            });
            Box::pin(async { Ok(Box::new(near) as Box<dyn Stream>) })
        }
    }

    async fn connections_needed(client: Versions, server: Versions) -> io::Result<u8> {
        let server = Server(server, AtomicU8::new(1));
        let peer = Peer {
            id: PeerId::new("n2"),
            address: ([127, 0, 0, 1], 1).into(),
        };
        let mut stream = connect(&server, &greeting("n1"), &peer, Lane::Live, client).await?;
        stream.read_u8().await
    }

    #[tokio::test]
    async fn overlapping_ranges_connect_in_both_directions() {
        for (old, new) in [(5..=5, 5..=6), (5..=6, 6..=9), (6..=7, 5..=8)] {
            assert_eq!(
                connections_needed(old.clone(), new.clone()).await.unwrap(),
                1
            );
            assert_eq!(connections_needed(new, old).await.unwrap(), 2);
        }
    }

    #[tokio::test]
    async fn the_released_version_is_still_supported() {
        connections_needed(SUPPORTED, 5..=5).await.unwrap();
        assert_eq!(connections_needed(5..=5, SUPPORTED).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn disjoint_ranges_are_reported_on_both_sides() {
        for (client, server, detail) in [
            (
                4..=5,
                6..=7,
                "n2 needs at least 6, this node speaks at most 5",
            ),
            (
                6..=7,
                4..=5,
                "n2 speaks at most 5, this node needs at least 6",
            ),
        ] {
            let error = connections_needed(client, server).await.unwrap_err();
            assert!(is_incompatible(&error));
            assert_eq!(
                error.to_string(),
                format!("no common replication protocol version: {detail}")
            );
        }
    }
}
