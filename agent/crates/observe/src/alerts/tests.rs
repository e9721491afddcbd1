//! Follows findings through the rules, the merge and the ledger, also beside an agent without kinds.

use std::time::{Duration, Instant};

use basic_agent_api_types::alerts::AlertState::{self, Firing, Pending, Resolved};
use basic_agent_api_types::alerts::{self, Silence};
use basic_agent_api_types::exact::Kind::{self, DatabaseConnection, DatabaseDrift};
use basic_agent_api_types::exact::{Alert, AlertList, Finding};
use basic_agent_api_types::finding::Severity;
use basic_agent_config::{AlertRule, AlertsConfig, Config, Sources};
use serde_json::{from_value, json};

use super::ledger::Ledger;
use super::rules::{Evaluator, alert, custom};
use super::{merge, silences};

const TABLE: AlertRule = AlertRule {
    metric: None,
    labels: std::collections::BTreeMap::new(),
    above: None,
    below: None,
    fire_after: None,
    severity: None,
    enabled: true,
};

/// A node that notifies one receiver.
struct Node {
    config: AlertsConfig,
    evaluator: Evaluator,
    ledger: Ledger,
    silences: Vec<Silence>,
    start: Instant,
}

impl Node {
    /// Its alerts fire after 15 s, and resolve at once.
    fn new() -> Self {
        Self {
            config: Config::load(&Sources::default()).unwrap().config.alerts,
            evaluator: Evaluator::default(),
            ledger: Ledger::default(),
            silences: Vec::new(),
            start: Instant::now(),
        }
    }

    fn rule(&mut self, name: &str) -> &mut AlertRule {
        self.config.rules.entry(name.to_owned()).or_insert(TABLE)
    }

    fn alerts(&mut self, second: u64, kinds: &[Kind]) -> Vec<Alert> {
        let now = self.start + Duration::from_secs(second);
        let findings = kinds.iter().map(|&kind| finding(kind));
        let alerts = self.evaluator.evaluate(&self.config, "n1", findings, now);
        merge::alerts([("n1".to_owned(), alerts)], &self.silences)
    }

    fn sends(&mut self, second: u64, kinds: &[Kind]) -> Vec<Alert> {
        let now = self.start + Duration::from_secs(second);
        let list = AlertList {
            alerts: self.alerts(second, kinds),
            silences: self.silences.clone(),
            ..AlertList::default()
        };
        self.ledger
            .update(&list, Severity::Warning, Duration::ZERO, now);
        let due = self.ledger.due(None, now);
        self.ledger.accepted(&due, now);
        due
    }
}

fn finding(kind: Kind) -> Finding {
    Finding::error(kind, "").about("n1")
}

fn silence(name: &str) -> Silence {
    from_value(json!({"id": "s", "name": name, "until": "", "reason": ""})).unwrap()
}

fn states(alerts: &[Alert]) -> Vec<(&str, AlertState)> {
    let mut states = Vec::from_iter(alerts.iter().map(|alert| (&*alert.kind, alert.state)));
    states.sort();
    states
}

/// The alert as an agent without kinds sends or stores it.
fn released(kind: Kind) -> serde_json::Value {
    json!(alert(finding(kind), "n1").released)
}

#[test]
fn a_condition_must_hold_without_a_break() {
    let mut node = Node::new();
    for (second, state) in [
        (0, Some(Pending)),
        (10, None),
        (15, Some(Pending)),
        (29, Some(Pending)),
        (30, Some(Firing)),
    ] {
        let alerts = node.alerts(second, state.map(|_| Kind::DiskFull).as_slice());
        assert_eq!(alerts.first().map(|alert| alert.state), state);
    }
}

#[test]
fn the_rule_of_a_code_applies_to_its_kinds_unless_they_have_their_own() {
    let both = [DatabaseConnection, DatabaseDrift];
    let mut node = Node::new();
    node.rule("database").severity = Some(Severity::Warning);
    node.rule("database").fire_after = Some(Duration::from_secs(60));
    node.rule("database-drift").fire_after = Some(Duration::ZERO);
    let alerts = node.alerts(0, &both);
    assert_eq!(
        states(&alerts),
        [("database-connection", Pending), ("database-drift", Firing)]
    );
    assert!(alerts.iter().all(|it| it.severity == Severity::Warning));

    node.rule("database").enabled = false;
    assert_eq!(states(&node.alerts(1, &both)), [("database-drift", Firing)]);
    node.rule("database").enabled = true;
    node.rule("database-drift").enabled = false;
    assert_eq!(
        states(&node.alerts(2, &both)),
        [("database-connection", Pending)]
    );
}

#[test]
fn a_threshold_with_the_name_of_a_kind_does_not_change_that_kind() {
    let mut node = Node::new();
    node.rule("job-failed").metric = Some("jobs_failed".to_owned());
    node.rule("job-failed").fire_after = Some(Duration::ZERO);
    let findings = [finding(Kind::JobFailed), custom("job-failed", "")].into_iter();
    let alerts = node
        .evaluator
        .evaluate(&node.config, "n1", findings, node.start);
    let names = Vec::from_iter(alerts.iter().map(|alert| (&*alert.name, alert.state)));
    assert_eq!(
        names,
        [("app-not-running", Pending), ("job-failed", Firing)]
    );
}

#[test]
fn two_kinds_of_one_code_fire_and_resolve_separately() {
    let both = [DatabaseConnection, DatabaseDrift];
    let mut node = Node::new();
    node.sends(0, &[DatabaseConnection]);
    let first = node.sends(15, &both);
    assert_eq!(states(&first), [("database-connection", Firing)]);
    let second = node.sends(30, &both);
    assert_eq!(states(&second), [("database-drift", Firing)]);
    assert_ne!(first[0].id, second[0].id);

    let ended = node.sends(35, &[DatabaseDrift]);
    assert_eq!(states(&ended), [("database-connection", Resolved)]);
    assert_eq!(ended[0].id, first[0].id);
    let ended = node.sends(40, &[]);
    assert_eq!(states(&ended), [("database-drift", Resolved)]);
    assert_eq!(ended[0].id, second[0].id);
}

#[test]
fn a_problem_that_keeps_changing_its_kind_fires_once() {
    let mut node = Node::new();
    let kinds = [DatabaseConnection, DatabaseDrift].into_iter().cycle();
    let sent = (0..6)
        .zip(kinds)
        .map(|(step, kind)| node.sends(5 * step, &[kind]).len());
    assert_eq!(Vec::from_iter(sent), [0, 0, 0, 1, 0, 0]);
}

#[test]
fn a_silence_covers_one_kind_or_all_kinds_of_a_code() {
    let both = [DatabaseConnection, DatabaseDrift];
    let mut node = Node::new();
    node.silences = vec![silence("database")];
    node.sends(0, &both);
    assert_eq!(node.sends(15, &both), []);
    node.silences = vec![silence("database-connection")];
    assert_eq!(states(&node.sends(20, &both)), [("database-drift", Firing)]);
    node.silences.clear();
    assert_eq!(
        states(&node.sends(25, &both)),
        [("database-connection", Firing)]
    );
}

#[test]
fn a_silenced_kind_does_not_keep_another_kind_open() {
    let both = [DatabaseConnection, DatabaseDrift];
    let mut node = Node::new();
    node.silences = vec![silence("database-drift")];
    node.sends(0, &both);
    node.sends(15, &both);
    assert_eq!(
        states(&node.sends(20, &[DatabaseDrift])),
        [("database-connection", Resolved)]
    );
}

#[test]
fn the_silence_of_a_kind_does_not_cover_an_alert_without_a_kind() {
    let old: Alert = from_value(released(DatabaseDrift)).unwrap();
    assert_eq!(silences::matching(&[silence("database-drift")], &old), None);
    assert!(silences::matching(&[silence("database")], &old).is_some());
}

#[test]
fn an_alert_keeps_its_released_name_and_id() {
    let sent = json!(Node::new().alerts(0, &[DatabaseDrift]));
    let read: Vec<alerts::Alert> = from_value(sent).unwrap();
    let hash = blake3::hash(br#"["database","error","n1",null]"#).to_hex();
    assert_eq!(read[0].name, "database");
    assert_eq!(read[0].id, hash[..16]);
}

#[test]
fn reports_with_and_without_a_kind_merge_in_either_order() {
    let old = json!(finding(DatabaseDrift).released);
    let mut findings = [
        ("old".to_owned(), vec![from_value(old).unwrap()]),
        ("new".to_owned(), vec![finding(DatabaseDrift)]),
    ];
    let mut alerts = [
        (
            "old".to_owned(),
            vec![from_value(released(DatabaseDrift)).unwrap()],
        ),
        ("new".to_owned(), vec![alert(finding(DatabaseDrift), "new")]),
    ];
    for _ in 0..2 {
        let merged = merge::alerts(alerts.clone(), &[]);
        assert_eq!(states(&merged), [("database-drift", Pending)]);
        assert_eq!(merged[0].reported_by.len(), 2);
        let merged = merge::findings(findings.clone());
        assert_eq!(merged.len(), 1);
        assert_eq!(merged[0].kind, "database-drift");
        alerts.reverse();
        findings.reverse();
    }
}

#[test]
fn different_kinds_from_two_nodes_stay_apart() {
    let reports =
        [DatabaseConnection, DatabaseDrift].map(|kind| (kind.to_string(), vec![finding(kind)]));
    assert_eq!(merge::findings(reports).len(), 2);
}

#[test]
fn an_alert_that_an_agent_without_kinds_has_sent_is_not_sent_again() {
    let stored = json!({"alert": released(DatabaseDrift), "notified": true});
    let id = stored["alert"]["id"].as_str().unwrap().to_owned();
    let mut node = Node::new();
    node.ledger
        .0
        .insert(id.clone(), from_value(stored).unwrap());
    assert_eq!(node.sends(0, &[DatabaseDrift]), []);
    assert_eq!(node.sends(15, &[DatabaseDrift]), []);
    let ended = node.sends(20, &[]);
    assert_eq!(states(&ended), [("database-drift", Resolved)]);
    assert_eq!(ended[0].id, id);
}
