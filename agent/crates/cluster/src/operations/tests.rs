//! Decisions in a one-node cluster with real membership.

use std::time::{Duration, SystemTime};

use basic_agent_types::audit::AuditEntry;
use basic_balancer::{
    Admission, Balancer, Endpoint, EndpointId, HashKey, Preference, RouteConfig, Routes,
    SpreadRule, Strategy, Target,
};
use basic_membership::{Cluster, Identity, MemberState};
use basic_sync::model::{PeerId, ReplicaId, Timestamp};
use basic_sync::net::Handle;
use basic_sync::storage::{
    Finish, MemoryStorage, RosterLine, Settlement, Storage as _, set_settlement,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use super::*;
use crate::records::{Batch, Records, System};
use crate::testing::{cluster, replica, replica_of};

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The parts of the agent on `n1` that handle decisions.
struct Node {
    operations: Operations,
    cluster: Cluster,
    records: Records,
    replica: Handle,
    balancer: Balancer,
    directory: TempDir,
}

async fn node() -> Node {
    node_with(replica()).await
}

async fn node_with(replica: Handle) -> Node {
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(directory.path()).await;
    let (records, signalling) = Records::new(replica.clone());
    tokio::spawn(signalling);
    tokio::spawn(apply::keep_applying(cluster.clone(), records.clone()));
    let balancer = Balancer::new(basic_balancer::Config::default());
    let latch = ConflictLatch::new(cluster.clone(), replica.clone());
    Node {
        operations: Operations::new(
            cluster.clone(),
            replica.clone(),
            records.clone(),
            balancer.clone(),
            latch,
        ),
        cluster,
        records,
        replica,
        balancer,
        directory,
    }
}

fn actor() -> Actor {
    Actor::new(Some("liang"), "127.0.0.1".parse().ok(), Some("a new disk")).unwrap()
}

impl Node {
    async fn decide(&self, name: &str, action: Action) -> Result<Outcome, OperationError> {
        self.operations.decide(name, action, &actor(), false).await
    }

    /// The actions in the audit log, newest first.
    fn audited(&self) -> Vec<String> {
        let entries = self.operations.audit().newest(None, 100).unwrap();
        entries.into_iter().map(|entry| entry.action).collect()
    }

    fn route_to(&self, ids: &[&str]) {
        let endpoint = |id: &&str| Endpoint {
            id: EndpointId::new(*id),
            target: Target::Tcp("127.0.0.1:1".parse().unwrap()),
            weight: 100,
            local: false,
            near: false,
            admission: Admission::Accepting,
        };
        self.balancer
            .set_endpoints(ids.iter().map(endpoint).collect());
    }
}

#[tokio::test]
async fn an_operation_is_visible_when_it_returns_and_is_audited_once() {
    let node = node().await;
    let drained = node.decide("n1", Action::Drain).await.unwrap();
    assert!(drained.changed && drained.decision.drain);
    assert_eq!(drained.state, Some(MemberState::Draining));
    let again = node.decide("n1", Action::Drain).await.unwrap();
    assert!(!again.changed && again.decision.drain);
    let undrained = node.decide("n1", Action::Undrain).await.unwrap();
    assert_eq!(undrained.state, Some(MemberState::Active));
    assert!(!node.decide("n1", Action::Undrain).await.unwrap().changed);
    assert_eq!(node.audited(), ["undrain", "drain"]);
    let entries = node.operations.audit().newest(Some("n1"), 1).unwrap();
    assert_eq!(entries[0].before["drain"], true);
    assert_eq!(entries[0].after["drain"], false);
    assert_eq!(entries[0].order.why.as_deref(), Some("a new disk"));
}

#[tokio::test]
async fn failing_and_reviving_a_node_changes_its_state_and_back() {
    let node = node().await;
    let failed = node.decide("n1", Action::Fail).await.unwrap();
    assert_eq!(failed.state, Some(MemberState::Failed));
    let revived = node.decide("n1", Action::Revive).await.unwrap();
    assert_eq!(revived.state, Some(MemberState::Active));
    assert!(!node.decide("n1", Action::Revive).await.unwrap().changed);
}

#[tokio::test]
async fn a_weight_override_replaces_the_announced_weight_until_it_is_reset() {
    let node = node().await;
    let own = |node: &Node| {
        node.cluster
            .members()
            .find(&"n1".parse().unwrap())
            .unwrap()
            .weight()
    };
    let announced = own(&node);
    node.decide("n1", Action::Weight(Some(300))).await.unwrap();
    assert_eq!(own(&node), 300);
    node.decide("n1", Action::Weight(None)).await.unwrap();
    assert_eq!(own(&node), announced);
    assert_eq!(node.audited(), ["weight", "weight"]);
}

#[tokio::test]
async fn an_unknown_node_is_refused_with_a_suggestion() {
    let node = node().await;
    node.records
        .put(System::Members, "shop/server", &json!({}))
        .await
        .unwrap();
    let error = node.decide("shpo", Action::Drain).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "unknown node \"shpo\"; did you mean \"shop\"?; known nodes: n1, shop"
    );
    for name in ["", "a/b", "n1/drain", &"x".repeat(10_000)] {
        let error = node.decide(name, Action::Drain).await.unwrap_err();
        assert!(matches!(error, OperationError::Unknown { .. }), "{name}");
        assert!(error.to_string().len() < 200);
    }
    assert_eq!(node.audited(), [""; 0]);
}

#[tokio::test]
async fn the_last_serving_node_stays_in_rotation_unless_forced() {
    let node = node().await;
    node.route_to(&["n1"]);
    for action in [
        Action::Drain,
        Action::Fail,
        Action::Weight(Some(0)),
        Action::Remove,
    ] {
        let refused = node.decide("n1", action).await.unwrap_err();
        assert!(
            matches!(refused, OperationError::LastOne { .. }),
            "{action}"
        );
    }
    assert_eq!(node.audited(), [""; 0]);
    node.route_to(&["n1", "n2"]);
    node.decide("n1", Action::Drain).await.unwrap();
    node.route_to(&["n1"]);
    let forced = node
        .operations
        .decide("n1", Action::Fail, &actor(), true)
        .await;
    assert!(forced.unwrap().decision.failed);
}

#[tokio::test]
async fn a_removed_node_accepts_no_other_operation_and_learns_of_its_removal() {
    let node = node().await;
    let identity = node.cluster.identity().clone();
    assert_eq!(apply::own_removal(&node.records, &identity).unwrap(), None);
    let learning = apply::removed_meanwhile(node.cluster.clone(), node.records.clone());
    node.decide("n1", Action::Weight(Some(7))).await.unwrap();
    let removed = node.decide("n1", Action::Remove).await.unwrap();
    assert_eq!(removed.state, Some(MemberState::Removed));
    let members = node.cluster.members();
    assert_eq!(members.find(&identity.id).unwrap().directive.weight, None);
    let learned = timeout(TIMEOUT, learning).await.unwrap();
    for words in ["n1", "liang", "a new disk", "basic-agent join"] {
        assert!(learned.to_string().contains(words), "{learned}");
    }
    let refused = node.decide("n1", Action::Drain).await.unwrap_err();
    assert!(matches!(refused, OperationError::Removed { .. }));
    assert!(!node.decide("n1", Action::Remove).await.unwrap().changed);

    // The next start also detects the removal, until the node rejoins.
    assert_eq!(
        apply::own_removal(&node.records, &identity).unwrap(),
        Some(learned)
    );
    let joined = Identity::rejoin(node.directory.path(), None, SystemTime::now()).unwrap();
    assert_eq!(apply::own_removal(&node.records, &joined).unwrap(), None);
}

/// Gossip forgets offline nodes, and a newer node never knew them.
#[tokio::test]
async fn a_node_known_only_by_its_replica_can_be_removed() {
    let line = |number: u8, born| RosterLine {
        replica: ReplicaId([number; 16]),
        name: PeerId::new(&format!("n{number}")),
        fenced: false,
        born,
        absent_ms: 0,
    };
    let settlement = Settlement {
        // The second has joined again since it was removed.
        roster: vec![line(3, Timestamp(1)), line(4, Timestamp::LAST)],
        ..Settlement::default()
    };
    let storage = MemoryStorage::default();
    let written = storage.write(&mut |writer| {
        set_settlement(writer, &settlement)?;
        Ok(Finish::Commit)
    });
    written.unwrap();
    let node = node_with(replica_of(storage)).await;
    tokio::spawn(apply::keep_giving_up(
        node.cluster.clone(),
        node.records.clone(),
        node.replica.clone(),
    ));
    for name in ["n3", "n4"] {
        let removed = node.decide(name, Action::Remove).await.unwrap();
        assert!(removed.changed && removed.decision.removed);
    }
    let given_up = apply::removed_nodes(&node.cluster, &node.records, &node.replica);
    assert_eq!(given_up.unwrap(), [PeerId::new("n3")].into());
    let mut status = node.replica.status();
    let given_up = status.wait_for(|status| {
        let mut lines = status.roster.iter();
        lines.any(|line| line.name.as_str() == "n3" && line.fenced)
    });
    timeout(TIMEOUT, given_up).await.unwrap().unwrap();
}

#[tokio::test]
async fn removing_a_registered_server_deletes_its_overrides() {
    let node = node().await;
    node.records
        .put(System::Members, "s1/server", &json!({}))
        .await
        .unwrap();
    node.records
        .put(System::Members, "s10/server", &json!({}))
        .await
        .unwrap();
    let drained = node.decide("s1", Action::Drain).await.unwrap();
    assert_eq!((drained.state, drained.decision.drain), (None, true));
    assert!(node.decide("s1", Action::Remove).await.unwrap().changed);
    let left = node
        .records
        .all::<serde_json::Value>(System::Members)
        .unwrap();
    assert_eq!(left, [("s10/server".to_owned(), json!({}))]);
}

#[tokio::test]
async fn the_removal_of_an_earlier_node_does_not_apply_to_a_server_of_that_name() {
    let node = node().await;
    let registered = json!({ "address": "10.0.0.9:80", "registered": 8 });
    let removal = json!({ "joined": 7 });
    for (key, document) in [("s1/server", &registered), ("s1/removed", &removal)] {
        let put = node.records.put(System::Members, key, document);
        put.await.unwrap();
    }
    let drained = node.decide("s1", Action::Drain).await.unwrap();
    assert!(drained.decision.drain && !drained.decision.removed);
    node.decide("s1", Action::Remove).await.unwrap();
    let left = node.records.all::<serde_json::Value>(System::Members);
    assert_eq!(left.unwrap(), [("s1/removed".to_owned(), removal)]);
}

#[tokio::test]
async fn a_leave_request_is_audited() {
    let node = node().await;
    node.operations.record_leave(&actor()).await;
    let entries = node.operations.audit().newest(Some("n1"), 2).unwrap();
    let [entry] = entries.as_slice() else {
        panic!("{entries:?}");
    };
    assert_eq!(entry.action, "leave");
    assert_eq!(entry.order.by, "liang");
    assert_eq!(entry.order.from, "127.0.0.1");
    assert_eq!(entry.before["state"], "active");
    assert_eq!(entry.after["state"], "leaving");

    for (from, by) in [("127.0.0.1", "the node itself"), ("10.0.0.9", "unknown")] {
        let nameless = Actor::new(None, from.parse().ok(), None).unwrap();
        node.operations.record_leave(&nameless).await;
        let newest = node.operations.audit().newest(Some("n1"), 1).unwrap();
        assert_eq!(newest[0].order.by, by);
    }
}

#[tokio::test]
async fn a_node_resumes_after_an_identity_conflict_only_once_that_is_recorded() {
    let node = node().await;
    let latch = node.operations.latch();
    let [own, rival] = ["127.0.0.1:1", "127.0.0.1:2"].map(|address| address.parse().unwrap());
    latch.close(own, rival);
    assert!(node.replica.writes_refused().is_some());
    assert!(node.decide("n1", Action::Revive).await.unwrap().changed);
    assert_eq!(node.audited(), ["revive"]);
    assert_eq!(
        (latch.closed(), node.replica.writes_refused()),
        (None, None)
    );

    latch.close(own, rival);
    node.replica.end_writes();
    let refused = node.decide("n1", Action::Revive).await.unwrap_err();
    assert!(matches!(refused, OperationError::Record(_)), "{refused}");
    assert_eq!(latch.closed().unwrap().rival, rival);
    assert!(node.replica.writes_refused().is_some());
}

#[tokio::test]
async fn an_override_that_is_already_lifted_is_audited_only_together_with_another_change() {
    let node = node().await;
    let audit = node.operations.audit();
    let entry = AuditEntry {
        action: "revive".to_owned(),
        node: "n1".to_owned(),
        order: audit.order(&actor()),
        before: json!(null),
        after: json!(null),
    };
    let gone = || Batch::default().delete(System::Members, "n1/fail").unwrap();
    let record = node.operations.record(gone(), &entry, false);
    assert!(!record.await.unwrap());
    assert_eq!(node.audited(), [""; 0]);
    let record = node.operations.record(gone(), &entry, true);
    assert!(record.await.unwrap());
    assert_eq!(node.audited(), ["revive"]);
}

#[tokio::test]
async fn the_latch_and_the_replica_agree_when_opening_and_closing_race() {
    let node = node().await;
    let (latch, replica) = (node.operations.latch().clone(), node.replica.clone());
    let [own, rival] = ["127.0.0.1:1", "127.0.0.1:2"].map(|address| address.parse().unwrap());
    for _ in 0..500 {
        latch.close(own, rival);
        std::thread::scope(|scope| {
            scope.spawn(|| latch.open());
            scope.spawn(|| latch.close(own, rival));
        });
        assert_eq!(latch.closed().is_some(), replica.writes_refused().is_some());
    }
}

#[tokio::test]
async fn stored_decisions_apply_from_startup() {
    let node = node().await;
    node.records
        .put(System::Members, "n1/fail", &json!({}))
        .await
        .unwrap();
    node.records
        .put(System::Members, "n1/drain", &"nonsense")
        .await
        .unwrap();
    let misread = apply::apply(&node.cluster, &node.records).unwrap();
    assert_eq!(misread[0].key, "n1/drain");
    let own = "n1".parse().unwrap();
    let failed = |members: &std::sync::Arc<basic_membership::Members>| {
        let own = members.find(&own).unwrap();
        own.state == MemberState::Failed && !own.directive.drain
    };
    timeout(TIMEOUT, node.cluster.watch().wait_for(failed))
        .await
        .unwrap()
        .unwrap();
}

fn choice(strategy: Strategy) -> StrategyChoice {
    StrategyChoice {
        strategy,
        hash: None,
        prefer: None,
    }
}

impl Node {
    /// Starts applying overrides to a proxy that has a route for `/search`.
    fn strategies(&self) -> (Strategies, Routes) {
        let routes = Routes::new(HashKey::Client, &[RouteConfig::new("/search")]);
        let (records, balancer) = (self.records.clone(), self.balancer.clone());
        let audit = self.operations.audit().clone();
        let strategies = Strategies::new(records, balancer, routes.clone(), audit);
        tokio::spawn(strategies.clone().keep_applying());
        (strategies, routes)
    }

    /// Writes an override as if another node had replicated it, and waits until `is_applied`.
    async fn receive(&self, key: &str, document: Value, is_applied: impl Fn() -> bool) {
        let put = self.records.put(System::Proxy, key, &document);
        put.await.unwrap();
        let applied = async {
            while !is_applied() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let applied = timeout(TIMEOUT, applied).await;
        assert!(applied.is_ok(), "{key}: {document}");
    }
}

#[tokio::test]
async fn a_strategy_override_applies_until_it_is_reset_and_every_change_is_audited() {
    let node = node().await;
    let (strategies, routes) = node.strategies();
    let decide = async |path, choice| {
        let decided = strategies.decide(path, choice, &actor()).await;
        decided.unwrap()
    };

    assert!(!decide(None, None).await, "there is nothing to take back");
    let latency = StrategyChoice {
        prefer: Some(Preference::Zone),
        ..choice(Strategy::Latency)
    };
    assert!(decide(None, Some(latency.clone())).await);
    let all = || (node.balancer.strategy(), node.balancer.preference());
    assert_eq!(all(), (Strategy::Latency, Preference::Zone));
    assert!(!decide(None, Some(latency.clone())).await);
    let order = strategies.decided().unwrap().all.unwrap();
    assert_eq!((order.choice, &*order.order.by), (latency, "liang"));
    assert!(decide(None, None).await);
    assert_eq!(all(), (Strategy::RoundRobin, Preference::None));
    assert_eq!(node.audited(), ["strategy", "strategy"]);

    // With a rule in the configuration, and without.
    for path in ["/search", "/search/all"] {
        let tenant = Some(HashKey::Header("X-Tenant".to_owned()));
        let hashed = StrategyChoice {
            hash: tenant.clone(),
            ..choice(Strategy::IpHash)
        };
        let before = routes.rule(path);
        assert!(decide(Some(path), Some(hashed)).await);
        let now = SpreadRule {
            path: path.to_owned(),
            strategy: Some(Strategy::IpHash),
            hash: tenant,
        };
        assert_eq!(routes.rule(path), Some(now));
        assert_eq!(all(), (Strategy::RoundRobin, Preference::None));
        assert!(decide(Some(path), None).await && !decide(Some(path), None).await);
        assert_eq!(routes.rule(path), before);
    }
    let entries = node.operations.audit().newest(None, 1).unwrap();
    assert_eq!(entries[0].before["hash"], "header:X-Tenant");
    assert_eq!(entries[0].after["path"], "/search/all");
}

#[tokio::test]
async fn an_unreadable_strategy_override_blocks_no_other_and_can_be_reset() {
    let node = node().await;
    let (strategies, routes) = node.strategies();
    let all = || node.balancer.strategy();
    let of = |path| routes.rule(path).and_then(|rule| rule.strategy);
    let order = |name: &str| json!({ "strategy": name, "by": "wang" });
    let hashed = || all() == Strategy::IpHash;
    node.receive("strategy", order("ip-hash"), hashed).await;
    // An override that a newer agent might write.
    let reset = || all() == Strategy::RoundRobin;
    node.receive("strategy", order("psychic"), reset).await;
    let unknown = [
        ("strategy/a", json!({ "strategy": ["latency", "ip-hash"] })),
        (
            "strategy/b",
            json!({ "strategy": "ip-hash", "hash": "query:q" }),
        ),
        ("weather", json!("fine")),
    ];
    for (key, document) in unknown {
        node.receive(key, document, || true).await;
    }
    let fast = || of("/c/d") == Some(Strategy::Latency);
    node.receive("strategy/c", order("latency"), fast).await;
    assert_eq!(
        (of("/a"), of("/b"), all()),
        (None, None, Strategy::RoundRobin)
    );

    assert!(strategies.decide(None, None, &actor()).await.unwrap());
    assert!(!strategies.decide(None, None, &actor()).await.unwrap());
    let known = Some(choice(Strategy::Latency));
    let decided = strategies.decide(Some("/a"), known, &actor()).await;
    assert!(decided.unwrap());
    assert_eq!(of("/a"), Some(Strategy::Latency));
}

#[tokio::test]
async fn an_invalid_strategy_and_too_many_path_overrides_are_refused() {
    let node = node().await;
    let (strategies, routes) = node.strategies();
    let refused = async |path, choice| {
        let decided = strategies.decide(path, Some(choice), &actor()).await;
        decided.unwrap_err().to_string()
    };
    let latency = || choice(Strategy::Latency);
    for path in ["", "search", "/search?q=x", "/a b"] {
        let said = refused(Some(path), latency()).await;
        assert!(said.contains("is not a path"), "{said}");
    }
    let hashed = StrategyChoice {
        hash: Some(HashKey::Path),
        ..latency()
    };
    let said = refused(None, hashed).await;
    assert!(said.contains("choose ip-hash"), "{said}");
    let preferring = StrategyChoice {
        prefer: Some(Preference::Local),
        ..latency()
    };
    let said = refused(Some("/search"), preferring).await;
    assert!(said.contains("omit the preference"), "{said}");
    assert_eq!(node.audited(), [""; 0]);

    let document = json!({ "strategy": "latency" });
    let mut batch = Batch::default();
    for number in 0..strategy::PATHS_MAX {
        let key = format!("strategy/{number}");
        batch = batch.put(System::Proxy, &key, &document).unwrap();
    }
    node.records.write(batch).await.unwrap();
    let said = refused(Some("/search"), latency()).await;
    assert!(said.contains("remove one first"), "{said}");
    // An existing override can still be replaced.
    let other = choice(Strategy::TwoChoices);
    let decided = strategies.decide(Some("/0"), Some(other), &actor()).await;
    assert!(decided.unwrap());
    // The overrides plus the configured route.
    assert_eq!(routes.rules().len(), strategy::PATHS_MAX + 1);
}
