//! Tests of the validator, frame by frame, without a network.

use super::*;
use crate::identity::Incarnation;
use crate::transport::addresses::KEYS_TTL;
use crate::transport::forge::{self, Entry};
use crate::transport::keyring::GossipKey;

const CLUSTER: &str = "c";

fn ring(seed: u8) -> Keyring {
    Keyring::new(GossipKey::from_bytes([seed; 32]))
}

fn peer_address() -> SocketAddr {
    ([10, 0, 0, 2], 9400).into()
}

/// The validator of node `here` in its incarnation 10, and a clock.
struct Bench {
    validator: Validator,
    now: Moment,
    sequence: u64,
}

impl Bench {
    fn new() -> Bench {
        let second = Duration::from_secs(1);
        let validator = Validator::new(
            CLUSTER.parse().unwrap(),
            ring(1),
            "here".parse().unwrap(),
            forge::member("here", 10, 9400),
            HeartbeatTable::new(second, second * 2),
        );
        Bench {
            validator,
            now: Moment::now(),
            sequence: 0,
        }
    }

    fn pass(&mut self, seconds: u64) {
        let by = Duration::from_secs(seconds);
        self.now = Moment {
            instant: self.now.instant + by,
            wall: self.now.wall + by,
        };
    }

    /// The envelope that an honest peer would write next.
    fn envelope(&mut self) -> Envelope {
        self.sequence += 1;
        Envelope {
            incarnation: Incarnation(5),
            sequence: self.sequence,
            recipient: Some("here".parse().unwrap()),
            ..forge::envelope("peer", CLUSTER, peer_address())
        }
    }

    fn offer(&mut self, frame: &[u8]) -> Verdict {
        let source = Source::Datagram(peer_address());
        self.validator.examine(source, frame, self.now)
    }

    fn offer_sealed(&mut self, envelope: &Envelope) -> Verdict {
        self.offer(&forge::frame(&ring(1), envelope, &honest_syn()))
    }

    fn offer_message(&mut self, message: &[u8]) -> Verdict {
        let envelope = self.envelope();
        self.offer(&forge::frame(&ring(1), &envelope, message))
    }
}

fn honest_syn() -> Vec<u8> {
    forge::syn(CLUSTER, &[Entry::of(forge::member("peer", 5, 9400))])
}

#[track_caller]
fn accepted(verdict: Verdict) -> Accepted {
    match verdict {
        Verdict::Accepted(accepted) => accepted,
        Verdict::Refused(refused) => panic!("refused: {refused:?}"),
        Verdict::Ignored | Verdict::OtherCluster { .. } => panic!("not accepted"),
    }
}

#[track_caller]
fn refused(verdict: Verdict) -> Refused {
    match verdict {
        Verdict::Refused(refused) => refused,
        _ => panic!("not refused"),
    }
}

#[test]
fn an_honest_frame_is_accepted_once() {
    let mut bench = Bench::new();
    let frame = forge::frame(&ring(1), &bench.envelope(), &honest_syn());
    assert_eq!(accepted(bench.offer(&frame)).sender.node.as_str(), "peer");
    assert_eq!(refused(bench.offer(&frame)).reason, RejectReason::Replayed);
}

#[test]
fn a_response_for_another_node_is_rejected() {
    let mut bench = Bench::new();
    let elsewhere = Envelope {
        recipient: Some("there".parse().unwrap()),
        ..bench.envelope()
    };
    assert_eq!(
        refused(bench.offer_sealed(&elsewhere)).reason,
        RejectReason::Misaddressed
    );
    let anybody = Envelope {
        recipient: None,
        ..bench.envelope()
    };
    accepted(bench.offer_sealed(&anybody));
}

#[test]
fn our_own_echo_is_silently_ignored() {
    let mut bench = Bench::new();
    let sender = "here".parse().unwrap();
    let echo = Envelope {
        sender,
        incarnation: Incarnation(10),
        ..bench.envelope()
    };
    assert!(matches!(bench.offer_sealed(&echo), Verdict::Ignored));
}

#[test]
fn unauthenticated_frames_are_classified_and_prove_nothing() {
    let mut bench = Bench::new();
    let foreign = forge::frame(&ring(2), &bench.envelope(), &honest_syn());
    assert_eq!(
        refused(bench.offer(&foreign)).reason,
        RejectReason::OtherSecret
    );
    let mut altered = forge::frame(&ring(1), &bench.envelope(), &honest_syn());
    altered[40] ^= 1;
    assert_eq!(refused(bench.offer(&altered)).reason, RejectReason::Forged);
    assert_eq!(refused(bench.offer(b"x")).reason, RejectReason::NotGossip);
    assert_eq!(
        refused(bench.offer(&[0; 1400])).reason,
        RejectReason::NotGossip
    );
    assert!(!bench.validator.heard_from(peer_address()));
    accepted(bench.offer_message(&honest_syn()));
    assert!(bench.validator.heard_from(peer_address()));
}

#[test]
fn an_agent_of_another_cluster_is_notified_periodically_and_without_a_loop() {
    let mut bench = Bench::new();
    let mut notify = |pause, kind| {
        bench.pass(pause);
        let envelope = Envelope {
            kind,
            cluster: "other".parse().unwrap(),
            ..bench.envelope()
        };
        match bench.offer_sealed(&envelope) {
            Verdict::OtherCluster { refused, notify } => {
                assert_eq!(refused.cluster.unwrap().as_str(), "other");
                assert_eq!(refused.sender.unwrap().as_str(), "peer");
                notify.is_some_and(|sender| sender.node.as_str() == "peer")
            }
            _ => panic!("not noticed"),
        }
    };
    assert!(notify(0, FrameKind::Gossip));
    assert!(!notify(4, FrameKind::Gossip));
    assert!(notify(1, FrameKind::Gossip));
    assert!(
        !notify(60, FrameKind::OtherCluster),
        "a notification does not trigger another one"
    );
}

#[test]
fn a_peer_that_breaks_the_rules_is_named_with_the_rule() {
    let mut bench = Bench::new();
    let refused = refused(bench.offer_message(&forge::bomb(2500)));
    assert_eq!(refused.reason, RejectReason::Faulty);
    assert_eq!(refused.sender.unwrap().as_str(), "peer");
    assert!(refused.detail.unwrap().contains("decompressed size"));
}

#[test]
fn a_digest_confirms_what_its_sender_holds_of_us() {
    let mut bench = Bench::new();
    let own = bench.validator.own().clone();
    let peer: NodeId = "peer".parse().unwrap();
    for (version, confirmed) in [(7, 7), (6, 7), (9, 9)] {
        let about_us = Entry {
            max_version: version,
            ..Entry::of(own.clone())
        };
        let about_itself = Entry::of(forge::member("peer", 5, 9400));
        accepted(bench.offer_message(&forge::syn(CLUSTER, &[about_itself, about_us])));
        assert_eq!(bench.validator.confirmed(&peer), confirmed);
    }
    bench.validator.renew(forge::member("here", 11, 9400));
    assert_eq!(bench.validator.confirmed(&peer), 0);
}

#[test]
fn a_process_with_our_id_is_reported_while_it_sends() {
    let mut bench = Bench::new();
    let mut speak_as_us = |pause| {
        bench.pass(pause);
        let envelope = Envelope {
            sender: "here".parse().unwrap(),
            ..bench.envelope()
        };
        let of_both = [
            forge::member("here", 5, 9401),
            bench.validator.own().clone(),
        ];
        let syn = forge::syn(CLUSTER, &of_both.map(Entry::of));
        accepted(bench.offer(&forge::frame(&ring(1), &envelope, &syn)));
        let now = bench.now.instant;
        (
            bench.validator.duplicate(now),
            bench.validator.duplicate(now + CONFLICT_TTL),
        )
    };
    assert_eq!(speak_as_us(0), (None, None));
    let (lately, long_after) = speak_as_us(3);
    assert_eq!(lately.unwrap().incarnation, Incarnation(5));
    assert_eq!(long_after, None);
}

#[test]
fn processes_with_our_id_that_take_turns_are_one_conflict_and_the_latest_is_outlived() {
    let mut bench = Bench::new();
    for turn in 0..8 {
        bench.pass(1);
        // One incarnation is earlier than the current one, and one is later.
        let incarnation = [5, 77][turn % 2];
        let envelope = Envelope {
            sender: "here".parse().unwrap(),
            incarnation: Incarnation(incarnation),
            ..bench.envelope()
        };
        let of_both = [
            forge::member("here", incarnation, 9401),
            bench.validator.own().clone(),
        ];
        let syn = forge::syn(CLUSTER, &of_both.map(Entry::of));
        accepted(bench.offer(&forge::frame(&ring(1), &envelope, &syn)));
        let noticed = bench.validator.duplicate(bench.now.instant).is_some();
        assert_eq!(noticed, turn >= 2, "{turn}");
        assert_eq!(bench.validator.outlived(bench.now.instant), None);
    }
    let long_after = bench.now.instant + CONFLICT_TTL;
    assert_eq!(bench.validator.outlived(long_after), Some(Incarnation(77)));
    bench.validator.renew(forge::member("here", 78, 9400));
    assert_eq!(bench.validator.outlived(long_after), None);
}

#[test]
fn a_replay_of_our_earlier_incarnation_is_never_a_conflict() {
    let mut bench = Bench::new();
    for _half_second in 0..20 {
        bench.now.instant += Duration::from_millis(500);
        let envelope = Envelope {
            sender: "here".parse().unwrap(),
            ..bench.envelope()
        };
        // Its old digest lists itself at this same address, and the other nodes.
        let heard = [
            forge::member("here", 5, 9400),
            forge::member("peer", 5, 9401),
        ];
        let syn = forge::syn(CLUSTER, &heard.map(Entry::of));
        accepted(bench.offer(&forge::frame(&ring(1), &envelope, &syn)));
        assert_eq!(bench.validator.duplicate(bench.now.instant), None);
    }
}

#[test]
fn an_address_is_held_while_its_heartbeats_advance_and_freed_soon_after() {
    let mut bench = Bench::new();
    let beat = |count| Entry {
        heartbeat: count,
        ..Entry::of(ChitchatId::new("peer", 5, peer_address()))
    };
    accepted(bench.offer_message(&forge::syn(CLUSTER, &[beat(1)])));
    let claim = |bench: &mut Bench| {
        bench.sequence += 1;
        let envelope = Envelope {
            sequence: bench.sequence,
            ..forge::envelope("newcomer", CLUSTER, peer_address())
        };
        let frame = forge::frame(&ring(1), &envelope, &forge::syn(CLUSTER, &[]));
        let source = Source::Connection(peer_address());
        bench.validator.examine(source, &frame, bench.now)
    };
    for count in 2..5 {
        bench.pass(5);
        // The holder sends nothing directly for a long time; another node relays its heartbeats.
        let envelope = Envelope {
            sequence: count,
            ..forge::envelope("other", CLUSTER, ([10, 0, 0, 3], 9400).into())
        };
        let syn = forge::syn(CLUSTER, &[beat(count)]);
        accepted(bench.offer(&forge::frame(&ring(1), &envelope, &syn)));
        let refused = refused(claim(&mut bench));
        assert_eq!(refused.reason, RejectReason::AddressTaken);
    }
    bench.pass(5);
    refused(claim(&mut bench));
    bench.pass(1);
    accepted(claim(&mut bench));
}

#[test]
fn a_superseded_incarnation_is_reported_once_the_later_one_is_dead() {
    let mut bench = Bench::new();
    let later = || Entry::of(forge::member("here", 77, 9400));
    accepted(bench.offer_message(&forge::syn(CLUSTER, &[later()])));
    assert_eq!(bench.validator.superseded_by(bench.now.instant), None);
    bench.pass(6);
    let outrun = bench.validator.superseded_by(bench.now.instant);
    assert_eq!(outrun, Some(Incarnation(77)));
    let own = Entry::of(bench.validator.own().clone());
    accepted(bench.offer_message(&forge::syn(CLUSTER, &[later(), own])));
    let outrun = bench.validator.superseded_by(bench.now.instant);
    assert_eq!(outrun, None, "a peer knows the present life");
}

#[test]
fn faulty_entries_forwarded_by_a_correct_peer_are_excluded() {
    let mut bench = Bench::new();
    let heartbeat = |value| Entry {
        heartbeat: value,
        ..Entry::of(forge::member("n1", 5, 9401))
    };
    let itself = || Entry::of(forge::member("peer", 5, 9400));
    accepted(bench.offer_message(&forge::syn(CLUSTER, &[itself(), heartbeat(3)])));
    let message = forge::syn(CLUSTER, &[heartbeat(u64::MAX), itself()]);
    let accepted = accepted(bench.offer_message(&message));
    assert_eq!((accepted.implausible, accepted.overflow), (1, 0));
    let read = chitchat::Serializable::serialize_to_vec(&accepted.message);
    let digest = inspect::inspect(&read, &CLUSTER.parse().unwrap())
        .unwrap()
        .digest;
    assert_eq!(digest.len(), 1);
    assert_eq!(digest[0].member.node_id.as_ref(), "peer");
}

#[test]
fn a_node_that_advertises_the_address_of_another_is_refused_and_reported() {
    let mut bench = Bench::new();
    accepted(bench.offer_message(&honest_syn()));
    let own = bench.validator.own().gossip_advertise_addr;
    for (sender, address, taken) in [
        ("faulty", peer_address(), true),
        ("faulty", own, true),
        ("faulty", ([10, 0, 0, 3], 9400).into(), false),
    ] {
        bench.sequence += 1;
        let envelope = Envelope {
            sequence: bench.sequence,
            ..forge::envelope(sender, CLUSTER, address)
        };
        let syn = forge::syn(CLUSTER, &[]);
        let frame = forge::frame(&ring(1), &envelope, &syn);
        let from = SocketAddr::from(([10, 0, 0, 3], 9400));
        // Over a connection, it can claim any source address.
        let source = Source::Connection(if taken { address } else { from });
        let verdict = bench.validator.examine(source, &frame, bench.now);
        if taken {
            let refused = refused(verdict);
            assert_eq!(refused.reason, RejectReason::AddressTaken);
            assert_eq!(refused.sender.unwrap().as_str(), "faulty");
            assert_eq!(refused.detail, Some(address.to_string()));
        } else {
            assert_eq!(accepted(verdict).sender.address, address);
        }
    }
    let impossible = Envelope {
        address: ([0, 0, 0, 0], 9400).into(),
        ..bench.envelope()
    };
    let verdict = bench.offer_sealed(&impossible);
    assert_eq!(refused(verdict).reason, RejectReason::Faulty);
}

#[test]
fn frames_to_a_peer_use_its_key_while_it_is_heard() {
    let mut bench = Bench::new();
    let [old, new] = [1, 2].map(|seed| GossipKey::from_bytes([seed; 32]));
    bench.validator.keyring.install(new.clone()).unwrap();
    bench.validator.keyring.use_key(new.id()).unwrap();
    assert_eq!(
        bench.validator.keys_at(peer_address(), bench.now.instant),
        None
    );
    let theirs = Keyring::new(old.clone());
    for expected in [[old.id(); 2], [new.id(); 2]] {
        let frame = forge::frame(&theirs, &bench.envelope(), &honest_syn());
        let sender = accepted(bench.offer(&frame)).sender;
        assert_eq!(sender.keys.best_first(), expected);
        let now = bench.now.instant;
        assert_eq!(bench.validator.keys_at(peer_address(), now), Some(expected));
        let long_after = now + KEYS_TTL;
        assert_eq!(bench.validator.keys_at(peer_address(), long_after), None);
        theirs.replace(new.clone(), []).unwrap();
    }
}

#[test]
fn only_an_exchange_that_a_peer_starts_proves_this_node_reachable() {
    let mut bench = Bench::new();
    assert_eq!(bench.validator.last_inbound(bench.now.instant), None);
    let response = forge::syn_ack(&[Entry::of(forge::member("peer", 5, 9400))], &[]);
    accepted(bench.offer_message(&response));
    let itself = Envelope {
        sender: "here".parse().unwrap(),
        ..bench.envelope()
    };
    accepted(bench.offer_sealed(&itself));
    assert_eq!(bench.validator.last_inbound(bench.now.instant), None);
    accepted(bench.offer_message(&honest_syn()));
    bench.pass(3);
    let age = bench.validator.last_inbound(bench.now.instant);
    assert_eq!(age, Some(Duration::from_secs(3)));
}

#[test]
fn a_wild_clock_is_measured_and_does_no_harm() {
    let mut bench = Bench::new();
    let peer: NodeId = "peer".parse().unwrap();
    assert_eq!(bench.validator.clock_offset(&peer), None);
    let year = 365 * 24 * 3600 * 1000;
    for clock_ms in [0, 1_790_000_000_000 + year, u64::MAX, u64::MAX, u64::MAX] {
        let envelope = Envelope {
            clock_ms,
            ..bench.envelope()
        };
        accepted(bench.offer_sealed(&envelope));
    }
    assert_eq!(
        bench.validator.clock_offset(&peer),
        Some(ClockOffset(i64::MAX))
    );
    let median = bench.validator.clock_offset_median(|_| true);
    assert_eq!(median, Some(ClockOffset(0)), "of two, nobody knows better");
    bench
        .validator
        .retain_members(|_| false, bench.now.instant + KEYS_TTL);
    assert_eq!(bench.validator.clock_offset(&peer), None);
}
