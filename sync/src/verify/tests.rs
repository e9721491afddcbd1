//! Comparison, planning and repair on randomly corrupted stores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::model::document::{Action, Document, Merge};
use crate::model::{Collection, Dot, Key, PeerId, ReplicaId, Timestamp, VersionVector};
use crate::protocol::{
    AckTarget, Config, Input, Now, Operation, Output, Policies, Policy, Replica, RequestId, Trust,
    WriteRequest, commit,
};
use crate::storage::repair::{Mend, Mended};
use crate::storage::state::{self, Digest};
use crate::storage::{self, Finish, MemoryStorage, Storage, Table, records};
use crate::verify::indexes::Place;

const NODES: usize = 3;

struct Node {
    storage: MemoryStorage,
    replica: Replica,
}

/// Nodes whose pushes arrive at once.
struct World {
    nodes: Vec<Node>,
    wall_ms: u64,
}

impl World {
    fn new() -> Self {
        let named = [Merge::Lww, Merge::Fields, Merge::Counter, Merge::Set].map(|merge| {
            let policy = Policy {
                merge,
                ..Policy::default()
            };
            (merge.to_string(), policy)
        });
        let config = Config {
            policies: Policies {
                named: named.into(),
                ..Policies::default()
            },
            ..Config::default()
        };
        let node = |number: usize| {
            let storage = MemoryStorage::default();
            let id = ReplicaId([u8::try_from(number).unwrap() + 1; 16]);
            let config = Config {
                name: name(number),
                ..config.clone()
            };
            let replica = Replica::open(&storage, config, id, now(1), 1).unwrap();
            Node { storage, replica }
        };
        let mut world = Self {
            nodes: (0..NODES).map(node).collect(),
            wall_ms: 1,
        };
        world.introduce();
        world
    }

    /// Exchanges replica status between all nodes, so that they accept each other's pushes.
    fn introduce(&mut self) {
        let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
        let mut standings = Vec::new();
        for (from, to) in pairs.filter(|(from, to)| from != to) {
            for output in self.handle(from, Input::LinkUp(name(to))) {
                if let Output::Send(_, standing) = output {
                    standings.push((to, Input::Message(name(from), standing)));
                }
            }
        }
        for (to, standing) in standings {
            self.handle(to, standing);
        }
        for node in &self.nodes {
            let peers = node.replica.status().peers;
            assert!(peers.iter().all(|peer| peer.trust == Trust::Full));
        }
    }

    fn handle(&mut self, node: usize, input: Input) -> Vec<Output> {
        self.wall_ms += 1;
        let Node { storage, replica } = &mut self.nodes[node];
        commit(replica, storage, now(self.wall_ms), vec![input]).unwrap()
    }

    /// Writes on one node and pushes to all others, except those in `deaf`.
    fn write(&mut self, node: usize, key: &Key, action: Action, deaf: &[usize]) {
        let request = WriteRequest {
            id: RequestId(1),
            operations: vec![Operation::new(key.clone(), action)],
            acks: AckTarget::Local,
            acks_timeout: Duration::ZERO,
        };
        for output in self.handle(node, Input::Write(request)) {
            let Output::Broadcast(message) = output else {
                continue;
            };
            for other in (0..NODES).filter(|other| *other != node && !deaf.contains(other)) {
                self.handle(other, Input::Message(name(node), message.clone()));
            }
        }
    }

    fn items(&self, node: usize) -> BTreeMap<Bytes, Digest> {
        let (items, more) = storage::read(&self.nodes[node].storage, |reader| {
            survey::items(reader, b"", None)
        })
        .unwrap();
        assert!(!more);
        items
            .into_iter()
            .map(|item| (item.key, item.content))
            .collect()
    }

    /// The keys whose digests differ.
    fn differing(&self) -> Vec<Bytes> {
        let all: Vec<_> = (0..NODES).map(|node| self.items(node)).collect();
        let keys: BTreeSet<&Bytes> = all.iter().flat_map(BTreeMap::keys).collect();
        let differs = |key: &&&Bytes| all.iter().any(|one| one.get(**key) != all[0].get(**key));
        keys.iter()
            .filter(differs)
            .map(|key| (*key).clone())
            .collect()
    }

    fn fetch(&self, key: &Bytes) -> (Vec<Held>, Vec<VersionVector>) {
        let one = |node: &Node| {
            storage::read(&node.storage, |reader| {
                let held = survey::documents(reader, std::slice::from_ref(key))?;
                Ok((held[0].clone(), state::vector(reader)?))
            })
            .unwrap()
        };
        self.nodes.iter().map(one).unzip()
    }

    /// The keys that diverge, ignoring in-flight writes.
    fn found(&self) -> BTreeMap<Bytes, Vec<PartDifference>> {
        let judged = self.differing().into_iter().map(|key| {
            let (held, vectors) = self.fetch(&key);
            let parts = compare::parts(&held, &vectors);
            (key, parts)
        });
        judged.filter(|(_, parts)| !parts.is_empty()).collect()
    }

    fn apply_repair(&mut self, node: usize, work: Mend) -> Mended {
        let input = Input::Mend(RequestId(2), vec![work]);
        let outputs = self.handle(node, input);
        let outcome = outputs.into_iter().find_map(|output| match output {
            Output::Mended(RequestId(2), outcomes) => Some(outcomes[0]),
            _ => None,
        });
        outcome.unwrap()
    }

    /// Repairs documents as planned, and returns the plans' reasons.
    fn repair(&mut self) -> Vec<Reason> {
        let mut reasons = Vec::new();
        for key in self.found().into_keys() {
            let (held, _) = self.fetch(&key);
            let plan = plan::plan(&key, &held, Timestamp::default()).unwrap();
            reasons.push(plan.reason);
            for node in plan.nodes {
                let outcome = self.apply_repair(
                    node,
                    Mend::Replace {
                        key: key.clone(),
                        expected: held[node].digest,
                        document: plan.document.clone(),
                    },
                );
                assert_eq!(outcome, Mended::Done);
            }
        }
        reasons
    }

    fn faults(&self, node: usize) -> Vec<Fault> {
        let (mut faults, mut next) = (Vec::new(), Some(Place::default()));
        while let Some(place) = next {
            let checked = storage::read(&self.nodes[node].storage, |reader| {
                indexes::check(reader, &place)
            });
            let checked = checked.unwrap();
            faults.extend(checked.faults);
            next = checked.next;
        }
        faults
    }

    fn sum(&mut self, node: usize, settle: bool) -> Mended {
        let mut begin = true;
        loop {
            let work = Mend::Sum {
                id: 7,
                begin,
                settle,
            };
            begin = false;
            match self.apply_repair(node, work) {
                Mended::More => {}
                end => return end,
            }
        }
    }

    /// Changes a row behind the replica's back.
    fn corrupt_row(&self, node: usize, table: Table, key: &[u8], row: Option<Vec<u8>>) {
        self.nodes[node]
            .storage
            .write(&mut |writer| {
                match &row {
                    Some(row) => writer.insert(table, key, row)?,
                    None => writer.remove(table, key)?,
                }
                Ok(Finish::Commit)
            })
            .unwrap();
    }

    fn row(&self, node: usize, table: Table, key: &[u8]) -> Option<Vec<u8>> {
        storage::read(&self.nodes[node].storage, |reader| reader.get(table, key)).unwrap()
    }

    fn dump(&self, node: usize) -> Vec<(Key, Document)> {
        storage::read(&self.nodes[node].storage, state::dump).unwrap()
    }

    /// Asserts that all nodes agree and are internally consistent.
    fn assert_sound(&mut self) {
        assert_eq!(self.differing(), Vec::<Bytes>::new());
        for node in 0..NODES {
            assert_eq!(self.faults(node), [], "node {node}");
            assert_eq!(self.sum(node, false), Mended::Done, "node {node}");
            let mut sum = Digest::default();
            for (key, document) in self.dump(node) {
                sum.add(Digest::of(&records::encode_key(&key), &document));
            }
            let header = storage::read(&self.nodes[node].storage, state::header).unwrap();
            assert_eq!(header.unwrap().digest, sum, "node {node}");
            let read = storage::read(&self.nodes[node].storage, |reader| {
                state::feed_after(reader, 0, 100_000, usize::MAX)
            });
            read.unwrap();
        }
    }
}

fn name(node: usize) -> PeerId {
    PeerId::new(&format!("n{node}"))
}

fn now(wall_ms: u64) -> Now {
    Now {
        wall_ms,
        elapsed: Duration::from_millis(wall_ms),
    }
}

fn key(collection: &str, number: u8) -> Key {
    let collection = Collection::new(collection).unwrap();
    Key::new(collection, &format!("k{number}")).unwrap()
}

fn row_key(key: &Key) -> Bytes {
    records::encode_key(key).into()
}

/// A write to a random collection that is valid under its merge rule.
fn step() -> impl Strategy<Value = (usize, Key, Action)> {
    (0..NODES, 0..4_usize, 0..5_u8, 0..4_u8, any::<bool>()).prop_map(
        |(node, rule, number, what, patch)| {
            let (collection, text) = match rule {
                0 => ("lww", format!("{{\"a\":{what}}}")),
                1 => ("fields", format!("{{\"f{what}\":{number},\"g\":1}}")),
                2 => ("counter", format!("{what}")),
                _ => ("set", format!("[\"e{what}\"]")),
            };
            let text = match (collection, patch) {
                ("counter", true) => format!("{{\"add\":{what}}}"),
                ("set", true) => format!("{{\"add\":[\"e{what}\"]}}"),
                _ => text,
            };
            let action = match (what, patch) {
                (3, false) => Action::Delete,
                (_, true) => Action::Patch(text.into()),
                (_, false) => Action::Put(text.into()),
            };
            (node, key(collection, number), action)
        },
    )
}

/// Corrupts a row in one of several ways; `None` if that way does not apply.
fn corrupted(way: u8, row: &[u8]) -> Option<Vec<u8>> {
    let mut row = row.to_vec();
    match way {
        // Garbage.
        0 => row.truncate(30),
        // The last byte, which belongs to a value if there is one.
        1 => *row.last_mut()? ^= 1,
        // The clock.
        2 => row[7] ^= 0x10,
        // The sequence number of the greatest write.
        3 => row[39] = row[39].wrapping_add(77),
        // The kind.
        _ => row[48] ^= 0x40,
    }
    Some(row)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn corruption_is_found_exactly_and_repair_makes_all_nodes_equal(
        steps in proptest::collection::vec(step(), 1..40),
        hits in proptest::collection::vec((0..NODES, any::<prop::sample::Index>(), proptest::option::of(0..5_u8)), 1..4),
    ) {
        let mut world = World::new();
        for (node, key, action) in steps {
            world.write(node, &key, action, &[]);
        }
        prop_assert_eq!(world.found(), BTreeMap::new(), "no difference without damage");
        let before = world.dump(0);
        prop_assume!(!before.is_empty());
        let mut hit: BTreeMap<Bytes, BTreeSet<usize>> = BTreeMap::new();
        let mut corrupt = hit.clone();
        for (node, index, way) in hits {
            let (key, _) = &before[index.index(before.len())];
            let key = row_key(key);
            if hit.get(&key).is_some_and(|nodes| nodes.contains(&node)) {
                // A second corruption could undo the first.
                continue;
            }
            let Some(row) = world.row(node, Table::Entries, &key) else { continue };
            let row = way.map(|way| corrupted(way, &row)).unwrap_or_default();
            let held = world.fetch(&key).0[node].digest;
            world.corrupt_row(node, Table::Entries, &key, row);
            corrupt.entry(key.clone()).or_default().insert(node);
            // A corrupt tombstone may leave the digest unchanged.
            if world.fetch(&key).0[node].digest != held {
                hit.entry(key).or_default().insert(node);
            }
        }
        let alike: Vec<Bytes> = hit.keys().cloned().collect();
        let differing = world.differing();
        prop_assert!(differing.iter().all(|key| alike.contains(key)));
        let found: Vec<Bytes> = world.found().into_keys().collect();
        // If every node was corrupted, there may be no good copy, or all may be corrupt in the same way.
        let lost: Vec<&Bytes> = corrupt.iter().filter(|(_, nodes)| nodes.len() == NODES).map(|(key, _)| key).collect();
        prop_assume!(lost.is_empty());
        prop_assert_eq!(&found, &alike, "what was damaged, and nothing else");
        world.repair();
        for node in 0..NODES {
            repair_tables(&mut world, node);
        }
        world.assert_sound();
        // No data is lost if only one of three nodes was corrupted.
        for (key, document) in before {
            let row = row_key(&key);
            if hit.get(&row).is_none_or(|nodes| nodes.len() == 1) {
                let (held, _) = world.fetch(&row);
                let now = held[0].document().and_then(|now| now.value(0));
                prop_assert_eq!(now, document.value(0), "{:?}", key);
            }
        }
    }

    #[test]
    fn writes_in_flight_are_no_difference(
        steps in proptest::collection::vec((step(), 0..NODES), 1..40),
    ) {
        let mut world = World::new();
        for ((node, key, action), deaf) in steps {
            world.write(node, &key, action, &[deaf]);
            prop_assert_eq!(world.found(), BTreeMap::new());
        }
    }

    #[test]
    fn corrupt_tables_are_repaired(
        steps in proptest::collection::vec(step(), 1..40),
        hits in proptest::collection::vec((0..3_usize, any::<prop::sample::Index>(), any::<Option<u8>>()), 1..4),
    ) {
        let mut world = World::new();
        for (node, key, action) in steps {
            world.write(node, &key, action, &[]);
        }
        for (table, index, change) in hits {
            let table = [Table::Dots, Table::Feed, Table::Past][table];
            let rows = rows(&world, 1, table);
            if rows.is_empty() {
                continue;
            }
            let (key, mut row) = rows[index.index(rows.len())].clone();
            let row = change.map(|change| {
                let at = usize::from(change) % row.len();
                row[at] ^= change | 1;
                row.truncate(at.max(1) + 1);
                row
            });
            // Past versions are checked for presence only, not for content.
            if table != Table::Past || row.is_none() {
                world.corrupt_row(1, table, &key, row);
            }
        }
        repair_tables(&mut world, 1);
        world.assert_sound();
    }
}

fn rows(world: &World, node: usize, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    storage::read(&world.nodes[node].storage, |_| Ok(())).unwrap();
    Storage::read(&world.nodes[node].storage, &mut |reader| {
        reader.scan(table, &[], None, &mut |key, row| {
            rows.push((key.to_vec(), row.to_vec()));
            std::ops::ControlFlow::Continue(())
        })
    })
    .unwrap();
    rows
}

/// Checks and repairs a node's tables, in as many passes as a real repair.
fn repair_tables(world: &mut World, node: usize) {
    for _ in 0..4 {
        let faults = world.faults(node);
        if faults.is_empty() {
            break;
        }
        for work in faults.iter().filter_map(Fault::remedy) {
            while world.apply_repair(node, work.clone()) == Mended::More {}
        }
    }
    world.sum(node, true);
}

#[test]
fn a_changed_field_is_named_with_what_each_node_holds() {
    let mut world = World::new();
    let user = key("fields", 1);
    let text = "{\"age\":30,\"name\":\"liang\"}";
    world.write(0, &user, Action::Put(text.into()), &[]);
    world.write(1, &user, Action::Patch("{\"age\":31}".into()), &[]);
    let row = row_key(&user);
    let mut bytes = world.row(2, Table::Entries, &row).unwrap();
    let at = bytes.windows(2).rposition(|two| two == b"31").unwrap();
    bytes[at + 1] = b'9';
    world.corrupt_row(2, Table::Entries, &row, Some(bytes));

    let found = world.found();
    let parts = &found[&row];
    assert_eq!(parts.len(), 1, "{parts:?}");
    assert_eq!(
        parts[0].part,
        Some(crate::model::document::Part::Field("age".into()))
    );
    let value = |node: usize| match &parts[0].states[node] {
        Some(PartState::Is(_, Some(value))) => value.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!((value(0), value(2)), ("31".into(), "39".into()));
    assert_eq!(world.repair(), [Reason::Majority]);
    world.assert_sound();
}

#[test]
fn every_node_resolves_two_copies_of_one_write_alike() {
    let mut world = World::new();
    let user = key("lww", 1);
    world.write(0, &user, Action::Put("{\"a\":1}".into()), &[]);
    let row = row_key(&user);
    let mut bytes = world.row(1, Table::Entries, &row).unwrap();
    let last = bytes.len() - 2;
    bytes[last] = b'7';
    world.corrupt_row(1, Table::Entries, &row, Some(bytes));
    let (held, _) = world.fetch(&row);
    let one = plan::plan(&row, &held[..2], Timestamp::default()).unwrap();
    let other = plan::plan(
        &row,
        &[held[1].clone(), held[0].clone()],
        Timestamp::default(),
    )
    .unwrap();
    assert_eq!(one.reason, Reason::Hash);
    assert_eq!(one.document, other.document);
    assert_eq!(one.nodes.len(), 1);
}

#[test]
fn what_has_changed_since_the_plan_is_left_alone() {
    let mut world = World::new();
    let user = key("lww", 1);
    world.write(0, &user, Action::Put("1".into()), &[]);
    let row = row_key(&user);
    let (held, _) = world.fetch(&row);
    let document = held[0].document().unwrap().clone();
    world.write(0, &user, Action::Put("2".into()), &[]);
    let outcome = world.apply_repair(
        1,
        Mend::Replace {
            key: row,
            expected: held[1].digest,
            document,
        },
    );
    assert_eq!(outcome, Mended::Changed);
    world.assert_sound();
}

#[test]
fn a_checksum_is_right_while_documents_change() {
    let mut world = World::new();
    for number in 0..250 {
        for collection in ["lww", "fields", "counter"] {
            world.write(0, &key(collection, number), Action::Put("{}".into()), &[]);
            let action = Action::Patch("{\"add\":1}".into());
            world.write(0, &key("counter", number), action, &[]);
        }
    }
    let begin = Mend::Sum {
        id: 9,
        begin: true,
        settle: false,
    };
    assert_eq!(world.apply_repair(1, begin), Mended::More);
    // Change keys both before and after the scan position.
    for collection in ["lww", "fields", "counter"] {
        for number in [0, 249] {
            world.write(0, &key(collection, number), Action::Delete, &[]);
            world.write(
                2,
                &key(collection, number),
                Action::Put("{\"a\":1}".into()),
                &[],
            );
        }
    }
    let on = Mend::Sum {
        id: 9,
        begin: false,
        settle: false,
    };
    let mut end = world.apply_repair(1, on.clone());
    while end == Mended::More {
        end = world.apply_repair(1, on.clone());
    }
    assert_eq!(end, Mended::Done);
    assert_eq!(world.apply_repair(1, on), Mended::Lost, "it is over");
}

/// Garbage-collects all of a document's tombstones on one node, as if they were causally stable.
fn collect_garbage(world: &mut World, node: usize, key: &Key) {
    let Node { storage, replica } = &mut world.nodes[node];
    let work = &mut |writer: &mut dyn storage::Writer| {
        let mut header = state::header(writer)?.unwrap();
        let Some(before) = state::entry(writer, key)? else {
            return Ok(Finish::Discard);
        };
        let mut after = before.document.clone();
        after.collect(Timestamp::LAST, &|_: Dot| true);
        if after == before.document {
            return Ok(Finish::Discard);
        }
        let storing = state::Storing {
            now_ms: 1,
            keep: storage::history::Keep::default(),
        };
        let placing = storage::Placing {
            tell: false,
            index: true,
        };
        storage::replace(writer, &mut header, key, &before, after, placing, storing)?;
        state::set_header(writer, &header)?;
        Ok(Finish::Commit)
    };
    storage.write(work).unwrap();
    replica.reload(storage).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Some nodes have garbage-collected stable tombstones, and others have not.
    #[test]
    fn the_timing_of_garbage_collection_is_no_difference(
        steps in proptest::collection::vec((step(), proptest::option::of(0..NODES)), 1..60),
    ) {
        let mut world = World::new();
        for ((node, key, action), lets_go) in steps {
            world.write(node, &key, action, &[]);
            if let Some(node) = lets_go {
                collect_garbage(&mut world, node, &key);
            }
            prop_assert_eq!(world.differing(), Vec::<Bytes>::new());
        }
        world.assert_sound();
    }
}

#[test]
fn a_deleted_document_that_is_there_on_one_node_is_found_and_does_not_come_back() {
    let mut world = World::new();
    let user = key("lww", 1);
    world.write(0, &user, Action::Put("1".into()), &[]);
    let row = row_key(&user);
    let old = world.row(2, Table::Entries, &row).unwrap();
    world.write(0, &user, Action::Delete, &[]);
    for node in 0..NODES {
        collect_garbage(&mut world, node, &user);
        assert_eq!(world.row(node, Table::Entries, &row), None);
    }
    // The document returns with an old disk.
    world.corrupt_row(2, Table::Entries, &row, Some(old));
    let found = world.found();
    assert_eq!(found.keys().collect::<Vec<_>>(), [&row]);
    let (held, _) = world.fetch(&row);
    let reason = |held: &[Held], floor| plan::plan(&row, held, floor).unwrap().reason;
    // Before any garbage collection, the nodes that lack it must have lost it.
    assert_eq!(reason(&held, Timestamp::default()), Reason::Merged);
    assert_eq!(reason(&held, Timestamp::LAST), Reason::Forgotten);
    // Most nodes have it, so the remaining one has lost it.
    let most = [held[0].clone(), held[2].clone(), held[2].clone()];
    assert_eq!(reason(&most, Timestamp::LAST), Reason::Merged);
    let half = [held[0].clone(), held[2].clone()];
    assert_eq!(reason(&half, Timestamp::LAST), Reason::Forgotten);
}

#[test]
fn a_deletion_that_one_node_remembers_wins_over_a_document_that_another_has() {
    let mut world = World::new();
    let user = key("lww", 1);
    world.write(0, &user, Action::Put("1".into()), &[]);
    let row = row_key(&user);
    let old = world.row(2, Table::Entries, &row).unwrap();
    world.write(0, &user, Action::Delete, &[]);
    collect_garbage(&mut world, 1, &user);
    world.corrupt_row(2, Table::Entries, &row, Some(old));
    // The document is missing from its own node's index.
    assert_eq!(world.repair(), [Reason::Sound]);
    for node in 0..NODES {
        let (held, _) = world.fetch(&row);
        let document = held[node].document();
        assert!(document.is_none_or(|document| document.is_tombstone(0)));
    }
    assert_eq!(
        world.row(1, Table::Entries, &row),
        None,
        "it stays let go of"
    );
    assert_eq!(world.found(), BTreeMap::new());
}
