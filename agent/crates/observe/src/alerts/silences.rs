//! Silences, as replicated and audited records.

use std::time::{Duration, SystemTime};

use basic_agent_cluster::operations::{Actor, AuditLog};
use basic_agent_cluster::records::{Batch, RecordError, Records, Table};
use basic_agent_config::durations::parse_duration;
use basic_agent_types::alerts::{Alert, NewSilence, Silence};
use basic_agent_types::audit::AuditEntry;
use basic_agent_types::finding::Kind;
use basic_agent_types::rfc3339;
use basic_membership::NodeId;
use serde_json::json;

const TABLE: Table = Table::new("agent.state.silences");
const SILENCES_MAX: usize = 200;
const DURATION_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The silences of the cluster.
#[derive(Clone, Debug)]
pub struct Silences {
    pub(super) records: Records,
    pub(super) audit: AuditLog,
}

/// Why a silence was not created or removed.
#[derive(Debug, thiserror::Error)]
pub enum SilenceError {
    /// The duration is malformed or out of range.
    #[error("duration must be from 1s to 365d, such as 2h")]
    Duration,
    /// The node's name is malformed.
    #[error(transparent)]
    Node(#[from] basic_membership::NameError),
    /// The limit on silences is reached.
    #[error("limit of {SILENCES_MAX} silences reached; remove one first")]
    TooMany,
    /// No silence has this id.
    #[error("no such silence; `basic-agent alerts` lists them")]
    NotFound,
    /// The store failed.
    #[error(transparent)]
    Records(#[from] RecordError),
}

impl Silences {
    /// Creates a silence, and deletes those that have expired.
    pub async fn create(&self, new: NewSilence, actor: &Actor) -> Result<Silence, SilenceError> {
        let duration = parse_duration(&new.duration)
            .ok()
            .filter(|duration| (Duration::from_secs(1)..=DURATION_MAX).contains(duration));
        new.node.as_deref().map(str::parse::<NodeId>).transpose()?;
        let silence = Silence {
            id: format!("{:08x}", rand::random::<u32>()),
            name: new.name,
            node: new.node,
            until: rfc3339(SystemTime::now() + duration.ok_or(SilenceError::Duration)?),
            reason: new.reason.unwrap_or_default(),
        };
        if self.active()?.len() >= SILENCES_MAX {
            return Err(SilenceError::TooMany);
        }
        for (id, _) in self.records.some(TABLE, |silence| !is_active(silence))? {
            self.records.delete(TABLE, &id).await?;
        }
        self.write(
            "silence",
            Batch::default().put(TABLE, &silence.id, &silence)?,
            silence,
            actor,
        )
        .await
    }

    /// Ends a silence early.
    pub async fn remove(&self, id: &str, actor: &Actor) -> Result<Silence, SilenceError> {
        let silence = self
            .active()?
            .into_iter()
            .find(|silence| silence.id == id)
            .ok_or(SilenceError::NotFound)?;
        self.write(
            "unsilence",
            Batch::default()
                .delete(TABLE, id)
                .map_err(RecordError::from)?,
            silence,
            actor,
        )
        .await
    }

    pub(super) fn active(&self) -> Result<Vec<Silence>, RecordError> {
        Ok(self
            .records
            .some(TABLE, is_active)?
            .into_iter()
            .map(|(_, silence)| silence)
            .collect())
    }

    async fn write(
        &self,
        action: &str,
        change: Batch,
        silence: Silence,
        actor: &Actor,
    ) -> Result<Silence, SilenceError> {
        let order = self.audit.order(actor);
        let entry = AuditEntry {
            action: action.to_owned(),
            node: silence.node.as_ref().unwrap_or(&order.on).clone(),
            order,
            before: json!(null),
            after: json!(silence),
        };
        self.audit.write(change, &entry).await?;
        Ok(silence)
    }
}

/// The id of a silence that matches the alert. Its name is the alert's kind, or the group of that kind.
pub(super) fn matching(silences: &[Silence], alert: &Alert) -> Option<String> {
    let group = Kind::named(&alert.kind).and_then(Kind::group);
    let group = group.map(|group| group.to_string());
    let matches = |silence: &&Silence| {
        silence
            .name
            .as_ref()
            .is_none_or(|name| *name == alert.kind || Some(name) == group.as_ref())
            && (silence.node.is_none() || silence.node == alert.node)
    };
    silences
        .iter()
        .find(matches)
        .map(|silence| silence.id.clone())
}

fn is_active(silence: &Silence) -> bool {
    silence.until > rfc3339(SystemTime::now())
}
