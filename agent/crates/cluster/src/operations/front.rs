//! Validates an operator's decision and stores it with its audit record. Every node then applies it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_types::audit::{AuditEntry, Order};
use basic_agent_types::members::DecisionView;
use basic_balancer::{Admission, Balancer};
use basic_membership::{AnnouncedState, Cluster, Directive, MemberState, NodeId};
use basic_sync::net::{Handle, WriteError};
use basic_sync::protocol::WriteRefused;
use futures_util::future::BoxFuture;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use super::audit::{Actor, ActorError, AuditLog};
use super::conflict::{ConflictLatch, TwoNodes};
use super::decision::{self, Kind, RemovalOrder, WeightOrder};
use super::subject::{self, NotFound, Subject};
use crate::records::{Batch, RecordError, Records, System};

/// How long to wait for a decision to appear in this node's own view before responding anyway.
const SHOWN_MAX: Duration = Duration::from_secs(2);
/// How long writing the audit entry may delay a node that was asked to leave.
const RECORD_MAX: Duration = Duration::from_secs(2);
/// The actor recorded for an unnamed leave request from the local machine, such as one from a
/// shutdown script.
const ITSELF: &str = "the node itself";

/// Names the stores of which a node may have the only copy of acknowledged writes.
pub type SoleCopies = Arc<dyn Fn(String) -> BoxFuture<'static, Vec<String>> + Send + Sync>;

/// What an operator can decide about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The node finishes its requests and receives no new ones.
    Drain,
    /// Reverts a drain.
    Undrain,
    /// The node is treated as failed, regardless of its heartbeats.
    Fail,
    /// Reverts a fail. Applied to this node, it also resolves a duplicate id in this process's
    /// favour.
    Revive,
    /// Overrides the node's weight; `None` restores the announced one.
    Weight(Option<u32>),
    /// The node is no longer a member, until it rejoins.
    Remove,
}

/// The result of a decision.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The node.
    pub id: NodeId,
    /// Whether anything changed; a decision that is in force already changes nothing, and is not recorded again.
    pub changed: bool,
    /// Whether it resolved a duplicate node id, so that this node accepts writes again.
    pub ended_conflict: bool,
    /// The node's state as seen from here; `None` for an offline node or a server without an agent.
    pub state: Option<MemberState>,
    /// All decisions now in force for the node.
    pub decision: DecisionView,
}

/// A decision does not apply, or could not be stored; nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// There is no such node.
    #[error("unknown node \"{node}\"{}; known nodes: {}", did_you_mean(.nearest.as_deref()), .known.join(", "))]
    Unknown {
        /// The requested node.
        node: String,
        /// The closest known name.
        nearest: Option<String>,
        /// All known nodes.
        known: Vec<String>,
    },
    /// It was removed.
    #[error("{node} was removed; run `basic-agent join -` on its machine first")]
    Removed {
        /// The node.
        node: NodeId,
    },
    /// No other node takes requests.
    #[error(
        "{node} is the only node that accepts requests: without it, clients get errors; bring another one up first, or override this check (--force, or ?force=true in the API)"
    )]
    LastOne {
        /// The node.
        node: NodeId,
    },
    /// The removal may discard acknowledged writes.
    #[error("{node} may have the only copy of acknowledged writes to {}, so it was not removed", .stores.join(" and "))]
    MayLoseWrites {
        /// The node.
        node: NodeId,
        /// The stores, in words.
        stores: Vec<String>,
    },
    /// The node has left gracefully.
    #[error("{node} has left, so it cannot be marked as failed; remove it if it should not return")]
    HasLeft {
        /// The node.
        node: NodeId,
    },
    /// The node is down, but no operator marked it as failed.
    #[error(
        "no operator marked {node} as failed: its heartbeats have stopped, and it returns automatically once its agent is running and reachable"
    )]
    NotByOperator {
        /// The node.
        node: NodeId,
    },
    /// Another process with this node's id is still alive.
    #[error("{0}; the other is still sending heartbeats")]
    RivalHeard(TwoNodes),
    /// The operator's name or the reason is too long.
    #[error(transparent)]
    Actor(#[from] ActorError),
    /// The decision could not be read or stored.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Accepts operator decisions. Clones share the state.
#[derive(Clone)]
pub struct Operations {
    cluster: Cluster,
    replica: Handle,
    records: Records,
    balancer: Balancer,
    audit: AuditLog,
    latch: ConflictLatch,
    /// Serializes decisions, so that the previous state in each audit entry is accurate.
    deciding: Arc<Mutex<()>>,
    sole_copies: Option<SoleCopies>,
}

/// The checks that an operator has waived.
#[derive(Debug, Clone, Copy)]
struct Waivers {
    last_one: bool,
    lost_writes: bool,
}

impl fmt::Debug for Operations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operations").finish_non_exhaustive()
    }
}

impl Action {
    /// Its name in the API, the command line and the audit record.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Fail => "fail",
            Self::Revive => "revive",
            Self::Weight(_) => "weight",
            Self::Remove => "remove",
        }
    }

    /// Applies this action to a directive.
    fn applied_to(self, directive: Directive, subject: &Subject) -> Directive {
        match self {
            Self::Drain => Directive {
                drain: true,
                ..directive
            },
            Self::Undrain => Directive {
                drain: false,
                ..directive
            },
            Self::Fail => Directive {
                failed: true,
                ..directive
            },
            Self::Revive => Directive {
                failed: false,
                ..directive
            },
            Self::Weight(weight) => Directive {
                weight,
                ..directive
            },
            Self::Remove if directive.removes(subject.joined()) => directive,
            Self::Remove => Directive {
                removed: Some(subject.joined()),
                ..Directive::default()
            },
        }
    }

    /// Whether it keeps a node from getting requests.
    fn takes_out(self) -> bool {
        match self {
            Self::Drain | Self::Fail | Self::Remove | Self::Weight(Some(0)) => true,
            Self::Undrain | Self::Revive | Self::Weight(_) => false,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Operations {
    /// Creates the entry point for a running agent.
    pub fn new(
        cluster: Cluster,
        replica: Handle,
        records: Records,
        balancer: Balancer,
        latch: ConflictLatch,
    ) -> Self {
        let audit = AuditLog::new(records.clone(), cluster.identity().id.clone());
        Self {
            cluster,
            replica,
            records,
            balancer,
            audit,
            latch,
            deciding: Arc::default(),
            sole_copies: None,
        }
    }

    /// Refuses to remove a node for which `sole_copies` names a store.
    #[must_use]
    pub fn with_sole_copies(self, sole_copies: SoleCopies) -> Self {
        Self {
            sole_copies: Some(sole_copies),
            ..self
        }
    }

    /// The audit log.
    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// The latch that closes when this node's id is duplicated.
    pub fn latch(&self) -> &ConflictLatch {
        &self.latch
    }

    /// Applies `action` to the node `name`. Returns once the decision is on the local disk and
    /// visible in this node's membership view. `force` allows taking out the last node that accepts
    /// requests.
    ///
    /// # Errors
    /// [`OperationError`]; nothing has changed.
    pub async fn decide(
        &self,
        name: &str,
        action: Action,
        actor: &Actor,
        force: bool,
    ) -> Result<Outcome, OperationError> {
        let waivers = Waivers {
            last_one: force,
            lost_writes: false,
        };
        self.decide_with(name, action, actor, waivers).await
    }

    /// Like [`Operations::decide`] with [`Action::Remove`], but also if that discards acknowledged writes. The audit
    /// record then names their stores.
    ///
    /// # Errors
    /// [`OperationError`]; nothing has changed.
    pub async fn remove_losing_writes(
        &self,
        name: &str,
        actor: &Actor,
        force: bool,
    ) -> Result<Outcome, OperationError> {
        let waivers = Waivers {
            last_one: force,
            lost_writes: true,
        };
        self.decide_with(name, Action::Remove, actor, waivers).await
    }

    async fn decide_with(
        &self,
        name: &str,
        action: Action,
        actor: &Actor,
        waivers: Waivers,
    ) -> Result<Outcome, OperationError> {
        let deciding = self.deciding.lock().await;
        let documents = subject::documents(&self.records)?;
        let found = subject::find(name, &self.cluster, &self.replica, &documents);
        let subject = found.map_err(|error| {
            let NotFound { nearest, known } = error;
            let node = name.chars().take(64).collect();
            OperationError::Unknown {
                node,
                nearest,
                known,
            }
        })?;
        let (directives, _) = decision::directives(&documents);
        let before = directives.get(subject.id()).copied().unwrap_or_default();
        let after = action.applied_to(before, &subject);
        let removes_node = action == Action::Remove && after != before && !is_server(&subject);
        let stores = match self.sole_copies.as_ref().filter(|_| removes_node) {
            Some(sole_copies) => sole_copies(subject.id().to_string()).await,
            None => Vec::new(),
        };
        if !stores.is_empty() && !waivers.lost_writes {
            let node = subject.id().clone();
            return Err(OperationError::MayLoseWrites { node, stores });
        }
        self.check(action, &subject, &before, waivers.last_one)?;

        let opened = match action {
            Action::Revive => self.open_latch(&subject)?,
            _ => None,
        };
        let ended_conflict = opened.is_some();
        let mut changed =
            after != before || ended_conflict || (action == Action::Remove && is_server(&subject));
        if changed {
            let mut entry = AuditEntry {
                action: action.to_string(),
                node: subject.id().to_string(),
                order: self.audit.order(actor),
                before: json!(DecisionView::of(&before, subject.joined())),
                after: json!(DecisionView::of(&after, subject.joined())),
            };
            if !stores.is_empty() {
                entry.after["lost_writes"] = json!(stores);
            }
            let recorded = match changes(action, &subject, &before, &entry.order, &documents) {
                Ok(changes) => self.record(changes, &entry, opened.is_some()).await,
                Err(error) => Err(error),
            };
            changed = match (recorded, opened) {
                (Ok(recorded), _) => recorded,
                (Err(error), opened) => {
                    // A decision that was not recorded must not take effect.
                    if let Some(conflict) = opened {
                        self.latch.close_again(conflict);
                    }
                    return Err(error.into());
                }
            };
        }
        drop(deciding);
        let state = self.shown(&subject, after).await;
        Ok(Outcome {
            id: subject.id().clone(),
            changed,
            ended_conflict,
            state,
            decision: DecisionView::of(&after, subject.joined()),
        })
    }

    /// Writes a decision with its audit entry, and returns whether anything changed. If another
    /// node lifted the same decision concurrently, nothing has changed, unless the action also has
    /// an effect outside the documents. In that case `even_alone` is set, and the entry is written
    /// by itself.
    pub(super) async fn record(
        &self,
        changes: Batch,
        entry: &AuditEntry,
        even_alone: bool,
    ) -> Result<bool, RecordError> {
        match self.audit.write(changes, entry).await {
            Err(RecordError::Write(WriteError::Refused(WriteRefused::NotFound(_)))) => {
                if even_alone {
                    self.audit.write(Batch::default(), entry).await?;
                }
                Ok(even_alone)
            }
            written => written.map(|()| true),
        }
    }

    /// Records that this agent was asked to leave. A failure is ignored: a node whose disk is full
    /// must be able to leave.
    pub async fn record_leave(&self, actor: &Actor) {
        let entry = AuditEntry {
            action: "leave".to_owned(),
            node: self.cluster.identity().id.to_string(),
            order: self.audit.order(&actor.or_named(ITSELF)),
            before: json!({ "state": self.cluster.metadata().announced.as_str() }),
            after: json!({ "state": AnnouncedState::Leaving.as_str() }),
        };
        match timeout(RECORD_MAX, self.audit.write(Batch::default(), &entry)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                warn!(%error, "cannot write the leave request to the audit log");
            }
            Err(_) => warn!(
                "the leave request may be missing from the audit log: the disk is not responding"
            ),
        }
    }

    fn check(
        &self,
        action: Action,
        subject: &Subject,
        before: &Directive,
        force: bool,
    ) -> Result<(), OperationError> {
        let node = || subject.id().clone();
        let state = subject.member().map(|member| member.state);
        if action != Action::Remove && before.removes(subject.joined()) {
            return Err(OperationError::Removed { node: node() });
        }
        match action {
            Action::Fail if state == Some(MemberState::Left) => {
                return Err(OperationError::HasLeft { node: node() });
            }
            Action::Revive if state == Some(MemberState::Failed) && !before.failed => {
                return Err(OperationError::NotByOperator { node: node() });
            }
            _ => {}
        }
        if action.takes_out() && !force && self.is_last_one(subject.id()) {
            return Err(OperationError::LastOne { node: node() });
        }
        Ok(())
    }

    /// Whether `id` is the only node that normally receives requests.
    fn is_last_one(&self, id: &NodeId) -> bool {
        let endpoints = self.balancer.snapshot(Instant::now());
        let mut accepting = endpoints
            .iter()
            .map(|known| &known.endpoint)
            .filter(|endpoint| endpoint.admission == Admission::Accepting)
            .peekable();
        accepting.peek().is_some() && accepting.all(|endpoint| endpoint.id.as_str() == id.as_str())
    }

    /// Resolves a conflict over this node's own id, and returns the conflict if there was one.
    fn open_latch(&self, subject: &Subject) -> Result<Option<TwoNodes>, OperationError> {
        if *subject.id() != self.cluster.identity().id {
            return Ok(None);
        }
        self.latch.open().map_err(OperationError::RivalHeard)
    }

    /// Waits for the decision to appear in the membership view, and returns the member's state.
    async fn shown(&self, subject: &Subject, decided: Directive) -> Option<MemberState> {
        let mut changes = self.cluster.watch();
        let shown = changes.wait_for(|members| {
            let member = members.find(subject.id());
            member.is_none_or(|member| member.directive == decided)
        });
        // The stored decision is in force, even if the local gossip task is too busy to reflect it
        // yet.
        let _ = timeout(SHOWN_MAX, shown).await;
        let members = self.cluster.members();
        members.find(subject.id()).map(|member| member.state)
    }
}

fn is_server(subject: &Subject) -> bool {
    matches!(subject, Subject::Server(..))
}

/// The documents that a decision writes and deletes.
fn changes(
    action: Action,
    subject: &Subject,
    before: &Directive,
    order: &Order,
    documents: &[(String, serde_json::Value)],
) -> Result<Batch, RecordError> {
    let id = subject.id();
    let batch = Batch::default();
    let order = order.clone();
    Ok(match action {
        Action::Drain => batch.put(System::Members, &Kind::Drain.key(id), &order)?,
        Action::Undrain => batch.delete(System::Members, &Kind::Drain.key(id))?,
        Action::Fail => batch.put(System::Members, &Kind::Fail.key(id), &order)?,
        Action::Revive if before.failed => batch.delete(System::Members, &Kind::Fail.key(id))?,
        // This only resolves a duplicate id, which has no document.
        Action::Revive => batch,
        Action::Weight(Some(weight)) => {
            let order = WeightOrder { weight, order };
            batch.put(System::Members, &Kind::Weight.key(id), &order)?
        }
        Action::Weight(None) => batch.delete(System::Members, &Kind::Weight.key(id))?,
        // A server exists only as its documents, so delete them. Keep the removal of an earlier
        // node with the same id.
        Action::Remove if is_server(subject) => {
            let prefix = format!("{id}/");
            let removal = Kind::Removed.key(id);
            let about = documents.iter().filter(|(key, _)| key.starts_with(&prefix));
            let mut batch = batch;
            for (key, _) in about.filter(|(key, _)| *key != removal) {
                batch = batch.delete(System::Members, key)?;
            }
            batch
        }
        Action::Remove => {
            let joined = subject.joined();
            let order = RemovalOrder { joined, order };
            // The other decisions concern this installation, and not the next host that joins under its id.
            let mut batch = batch;
            for key in [Kind::Drain, Kind::Fail, Kind::Weight].map(|kind| kind.key(id)) {
                if documents.iter().any(|(stored, _)| *stored == key) {
                    batch = batch.delete(System::Members, &key)?;
                }
            }
            batch.put(System::Members, &Kind::Removed.key(id), &order)?
        }
    })
}

fn did_you_mean(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |nearest| {
        format!("; did you mean \"{nearest}\"?")
    })
}
