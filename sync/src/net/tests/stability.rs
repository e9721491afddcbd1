//! Causal stability over connections: snapshots and fenced replicas.

use super::*;
use crate::model::document::Merge;
use crate::protocol::{Policy, Status, Trust};
use crate::storage::JournaledStorage;

/// A node that installs a snapshot if it lacks `snapshot_from` writes.
fn bootstrapping_node(network: &Network, number: u16, snapshot_from: u64) -> Node {
    let mut options = Options::new("c", &format!("n{number}"));
    options.protocol.policies.other = Policy {
        merge: Merge::Fields,
        document_bytes_max: 16 * 1024 * 1024,
        ..Policy::default()
    };
    options.protocol.snapshot_from = snapshot_from;
    node_with(network, number, MemoryStorage::default(), options)
}

async fn reaches(node: &Node, is: impl Fn(&Status) -> bool) {
    let mut status = node.handle.status();
    let reached = status.wait_for(|status| is(status));
    timeout(TIMEOUT, reached).await.unwrap().unwrap();
}

/// The snapshot has several chunks, each with a document near the size limit.
#[tokio::test]
async fn an_empty_node_installs_a_snapshot_of_large_documents() {
    let network = Network::default();
    let full = bootstrapping_node(&network, 1, u64::MAX);
    let large =
        |number: usize| Bytes::from(format!("\"{}\"", number.to_string().repeat(1_000_000)));
    for number in 0..9 {
        write(&full, put(&format!("k{number}"), large(number)))
            .await
            .unwrap();
    }
    let nodes = [full, bootstrapping_node(&network, 2, 5)];
    introduce(&nodes).await;
    reaches(&nodes[1], |status| status.counters.snapshots_taken == 1).await;
    for number in 0..9 {
        let entry = nodes[1].handle.entry(&key(&format!("k{number}")));
        let value = entry.unwrap().unwrap().value;
        assert!(value == Some(large(number)), "document {number}");
    }
    reaches(&nodes[1], |status| !status.filling).await;
    assert_eq!(nodes[1].handle.filled_to().unwrap(), None);
    let (one, other) = (nodes[0].handle.status(), nodes[1].handle.status());
    assert_eq!(one.borrow().digest, other.borrow().digest);
}

/// Uses on-disk stores, so that commits wait for a sync.
#[tokio::test]
async fn both_sides_accept_writes_during_a_snapshot() {
    const DOCUMENTS: usize = 2_000;
    let directory = tempfile::tempdir().unwrap();
    let network = Network::default();
    let node = |number: u16, snapshot_from| {
        let path = directory.path().join(number.to_string());
        std::fs::create_dir(&path).unwrap();
        let storage = JournaledStorage::open(&path, 1 << 20).unwrap();
        let mut options = Options::new("c", &format!("n{number}"));
        options.protocol.snapshot_from = snapshot_from;
        options.protocol.chunk_changes = 20;
        node_with(&network, number, storage, options)
    };
    let full = node(1, u64::MAX);
    for first in (0..DOCUMENTS).step_by(200) {
        let numbers = first..first + 200;
        let puts = numbers.flat_map(|number| put(&format!("k{number}"), "1"));
        write(&full, puts.collect()).await.unwrap();
    }
    let nodes = [full, node(2, 5)];
    introduce(&nodes).await;
    for number in 0..50 {
        for node in &nodes {
            let name = format!("meanwhile{number}");
            write(node, put(&name, "2")).await.unwrap();
        }
    }
    reaches(&nodes[1], |status| status.counters.snapshots_taken == 1).await;
    let (one, other) = (nodes[0].handle.status(), nodes[1].handle.status());
    let level = async {
        while one.borrow().digest != other.borrow().digest {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, level).await.expect("both hold the same");
    for number in 0..DOCUMENTS {
        let entry = nodes[1].handle.entry(&key(&format!("k{number}")));
        assert!(entry.unwrap().is_some(), "document {number}");
    }
    for node in &nodes {
        node.handle.shutdown().await;
    }
}

/// Each of the document's writes fits in a frame, but all of them together do not.
#[tokio::test]
async fn a_document_larger_than_a_frame_is_transferred_completely() {
    let network = Network::default();
    let full = bootstrapping_node(&network, 1, u64::MAX);
    for number in 0..6 {
        let text = number.to_string().repeat(900_000);
        let patch = Action::Patch(format!("{{\"f{number}\":\"{text}\"}}").into());
        write(&full, vec![Operation::new(key("large"), patch)])
            .await
            .unwrap();
        write(&full, put(&format!("k{number}"), "1")).await.unwrap();
    }
    let nodes = [full, bootstrapping_node(&network, 2, 5)];
    introduce(&nodes).await;
    reaches(&nodes[1], |status| status.counters.snapshots_taken == 1).await;
    let value = |node: &Node| node.handle.entry(&key("large")).unwrap().unwrap().value;
    let whole = value(&nodes[0]);
    assert!(whole.as_ref().is_some_and(|whole| whole.len() > 5_000_000));
    assert!(value(&nodes[1]) == whole);
}

#[tokio::test]
async fn replicas_carry_their_node_names_and_a_fenced_one_gets_a_new_id() {
    let nodes = cluster(2).await;
    let named = |status: &Status, name: &str, fenced| {
        let lines = status.roster.iter();
        lines
            .filter(|line| line.name.as_str() == name && line.fenced == fenced)
            .count()
    };
    for node in &nodes {
        reaches(node, |status| {
            let full = status.peers.iter().all(|peer| peer.trust == Trust::Full);
            full && named(status, "n1", false) == 1 && named(status, "n2", false) == 1
        })
        .await;
    }
    let before = nodes[1].handle.status().borrow().origin.replica;
    nodes[0].handle.give_up(PeerId::new("n2")).await;
    for node in &nodes {
        reaches(node, |status| {
            let fresh = named(status, "n2", false) == 1 && named(status, "n2", true) == 1;
            fresh && !status.filling
        })
        .await;
    }
    let after = nodes[1].handle.status().borrow().clone();
    assert_ne!(after.origin.replica, before);
    assert_eq!(
        (after.counters.fenced, after.counters.snapshots_taken),
        (1, 1)
    );
    // A node never fences itself.
    nodes[0].handle.give_up(PeerId::new("n1")).await;
    nodes[0].handle.refresh_status().await;
    assert_eq!(named(&nodes[0].handle.status().borrow(), "n1", true), 0);
}
