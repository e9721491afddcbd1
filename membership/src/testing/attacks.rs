//! Attacks on the gossip port, against live nodes on loopback.
//!
//! A sender without the key must change nothing and get no response. A faulty peer with the key
//! must be rejected and reported while the cluster keeps working. Each test also asserts on the
//! memory of the process: see `memory`.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::loopback::{CLUSTER, Node, cluster, ring, sees_all_active, stop_all, wait};
use super::memory::PeakMemory;
use crate::diagnostics::RejectReason;
use crate::event::{EventKind, EventStream};
use crate::member::MemberState;
use crate::transport::forge::{self, Entry, Op};
use crate::transport::sealed::Envelope;

/// Covers the nodes' tables and buffers and allocator slack, but no growth with attacker input.
const GROWTH_MAX: u64 = 4 * 1024 * 1024;

/// A socket that should never receive anything.
struct Stranger {
    socket: UdpSocket,
}

impl Stranger {
    fn new() -> Stranger {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Stranger { socket }
    }

    fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    fn send(&self, to: &Node, datagram: &[u8]) {
        // A full socket buffer drops the datagram, as a network may.
        let _ = self.socket.send_to(datagram, to.address);
    }

    fn received_anything(&self) -> bool {
        self.socket.recv_from(&mut [0; 2048]).is_ok()
    }

    /// The next datagram that arrives.
    async fn receive(&self) -> Vec<u8> {
        let mut buffer = vec![0; 65_536];
        loop {
            if let Ok((len, _)) = self.socket.recv_from(&mut buffer) {
                buffer.truncate(len);
                return buffer;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Resends the datagrams until the rejection count for `reason` has grown by their number.
async fn send_until_rejected(
    from: &Stranger,
    to: &Node,
    reason: RejectReason,
    datagrams: &[Vec<u8>],
) {
    let enough = to.rejected(reason) + datagrams.len() as u64;
    let attempts = async {
        while to.rejected(reason) < enough {
            for datagram in datagrams {
                from.send(to, datagram);
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let outcome = timeout(Duration::from_secs(30), attempts).await;
    assert!(outcome.is_ok(), "not counted as {reason:?}");
}

async fn assert_no_failure_events(mut events: EventStream) {
    while let Ok(Some(event)) = timeout(Duration::ZERO, events.next()).await {
        let event = event.unwrap();
        assert!(!matches!(event.kind, EventKind::Failed { .. }), "{event:?}");
    }
}

#[tokio::test]
async fn unauthenticated_datagrams_change_no_state_and_get_no_response() {
    let nodes @ [one, _] = &cluster::<2>().await;
    // Capture an authentic frame by giving a third node the tap as its seed.
    let tap = Stranger::new();
    let three = Node::join("n3", &[tap.address()], ring(1)).await;
    let recorded = tap.receive().await;
    let stranger = Stranger::new();
    stranger.send(one, &recorded);
    wait("the recording led the third node to the others", || {
        nodes
            .iter()
            .chain([&three])
            .all(|node| sees_all_active(node, 3))
    })
    .await;

    let before: Vec<_> = nodes.iter().map(Node::roll).collect();
    let events = one.cluster.events();
    let memory = PeakMemory::watch();
    send_until_rejected(
        &stranger,
        one,
        RejectReason::Replayed,
        &vec![recorded.clone(); 100],
    )
    .await;

    let random: Vec<_> = (0..200)
        .map(|len| {
            let mut bytes = vec![0; len * 7];
            getrandom::fill(&mut bytes).unwrap();
            bytes
        })
        .collect();
    send_until_rejected(&stranger, one, RejectReason::NotGossip, &random).await;

    let header = 32;
    let truncated: Vec<_> = (header..recorded.len())
        .map(|len| recorded[..len].to_vec())
        .collect();
    send_until_rejected(&stranger, one, RejectReason::Forged, &truncated).await;
    let flipped: Vec<_> = (8 * 8..recorded.len() * 8)
        .step_by(5)
        .map(|bit| {
            let mut altered = recorded.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            altered
        })
        .collect();
    send_until_rejected(&stranger, one, RejectReason::Forged, &flipped).await;

    let syn = forge::syn(CLUSTER, &[Entry::of(forge::member("n9", 1, 9))]);
    let of_another_key = forge::envelope("n2", CLUSTER, stranger.address());
    let of_another_cluster = forge::envelope("n2", "other", stranger.address());
    let foreign: Vec<_> = [of_another_key, of_another_cluster]
        .iter()
        .map(|envelope| forge::frame(&ring(9), envelope, &syn))
        .collect();
    send_until_rejected(&stranger, one, RejectReason::OtherSecret, &foreign).await;

    let after: Vec<_> = nodes.iter().map(Node::roll).collect();
    assert_eq!(before, after);
    assert!(!stranger.received_anything());
    memory.assert_growth_below(GROWTH_MAX);
    assert_no_failure_events(events).await;
    assert_eq!(one.cluster.diagnostics().counters.gossip_restarts, 0);
    for node in nodes {
        node.cluster.stop().await;
    }
    three.cluster.stop().await;
}

#[tokio::test]
async fn an_unauthenticated_flood_disconnects_no_member_and_takes_no_memory() {
    const DATAGRAMS: usize = 100_000;
    let nodes: [Node; 2] = cluster().await;
    let events: Vec<_> = nodes.iter().map(|node| node.cluster.events()).collect();
    let memory = PeakMemory::watch();
    // The key id is visible on the wire, and a valid one forces a decryption attempt.
    let mut forged = vec![0xBA, 0x9A, 2, 0];
    forged.extend_from_slice(&ring(1).primary().0);
    forged.resize(1200, 0x55);
    let targets = nodes.each_ref().map(|node| node.address);
    let flood = thread::spawn(move || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        for n in 0..DATAGRAMS {
            socket.send_to(&forged, targets[n % targets.len()]).unwrap();
        }
        socket.set_nonblocking(true).unwrap();
        socket.recv_from(&mut [0; 2048]).is_ok()
    });
    wait("the flood is over", || flood.is_finished()).await;
    assert!(!flood.join().unwrap(), "the flood was answered");
    for node in &nodes {
        wait("much of it was read", || {
            node.rejected(RejectReason::Forged) > 1000
        })
        .await;
        assert!(sees_all_active(node, 2));
    }
    memory.assert_growth_below(GROWTH_MAX);
    for events in events {
        assert_no_failure_events(events).await;
    }
    stop_all(nodes).await;
}

/// A peer that has the key but violates the protocol.
struct FaultyPeer {
    socket: UdpSocket,
    sequence: u64,
}

impl FaultyPeer {
    fn new() -> FaultyPeer {
        FaultyPeer {
            socket: UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap(),
            sequence: 0,
        }
    }

    fn send_signed(&mut self, to: &Node, message: &[u8]) {
        self.sequence += 1;
        let envelope = Envelope {
            sequence: self.sequence,
            recipient: Some(to.cluster.identity().id.clone()),
            ..forge::envelope("faulty", CLUSTER, self.socket.local_addr().unwrap())
        };
        let frame = forge::frame(&ring(1), &envelope, message);
        self.socket.send_to(&frame, to.address).unwrap();
    }
}

/// Sends each message fifty times to the first of two nodes, which must reject all of them with a
/// reason that contains `word`. Then checks that the cluster is unaffected: updates propagate, a
/// leave is detected, and memory has not grown.
async fn assert_rejected(word: &str, messages: impl Fn(&[Node; 2]) -> Vec<Vec<u8>>) {
    const TIMES: u64 = 50;
    let nodes: [Node; 2] = cluster().await;
    let [one, two] = &nodes;
    let before: Vec<_> = nodes.iter().map(Node::roll).collect();
    let events = one.cluster.events();
    let messages = messages(&nodes);
    let memory = PeakMemory::watch();
    let mut faulty = FaultyPeer::new();
    for round in 0..TIMES {
        for (sent, message) in (1..).zip(&messages) {
            faulty.send_signed(one, message);
            let refused = round * messages.len() as u64 + sent;
            wait("the message is refused", || {
                one.rejected(RejectReason::Faulty) >= refused
            })
            .await;
        }
    }
    memory.assert_growth_below(GROWTH_MAX);

    let diagnostics = one.cluster.diagnostics();
    let mut rejections = diagnostics.rejections.iter();
    let message = rejections.find(|rejection| rejection.reason == RejectReason::Faulty);
    let message = message.unwrap().to_string();
    assert!(
        message.contains("faulty") && message.contains(word),
        "{message}"
    );
    assert_eq!(diagnostics.counters.gossip_restarts, 0);
    let after: Vec<_> = nodes.iter().map(Node::roll).collect();
    assert_eq!(before, after);
    two.cluster
        .set_metadata(|metadata| metadata.weight = 7)
        .await
        .unwrap();
    wait("news still travel", || {
        let members = one.cluster.members();
        members
            .find(&"n2".parse().unwrap())
            .unwrap()
            .metadata
            .weight
            == 7
    })
    .await;
    assert_no_failure_events(events).await;
    two.cluster.leave().await.unwrap();
    wait("the leave is seen", || {
        one.state_of("n2") == Some(MemberState::Left)
    })
    .await;
    stop_all(nodes).await;
}

#[tokio::test]
async fn a_maximal_heartbeat_is_rejected() {
    assert_rejected("implausible heartbeat", |[_, two]| {
        let leap = || Entry {
            heartbeat: u64::MAX,
            ..Entry::of(two.chitchat_id())
        };
        vec![
            forge::syn(CLUSTER, &[leap()]),
            forge::syn_ack(&[leap()], &[]),
        ]
    })
    .await;
}

#[tokio::test]
async fn a_maximal_heartbeat_does_not_hide_a_later_failure() {
    let nodes: [Node; 2] = cluster().await;
    let [one, two] = &nodes;
    let leap = Entry {
        heartbeat: u64::MAX,
        ..Entry::of(two.chitchat_id())
    };
    FaultyPeer::new().send_signed(one, &forge::syn_ack(&[leap], &[]));
    wait("it is refused", || one.rejected(RejectReason::Faulty) > 0).await;
    two.cluster.stop().await;
    wait("the death is seen", || {
        one.state_of("n2") == Some(MemberState::Failed)
    })
    .await;
    one.cluster.stop().await;
}

#[tokio::test]
async fn a_reset_of_a_nodes_own_keys_is_rejected() {
    assert_rejected("deletes or resets", |[one, two]| {
        let reset = |node: &Node| Op::Node {
            member: node.chitchat_id(),
            collected_version: 99,
            from_version: 0,
        };
        let delete = Op::Delete {
            key: "state",
            version: 100,
        };
        vec![
            forge::ack(&[reset(one), Op::set("state", 100)]),
            forge::ack(&[reset(two), Op::set("state", 100)]),
            forge::ack(&[Op::node(two.chitchat_id()), delete]),
        ]
    })
    .await;
}

#[tokio::test]
async fn state_about_the_receiver_itself_is_rejected() {
    assert_rejected("own state", |[one, _]| {
        vec![forge::ack(&[
            Op::node(one.chitchat_id()),
            Op::set("state", 1 << 30),
        ])]
    })
    .await;
}

#[tokio::test]
async fn versions_that_would_panic_the_library_are_rejected() {
    assert_rejected("versions", |[_, two]| {
        let member = || two.chitchat_id();
        vec![
            forge::ack(&[Op::node(member()), Op::set("state", 9), Op::MaxVersion(3)]),
            forge::ack(&[Op::node(member()), Op::set("a", 9), Op::set("b", 9)]),
            forge::ack(&[Op::node(member()), Op::MaxVersion(u64::MAX)]),
        ]
    })
    .await;
}

#[tokio::test]
async fn a_key_that_would_panic_the_library_is_rejected() {
    assert_rejected("key or value", |[_, two]| {
        let key = |key| Op::Set {
            key,
            value: String::new(),
            version: 99,
        };
        let member = || two.chitchat_id();
        vec![
            forge::ack(&[Op::node(member()), key("é")]),
            forge::ack(&[Op::node(member()), key("")]),
        ]
    })
    .await;
}

#[tokio::test]
async fn a_digest_that_leaves_no_space_for_a_response_is_rejected() {
    assert_rejected("too many members", |_| {
        let crowd: Vec<_> = (0..1200)
            .map(|n| Entry::of(forge::member(&format!("n{n}"), 1, 9999)))
            .collect();
        vec![forge::syn(CLUSTER, &crowd), forge::syn_ack(&crowd, &[])]
    })
    .await;
}

#[tokio::test]
async fn a_decompression_bomb_is_rejected() {
    assert_rejected("decompressed size", |_| vec![forge::bomb(2500)]).await;
}

#[tokio::test]
async fn false_lengths_are_rejected() {
    assert_rejected("not a message", |_| {
        let syn = forge::syn(CLUSTER, &[Entry::of(forge::member("n7", 1, 7))]);
        let mut many_entries = syn.clone();
        many_entries[4..6].fill(0xFF);
        let mut long_name = syn;
        long_name[6..8].fill(0xFF);
        let mut long_block = forge::ack(&[Op::node(forge::member("n7", 1, 7))]);
        long_block[5..7].fill(0xFF);
        vec![many_entries, long_name, long_block]
    })
    .await;
}

#[tokio::test]
async fn a_member_at_an_impossible_address_is_rejected() {
    assert_rejected("invalid id, address", |_| {
        let at = |address: ([u8; 4], u16)| {
            let member = chitchat::ChitchatId::new("n7", 1, address.into());
            forge::syn(CLUSTER, &[Entry::of(member)])
        };
        vec![
            at(([10, 0, 0, 1], 0)),
            at(([0, 0, 0, 0], 9400)),
            at(([224, 0, 0, 1], 9400)),
        ]
    })
    .await;
}

#[tokio::test]
async fn a_member_at_an_invented_address_is_never_active_and_disturbs_nobody() {
    let nodes: [Node; 3] = cluster().await;
    let [one, two, three] = &nodes;
    let events = one.cluster.events();
    let memory = PeakMemory::watch();
    let silent = Stranger::new();
    let phantom = forge::member("phantom", 1, silent.address().port());
    let mut faulty = FaultyPeer::new();
    let announcement = [Op::node(phantom.clone()), Op::set("state", 1)];
    faulty.send_signed(one, &forge::syn_ack(&[Entry::of(phantom)], &announcement));
    // A datagram at this address shows that the nodes accepted the phantom.
    silent.receive().await;
    for node in [one, two] {
        wait("the phantom is not a member that takes traffic", || {
            node.state_of("phantom") != Some(MemberState::Active) && node.state_of("n3").is_some()
        })
        .await;
    }
    three.cluster.leave().await.unwrap();
    for node in [one, two] {
        wait("a leave is seen as before", || {
            node.state_of("n3") == Some(MemberState::Left)
        })
        .await;
        assert_ne!(node.state_of("phantom"), Some(MemberState::Active));
    }
    memory.assert_growth_below(GROWTH_MAX);
    assert_no_failure_events(events).await;
    stop_all(nodes).await;
}
