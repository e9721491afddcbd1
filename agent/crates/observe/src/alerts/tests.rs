//! Follows findings through the rules, the merge and the ledger, also beside a node with 0.2.0.

use std::time::{Duration, Instant};

use basic_agent_config::{AlertRule, AlertsConfig, Config, Sources};
use basic_agent_types::alerts::AlertState::{self, Firing, Pending, Resolved};
use basic_agent_types::alerts::{Alert, AlertList, Silence};
use basic_agent_types::finding::Kind::{self, DatabaseConnection, DatabaseDrift};
use basic_agent_types::finding::{Finding, Severity};
use serde_json::{from_value, json};

use super::ledger::Ledger;
use super::rules::{Evaluator, alert};
use super::{former_codes, merge};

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
        let mut config = Config::load(&Sources::default()).unwrap().config.alerts;
        config.resolve_after = Duration::ZERO;
        Self {
            config,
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
        let alerts = self
            .evaluator
            .evaluate(&self.config, "n1", findings, Vec::new(), now);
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
            .update(&list, Severity::Warning, self.config.resolve_after, now);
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

/// The id that 0.2.0 gives to an error about n1 with the code `database`.
fn id_of_0_2_0() -> String {
    blake3::hash(br#"["database","error","n1",null]"#).to_hex()[..16].to_owned()
}

/// The alert `database-drift` as 0.2.0 sends and stores it.
fn alert_of_0_2_0() -> serde_json::Value {
    json!({
        "kind": "database-drift", "id": id_of_0_2_0(), "name": "database", "severity": "error",
        "state": "firing", "node": "n1", "summary": "", "cause": "", "next": "",
        "since": "2026-01-01T00:00:00.000Z", "reported_by": ["n1"],
    })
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
fn the_rule_of_a_group_applies_to_its_kinds_unless_they_have_their_own() {
    let both = [Kind::MaintenanceMode, Kind::MemberDrained];
    let mut node = Node::new();
    node.rule("operator-decision").severity = Some(Severity::Warning);
    node.rule("operator-decision").fire_after = Some(Duration::from_secs(60));
    node.rule("member-drained").fire_after = Some(Duration::ZERO);
    let alerts = node.alerts(0, &both);
    assert_eq!(
        states(&alerts),
        [("maintenance-mode", Pending), ("member-drained", Firing)]
    );
    assert!(
        alerts
            .iter()
            .all(|alert| alert.severity == Severity::Warning)
    );

    node.rule("operator-decision").enabled = false;
    assert_eq!(states(&node.alerts(1, &both)), [("member-drained", Firing)]);
    node.rule("operator-decision").enabled = true;
    node.rule("member-drained").enabled = false;
    assert_eq!(
        states(&node.alerts(2, &both)),
        [("maintenance-mode", Pending)]
    );
}

#[test]
fn a_rule_or_a_silence_of_one_kind_spares_every_other() {
    let kinds = Kind::ALL.iter().copied();
    let kinds = Vec::from_iter(kinds.filter(|&kind| kind.group() != Some(kind)));
    let pairs = kinds.iter().map(|&kind| (kind.former_code(), kind));
    for (named, other) in pairs.filter(|(named, other)| named != other && kinds.contains(named)) {
        let mut node = Node::new();
        node.silences = vec![silence(&named.to_string())];
        let alerts = node.alerts(0, &[named, other]);
        let silenced = alerts.iter().filter(|alert| alert.silenced_by.is_some());
        let silenced = Vec::from_iter(silenced.map(|alert| alert.kind.clone()));
        assert_eq!(silenced, [named.to_string()]);

        node.rule(&named.to_string()).enabled = false;
        let alerts = node.alerts(15, &[named, other]);
        assert_eq!(states(&alerts), [(other.to_string().as_str(), Firing)]);
    }
}

#[test]
fn the_rule_of_a_former_code_only_makes_other_kinds_more_urgent() {
    let mut node = Node::new();
    node.rule("token-expiring").severity = Some(Severity::Warning);
    node.rule("token-expiring").fire_after = Some(Duration::from_secs(3600));
    node.alerts(0, &[Kind::CertificateExpired]);
    let alerts = node.alerts(15, &[Kind::CertificateExpired]);
    assert_eq!(
        (alerts[0].state, alerts[0].severity),
        (Firing, Severity::Error)
    );

    node.rule("database").severity = Some(Severity::Error);
    node.rule("database").fire_after = Some(Duration::ZERO);
    let findings = [Finding::warning(Kind::RedisAdvice, "")].into_iter();
    let alerts = node
        .evaluator
        .evaluate(&node.config, "n1", findings, Vec::new(), node.start);
    assert_eq!(
        (alerts[0].state, alerts[0].severity),
        (Firing, Severity::Error)
    );
}

#[test]
fn a_threshold_with_the_name_of_a_kind_does_not_change_that_kind() {
    let mut node = Node::new();
    node.rule("job-failed").metric = Some("jobs_failed".to_owned());
    node.rule("job-failed").fire_after = Some(Duration::ZERO);
    let findings = [finding(Kind::JobFailed)].into_iter();
    let exceeded = vec![Finding::named(Severity::Warning, "job-failed", "")];
    let alerts = node
        .evaluator
        .evaluate(&node.config, "n1", findings, exceeded, node.start);
    let states = Vec::from_iter(alerts.iter().map(|alert| alert.state));
    assert_eq!(states, [Pending, Firing]);
}

#[test]
fn two_kinds_of_one_family_fire_and_resolve_separately() {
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
fn a_fault_that_keeps_changing_its_kind_fires_once_for_each_kind() {
    let mut node = Node::new();
    node.config.resolve_after = Duration::from_secs(10);
    let kinds = [DatabaseConnection, DatabaseDrift].into_iter().cycle();
    let sent = (0..8)
        .zip(kinds)
        .map(|(step, kind)| node.sends(5 * step, &[kind]).len());
    assert_eq!(Vec::from_iter(sent), [0, 0, 0, 1, 1, 0, 0, 0]);
}

#[test]
fn a_silence_covers_one_kind_or_all_kinds_of_a_group() {
    let both = [Kind::MaintenanceMode, Kind::MemberDrained];
    let mut node = Node::new();
    node.silences = vec![silence("operator-decision")];
    node.sends(0, &both);
    assert_eq!(node.sends(15, &both), []);
    node.silences = vec![silence("maintenance-mode")];
    assert_eq!(states(&node.sends(20, &both)), [("member-drained", Firing)]);
    node.silences.clear();
    assert_eq!(
        states(&node.sends(25, &both)),
        [("maintenance-mode", Firing)]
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
fn a_node_with_0_2_0_gets_the_code_and_the_id_that_it_knows() {
    let mut sent = alert(finding(DatabaseDrift), "n1");
    former_codes::encode_alert(&mut sent);
    for field in ["id", "name", "kind"] {
        assert_eq!(json!(sent)[field], alert_of_0_2_0()[field]);
    }
    let mut sent = finding(Kind::RedisFull);
    former_codes::encode_finding(&mut sent);
    assert_eq!([sent.code, sent.kind], ["database", "redis-full"]);
}

#[test]
fn the_reports_of_0_2_0_merge_with_those_of_this_version() {
    let mut old: Alert = from_value(alert_of_0_2_0()).unwrap();
    former_codes::decode_alert(&mut old);
    let reports = [
        ("old".to_owned(), vec![old]),
        ("new".to_owned(), vec![alert(finding(DatabaseDrift), "new")]),
    ];
    let merged = merge::alerts(reports, &[]);
    assert_eq!(states(&merged), [("database-drift", Firing)]);
    assert_eq!(merged[0].name, "database-drift");
    assert_eq!(merged[0].reported_by, ["old", "new"]);

    let old =
        json!({"severity": "error", "code": "database", "kind": "database-drift", "node": "n1"});
    let mut old: Finding = from_value(old).unwrap();
    former_codes::decode_finding(&mut old);
    assert_eq!(old, finding(DatabaseDrift));
}

#[test]
fn different_kinds_from_two_nodes_stay_apart() {
    let reports =
        [DatabaseConnection, DatabaseDrift].map(|kind| (kind.to_string(), vec![finding(kind)]));
    assert_eq!(merge::findings(reports).len(), 2);
}

#[test]
fn an_alert_that_0_2_0_has_sent_resolves_under_the_same_id_and_name() {
    let stored = json!({"alert": alert_of_0_2_0(), "notified": true});
    let mut node = Node::new();
    node.ledger
        .0
        .insert(id_of_0_2_0(), from_value(stored).unwrap());
    assert_eq!(node.sends(0, &[DatabaseDrift]), []);
    assert_eq!(node.sends(15, &[DatabaseDrift]), []);

    // The kind `database` would have the same id.
    node.sends(20, &[DatabaseDrift, Kind::Database]);
    let other = node.sends(35, &[DatabaseDrift, Kind::Database]);
    assert_eq!(states(&other), [("database", Firing)]);
    assert_ne!(other[0].id, id_of_0_2_0());

    let ended = node.sends(40, &[Kind::Database]);
    assert_eq!(states(&ended), [("database-drift", Resolved)]);
    assert_eq!(ended[0].id, id_of_0_2_0());
    assert_eq!(ended[0].name, "database");
}

#[test]
fn an_alert_that_was_stored_without_a_kind_has_its_name_as_the_kind() {
    let mut alert = alert_of_0_2_0();
    alert.as_object_mut().unwrap().remove("kind");
    let stored = json!({"alert": alert, "notified": true});
    let mut node = Node::new();
    node.ledger
        .0
        .insert(id_of_0_2_0(), from_value(stored).unwrap());
    assert_eq!(node.sends(0, &[Kind::Database]), []);
    assert_eq!(states(&node.sends(5, &[])), [("database", Resolved)]);
}
