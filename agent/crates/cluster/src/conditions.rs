//! The current conditions of every node. Each part of the agent reports its own here, and others wait for changes.
//!
//! A node sends its conditions to the others when they change, and repeats them while it has any. So a healthy cluster
//! sends nothing. They are not records, because a node whose disk is full must be able to report that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_types::candidacy::{self, Candidacy, ConditionKind, Duty, NodeCondition};
use basic_agent_types::rfc3339;
use basic_membership::{Cluster, Member, MemberState};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::rpc::Rpc;

const METHOD: &str = "node.conditions.1";
const REPEAT_INTERVAL: Duration = Duration::from_secs(3);
/// A peer's report is withdrawn unless it is repeated within this time.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// A call needs a new connection, which a host that loses packets seldom completes in time. It sends this many at once.
const LOSSY_COPIES: usize = 12;
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The parts of the agent that observe conditions. Each replaces only its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Observer {
    App,
    Files,
    WebServer,
    Path,
    Test,
    Network,
    Host,
    Mirror,
    Admission,
}

/// The conditions of this node, and the last reports of the others. Clones share them.
#[derive(Clone, Debug)]
pub struct Conditions {
    cluster: Cluster,
    own: watch::Sender<BTreeMap<Observer, Vec<NodeCondition>>>,
    peers: Arc<Mutex<BTreeMap<String, PeerReport>>>,
    peers_changed: watch::Sender<()>,
}

#[derive(Debug)]
struct PeerReport {
    received: Instant,
    conditions: Vec<NodeCondition>,
}

impl Conditions {
    /// Until a part reports, it knows only what gossip does.
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            own: watch::Sender::default(),
            peers: Arc::default(),
            peers_changed: watch::Sender::default(),
        }
    }

    /// Replaces the conditions of one observer. Those that go on keep their time.
    pub fn report(&self, observer: Observer, conditions: impl IntoIterator<Item = NodeCondition>) {
        let mut conditions = Vec::from_iter(conditions);
        self.own.send_if_modified(|own| {
            let before = own.remove(&observer);
            for condition in &mut conditions {
                let same = before.iter().flatten().find(|old| old.kind == condition.kind);
                if same.is_none() {
                    tracing::debug!(kind = ?condition.kind, reason = condition.reason, "a condition of this node has begun");
                }
                condition.since = same.map_or_else(|| Some(rfc3339(SystemTime::now())), |old| old.since.clone());
            }
            let is_new = before.as_ref() != Some(&conditions);
            own.insert(observer, conditions);
            is_new
        });
    }

    /// Notifies of each change that an observer of this node reports.
    pub fn changes(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.own.subscribe()
    }

    /// Notifies when another node reports a change, but not when its report expires.
    pub fn peer_changes(&self) -> watch::Receiver<()> {
        self.peers_changed.subscribe()
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// This node's conditions.
    pub fn own(&self) -> Vec<NodeCondition> {
        self.of_node(self.cluster.identity().id.as_str())
    }

    /// Whether this node has a condition of that kind.
    pub fn has(&self, kind: ConditionKind) -> bool {
        self.own().iter().any(|condition| condition.kind == kind)
    }

    /// The verdict on this node.
    pub fn candidacy(&self, duty: Duty) -> Candidacy {
        candidacy::candidacy(&self.own(), duty)
    }

    /// The conditions of the named node, which is unreachable if gossip does not know it.
    pub fn of_node(&self, node: &str) -> Vec<NodeCondition> {
        match self
            .cluster
            .members()
            .iter()
            .find(|member| member.id.as_str() == node)
        {
            Some(member) => self.of(member),
            None => vec![NodeCondition::new(
                ConditionKind::Unreachable,
                "it is unreachable",
            )],
        }
    }

    /// The conditions of a member, as far as this node knows them.
    pub fn of(&self, member: &Member) -> Vec<NodeCondition> {
        let mut conditions = candidacy::of_member(member);
        let knows_app = if member.is_self {
            let own = self.own.borrow();
            conditions.extend(own.values().flatten().cloned());
            own.contains_key(&Observer::App)
        } else {
            let peers = self.peers.lock();
            let report = peers
                .get(member.id.as_str())
                .filter(|report| report.is_fresh());
            let reported = report.into_iter().flat_map(|report| &report.conditions);
            // Gossip is newer than a report from the time when it did not arrive.
            let is_current = |condition: &&NodeCondition| !member.live || !is_gossiped(condition);
            conditions.extend(reported.filter(is_current).cloned());
            conditions
                .iter()
                .any(|condition| condition.kind.makes_unhealthy())
        };
        if !knows_app {
            conditions.extend(candidacy::of_app(&member.metadata.app));
        }
        conditions
    }

    /// Exchanges the conditions with the other nodes. Never returns.
    pub async fn exchange(self, rpc: Rpc) {
        let (peers, changed) = (self.peers.clone(), self.peers_changed.clone());
        rpc.handle(
            METHOD,
            move |(node, conditions): (String, Vec<NodeCondition>)| {
                let mut peers = peers.lock();
                peers.retain(|_, report| report.is_fresh());
                let is_new = peers
                    .get(&node)
                    .is_none_or(|report| report.conditions != conditions);
                peers.insert(
                    node,
                    PeerReport {
                        received: Instant::now(),
                        conditions,
                    },
                );
                drop(peers);
                if is_new {
                    changed.send_replace(());
                }
                std::future::ready(Ok(()))
            },
        );
        tokio::join!(self.inform_present(&rpc), self.inform_failed(&rpc));
    }

    /// A node that gossip has given up may only lack UDP, and still send its visitors here. So it also gets what the
    /// others learn from gossip. It has a loop of its own, because the calls to a node that is down time out.
    async fn inform_failed(&self, rpc: &Rpc) {
        let is_failed =
            |member: &Member| member.state == MemberState::Failed && !member.is_present();
        let mut own = self.own.subscribe();
        let mut members = self.cluster.watch();
        let mut sent = Vec::new();
        loop {
            drop(members.wait_for(|all| all.iter().any(is_failed)).await);
            let is_new = own.wait_for(|own| all(own) != sent);
            let limit = if sent.is_empty() {
                Duration::MAX
            } else {
                REPEAT_INTERVAL
            };
            drop(timeout(limit, is_new).await);
            sent = all(&own.borrow());
            let report = (self.cluster.identity().id.as_str(), &sent);
            let current = self.cluster.members();
            let failed = current.iter().filter(|member| is_failed(member));
            join_all(
                failed.map(|member| {
                    rpc.call_even_if_down::<()>(member, METHOD, &report, SEND_TIMEOUT)
                }),
            )
            .await;
            sleep(SEND_INTERVAL_MIN).await;
        }
    }

    async fn inform_present(&self, rpc: &Rpc) {
        let mut own = self.own.subscribe();
        let mut sent = Vec::new();
        loop {
            let is_new = own.wait_for(|own| news(own) != sent);
            let limit = if sent.is_empty() {
                Duration::MAX
            } else {
                REPEAT_INTERVAL
            };
            drop(timeout(limit, is_new).await);
            sent = news(&own.borrow());
            // A node that misses this gets the next repetition, or lets the previous report expire.
            let report = (self.cluster.identity().id.as_str(), &sent);
            let is_lossy = sent
                .iter()
                .any(|condition| condition.kind == ConditionKind::PacketLoss);
            let copies = if is_lossy { LOSSY_COPIES } else { 1 };
            join_all((0..copies).map(|_| rpc.call_all::<()>(METHOD, &report, SEND_TIMEOUT))).await;
            sleep(SEND_INTERVAL_MIN).await;
        }
    }
}

impl PeerReport {
    fn is_fresh(&self) -> bool {
        self.received.elapsed() < REPORT_AGE_MAX
    }
}

fn all(own: &BTreeMap<Observer, Vec<NodeCondition>>) -> Vec<NodeCondition> {
    own.values().flatten().cloned().collect()
}

/// What the others cannot learn from gossip.
fn news(own: &BTreeMap<Observer, Vec<NodeCondition>>) -> Vec<NodeCondition> {
    let mut conditions = all(own);
    conditions.retain(|condition| !is_gossiped(condition));
    conditions
}

/// Gossip has the app's verdict, which may stay the same for months.
fn is_gossiped(condition: &NodeCondition) -> bool {
    use ConditionKind::{AppFailing, AppUnchecked, AppWaiting, Updating};
    matches!(
        condition.kind,
        AppFailing | AppUnchecked | AppWaiting | Updating
    )
}
