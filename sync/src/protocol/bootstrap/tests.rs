//! Snapshot memory use on both sides. The simulation tests the semantics.

use bytes::Bytes;

use super::*;
use crate::model::document::Action;
use crate::model::numbered::dot;
use crate::model::{Collection, ReplicaId, Version};
use crate::protocol::pull::Pulling;
use crate::protocol::{AckTarget, Input, Operation, RequestId, WriteRequest, commit, serve};
use crate::storage::MemoryStorage;

const NOW: Now = Now {
    wall_ms: 1_700_000_000_000,
    elapsed: Duration::ZERO,
};

fn key(number: u64) -> Key {
    Key::new(Collection::new("c").unwrap(), &format!("{number:04}")).unwrap()
}

/// A document of almost a mebibyte.
fn large() -> Bytes {
    format!("\"{}\"", "x".repeat(1_000_000)).into()
}

fn open(config: Config) -> (Replica, MemoryStorage) {
    let disk = MemoryStorage::default();
    let replica = Replica::open(&disk, config, ReplicaId([1; 16]), NOW, 1).unwrap();
    (replica, disk)
}

#[test]
fn few_large_documents_are_in_flight() {
    let (mut replica, disk) = open(Config::default());
    let write = |number| {
        Input::Write(WriteRequest {
            id: RequestId(number),
            operations: vec![Operation::new(key(number), Action::Put(large()))],
            acks: AckTarget::Local,
            acks_timeout: Duration::ZERO,
        })
    };
    commit(&mut replica, &disk, NOW, (0..20).map(write).collect()).unwrap();
    let requester = PeerId::new("n2");
    let line = RosterLine {
        replica: ReplicaId([2; 16]),
        name: requester.clone(),
        fenced: false,
        born: Timestamp::default(),
        absent_ms: 0,
    };
    replica.serve_snapshot(NOW, requester.clone(), 1, None, line);
    replica.record_admitted();
    let sent =
        |replica: &mut Replica| std::iter::from_fn(|| serve(replica, &disk).unwrap().pop()).count();
    assert_eq!(sent(&mut replica), 9, "8 MiB, and the one that goes beyond");
    replica.want_more_snapshot(NOW, &requester, 1);
    assert_eq!(sent(&mut replica), 1);
}

#[test]
fn a_peer_that_floods_chunks_is_dropped_before_memory_is_full() {
    for (value, most) in [(Bytes::from("1"), 130), (large(), 69)] {
        // The first chunk fills the index buffer, so all later chunks are queued.
        let (mut replica, disk) = open(Config {
            index_bytes: 1,
            ..Config::default()
        });
        let peer = PeerId::new("n2");
        replica.settled.fill = Some(Fill::default());
        replica.pulling = Some(Pulling {
            peer: peer.clone(),
            snapshot: true,
            session: 1,
            next_index: 0,
            deadline: Duration::MAX,
            parts: VecDeque::new(),
            pieces: None,
            last: None,
        });
        let is_accepted = |index: &u64| {
            let (clock, dot) = (Timestamp(1), dot(2, index + 1));
            let document = Document::of_root(Version { clock, dot }, Some(value.clone()));
            let chunk = Message::SnapshotChunk(Box::new(SnapshotChunk {
                session: 1,
                index: *index,
                after: index.checked_sub(1).map(key),
                upto: Some(key(*index)),
                documents: vec![(key(*index), document.into_writes())],
                vector: VersionVector::default(),
                claim: VersionVector::default(),
                floor: Timestamp::default(),
                end: None,
            }));
            let inputs = vec![Input::Message(peer.clone(), chunk)];
            commit(&mut replica, &disk, NOW, inputs).unwrap();
            replica.takes_over()
        };
        assert_eq!((0..1000).take_while(is_accepted).count(), most);
    }
}
