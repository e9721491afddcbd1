//! The rate of false suspicions under heartbeat loss.
//!
//! Heartbeats reach a peer by several paths: the node's own rounds, its responses, and relays
//! through other nodes. Each path is modelled as one delivery per round with random loss. The
//! counters and the detector are the production ones.

use chitchat::ChitchatId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::heartbeat::HeartbeatTable;
use crate::transport::inspect::{DigestEntry, Inspected};

const ROUND: Duration = Duration::from_millis(200);
const HOUR: u32 = 3600 * 5;

/// Simulates one node observing another for an hour. Returns the suspicion and failure counts.
fn hour(loss: f64, ways: u32, seed: u64) -> (usize, usize) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut table = HeartbeatTable::new(ROUND, Duration::from_secs(2));
    let mut world = World::new();
    let member = ChitchatId::new("n1", 1, ([127, 0, 0, 1], 9400).into());
    let own = ChitchatId::new("own", 1, ([127, 0, 0, 1], 9401).into());
    let (mut doubts, mut failures, mut beat) = (0, 0, 0);
    for _ in 0..HOUR {
        for _ in 0..ways {
            world.pass(ROUND / ways);
            beat += 1;
            if !random.random_bool(loss) {
                let digest = vec![DigestEntry {
                    member: member.clone(),
                    heartbeat: beat,
                    max_version: 1,
                    bytes: 0..48,
                }];
                let message = Inspected {
                    digest,
                    delta: Vec::new(),
                };
                table.admit(&message, &own, world.now).unwrap();
            }
            let silence = table.silence(&member, world.now.instant);
            let phi = silence.and_then(|silence| silence.phi());
            let observation = Observation {
                silence,
                live: phi.is_none_or(|phi| phi <= PHI_THRESHOLD),
                ..live("n1", 1)
            };
            for event in world.observe(&[observation]) {
                match event {
                    EventKind::Suspected { .. } => doubts += 1,
                    EventKind::Failed { .. } => failures += 1,
                    _ => {}
                }
            }
        }
    }
    (doubts, failures)
}

#[test]
fn twenty_per_cent_loss_causes_no_failure_and_almost_no_suspicion() {
    // Two nodes have two paths: the node's own round, and its response to the other's round, which
    // needs two datagrams to arrive.
    for (what, loss, ways) in [
        ("no loss", 0.0, 2),
        ("20 % loss, two nodes", 0.28, 2),
        ("20 % loss, five nodes", 0.28, 4),
        ("half is lost", 0.5, 3),
    ] {
        let hours: Vec<_> = (0..4).map(|seed| hour(loss, ways, seed)).collect();
        let doubts: usize = hours.iter().map(|hour| hour.0).sum();
        let failures: usize = hours.iter().map(|hour| hour.1).sum();
        println!("{what}: {doubts} doubts and {failures} failures in 4 hours of one pair");
        if loss < 0.3 {
            assert!(doubts <= 8, "{what}: {doubts}");
            assert_eq!(failures, 0, "{what}");
        }
        assert!(loss > 0.0 || doubts == 0);
    }
}
