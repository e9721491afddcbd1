//! Every combination of facts, against a table and against the rules that protect data.

use std::sync::Arc;
use std::time::Instant;

use basic_writer::{Node, Quorum};
use serde_json::json;

use super::Decision::{Follow, Halt, Leave, Refuse, Replace};
use super::Origin::{Disowned, Foreign, OtherCluster};
use super::*;
use crate::Config;
use crate::data::directory::Previous::{Redundant, Unacknowledged, Unique, WithoutTables};

const MEMBER: Origin = Origin::Member;
const ORIGINS: &[Origin] = &[MEMBER, OtherCluster, Disowned, Foreign];

const YES: &[bool] = &[true];
const NO: &[bool] = &[false];
const BOTH: &[bool] = &[false, true];

const NOTHING: Option<Contents> = Some(Contents::Nothing);
const EMPTY: Option<Contents> = Some(Contents::Empty);
const TABLES: Option<Contents> = Some(Contents::Tables);
const CONTENTS: &[Option<Contents>] = &[NOTHING, EMPTY, TABLES, None];

const SUPERSEDED: Option<Obstacle> = Some(Obstacle::Superseded);
const DIVERGED: Option<Obstacle> = Some(Obstacle::Diverged);
const BEHIND: Option<Obstacle> = Some(Obstacle::Behind);
const CHANGED: Option<Obstacle> = Some(Obstacle::OwnChanges { is_repeated: false });
const CHANGED_AGAIN: Option<Obstacle> = Some(Obstacle::OwnChanges { is_repeated: true });
const OBSTACLES: &[Option<Obstacle>] =
    &[None, SUPERSEDED, DIVERGED, BEHIND, CHANGED, CHANGED_AGAIN];

/// All combinations of these facts.
fn servers(
    origins: &[Origin],
    replace: &[bool],
    rewinding: &[bool],
    contents: &[Option<Contents>],
    obstacles: &[Option<Obstacle>],
) -> Vec<ServerFacts> {
    let mut all = Vec::new();
    for &origin in origins {
        for &replace in replace {
            for &is_rewinding in rewinding {
                for &contents in contents {
                    all.extend(obstacles.iter().map(|&obstacle| ServerFacts {
                        origin,
                        contents,
                        replace,
                        is_rewinding,
                        obstacle,
                    }));
                }
            }
        }
    }
    all
}

fn all_servers() -> Vec<ServerFacts> {
    servers(ORIGINS, BOTH, BOTH, CONTENTS, OBSTACLES)
}

/// All combinations of these facts.
fn files(
    origins: &[Origin],
    replace: &[bool],
    saved: &[bool],
    can_follow: &[bool],
    tables: &[bool],
) -> Vec<FilesFacts> {
    let mut all = Vec::new();
    for &origin in origins {
        for &replace in replace {
            for &is_saved in saved {
                for &can_follow in can_follow {
                    all.extend(tables.iter().map(|&has_tables| FilesFacts {
                        origin,
                        replace,
                        can_follow,
                        is_saved,
                        has_tables,
                    }));
                }
            }
        }
    }
    all
}

/// Checks that exactly one row has each case, and that the row has the right decision.
fn check<F, D>(table: &[(Vec<F>, D)], cases: Vec<F>, decide: fn(F) -> D)
where
    F: Copy + PartialEq + std::fmt::Debug,
    D: Copy + PartialEq + std::fmt::Debug,
{
    for facts in cases {
        let rows = table.iter().filter(|(row, _)| row.contains(&facts));
        let expected = Vec::from_iter(rows.map(|(_, decision)| *decision));
        assert_eq!(expected, [decide(facts)], "{facts:?}");
    }
}

#[test]
fn every_data_directory_has_one_decision() {
    #[rustfmt::skip]
    let table = [
        //       origin                   adopt rewinding contents         obstacle
        (servers(&[MEMBER],               NO,   BOTH,     CONTENTS,        &[None]),          Follow),
        (servers(&[MEMBER],               NO,   BOTH,     CONTENTS,        &[BEHIND]),        Replace(Redundant)),
        (servers(&[MEMBER],               NO,   BOTH,     CONTENTS,        &[SUPERSEDED]),    Replace(Unacknowledged)),
        (servers(&[MEMBER],               NO,   BOTH,     CONTENTS,        &[DIVERGED]),      Replace(Unique)),
        (servers(&[MEMBER],               NO,   BOTH,     CONTENTS,        &[CHANGED]),       Replace(Unique)),
        (servers(&[MEMBER],               NO,   BOTH,     CONTENTS,        &[CHANGED_AGAIN]), Halt),
        (servers(&[OtherCluster],         NO,   BOTH,     CONTENTS,        OBSTACLES),        Leave),
        (servers(&[MEMBER, OtherCluster], YES,  BOTH,     CONTENTS,        OBSTACLES),        Replace(Unique)),
        (servers(&[Disowned],             BOTH, YES,      CONTENTS,        OBSTACLES),        Replace(Unacknowledged)),
        (servers(&[Disowned],             BOTH, NO,       &[NOTHING],      OBSTACLES),        Replace(Redundant)),
        (servers(&[Disowned],             BOTH, NO,       &[EMPTY],        OBSTACLES),        Replace(WithoutTables)),
        (servers(&[Disowned],             BOTH, NO,       &[TABLES, None], OBSTACLES),        Replace(Unique)),
        (servers(&[Foreign],              BOTH, BOTH,     &[NOTHING],      OBSTACLES),        Replace(Redundant)),
        (servers(&[Foreign],              BOTH, BOTH,     &[EMPTY],        OBSTACLES),        Replace(WithoutTables)),
        (servers(&[Foreign],              YES,  BOTH,     &[TABLES, None], OBSTACLES),        Replace(Unique)),
        (servers(&[Foreign],              NO,   BOTH,     &[TABLES, None], OBSTACLES),        Refuse),
    ];
    check(&table, all_servers(), ServerFacts::decide);
}

#[test]
fn data_is_deleted_only_if_the_source_has_its_acknowledged_writes() {
    for facts in all_servers() {
        let is_covered = match facts.origin {
            Origin::Member => !facts.replace && [BEHIND, SUPERSEDED].contains(&facts.obstacle),
            Disowned => facts.is_rewinding,
            OtherCluster | Foreign => false,
        };
        let deletes = matches!(facts.decide(), Replace(Redundant | Unacknowledged));
        assert!(
            !deletes || is_covered || facts.contents == NOTHING,
            "{facts:?}"
        );
    }
}

#[test]
fn only_an_operator_replaces_tables_that_are_not_the_clusters() {
    let origins = [OtherCluster, Foreign];
    for facts in servers(&origins, NO, BOTH, &[TABLES, None], OBSTACLES) {
        assert!(matches!(facts.decide(), Leave | Refuse), "{facts:?}");
    }
}

#[test]
fn every_set_of_sqlite_files_has_one_decision() {
    use FilesDecision::{Follow, Refuse, Save};
    #[rustfmt::skip]
    let table = [
        //     origin                    adopt saved can follow tables
        (files(ORIGINS,                  YES,  BOTH, BOTH,      BOTH), Save),
        (files(ORIGINS,                  NO,   YES,  BOTH,      BOTH), Follow),
        (files(&[MEMBER],                NO,   NO,   YES,       BOTH), Follow),
        (files(&[MEMBER],                NO,   NO,   NO,        BOTH), Save),
        (files(&[Disowned],              NO,   NO,   BOTH,      BOTH), Save),
        (files(&[OtherCluster, Foreign], NO,   NO,   BOTH,      NO),   Save),
        (files(&[OtherCluster, Foreign], NO,   NO,   BOTH,      YES),  Refuse),
    ];
    check(
        &table,
        files(ORIGINS, BOTH, BOTH, BOTH, BOTH),
        FilesFacts::decide,
    );
}

/// A first writer, and a second that began at position 100. An override elects in another `group` than 0.
fn lineage(terms: u64, group: u64) -> Lineage {
    let mut lineage = Lineage::default();
    for term in 1..=terms {
        lineage.begin(term, term, Log::at((term - 1) * 100));
        let group = json!({"epoch": if term == 1 { 0 } else { group }, "founder": 1});
        let version = json!({"group": group, "revision": 0, "term": term});
        lineage.set_elected(serde_json::from_value(version).unwrap());
    }
    lineage
}

#[test]
fn only_a_writer_that_votes_have_chosen_supersedes_a_longer_log() {
    let voted = lineage(2, 0);
    let overridden = lineage(2, 1);
    let mut reset = voted.clone();
    reset.reset(77);
    let mut rolled_back = lineage(1, 0).after_rollback();
    rolled_back.begin(78, 2, Log::at(50));
    let mut rolled_back_later = voted.after_rollback();
    rolled_back_later.begin(79, 3, Log::at(50));
    let version = json!({"group": {"epoch": 1, "founder": 2}, "revision": 0, "term": 3});
    rolled_back_later.set_elected(serde_json::from_value(version).unwrap());
    #[rustfmt::skip]
    let table = [
        // source     is writer, own log, unlogged changes
        (&voted,      true,      100,     false, None),
        (&voted,      true,      100,     true,  SUPERSEDED),
        (&voted,      true,      101,     false, SUPERSEDED),
        (&voted,      false,     100,     true,  None),
        (&voted,      false,     101,     false, DIVERGED),
        (&overridden, true,      100,     false, None),
        (&overridden, true,      100,     true,  Some(Obstacle::Displaced)),
        (&overridden, true,      101,     false, Some(Obstacle::Displaced)),
        (&reset,      true,      100,     false, DIVERGED),
        (&rolled_back, true,     100,     false, Some(Obstacle::Behind)),
        (&rolled_back, false,    100,     false, DIVERGED),
        (&rolled_back_later, true, 101,   false, DIVERGED),
    ];
    for (row, (source, is_writer, end, unlogged, expected)) in table.into_iter().enumerate() {
        let mut own = Member::new(1, lineage(1, 0));
        own.has_unlogged_changes = unlogged;
        let found = Obstacle::find(&own, &Log::at(end), source, is_writer);
        assert_eq!(found, expected, "row {row}");
    }
}

#[test]
fn the_origin_depends_on_the_voter_and_the_cluster() {
    let cluster = |cluster| Lineage {
        cluster,
        ..Lineage::default()
    };
    let origin = |member| {
        let mut quorum = Quorum::default();
        quorum.node = Node::new("a", 1);
        let config = Arc::new(Config::new("a", None, "/".into()));
        let mut view = View::new(config, quorum, Instant::now());
        view.local.member = member;
        view.origin(&cluster(7))
    };
    let mut incomplete = Member::new(1, cluster(7));
    incomplete.disown();
    assert_eq!(origin(Some(Member::new(1, cluster(7)))), MEMBER);
    assert_eq!(origin(Some(Member::new(1, cluster(8)))), OtherCluster);
    assert_eq!(origin(Some(Member::new(2, cluster(7)))), Disowned);
    assert_eq!(origin(Some(incomplete)), Disowned);
    assert_eq!(origin(Some(Member::new(2, cluster(8)))), Foreign);
    assert_eq!(origin(None), Foreign);
}
