//! Which of a peer's queued messages are sent.

use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use super::*;
use crate::model::{Timestamp, VersionVector};
use crate::net::incoming::{Greeting, read_body, read_hello, read_length};
use crate::net::links::Links;
use crate::net::ring::Ring;
use crate::protocol::{Message, SnapshotChunk};

/// Hands the far end of each connection to the test.
struct FarEnds(mpsc::Sender<DuplexStream>);

impl Connector for FarEnds {
    fn connect<'c>(&'c self, _: &'c Peer) -> Connecting<'c> {
        Box::pin(async {
            let (near, far) = tokio::io::duplex(1024);
            self.0.send(far).await.map_err(io::Error::other)?;
            Ok(Box::new(near) as Box<dyn Stream>)
        })
    }
}

fn chunk(session: u64) -> Message {
    Message::SnapshotChunk(Box::new(SnapshotChunk {
        session,
        index: 0,
        after: None,
        upto: Some(key("k")),
        documents: Vec::new(),
        vector: VersionVector::default(),
        claim: VersionVector::default(),
        floor: Timestamp::default(),
        end: None,
    }))
}

fn link() -> (Links, PeerId, mpsc::Receiver<DuplexStream>) {
    let (far_ends, opened) = mpsc::channel(2);
    let (cluster, node) = ("c".to_owned(), "n1".to_owned());
    let links = Links::new(
        Greeting { cluster, node },
        Arc::new(FarEnds(far_ends)),
        mpsc::channel(1).0,
        Ring::new(1024),
        tokio::runtime::Handle::current(),
    );
    let (id, address) = (PeerId::new("n2"), address(2));
    let peer = Peer { id, address };
    links.set_peers(vec![peer.clone()], &[peer.id.clone()].into());
    (links, peer.id, opened)
}

/// Accepts the next bulk connection, reads one message and closes it.
async fn receive(opened: &mut mpsc::Receiver<DuplexStream>) -> Message {
    let (mut bulk, mut hello) = loop {
        let mut far = opened.recv().await.unwrap();
        let hello = read_hello(&mut far).await.unwrap();
        if hello.lane == Lane::Bulk {
            break (far, hello);
        }
    };
    hello.node = "n2".to_owned();
    bulk.write_all(&codec::encode_hello(&hello)).await.unwrap();
    let length = read_length(&mut bulk, 1024).await.unwrap().unwrap();
    let frame = read_body(&mut bulk, length).await.unwrap();
    codec::decode_message(&frame).unwrap()
}

#[tokio::test]
async fn a_snapshot_does_not_wait_behind_a_cancelled_one() {
    let (links, peer, mut opened) = link();
    for session in [1, 1, 1, 2] {
        links.send(&peer, chunk(session));
    }
    assert_eq!(receive(&mut opened).await, chunk(2));
}

#[tokio::test]
async fn a_chunk_is_not_sent_on_a_connection_that_the_peer_has_closed() {
    let (links, peer, mut opened) = link();
    for session in [1, 2] {
        links.send(&peer, chunk(session));
        let received = timeout(TIMEOUT, receive(&mut opened)).await;
        assert_eq!(received.unwrap(), chunk(session));
    }
}
