//! Isolation between lanes and between peers.

use tokio::io::{AsyncRead, AsyncWrite, copy, split};
use tokio::sync::watch;

use super::super::incoming::{read_body, read_hello, read_length};
use super::*;
use crate::codec::{FRAME_BYTES_MAX, HELLO_BYTES_MAX};
use crate::protocol::Trust;

/// A connector that can stall one lane.
struct StallingConnector {
    connector: NodeConnector,
    lane: Lane,
    is_open: watch::Receiver<bool>,
}

impl Connector for StallingConnector {
    fn connect<'c>(&'c self, peer: &'c Peer) -> Connecting<'c> {
        Box::pin(async move {
            let beyond = self.connector.connect(peer).await?;
            let (near, here) = tokio::io::duplex(4096);
            tokio::spawn(pass(here, beyond, self.lane, self.is_open.clone()));
            Ok(Box::new(near) as Box<dyn Stream>)
        })
    }
}

/// Forwards the hello. Later data in `lane` is forwarded only while `is_open` is set.
async fn pass(
    here: impl AsyncRead + AsyncWrite,
    beyond: impl AsyncRead + AsyncWrite,
    lane: Lane,
    mut is_open: watch::Receiver<bool>,
) -> io::Result<()> {
    let (mut from_here, mut to_here) = split(here);
    let (mut from_beyond, mut to_beyond) = split(beyond);
    let back = copy(&mut from_beyond, &mut to_here);
    let there = async {
        let length = read_length(&mut from_here, HELLO_BYTES_MAX).await?.unwrap();
        let hello = codec::decode_hello(&read_body(&mut from_here, length).await?).unwrap();
        to_beyond.write_all(&codec::encode_hello(&hello)).await?;
        let mut bytes = [0; 4096];
        loop {
            if hello.lane == lane {
                let opened = is_open.wait_for(|is_open| *is_open).await;
                opened.map_err(io::Error::other)?;
            }
            match from_here.read(&mut bytes).await? {
                0 => return to_beyond.shutdown().await,
                read => to_beyond.write_all(&bytes[..read]).await?,
            }
        }
    };
    tokio::try_join!(back, there).map(drop)
}

/// Two nodes. Data from the first to the second in `lane` stalls until the returned sender opens it.
fn apart(lane: Lane, options: impl Fn(&str) -> Options) -> ([Node; 2], watch::Sender<bool>) {
    let network = Network::default();
    let (opens, is_open) = watch::channel(false);
    let wrap = |connector| -> Arc<dyn Connector> {
        Arc::new(StallingConnector {
            connector,
            lane,
            is_open,
        })
    };
    let one = node_behind(&network, 1, MemoryStorage::default(), options("n1"), wrap);
    let two = node_with(&network, 2, MemoryStorage::default(), options("n2"));
    ([one, two], opens)
}

#[tokio::test]
async fn catching_up_does_not_delay_new_writes() {
    let (nodes, opens) = apart(Lane::Bulk, |name| Options::new("c", name));
    write(&nodes[0], put("missed", "1")).await.unwrap();
    introduce(&nodes).await;
    let mut status = nodes[1].handle.status();
    let knows = status.wait_for(|status| {
        let mut peers = status.peers.iter();
        peers.any(|peer| peer.linked && peer.trust == Trust::Full && peer.behind > 0)
    });
    timeout(TIMEOUT, knows).await.unwrap().unwrap();
    write(&nodes[0], put("new", "1")).await.unwrap();
    shows(&nodes[1], "new", &"1".into()).await;
    assert_eq!(nodes[1].handle.entry(&key("missed")).unwrap(), None);
    opens.send(true).unwrap();
    shows(&nodes[1], "missed", &"1".into()).await;
}

#[tokio::test]
async fn a_peer_too_slow_for_the_live_lane_pulls_what_it_lost() {
    const WRITES: usize = 200;
    let (nodes, opens) = apart(Lane::Live, |name| Options {
        ring_bytes_max: 64 * 1024,
        ..Options::new("c", name)
    });
    introduce(&nodes).await;
    let up = async {
        while !nodes[0].handle.links().iter().any(|link| link.up) {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, up).await.unwrap();
    let value = Bytes::from(format!("\"{}\"", "7".repeat(4096)));
    for number in 0..WRITES {
        let written = write(&nodes[0], put(&format!("k{number}"), value.clone()));
        written.await.unwrap();
    }
    opens.send(true).unwrap();
    for number in [0, WRITES / 2, WRITES - 1] {
        shows(&nodes[1], &format!("k{number}"), &value).await;
    }
    let lost = nodes[0].handle.links()[0].frames_lost;
    assert!((1..WRITES as u64).contains(&lost), "{lost}");
}

#[tokio::test]
async fn a_peer_that_sends_partial_frames_blocks_no_other() {
    let nodes = cluster(2).await;
    let hello = Hello {
        protocol: PROTOCOL,
        cluster: "c".into(),
        node: "x".into(),
        lane: Lane::Bulk,
    };
    let begun = u32::try_from(FRAME_BYTES_MAX).unwrap().to_be_bytes();
    let mut connections = Vec::new();
    // More than the message budget in total.
    for _ in 0..40 {
        let (mut near, far) = tokio::io::duplex(1024);
        let handle = nodes[1].handle.clone();
        tokio::spawn(async move { handle.serve(Box::new(far), PeerId::new("x")).await });
        near.write_all(&codec::encode_hello(&hello)).await.unwrap();
        near.write_all(&begun).await.unwrap();
        near.write_all(&[0; 512]).await.unwrap();
        read_hello(&mut near).await.unwrap();
        connections.push(near);
    }
    // Let each reader reach its frame.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    write(&nodes[0], put("u1", "{}")).await.unwrap();
    shows(&nodes[1], "u1", &"{}".into()).await;
}
