//! The writer, rotation and bootstrap rules on three views, in simulated time.

use std::time::{Duration, Instant};

use basic_database_types::{Member, State};
use basic_writer::Store as _;

use super::bootstrap::Course;
use super::view::{Membership, Remembered, View};
use crate::Config;
use crate::replica::Lineage;
use crate::vector::Dot;

const NAMES: [&str; 3] = ["a", "b", "c"];
const LINEAGE: Lineage = Lineage {
    id: (1, 1),
    priority: 0,
    populated: Some(1),
};

struct World {
    views: [View; 3],
    isolated: Option<usize>,
    now: Instant,
}

impl World {
    fn starting() -> Self {
        let views = NAMES.map(|name| {
            let member = Member {
                address: ([127, 0, 0, 1], 1).into(),
                live: true,
                left: false,
            };
            let others = NAMES
                .iter()
                .filter(|other| **other != name)
                .map(|other| ((*other).to_owned(), member.clone()))
                .collect();
            let config = Config {
                node: name.to_owned(),
                ..crate::tests::config("sqlite:unused", "unused".as_ref())
            };
            View::new(
                config.into(),
                Membership {
                    others,
                    healthy: true,
                    accepting: true,
                    ..Membership::default()
                },
            )
        });
        Self {
            views,
            isolated: None,
            now: Instant::now(),
        }
    }

    /// With `a` as the writer.
    fn running() -> Self {
        let mut world = Self::starting();
        for at in 0..3 {
            (world.views[at].own.state, world.views[at].own.lineage) =
                (State::Ready, Some(LINEAGE));
            world.run();
        }
        world
    }

    /// Exchanges statuses for a second. Returns where each proxy sends writes: `.` waits, `!` refuses.
    fn run(&mut self) -> String {
        for at in (0..3).cycle().take(30) {
            self.now += Duration::from_millis(33);
            let reachable = (0..3).filter(|other| {
                *other != at && self.isolated.is_none_or(|cut| cut != at && cut != *other)
            });
            self.views[at].peers = reachable
                .map(|other| (NAMES[other].to_owned(), self.views[other].own.clone()))
                .collect();
            self.views[at]
                .election
                .handover
                .iter_mut()
                .for_each(|handover| handover.prepared = true);
            self.views[at].settle(self.now);
        }
        let route = |view: &View| {
            view.route_write().map_or(".".to_owned(), |route| {
                route.map_or("!".to_owned(), Option::unwrap_or_default)
            })
        };
        self.views.iter().map(route).collect()
    }

    fn apply(&mut self, nodes: &[usize], seq: u64) {
        nodes
            .iter()
            .for_each(|at| self.views[*at].own.vector.insert(Dot { origin: 1, seq }));
    }
}

#[test]
fn a_handover_waits_for_requests_and_rows_and_is_not_undone() {
    let mut world = World::running();
    world.views[2].in_flight.insert("a".to_owned(), 1);
    world.views[0].membership.accepting = false;
    assert_eq!(world.run(), "...");
    world.views[2].in_flight.clear();
    world.apply(&[0], 1);
    assert_eq!(world.run(), "...");
    world.apply(&[1], 1);
    world.views[0].membership.accepting = true;
    assert_eq!(world.run(), "bbb");
}

#[test]
fn the_most_caught_up_node_takes_over_and_the_majoritys_writer_stays() {
    let mut world = World::running();
    world.apply(&[0, 2], 1);
    for (isolated, routes) in [
        (Some(0), "acc"),
        (None, "ccc"),
        (Some(1), "cbc"),
        (None, "ccc"),
    ] {
        world.isolated = isolated;
        assert_eq!(world.run(), routes);
    }
}

#[test]
fn a_minority_refuses_writes_until_an_operator_decides() {
    let mut world = World::running();
    world
        .views
        .iter_mut()
        .for_each(|view| view.own.needs_majority = true);
    world.isolated = Some(0);
    assert_eq!(world.run(), "!bb");
    let refused = world.views[0].appoint("a", basic_database_types::Consent::Vote, world.now);
    assert_eq!(
        refused.unwrap_err().code,
        basic_database_types::Code::NoWriter
    );
    assert_eq!(world.run(), "!bb");
    #[expect(clippy::disallowed_methods, reason = "the test is the operator")]
    let consent =
        basic_database_types::Consent::Override(basic_database_types::Override::by_operator());
    world.views[0].appoint("a", consent, world.now).unwrap();
    assert_eq!(world.run(), "abb");
}

#[test]
fn a_lagging_node_serves_again_only_with_every_released_write() {
    let mut world = World::running();
    for seq in [1, 2] {
        world.apply(&[0, 1], seq);
        world.run();
        let vector = world.views[0].own.vector.clone();
        assert_eq!(
            world.views[0].is_applied(&vector),
            seq == 2,
            "only the first response waits for it"
        );
        world.views[0].note_lagging(&vector, world.now);
    }
    for seq in [0, 1, 2] {
        world.apply(&[2], seq);
        world.run();
        assert_eq!(world.views[1].is_serving("c"), seq == 2);
    }
}

#[test]
fn the_largest_database_founds_once_all_members_have_reported() {
    let mut world = World::starting();
    (world.views[0].own.size, world.views[1].own.size) = (Some((170, 20)), Some((9000, 20)));
    world.run();
    assert_eq!(world.views[1].course(), Course::Wait("c".to_owned()));
    world.views[2].own.size = Some((0, 0));
    world.run();
    assert_eq!(
        [world.views[0].course(), world.views[1].course()],
        [Course::Wait("b".to_owned()), Course::Found]
    );
}

#[test]
fn a_wiped_database_waits_for_nodes_that_have_left() {
    let mut world = World::running();
    let wiped = &mut world.views[0];
    wiped.membership.remembered = Some(Remembered {
        claim: wiped.own.claim.clone().unwrap(),
        lineage: LINEAGE,
    });
    (wiped.own.lineage, wiped.own.size) = (None, Some((0, 0)));
    assert_eq!(wiped.course(), Course::Join("c".to_owned()));
    wiped.peers.clear();
    wiped
        .membership
        .others
        .values_mut()
        .for_each(|member| member.left = true);
    assert_eq!(wiped.course(), Course::Wait("b".to_owned()));
}

#[test]
fn a_paused_writer_serves_alone_and_keeps_its_role_over_a_restart() {
    let mut world = World::running();
    world.views[0].own.state = State::Paused;
    assert_eq!(world.run(), "aaa");
    assert!(!world.views[1].is_serving("b"));
    world.isolated = Some(0);
    assert_eq!(world.run(), "a..");
    world.now += Duration::from_secs(60);
    assert_eq!(world.run(), "abb");
}
