//! The ranks of positions, on which the choice of the source rests.

use basic_writer::{Position as _, Version};
use serde_json::json;

use super::position::{Position, Stored};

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
