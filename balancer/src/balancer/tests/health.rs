//! Which endpoints are ejected, for how long, and which must not be.

use super::simulation::{Reply, Simulation, Traffic, ok, status};
use super::*;
use crate::{EjectionReason, EndpointSnapshot, Preference};

const RESET: Outcome<'_> = Outcome::Failed(FailureKind::Reset, "reset");
const SECOND: Duration = Duration::from_secs(1);

fn answered(status: u16) -> Outcome<'static> {
    Outcome::Answered {
        waited: Duration::from_millis(3),
        status,
    }
}

/// Records `outcome` for `number` requests to this endpoint.
fn record_outcomes(
    balancer: &Balancer,
    now: Instant,
    id: &str,
    number: usize,
    outcome: Outcome<'_>,
) {
    let others: Vec<EndpointId> = balancer
        .snapshot(now)
        .into_iter()
        .map(|known| known.endpoint.id)
        .filter(|other| other.as_str() != id)
        .collect();
    for _ in 0..number {
        let picked = balancer.next_attempt(Ask {
            tried: &others,
            ..ask(now)
        });
        let picked = picked.unwrap();
        assert_eq!(picked.id().as_str(), id);
        balancer.record(now, &picked, outcome);
    }
}

fn ejection(balancer: &Balancer, now: Instant, id: &str) -> Option<(EjectionReason, Duration)> {
    let known = known(balancer, now, id);
    known.ejected_because.zip(known.ejected_for)
}

/// How often it was ejected.
fn ejections(known: &EndpointSnapshot) -> u64 {
    known.ejections.iter().sum()
}

fn ejected(balancer: &Balancer, now: Instant) -> usize {
    let all = balancer.snapshot(now);
    all.iter().filter(|known| !known.in_rotation()).count()
}

#[test]
fn two_connect_failures_or_five_others_in_a_row_eject() {
    let now = Instant::now();
    for (outcome, enough, reason) in [
        (REFUSED, 2, EjectionReason::Unreachable),
        (RESET, 5, EjectionReason::Failing),
        (
            Outcome::Failed(FailureKind::Malformed, "odd"),
            5,
            EjectionReason::Failing,
        ),
    ] {
        let balancer = balancer(&[ACCEPTING; 3]);
        for _ in 0..10 {
            record_outcomes(&balancer, now, "n1", enough - 1, outcome);
            record_outcomes(&balancer, now, "n1", 1, answered(503));
        }
        record_outcomes(&balancer, now, "n1", enough - 1, outcome);
        assert_eq!(ejection(&balancer, now, "n1"), None, "{outcome:?}");
        record_outcomes(&balancer, now, "n1", 1, outcome);
        assert_eq!(ejection(&balancer, now, "n1"), Some((reason, SECOND)));
        assert!(!picks(&balancer, now, 30).contains_key("n1"));
    }
}

#[test]
fn consecutive_timeouts_eject_only_after_a_long_silence() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let mut now = Instant::now();
    let late = Outcome::Failed(FailureKind::Timeout, "late");
    record_outcomes(&balancer, now, "n1", 20, late);
    now += Config::default().ejection.silence;
    assert_eq!(ejection(&balancer, now, "n1"), None);
    record_outcomes(&balancer, now, "n1", 1, late);
    assert_eq!(
        ejection(&balancer, now, "n1"),
        Some((EjectionReason::Failing, SECOND))
    );
}

#[test]
fn late_reports_of_one_incident_do_not_prolong_the_ejection() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let now = Instant::now();
    record_outcomes(&balancer, now, "n1", 50, REFUSED);
    assert_eq!(ejections(&known(&balancer, now, "n1")), 1);
    assert_eq!(ejection(&balancer, now + SECOND, "n1"), None);
}

#[test]
fn an_endpoint_whose_ejection_is_over_is_tried_by_one_request_only() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let mut now = Instant::now();
    record_outcomes(&balancer, now, "n1", 2, REFUSED);
    now += SECOND;
    let trial = balancer.next_attempt(ask(now)).unwrap();
    assert_eq!(trial.id().as_str(), "n1");
    assert!(!picks(&balancer, now, 30).contains_key("n1"), "others wait");
    balancer.record(now, &trial, ANSWERED);
    assert!(picks(&balancer, now, 30).contains_key("n1"));
    assert_eq!(
        known(&balancer, now, "n1").share,
        10,
        "and it starts slowly"
    );
}

#[test]
fn a_failed_trial_doubles_the_ejection_and_a_response_ends_it() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let mut now = Instant::now();
    record_outcomes(&balancer, now, "n1", 2, REFUSED);
    for seconds in [2, 4, 8, 16, 30, 30] {
        now += ejection(&balancer, now, "n1").unwrap().1;
        record_outcomes(&balancer, now, "n1", 1, REFUSED);
        let (_, duration) = ejection(&balancer, now, "n1").unwrap();
        assert_eq!(duration, Duration::from_secs(seconds));
    }
    record_outcomes(&balancer, now, "n1", 1, answered(503));
    assert_eq!(ejection(&balancer, now, "n1"), None);
    record_outcomes(&balancer, now, "n1", 2, REFUSED);
    assert_eq!(ejection(&balancer, now, "n1").unwrap().1, SECOND);
}

#[test]
fn old_connect_failures_are_not_shown_although_no_request_has_ended_them() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let now = Instant::now();
    record_outcomes(&balancer, now, "n1", 3, REFUSED);
    assert_eq!(known(&balancer, now + 40 * SECOND, "n1").failing, 3);
    let later = now + 60 * SECOND;
    assert_eq!(known(&balancer, later, "n1").failing, 0);
    record_outcomes(&balancer, later, "n1", 1, REFUSED);
    assert_eq!(known(&balancer, later, "n1").failing, 4);
}

#[test]
fn a_trial_without_an_outcome_is_a_failed_one() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let mut now = Instant::now();
    record_outcomes(&balancer, now, "n1", 5, RESET);
    now += SECOND;
    let trial = balancer.next_attempt(ask(now)).unwrap();
    now += Config::default().ejection.trial;
    assert_ne!(pick(&balancer, now).as_deref(), Some("n1"));
    let twice = Some((EjectionReason::Failing, 2 * SECOND));
    assert_eq!(ejection(&balancer, now, "n1"), twice);
    balancer.record(now, &trial, ANSWERED);
    assert_eq!(ejection(&balancer, now, "n1"), None, "late, but an answer");
}

#[test]
fn an_endpoint_that_others_find_well_again_is_no_longer_ejected() {
    let balancer = balancer(&[ACCEPTING; 2]);
    let now = Instant::now();
    eject(&balancer, now, "n0");
    balancer.set_endpoints(endpoints(&[UNHEALTHY, ACCEPTING]));
    balancer.set_endpoints(endpoints(&[ACCEPTING; 2]));
    assert_eq!(ejection(&balancer, now, "n0"), None);
}

#[test]
fn no_more_than_half_are_ejected_for_bad_responses() {
    let now = Instant::now();
    for (endpoints, most) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2), (9, 4)] {
        let balancer = balancer(&vec![ACCEPTING; endpoints]);
        for index in 0..endpoints {
            record_outcomes(&balancer, now, &format!("n{index}"), 10, RESET);
        }
        assert_eq!(ejected(&balancer, now), most, "of {endpoints}");
    }
}

#[test]
fn connect_failures_eject_regardless_of_the_ejection_limit() {
    let balancer = balancer(&[ACCEPTING; 3]);
    let now = Instant::now();
    record_outcomes(&balancer, now, "n0", 5, RESET);
    record_outcomes(&balancer, now, "n1", 2, REFUSED);
    assert_eq!(
        picks(&balancer, now, 10),
        HashMap::from([("n2".to_owned(), 10)])
    );
    record_outcomes(&balancer, now, "n2", 10, RESET);
    assert_eq!(ejected(&balancer, now), 2, "the last one stays");
}

#[test]
fn panic_mode_uses_doubtful_endpoints_but_not_dead_ones() {
    let now = Instant::now();
    // One of three is enough.
    let three = balancer(&[ACCEPTING, UNHEALTHY, UNHEALTHY]);
    assert_eq!(picks(&three, now, 10).len(), 1);
    // Three of ten are, two are not.
    let mut admissions = [UNHEALTHY; 10];
    admissions[..3].fill(ACCEPTING);
    admissions[9] = UNREACHABLE;
    let ten = balancer(&admissions);
    assert_eq!(picks(&ten, now, 30).len(), 3);
    record_outcomes(&ten, now, "n0", 2, REFUSED);
    let panic = picks(&ten, now, 80);
    assert_eq!(panic.len(), 8, "{panic:?}");
    assert!(!panic.contains_key("n0") && !panic.contains_key("n9"));
    // Connect failures eject even in panic mode.
    record_outcomes(&ten, now, "n5", 2, REFUSED);
    assert!(!picks(&ten, now, 80).contains_key("n5"));
}

/// Three servers, of which `n1` has the given behaviour per route.
fn one_of_three(routes: usize, n1: impl Fn(usize) -> Reply + 'static) -> Simulation {
    let mut simulation = Simulation::new(Config::default(), 3);
    simulation.routes = routes;
    simulation.run(10 * SECOND);
    simulation.set("n1", Box::new(n1));
    simulation
}

fn assert_never_ejected(mut simulation: Simulation) {
    simulation.run(600 * SECOND);
    let all = simulation.balancer.snapshot(simulation.now);
    let counts: Vec<u64> = all.iter().map(ejections).collect();
    assert_eq!(counts, [0; 3]);
}

#[test]
fn a_server_that_returns_only_500_while_others_succeed_is_ejected() {
    for rate in [20, 200, 2_000] {
        let mut simulation = one_of_three(5, |_| status(500));
        simulation.rate = rate;
        // Long enough for one window followed by thirty requests.
        let at_first = simulation.run(15 * SECOND);
        assert!(at_first.failed > 0);
        let ejected = ejection(&simulation.balancer, simulation.now, "n1");
        assert!(
            matches!(ejected, Some((EjectionReason::Outlier, _))),
            "{rate}/s"
        );
        let later = simulation.run(60 * SECOND);
        assert!(later.failed <= 6, "one at each trial: {later:?}");

        simulation.set("n1", ok(Duration::from_millis(2)));
        simulation.run(45 * SECOND);
        let fair = simulation.run(10 * SECOND).share("n1");
        assert!((fair - 1.0 / 3.0).abs() < 0.01, "{fair}");
    }
}

#[test]
fn a_response_to_an_earlier_request_does_not_end_an_ejection_for_errors() {
    let mut simulation = one_of_three(1, |_| status(500));
    let others = ["n0".into(), "n2".into()];
    let before = simulation.balancer.next_attempt(Ask {
        tried: &others,
        ..ask(simulation.now)
    });
    simulation.run(3 * SECOND);
    let (balancer, now) = (&simulation.balancer, simulation.now);
    assert!(ejection(balancer, now, "n1").is_some());
    let late = Outcome::Answered {
        waited: 3 * SECOND,
        status: 200,
    };
    balancer.record(now, &before.unwrap(), late);
    assert!(ejection(balancer, now, "n1").is_some());
}

#[test]
fn the_ejection_time_resets_after_a_healthy_period() {
    let mut simulation = one_of_three(1, |_| status(500));
    simulation.run(30 * SECOND);
    assert!(ejections(&known(&simulation.balancer, simulation.now, "n1")) > 3);
    simulation.set("n1", ok(Duration::from_millis(2)));
    simulation.run(90 * SECOND);
    simulation.set("n1", Box::new(|_| status(500)));
    let ejected_for = std::iter::from_fn(|| {
        simulation.run(Duration::from_millis(10));
        Some(known(&simulation.balancer, simulation.now, "n1").ejected_for)
    });
    let duration = ejected_for.take(500).flatten().next().unwrap();
    assert!(duration <= SECOND, "{duration:?}");
}

#[test]
fn a_busy_cluster_loses_little_to_a_server_that_turns_bad() {
    let mut simulation = one_of_three(5, |_| status(500));
    simulation.rate = 2_000;
    let Traffic { failed, .. } = simulation.run(10 * SECOND);
    assert!(
        failed < 2_000 * 2 / 3 + 10,
        "two seconds of its share: {failed}"
    );
}

#[test]
fn a_503_on_some_routes_of_one_server_does_not_eject_it() {
    for bad in [1, 5, 8] {
        let dead_service = move |route| status(if route < bad { 503 } else { 200 });
        assert_never_ejected(one_of_three(10, dead_service));
    }
}

#[test]
fn time_outs_on_some_routes_of_one_server_do_not_eject_it() {
    assert_never_ejected(one_of_three(3, |route| Reply {
        after: Duration::from_millis(500),
        outcome: if route == 0 {
            Err(FailureKind::Timeout)
        } else {
            Ok(200)
        },
    }));
}

#[test]
fn errors_that_all_servers_give_eject_nobody() {
    let routes = [(1, 1), (10, 9)];
    for (routes, bad) in routes {
        let shared = move |route| status(if route < bad { 500 } else { 200 });
        let mut simulation = one_of_three(routes, shared);
        simulation.set("n0", Box::new(shared));
        simulation.set("n2", Box::new(shared));
        assert_never_ejected(simulation);
    }
}

#[test]
fn a_server_that_breaks_many_more_connections_than_others_is_ejected() {
    let breaking = |often| {
        let requests = std::cell::Cell::new(0);
        move |_| {
            requests.set(requests.get() + 1);
            let breaks = requests.get() % 10 < often;
            Reply {
                after: Duration::from_millis(2),
                outcome: if breaks {
                    Err(FailureKind::Reset)
                } else {
                    Ok(200)
                },
            }
        }
    };
    assert_never_ejected(one_of_three(1, breaking(2)));
    let mut simulation = one_of_three(1, breaking(4));
    simulation.run(3 * SECOND);
    let known = known(&simulation.balancer, simulation.now, "n1");
    assert!(ejections(&known) > 0);
    // Brief successes between ejections do not reset the backoff.
    let half = simulation.run(120 * SECOND);
    assert!(half.share("n1") < 0.05, "{half:?}");
}

#[test]
fn a_preferred_server_that_returns_only_errors_is_ejected() {
    let config = Config {
        prefer: Preference::Local,
        ..Config::default()
    };
    let mut simulation = Simulation::new(config, 3);
    assert_eq!(simulation.run(10 * SECOND).share("n0"), 1.0);
    simulation.set("n0", Box::new(|_| status(500)));
    simulation.run(40 * SECOND);
    let later = simulation.run(20 * SECOND);
    assert!(later.failed <= 3, "{later:?}");
}

fn any_outcome() -> impl Strategy<Value = Outcome<'static>> {
    prop_oneof![
        Just(ANSWERED),
        Just(answered(500)),
        Just(REFUSED),
        Just(RESET)
    ]
}

proptest! {
    #[test]
    fn no_ejection_outlasts_the_longest_or_starts_below_the_threshold(
        steps in prop::collection::vec((any_outcome(), 0u64..4_000), 1..200),
    ) {
        let balancer = balancer(&[ACCEPTING; 3]);
        let limits = Config::default().ejection;
        let mut now = Instant::now();
        let (mut unreachable, mut broken) = (0, 0);
        for (outcome, wait) in steps {
            now += Duration::from_millis(wait);
            record_outcomes(&balancer, now, "n1", 1, outcome);
            match outcome {
                Outcome::Failed(FailureKind::Connect, _) => unreachable += 1,
                Outcome::Failed(..) => broken += 1,
                Outcome::Answered { .. } => (unreachable, broken) = (0, 0),
            }
            let ejection = ejection(&balancer, now, "n1");
            if unreachable < limits.connect_failures && broken < limits.failures {
                prop_assert_eq!(ejection, None);
            }
            prop_assert!(ejection.is_none_or(|(_, duration)| duration <= limits.duration_max));
        }
    }
}

/// A response time that these tests treat as infinite.
const NEVER: Duration = Duration::from_secs(100_000);

#[test]
fn a_stalled_endpoint_is_ejected_within_two_seconds_and_returns_when_it_responds() {
    let mut simulation = Simulation::new(Config::default(), 3);
    simulation.run(20 * SECOND);
    simulation.set("n1", ok(NEVER));
    simulation.run(2 * SECOND);
    let known = known(&simulation.balancer, simulation.now, "n1");
    assert_eq!(known.ejected_because, Some(EjectionReason::Stalled));
    let share = simulation.run(20 * SECOND).share("n1");
    assert!(share < 0.001, "{share}");
    simulation.set("n1", ok(Duration::from_millis(2)));
    simulation.run(60 * SECOND);
    let share = simulation.run(20 * SECOND).share("n1");
    assert!((0.32..0.35).contains(&share), "{share}");
}

#[test]
fn no_endpoint_is_ejected_when_all_stall() {
    let mut simulation = Simulation::new(Config::default(), 3);
    simulation.run(5 * SECOND);
    for id in ["n0", "n1", "n2"] {
        simulation.set(id, ok(NEVER));
    }
    simulation.run(30 * SECOND);
    assert_eq!(ejected(&simulation.balancer, simulation.now), 0);
}

#[test]
fn long_polls_do_not_make_a_stalled_endpoint() {
    let mut simulation = Simulation::new(Config::default(), 3);
    simulation.rate = 10;
    simulation.routes = 4;
    for id in ["n0", "n1", "n2"] {
        let poll = |route| match route {
            0 => ok(30 * SECOND)(route),
            _ => ok(Duration::from_millis(2))(route),
        };
        simulation.set(id, Box::new(poll));
    }
    simulation.run(600 * SECOND);
    let all = simulation.balancer.snapshot(simulation.now);
    assert_eq!(all.iter().map(ejections).sum::<u64>(), 0);
}

#[test]
fn waiting_requests_abandon_an_endpoint_only_if_there_is_a_better_one() {
    let balancer = balancer(&[ACCEPTING, ACCEPTING]);
    let now = Instant::now();
    let waiting = balancer.next_attempt(ask(now)).unwrap();
    let endpoint_watch = waiting.endpoint_watch();
    let record_both = |own, other| {
        balancer.set_endpoints(endpoints(&[own, other]));
        endpoint_watch.is_lost()
    };
    assert_eq!(waiting.id().as_str(), "n0");
    assert!(!record_both(Admission::Draining, ACCEPTING), "it finishes");
    assert!(record_both(UNHEALTHY, ACCEPTING));
    assert!(record_both(UNREACHABLE, ACCEPTING));
    assert!(!record_both(UNREACHABLE, UNREACHABLE));
    assert!(record_both(UNREACHABLE, ACCEPTING));
    assert!(!record_both(ACCEPTING, ACCEPTING));
}

/// A failed trial should hit a request that can be retried without harm.
#[test]
fn unrepeatable_or_sticky_requests_are_used_as_trials_only_as_a_last_resort() {
    let stays = EndpointId::from("n2");
    let repeatable = Ask {
        stay: Some(&stays),
        ..ask(Instant::now())
    };
    let not = Ask {
        is_repeatable: false,
        ..ask(Instant::now())
    };
    for unfit in [repeatable, not] {
        let balancer = balancer(&[ACCEPTING; 3]);
        let mut now = unfit.now;
        record_outcomes(&balancer, now, "n1", 2, REFUSED);
        now += SECOND;
        for _ in 0..20 {
            let picked = balancer.next_attempt(Ask { now, ..unfit });
            assert_ne!(picked.unwrap().id().as_str(), "n1");
        }
        now += 2 * SECOND;
        let picked = balancer.next_attempt(Ask { now, ..unfit });
        assert_eq!(picked.unwrap().id().as_str(), "n1");
    }
}

#[test]
fn an_endpoint_ejected_for_errors_returns_even_if_it_is_slow() {
    let mut simulation = one_of_three(1, |_| status(500));
    simulation.run(5 * SECOND);
    assert!(ejections(&known(&simulation.balancer, simulation.now, "n1")) > 0);
    simulation.set("n1", ok(3 * SECOND));
    simulation.run(60 * SECOND);
    assert_eq!(ejection(&simulation.balancer, simulation.now, "n1"), None);
}
