//! Traffic splits: n0 is the old group, n1 the new one, and n2 is in neither.

use super::*;
use crate::strategy::mixed;

fn split(balancer: &Balancer, percent: u8) {
    balancer.set_split(Some(Split {
        from: ["n0".into()].into(),
        to: ["n1".into()].into(),
        percent,
    }));
}

/// The endpoints of 2,000 different clients.
fn targets(balancer: &Balancer, ask: Ask<'_>) -> Vec<String> {
    let asks = (0..2_000).map(|client| Ask {
        key: Some(client),
        random: mixed(client + ask.random),
        ..ask
    });
    asks.map(|ask| balancer.next_attempt(ask).unwrap().id().to_string())
        .collect()
}

fn count(balancer: &Balancer, ask: Ask<'_>, id: &str) -> usize {
    targets(balancer, ask)
        .iter()
        .filter(|target| *target == id)
        .count()
}

#[test]
fn the_share_holds_for_every_strategy_despite_a_local_preference() {
    let (balancer, ask) = (balancer(&[ACCEPTING; 3]), ask(Instant::now()));
    balancer.set_preference(Preference::Local);
    for strategy in crate::Strategy::ALL {
        balancer.set_strategy(*strategy);
        for (percent, expected) in [
            (0, 0..=0),
            (5, 70..=130),
            (50, 930..=1_070),
            (100, 2_000..=2_000),
        ] {
            split(&balancer, percent);
            assert!(
                expected.contains(&count(&balancer, ask, "n1")),
                "{strategy} at {percent}"
            );
            assert_eq!(count(&balancer, ask, "n2"), 0);
        }
    }
}

#[test]
fn a_hashed_client_never_moves_back_while_the_share_grows() {
    let (balancer, ask) = (balancer(&[ACCEPTING; 3]), ask(Instant::now()));
    balancer.set_strategy(crate::Strategy::IpHash);
    split(&balancer, 5);
    let before = targets(&balancer, ask);
    split(&balancer, 50);
    let after = targets(
        &balancer,
        Ask {
            random: 9_999,
            ..ask
        },
    );
    assert!(
        before
            .iter()
            .zip(&after)
            .all(|(before, after)| before <= after)
    );
}

#[test]
fn requests_fall_back_to_the_other_group_and_then_to_the_rest() {
    let (balancer, ask) = (
        balancer(&[ACCEPTING, UNHEALTHY, ACCEPTING]),
        ask(Instant::now()),
    );
    split(&balancer, 50);
    assert_eq!(count(&balancer, ask, "n0"), 2_000);
    assert_eq!(
        count(
            &balancer,
            Ask {
                tried: &["n0".into()],
                ..ask
            },
            "n2"
        ),
        2_000
    );
}

#[test]
fn an_ejected_endpoint_without_a_share_gets_no_trial() {
    let (balancer, now) = (balancer(&[ACCEPTING; 2]), Instant::now());
    eject(&balancer, now, "n1");
    split(&balancer, 0);
    assert_eq!(
        count(&balancer, ask(now + Duration::from_secs(60)), "n1"),
        0
    );
}
