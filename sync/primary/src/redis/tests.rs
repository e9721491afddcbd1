//! The ranks of positions, on which the choice of the source rests, and the data that is saved before a copy.

use std::time::Instant;

use basic_writer::{Node, Position as _, Quorum, Version};
use serde_json::json;

use super::position::{Position, Stored};
use super::view::View;

fn term(term: u64) -> Version {
    let group = json!({"epoch": 0, "founder": 1});
    serde_json::from_value(json!({"group": group, "revision": term, "term": term})).unwrap()
}

fn restarted(number: u64, led: bool) -> Position {
    let stored = Stored {
        term: Some(term(number)),
        led,
        ..Stored::default()
    };
    Position::restarted(&stored, 0)
}

#[test]
fn a_server_that_may_lack_writes_covers_none_that_has_them() {
    let left_out = Position {
        is_current: false,
        ..Position::at(term(3), 900)
    };
    let ascending = [
        Position::restarted(&Stored::default(), 0),
        Position::restarted(&Stored::default(), 5),
        left_out,
        Position::at(term(2), 900),
        restarted(3, false),
        restarted(3, true),
        Position::at(term(3), 0),
        Position::at(term(3), 1),
    ];
    for pair in ascending.windows(2) {
        assert!(
            pair[1].covers(&pair[0]) && !pair[0].covers(&pair[1]),
            "{pair:?}"
        );
    }
}

#[test]
fn data_is_saved_before_a_copy_unless_the_writer_has_collected_it() {
    let group = json!({"epoch": 1, "founder": 2});
    let overridden = json!({"group": group, "revision": 0, "term": 3});
    let overridden = serde_json::from_value(overridden).unwrap();
    #[rustfmt::skip]
    let table = [
        // data's term  record      is holder, is saved
        (None,          term(3),    false,     true),
        (None,          term(3),    true,      true),
        (Some(term(2)), term(3),    false,     false),
        (Some(term(2)), term(3),    true,      false),
        (Some(term(2)), overridden, false,     true),
        (Some(term(2)), overridden, true,      false),
    ];
    for (row, (data, version, is_holder, is_saved)) in table.into_iter().enumerate() {
        let mut quorum = Quorum::default();
        quorum.node = Node::new("a", 1);
        let writer = Node::new("b", 2);
        let standbys = Vec::from_iter(is_holder.then_some(&quorum.node));
        let record =
            json!({"version": version, "writer": writer, "standbys": standbys, "phase": "open"});
        quorum.record = serde_json::from_value(record).unwrap();
        let mut view = View::new(quorum, Instant::now());
        view.local.position.term = data;
        assert_eq!(view.has_own_data(), is_saved, "row {row}");
    }
}
