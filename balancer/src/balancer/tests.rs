//! Selection invariants: exact rotation, failing open, and one attempt per endpoint.

mod health;
mod shares;
mod simulation;
mod splits;
mod writer_first;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread;

use proptest::prelude::*;
use proptest::strategy::Strategy;

use super::*;
use crate::endpoint::{Admission, Refusal};

const ANSWERED: Outcome<'_> = Outcome::Answered {
    waited: Duration::from_millis(3),
    status: 200,
};
const REFUSED: Outcome<'_> = Outcome::Failed(FailureKind::Connect, "refused");

const ACCEPTING: Admission = Admission::Accepting;
const UNHEALTHY: Admission = Admission::Refusing(Refusal::Unhealthy);
const UNREACHABLE: Admission = Admission::Refusing(Refusal::Unreachable);
const RETURNING: Admission = Admission::Refusing(Refusal::Returning);
const CATCHING_UP: Admission = Admission::Refusing(Refusal::CatchingUp);
const OUT: Admission = Admission::Refusing(Refusal::Administrative);

/// The endpoint n0, n1 or so; n0 is local.
fn endpoint(index: usize, admission: Admission) -> Endpoint {
    Endpoint {
        id: EndpointId::new(format!("n{index}")),
        target: SocketAddr::from(([127, 0, 0, 1], 1_000)).into(),
        weight: 100,
        local: index == 0,
        near: false,
        admission,
    }
}

fn endpoints(admissions: &[Admission]) -> Vec<Endpoint> {
    let numbered = admissions.iter().enumerate();
    numbered.map(|(i, a)| endpoint(i, *a)).collect()
}

fn balancer(admissions: &[Admission]) -> Balancer {
    let balancer = Balancer::new(Config::default());
    balancer.set_endpoints(endpoints(admissions));
    balancer
}

/// The first attempt of a plain request.
fn ask(now: Instant) -> Ask<'static> {
    Ask {
        now,
        tried: &[],
        key: None,
        random: 0,
        stay: None,
        is_repeatable: true,
        spread: None,
    }
}

fn pick(balancer: &Balancer, now: Instant) -> Option<String> {
    let picked = balancer.next_attempt(ask(now));
    picked.map(|picked| picked.id().to_string())
}

fn picks(balancer: &Balancer, now: Instant, number: usize) -> HashMap<String, usize> {
    let mut counts = HashMap::new();
    for _ in 0..number {
        *counts.entry(pick(balancer, now).unwrap()).or_default() += 1;
    }
    counts
}

/// Fails connections to this endpoint until it is ejected.
fn eject(balancer: &Balancer, now: Instant, id: &str) {
    for _ in 0..100 {
        let picked = balancer.next_attempt(ask(now)).unwrap();
        if picked.id().as_str() == id {
            balancer.record(now, &picked, REFUSED);
        }
    }
    assert!(known(balancer, now, id).ejected_for.is_some());
}

fn known(balancer: &Balancer, now: Instant, id: &str) -> EndpointSnapshot {
    let mut all = balancer.snapshot(now).into_iter();
    all.find(|known| known.endpoint.id.as_str() == id).unwrap()
}

#[test]
fn without_endpoints_there_is_nothing_to_pick() {
    assert_eq!(pick(&balancer(&[]), Instant::now()), None);
}

#[test]
fn only_endpoints_that_accept_are_picked_while_there_is_one() {
    let balancer = balancer(&[UNHEALTHY, ACCEPTING, Admission::Draining, OUT]);
    let now = Instant::now();
    for _ in 0..20 {
        assert_eq!(pick(&balancer, now).as_deref(), Some("n1"));
    }
}

#[test]
fn retries_go_through_the_tiers_from_best_to_dead() {
    let balancer = balancer(&[
        UNREACHABLE,
        UNHEALTHY,
        RETURNING,
        Admission::Draining,
        ACCEPTING,
        CATCHING_UP,
        OUT,
    ]);
    let now = Instant::now();
    let mut tried = Vec::new();
    while let Some(picked) = balancer.next_attempt(Ask {
        tried: &tried,
        ..ask(now)
    }) {
        tried.push(picked.id().clone());
    }
    assert_eq!(format!("{tried:?}"), r#"["n4", "n3", "n2", "n1", "n0"]"#);
}

#[test]
fn when_all_are_unhealthy_all_are_picked() {
    let balancer = balancer(&[UNHEALTHY, UNHEALTHY]);
    let picks = picks(&balancer, Instant::now(), 4);
    assert_eq!((picks["n0"], picks["n1"]), (2, 2));
}

#[test]
fn when_all_are_ejected_all_are_picked() {
    let balancer = balancer(&[ACCEPTING, ACCEPTING]);
    let now = Instant::now();
    eject(&balancer, now, "n0");
    assert_eq!(pick(&balancer, now).as_deref(), Some("n1"));
    eject(&balancer, now, "n1");
    assert_eq!(picks(&balancer, now, 4).len(), 2);
}

#[test]
fn an_endpoint_that_an_operator_took_out_is_never_picked() {
    assert_eq!(pick(&balancer(&[OUT, CATCHING_UP]), Instant::now()), None);
}

#[test]
fn a_pick_is_in_flight_until_it_is_dropped_even_if_its_endpoint_left() {
    let balancer = balancer(&[ACCEPTING]);
    let now = Instant::now();
    let picked = balancer.next_attempt(ask(now)).unwrap();
    assert_eq!(known(&balancer, now, "n0").in_flight, 1);
    balancer.set_endpoints(vec![]);
    balancer.record(now, &picked, ANSWERED);
    balancer.record(now, &picked, REFUSED);
    drop(picked);
    assert!(balancer.snapshot(now).is_empty());
}

#[test]
fn an_endpoint_keeps_its_state_unless_its_address_changes() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let now = Instant::now();
    eject(&balancer, now, "n0");
    eject(&balancer, now, "n1");
    let mut moved = endpoints(&[ACCEPTING; 3]);
    moved[1].target = SocketAddr::from(([127, 0, 0, 1], 2_000)).into();
    moved[2].weight = 50;
    balancer.set_endpoints(moved);
    let ejected: Vec<_> = balancer
        .snapshot(now)
        .iter()
        .map(|known| (known.ejected_for.is_some(), known.picked > 0))
        .collect();
    assert_eq!(ejected, [(true, true), (false, false), (false, true)]);
}

#[test]
fn a_strategy_can_be_changed_while_requests_are_in_flight() {
    let balancer = balancer(&[ACCEPTING, ACCEPTING]);
    let now = Instant::now();
    let in_flight = balancer.next_attempt(ask(now)).unwrap();
    balancer.set_strategy(crate::Strategy::LeastConnections);
    assert_eq!(balancer.strategy(), crate::Strategy::LeastConnections);
    let idle = if in_flight.id().as_str() == "n0" {
        "n1"
    } else {
        "n0"
    };
    assert_eq!(
        picks(&balancer, now, 10),
        HashMap::from([(idle.to_owned(), 10)])
    );
}

/// The request path with healthy endpoints, for every strategy.
fn serve(balancer: &Balancer, now: Instant) {
    for strategy in crate::Strategy::ALL {
        balancer.set_strategy(*strategy);
        pick(balancer, now);
        let measured = allocation_counter::measure(|| {
            for random in 0..100 {
                let key = Some(random);
                let ask = Ask {
                    key,
                    random,
                    ..ask(now)
                };
                let picked = balancer.next_attempt(ask).unwrap();
                balancer.record(now, &picked, ANSWERED);
            }
        });
        assert_eq!(measured.count_total, 0, "{strategy}");
    }
}

#[test]
fn a_request_takes_no_memory_while_nothing_is_wrong() {
    let balancer = balancer(&[ACCEPTING; 3]);
    serve(&balancer, Instant::now());
}

#[test]
fn a_request_waits_for_no_lock_while_nothing_is_wrong() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let now = Instant::now();
    pick(&balancer, now);
    let (done, is_done) = mpsc::channel();
    thread::scope(|scope| {
        let roster = balancer.lock_roster();
        scope.spawn(|| {
            let picked = balancer.next_attempt(ask(now)).unwrap();
            balancer.record(now, &picked, ANSWERED);
            done.send(()).unwrap();
        });
        let is_done = is_done.recv_timeout(Duration::from_secs(10));
        drop(roster);
        assert!(is_done.is_ok());
    });
}

fn any_admission() -> impl Strategy<Value = Admission> {
    prop_oneof![
        Just(ACCEPTING),
        Just(Admission::Draining),
        Just(UNHEALTHY),
        Just(UNREACHABLE),
        Just(RETURNING),
        Just(CATCHING_UP),
        Just(OUT),
    ]
}

fn any_outcome() -> impl Strategy<Value = Outcome<'static>> {
    let answered = |status| Outcome::Answered {
        waited: Duration::from_millis(3),
        status,
    };
    prop_oneof![
        4 => Just(ANSWERED),
        2 => Just(answered(500)),
        2 => Just(REFUSED),
        1 => Just(Outcome::Failed(FailureKind::Reset, "reset")),
        1 => Just(Outcome::Failed(FailureKind::Timeout, "late")),
        1 => Just(Outcome::Failed(FailureKind::Malformed, "odd")),
        1 => Just(Outcome::Failed(FailureKind::CutShort, "cut")),
    ]
}

fn is_usable(admission: &Admission) -> bool {
    ![OUT, CATCHING_UP].contains(admission)
}

proptest! {
    /// Selection succeeds whenever an eligible endpoint exists, for every strategy, mix of
    /// admissions and history of failures.
    #[test]
    fn something_is_picked_whenever_something_may_be(
        strategy in prop::sample::select(crate::Strategy::ALL),
        before in prop::collection::vec(any_admission(), 0..8),
        after in prop::collection::vec(any_admission(), 0..8),
        outcomes in prop::collection::vec((any_outcome(), 0u64..2_000, any::<u64>()), 0..200),
    ) {
        let balancer = balancer(&before);
        balancer.set_strategy(strategy);
        let mut now = Instant::now();
        let half = outcomes.len() / 2;
        for (index, (outcome, wait, random)) in outcomes.into_iter().enumerate() {
            if index == half {
                balancer.set_endpoints(endpoints(&after));
            }
            let admissions = if index < half { &before } else { &after };
            now += Duration::from_millis(wait);
            let picked = balancer.next_attempt(Ask { random, ..ask(now) });
            prop_assert_eq!(picked.is_some(), admissions.iter().any(is_usable));
            if let Some(picked) = picked {
                balancer.record(now, &picked, outcome);
            }
        }
    }

    #[test]
    fn a_request_tries_each_usable_endpoint_exactly_once(
        strategy in prop::sample::select(crate::Strategy::ALL),
        admissions in prop::collection::vec(any_admission(), 0..8),
        key in any::<Option<u64>>(),
        random in any::<u64>(),
    ) {
        let balancer = balancer(&admissions);
        balancer.set_strategy(strategy);
        let now = Instant::now();
        let mut tried = Vec::new();
        while let Some(picked) = balancer.next_attempt(Ask { now, tried: &tried, key, random, ..ask(now) }) {
            prop_assert!(!tried.contains(picked.id()));
            tried.push(picked.id().clone());
        }
        let usable = admissions.iter().filter(|admission| is_usable(admission)).count();
        prop_assert_eq!(tried.len(), usable);
    }

    #[test]
    fn a_steady_table_is_spread_to_within_one(
        accepting in 1usize..10,
        refusing in 0usize..5,
        window in 1usize..300,
    ) {
        let admissions = [vec![ACCEPTING; accepting], vec![OUT; refusing]].concat();
        let counts = picks(&balancer(&admissions), Instant::now(), window);
        let most = counts.values().max().copied().unwrap_or(0);
        let least = if counts.len() < accepting { 0 } else { *counts.values().min().unwrap() };
        prop_assert!(most - least <= 1, "{:?}", counts);
    }

    #[test]
    fn a_table_holds_each_id_once_in_the_order_given(
        before in prop::collection::vec(0usize..5, 0..12),
        after in prop::collection::vec(0usize..5, 0..12),
    ) {
        let endpoints = |indices: &[usize]| -> Vec<Endpoint> {
            indices.iter().map(|index| endpoint(*index, ACCEPTING)).collect()
        };
        let balancer = Balancer::new(Config::default());
        balancer.set_endpoints(endpoints(&before));
        balancer.set_endpoints(endpoints(&after));
        let mut expected: Vec<Endpoint> = Vec::new();
        for endpoint in endpoints(&after) {
            if !expected.contains(&endpoint) {
                expected.push(endpoint);
            }
        }
        let found = balancer.snapshot(Instant::now()).into_iter().map(|known| known.endpoint);
        prop_assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_drained_endpoint_stays_drained_when_all_probes_fail() {
    let balancer = balancer(&[UNHEALTHY, Admission::Draining, UNHEALTHY]);
    let now = Instant::now();
    let picks = picks(&balancer, now, 4);
    assert_eq!((picks["n0"], picks["n2"]), (2, 2));
    let tried = &["n0".into(), "n2".into()];
    let last_resort = balancer.next_attempt(Ask { tried, ..ask(now) });
    assert_eq!(last_resort.unwrap().id().as_str(), "n1");
}
