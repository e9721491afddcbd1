//! Traffic distribution: strategies, weights, preference and slow start.

use super::simulation::{Simulation, ok};
use super::*;
use crate::Preference;

const PICKS: usize = 100_000;

fn with(config: Config, weights: &[u32]) -> Balancer {
    let balancer = Balancer::new(config);
    balancer.set_endpoints(weighted(weights));
    balancer
}

fn weighted(weights: &[u32]) -> Vec<Endpoint> {
    let mut endpoints = endpoints(&vec![ACCEPTING; weights.len()]);
    for (endpoint, weight) in endpoints.iter_mut().zip(weights) {
        endpoint.weight = *weight;
    }
    endpoints
}

/// A number that differs with every request.
fn random(request: usize) -> u64 {
    blake3::hash(&request.to_le_bytes()).as_bytes()[..8]
        .iter()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The endpoint for each of `clients` sequential clients.
fn places(balancer: &Balancer, now: Instant, clients: usize) -> Vec<String> {
    let place = |client| {
        let ask = Ask {
            key: Some(random(client)),
            random: random(client + clients),
            ..ask(now)
        };
        balancer.next_attempt(ask).unwrap().id().to_string()
    };
    (0..clients).map(place).collect()
}

/// Asserts that each endpoint's share of `places` matches its weight, within the relative `tolerance`.
fn assert_shares(places: &[String], weights: &[u32], tolerance: f64) {
    let total: u32 = weights.iter().sum();
    for (index, weight) in weights.iter().enumerate() {
        let id = format!("n{index}");
        let count = places.iter().filter(|place| **place == id).count() as f64;
        let ideal = places.len() as f64 * f64::from(*weight) / f64::from(total);
        let off = (count - ideal).abs() / ideal;
        assert!(off <= tolerance, "{id}: {count} instead of {ideal}");
    }
}

#[test]
fn one_hundred_thousand_requests_are_spread_as_weights_say_to_within_one_percent() {
    let now = Instant::now();
    for weights in [
        &[100; 3][..],
        &[100, 100, 300],
        &[7, 100, 255, 1_000],
        &[1; 300],
    ] {
        for strategy in [
            crate::Strategy::RoundRobin,
            crate::Strategy::LeastConnections,
        ] {
            let balancer = with(Config::default(), weights);
            balancer.set_strategy(strategy);
            assert_shares(&places(&balancer, now, PICKS), weights, 0.01);
        }
    }
}

#[test]
fn random_strategies_respect_weights_too() {
    let now = Instant::now();
    for strategy in [
        crate::Strategy::TwoChoices,
        crate::Strategy::IpHash,
        crate::Strategy::Latency,
    ] {
        let weights = [100, 100, 300];
        let balancer = with(Config::default(), &weights);
        balancer.set_strategy(strategy);
        assert_shares(&places(&balancer, now, PICKS), &weights, 0.02);
    }
}

#[test]
fn retries_do_not_advance_the_round_robin() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let now = Instant::now();
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for request in 0..9_000 {
        let picked = balancer.next_attempt(ask(now)).unwrap();
        // The third of the requests that pick n0 are all retried elsewhere.
        if picked.id().as_str() == "n0" {
            let again = balancer.next_attempt(Ask {
                tried: &[picked.id().clone()],
                random: random(request),
                ..ask(now)
            });
            second.push(again.unwrap().id().to_string());
        }
        first.push(picked.id().to_string());
    }
    assert_shares(&first, &[1; 3], 0.0);
    let to_n1 = second.iter().filter(|place| *place == "n1").count();
    assert!(to_n1.abs_diff(1_500) < 150, "{to_n1} of {}", second.len());
}

/// Requests that start and finish in lockstep keep finding the same endpoints idle.
#[test]
fn by_load_requests_at_a_steady_pace_are_spread_evenly() {
    for rate in [400, 600, 900, 1_100, 2_500] {
        let config = Config {
            strategy: crate::Strategy::LeastConnections,
            ..Config::default()
        };
        let mut simulation = Simulation::new(config, 3);
        simulation.rate = rate;
        let traffic = simulation.run(Duration::from_secs(20));
        for id in ["n0", "n1", "n2"] {
            let share = traffic.share(id);
            assert!((share * 3.0 - 1.0).abs() < 0.02, "{rate}/s: {traffic:?}");
        }
    }
}

fn hashing() -> Config {
    Config {
        strategy: crate::Strategy::IpHash,
        slow_start: Duration::ZERO,
        ..Config::default()
    }
}

#[test]
fn by_hash_a_join_or_leave_moves_only_the_affected_clients() {
    let now = Instant::now();
    for number in [2, 3, 9, 30] {
        let balancer = with(hashing(), &vec![100; number]);
        let before = places(&balancer, now, PICKS);
        balancer.set_endpoints(weighted(&vec![100; number + 1]));
        let after = places(&balancer, now, PICKS);
        let moved = before
            .iter()
            .zip(&after)
            .filter(|(before, after)| before != after);
        let newcomer = format!("n{number}");
        assert!(moved.clone().all(|(_, after)| *after == newcomer));
        let limit = 1.3 * PICKS as f64 / (number + 1) as f64;
        let moved = moved.count() as f64;
        assert!(limit / 2.0 < moved && moved <= limit, "{number}: {moved}");
        balancer.set_endpoints(weighted(&vec![100; number]));
        assert_eq!(places(&balancer, now, PICKS), before);
    }
}

/// Equal weights use a faster scoring path, which must give the same result.
#[test]
fn by_hash_clients_move_only_once_while_a_newcomer_gets_its_share_slowly() {
    let now = Instant::now();
    let balancer = with(hashing(), &[100; 3]);
    let mut before = places(&balancer, now, PICKS);
    for weight in [10, 50, 100] {
        balancer.set_endpoints(weighted(&[100, 100, 100, weight]));
        let after = places(&balancer, now, PICKS);
        let mut moved = before.iter().zip(&after).filter(|(old, new)| old != new);
        assert!(moved.all(|(_, new)| new == "n3"), "{weight}");
        assert_ne!(before, after);
        before = after;
    }
}

/// Proxies of different releases work side by side, and a client may come through any.
#[test]
fn by_hash_a_client_has_the_same_endpoint_in_every_release() {
    let balancer = with(hashing(), &[100, 100, 300]);
    let places = places(&balancer, Instant::now(), 12).concat();
    assert_eq!(places, "n2n0n0n2n2n0n2n2n2n2n0n2");
}

#[test]
fn by_hash_an_overloaded_endpoint_is_passed_over() {
    let balancer = with(hashing(), &[100; 3]);
    let now = Instant::now();
    let ask = Ask {
        key: Some(1),
        ..ask(now)
    };
    let mut held = Vec::new();
    for _ in 0..300 {
        held.push(balancer.next_attempt(ask).unwrap());
    }
    let mut in_flight = balancer
        .snapshot(now)
        .iter()
        .map(|known| known.in_flight)
        .collect::<Vec<_>>();
    in_flight.sort_unstable();
    assert_eq!(in_flight.iter().sum::<u64>(), 300);
    // 1.25 times its fair share of a third, plus one.
    assert!((125..=126).contains(&in_flight[2]), "{in_flight:?}");
    held.truncate(15);
    drop(held);
    let few: Vec<_> = (0..16)
        .map(|_| balancer.next_attempt(ask).unwrap())
        .collect();
    assert!(few.iter().all(|picked| picked.id() == few[0].id()));
}

#[test]
fn a_server_that_becomes_slow_loses_its_share_and_gets_it_back() {
    let config = Config {
        strategy: crate::Strategy::Latency,
        ..Config::default()
    };
    let fair = 1.0 / 3.0;
    for rate in [30, 300, 3_000] {
        let mut simulation = Simulation::new(config.clone(), 3);
        simulation.rate = rate;
        let before = simulation.run(Duration::from_secs(10));
        assert!(
            (before.share("n1") - fair).abs() < fair / 10.0,
            "{before:?}"
        );

        simulation.set("n1", ok(Duration::from_millis(202)));
        let at_first = simulation.run(Duration::from_secs(5));
        let slow = simulation.run(Duration::from_secs(20));
        for traffic in [at_first, slow] {
            assert!(traffic.share("n1") < fair / 3.0, "{rate}/s: {traffic:?}");
        }

        simulation.set("n1", ok(Duration::from_millis(2)));
        simulation.run(Duration::from_secs(25));
        let back = simulation.run(Duration::from_secs(5));
        assert!(
            (back.share("n1") - fair).abs() < fair / 10.0,
            "{rate}/s: {back:?}"
        );
    }
}

#[test]
fn a_silent_server_gets_no_extra_requests() {
    let config = Config {
        strategy: crate::Strategy::Latency,
        ..Config::default()
    };
    let mut simulation = Simulation::new(config, 3);
    simulation.run(Duration::from_secs(5));
    simulation.set("n1", ok(Duration::from_secs(3_600)));
    let traffic = simulation.run(Duration::from_secs(60));
    assert!(traffic.picked["n1"] < 10, "{traffic:?}");
}

fn preferring(prefer: Preference) -> Balancer {
    let config = Config {
        prefer,
        ..Config::default()
    };
    let balancer = Balancer::new(config);
    balancer.set_endpoints(zoned());
    balancer
}

/// Four endpoints: n0 is local, n1 in its zone, the others elsewhere.
fn zoned() -> Vec<Endpoint> {
    let mut endpoints = endpoints(&[ACCEPTING; 4]);
    endpoints[1].near = true;
    endpoints
}

#[test]
fn preferred_endpoints_get_everything() {
    let now = Instant::now();
    let counts = |prefer| picks(&preferring(prefer), now, 100);
    let expected = |number, count| (0..number).map(|i| (format!("n{i}"), count)).collect();
    assert_eq!(counts(Preference::None), expected(4, 25));
    assert_eq!(counts(Preference::Local), expected(1, 100));
    assert_eq!(counts(Preference::Zone), expected(2, 50));

    let balancer = preferring(Preference::None);
    for (prefer, number) in [(Preference::Zone, 2), (Preference::None, 4)] {
        assert_ne!(balancer.preference(), prefer);
        balancer.set_preference(prefer);
        assert_eq!(picks(&balancer, now, 100).len(), number, "{prefer}");
    }
}

#[test]
fn preferred_endpoints_start_slowly_too() {
    let balancer = preferring(Preference::Local);
    let mut now = Instant::now();
    pick(&balancer, now);
    now += Duration::from_secs(60);
    let mut endpoints = zoned();
    endpoints[0].admission = UNHEALTHY;
    balancer.set_endpoints(endpoints);
    pick(&balancer, now);
    balancer.set_endpoints(zoned());
    assert!(picks(&balancer, now, 310)["n0"] <= 11);
    now += Duration::from_secs(10);
    assert_eq!(picks(&balancer, now, 100)["n0"], 100);
}

#[test]
fn others_take_over_when_the_preferred_endpoints_are_gone() {
    let balancer = preferring(Preference::Local);
    let now = Instant::now();
    let second = Ask {
        tried: &["n0".into()],
        ..ask(now)
    };
    assert!(balancer.next_attempt(second).is_some());
    eject(&balancer, now, "n0");
    assert!(!picks(&balancer, now, 30).contains_key("n0"));
    let mut endpoints = zoned();
    endpoints[0].admission = Admission::Draining;
    balancer.set_endpoints(endpoints);
    assert!(!picks(&balancer, now, 30).contains_key("n0"));
}

#[test]
fn overload_of_the_preferred_endpoints_spills_over() {
    let balancer = preferring(Preference::Local);
    let now = Instant::now();
    let mut held = Vec::new();
    let mut at_home = |number| {
        for _ in 0..number {
            held.push(balancer.next_attempt(ask(now)).unwrap());
        }
        known(&balancer, now, "n0").in_flight
    };
    assert_eq!(at_home(16), 16, "a few are never too many");
    assert_eq!(at_home(16), 16, "more than a quarter of all");
    // 1.25 times its fair share of a quarter, plus one.
    let later = at_home(368);
    assert!((125..=126).contains(&later), "{later}");
}

#[test]
fn an_endpoint_that_joins_or_comes_back_gets_its_share_slowly() {
    let mut now = Instant::now();
    let balancer = balancer(&[ACCEPTING, ACCEPTING, UNHEALTHY]);
    let assert_all_have_the_same = |now, number: usize| {
        let counts = picks(&balancer, now, number * 60);
        assert!(counts.values().all(|count| *count == 60), "{counts:?}");
    };
    assert_all_have_the_same(now, 2);
    now += Duration::from_secs(60);
    balancer.set_endpoints(endpoints(&[ACCEPTING; 4]));
    let mut shares = Vec::new();
    for _ in 0..10 {
        let counts = picks(&balancer, now, 1_000);
        let share = known(&balancer, now, "n3").share;
        assert_eq!(known(&balancer, now, "n2").share, share);
        let share = usize::try_from(share).unwrap();
        let ideal = 1_000 * share / (200 + 2 * share);
        assert!(counts["n2"].abs_diff(ideal) <= 10, "{share} %: {counts:?}");
        assert!(counts["n3"].abs_diff(ideal) <= 10, "{share} %: {counts:?}");
        shares.push(share);
        now += Duration::from_secs(1);
    }
    assert_eq!(shares, [10, 10, 20, 30, 40, 50, 60, 70, 80, 90]);
    assert_all_have_the_same(now, 4);
}

#[test]
fn the_endpoints_of_a_new_cluster_are_soon_equals() {
    let mut now = Instant::now();
    let balancer = balancer(&[ACCEPTING]);
    pick(&balancer, now);
    now += Duration::from_secs(1);
    balancer.set_endpoints(endpoints(&[ACCEPTING; 3]));
    pick(&balancer, now);
    now += Duration::from_secs(4);
    pick(&balancer, now);
    assert_eq!(known(&balancer, now, "n2").share, 80);
}

#[test]
fn an_endpoint_gets_no_more_than_it_may_have_in_flight() {
    let config = Config {
        in_flight_max: Some(2),
        ..Config::default()
    };
    let balancer = Balancer::new(config);
    balancer.set_endpoints(endpoints(&[ACCEPTING, ACCEPTING, Admission::Draining]));
    let now = Instant::now();
    let stay = EndpointId::new("n0");
    let ask = Ask {
        stay: Some(&stay),
        ..ask(now)
    };
    let mut picked = Vec::new();
    while let Some(next) = balancer.next_attempt(ask) {
        picked.push(next);
    }
    let ids: Vec<&str> = picked.iter().map(|picked| picked.id().as_str()).collect();
    // A draining endpoint is not used, however loaded the others are.
    assert_eq!(ids, ["n0", "n0", "n1", "n1"]);
    assert!(balancer.has_others(&[]));
    picked.remove(2);
    assert_eq!(balancer.next_attempt(ask).unwrap().id().as_str(), "n1");
}

#[test]
fn workers_that_pick_at_once_do_not_exceed_the_limit() {
    let config = Config {
        in_flight_max: Some(1),
        ..Config::default()
    };
    let (balancer, now) = (with(config, &[1]), Instant::now());
    let (id, place) = (EndpointId::new("n0"), parking_lot::Mutex::new(()));
    let work = |is_pinned: bool| {
        for _ in 0..PICKS {
            let picked = if is_pinned {
                balancer.pick_pinned(&id)
            } else {
                balancer.next_attempt(ask(now))
            };
            assert!(picked.is_none() || place.try_lock().is_some());
        }
    };
    std::thread::scope(|scope| {
        for is_pinned in [false, false, true] {
            scope.spawn(move || work(is_pinned));
        }
    });
}

#[test]
fn a_sticky_client_moves_only_while_its_endpoint_is_unhealthy() {
    let balancer = balancer(&[ACCEPTING, ACCEPTING, ACCEPTING]);
    let now = Instant::now();
    let stay = EndpointId::new("n1");
    let ask = Ask {
        stay: Some(&stay),
        ..ask(now)
    };
    let answering = || balancer.next_attempt(ask).unwrap().id().to_string();
    for _ in 0..5 {
        assert_eq!(answering(), "n1");
    }
    balancer.set_endpoints(endpoints(&[ACCEPTING, UNHEALTHY, ACCEPTING]));
    for _ in 0..5 {
        assert_ne!(answering(), "n1");
    }
}
