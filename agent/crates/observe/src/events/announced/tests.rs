//! Which changes to a member's app, keys and settings produce events.

use std::sync::Arc;

use basic_membership::{Directive, Incarnation, MemberState, Metadata};

use super::*;

fn member(announce: impl FnOnce(&mut Metadata)) -> Member {
    let mut metadata = Metadata::new(1);
    announce(&mut metadata);
    Member {
        id: "n2".parse().unwrap(),
        incarnation: Incarnation(3),
        state: MemberState::Active,
        since: SystemTime::UNIX_EPOCH,
        peer: "10.0.0.2:9400".parse().unwrap(),
        metadata: Arc::new(metadata),
        heartbeat_age: None,
        phi: None,
        is_self: false,
        live: true,
        directive: Directive::default(),
        clock_offset: None,
    }
}

fn app(healthy: bool, reason: Option<&str>) -> Member {
    member(|metadata| metadata.app.set_health(healthy, 0, reason))
}

fn keys(keys: &[u32]) -> Member {
    let text = |key: &u32| format!("{key:08x}").parse().unwrap();
    member(|metadata| metadata.keys = keys.iter().map(text).collect())
}

/// The kind of event that each view produces.
fn kinds(views: &[Member]) -> Vec<Option<Kind>> {
    let mut announced = Announced::default();
    let observe = |member| {
        let facts = announced.observe([member], SystemTime::UNIX_EPOCH);
        assert!(facts.len() <= 1, "{facts:?}");
        facts.first().map(|fact| fact.kind)
    };
    views.iter().map(observe).collect()
}

#[test]
fn an_app_failure_and_its_recovery_are_each_reported_once() {
    let ill = || app(false, Some("connection refused"));
    assert_eq!(
        kinds(&[app(true, None), ill(), ill(), app(true, None)]),
        [None, Some(Kind::AppUnhealthy), None, Some(Kind::AppHealthy)]
    );
    let mut announced = Announced::default();
    let facts = announced.observe([&ill()], SystemTime::UNIX_EPOCH);
    assert_eq!(
        facts[0].message,
        "the server of n2 is unhealthy: connection refused"
    );
    assert_eq!(
        facts[0].evidence.reason.as_deref(),
        Some("connection refused")
    );
}

#[test]
fn a_restarted_node_causes_no_event_before_its_first_probe() {
    let unknown = || app(false, None);
    assert_eq!(
        kinds(&[unknown(), app(true, None), unknown(), app(true, None)]),
        [None; 4]
    );
    let ill = app(false, Some("500"));
    assert_eq!(
        kinds(&[ill, unknown(), app(true, None)]),
        [Some(Kind::AppUnhealthy), None, Some(Kind::AppHealthy)]
    );
}

#[test]
fn an_app_is_not_reported_unhealthy_until_its_node_has_started() {
    let ill = app(false, Some("connection refused"));
    let starting = Member {
        state: MemberState::CatchingUp,
        ..ill.clone()
    };
    assert_eq!(kinds(&[starting.clone(), app(true, None)]), [None; 2]);
    assert_eq!(kinds(&[starting, ill]), [None, Some(Kind::AppUnhealthy)]);
}

#[test]
fn a_key_rotation_is_reported_step_by_step() {
    let rotated = Some(Kind::KeysChanged);
    assert_eq!(
        kinds(&[
            keys(&[1]),
            keys(&[1, 2]),
            keys(&[2, 1]),
            keys(&[2]),
            keys(&[2])
        ]),
        [None, rotated, rotated, rotated, None]
    );
}

#[test]
fn a_member_change_is_reported_with_old_and_new_values() {
    let label = |metadata: &mut Metadata, name: &str, value: &str| {
        metadata.labels.insert(name.to_owned(), value.to_owned());
    };
    let before = member(|metadata| label(metadata, "zone", "a"));
    let mut after = member(|metadata| {
        label(metadata, "zone", "b\u{202e}");
        metadata.app.address = Some("10.0.0.2:80".to_owned());
        metadata.weight = 300;
    });
    after.incarnation = Incarnation(4);
    let mut many = member(|metadata| {
        for number in 0..16 {
            label(metadata, &number.to_string(), &"x".repeat(128));
        }
    });
    many.peer = "10.0.0.3:9400".parse().unwrap();

    let mut announced = Announced::default();
    let mut observe = |member| announced.observe([member], SystemTime::UNIX_EPOCH);
    assert_eq!(observe(&before), [], "it was not known before");
    let facts = observe(&after);
    assert_eq!((facts.len(), facts[0].kind), (1, Kind::Updated));
    assert_eq!(
        facts[0].cause.text,
        "its settings changed: app address none → 10.0.0.2:80, label zone a → b\\u{202e}, weight 100 → 300"
    );
    assert_eq!(observe(&after), []);
    let facts = observe(&many);
    let message = &facts[0].message;
    assert!(message.contains("address 10.0.0.2:9400 → 10.0.0.3:9400"));
    assert!(message.ends_with(" more") && message.chars().count() < 1000);
}

#[test]
fn a_forgotten_member_starts_without_history() {
    let mut announced = Announced::default();
    let ill = app(false, Some("500"));
    assert_eq!(announced.observe([&ill], SystemTime::UNIX_EPOCH).len(), 1);
    assert_eq!(announced.observe([], SystemTime::UNIX_EPOCH), []);
    assert_eq!(announced.observe([&ill], SystemTime::UNIX_EPOCH).len(), 1);
}
