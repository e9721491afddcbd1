//! Events: what happened, to whom, why, on which evidence.
//!
//! Events come from membership transitions, member metadata (app health, keys), probes of servers without an agent,
//! operator decisions in the audit log, and the agent's own start and stop. Each produces one [`Record`] in the
//! [`Journal`], one log line and, if configured, one delivery to the [`Hooks`]. Every node records its own
//! observations, which may differ in content or order, so each record names its observer.
//!
//! - [`record`]: the stored type. [`filter`]: selection.
//! - `transition`, `announced`, `servers`, `decisions`, `lifecycle`: the sources, as pure functions.
//! - [`journal`]: in order, numbered, bounded, on disk, readable from any retained position.
//! - [`hooks`]: a command and a webhook.
//! - `recorder`: the task that brings these together.
//!
//! The only fatal error is an https webhook on a system without root certificates, reported at startup. A full disk
//! or a failing hook is logged and counted, and the agent continues.

mod announced;
mod decisions;
pub mod filter;
pub mod hooks;
pub mod journal;
mod lifecycle;
mod log;
pub mod record;
mod recorder;
mod servers;
mod transition;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_membership::{Cluster, Identity, NodeId};

use basic_agent_cluster::records::Records;
use basic_agent_config::EventsConfig;
use basic_agent_types::event_kind::Kind;
use decisions::Decisions;

pub use filter::Filter;
pub use hooks::{HookStatus, Hooks, TlsError};
pub use journal::{Journal, JournalStatus, ReadError};
pub use lifecycle::{Removal, StopReason};
pub use record::{EventId, Fact, Record};

/// How long the hooks may take for the last events when the agent stops.
const HOOKS_MAX: Duration = Duration::from_secs(3);
/// How long the final flush to disk may take.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The events of this node. Clones share them.
#[derive(Debug, Clone)]
pub struct Events {
    identity: Identity,
    journal: Journal,
    hooks: Hooks,
}

/// The background tasks behind [`Events`], which run until the agent stops.
pub struct Background<W> {
    /// Writes the journal.
    pub writing: W,
    recorder: recorder::Start,
}

/// The removal that ended the last run of the agent on a data directory, if one did. Nothing is changed; blocks while
/// the disk is read.
pub fn removal(data_dir: &Path, own: &NodeId) -> Option<Removal> {
    lifecycle::removal(&journal::kept(data_dir), own)
}

impl Events {
    /// Opens the journal in the data directory, records that the agent has started, and sets up the hooks.
    ///
    /// # Errors
    /// [`TlsError`], if a webhook by https is configured and cannot be used.
    pub fn open(
        data_dir: &Path,
        config: &EventsConfig,
        identity: &Identity,
        now: SystemTime,
    ) -> Result<(Events, Background<impl Future<Output = ()> + Send + use<>>), TlsError> {
        let hooks = Hooks::new(config, identity.id.clone())?;
        let journal::Start {
            journal,
            writing,
            kept,
        } = Journal::open(data_dir, identity.id.clone(), now);
        let events = Events {
            identity: identity.clone(),
            journal,
            hooks,
        };
        let own = |record: &&Arc<Record>| {
            matches!(record.fact.kind, Kind::NodeStarted | Kind::NodeStopped)
        };
        let last = kept.iter().rfind(own).map(Arc::as_ref);
        events.note(lifecycle::started(identity, last, now));
        let decisions = Decisions::after(kept.iter().map(Arc::as_ref), now);
        let recorder = recorder::Start { decisions };
        Ok((events, Background { writing, recorder }))
    }

    /// Records that the agent begins to stop.
    pub fn stopping(&self, reason: &StopReason) {
        self.note(lifecycle::stopping(
            &self.identity,
            reason,
            SystemTime::now(),
        ));
    }

    /// Waits, with timeouts, until the last events are delivered to the hooks and durable in the
    /// journal.
    pub async fn close(&self) {
        self.hooks.idle(HOOKS_MAX).await;
        self.journal.flush(FLUSH_MAX).await;
    }

    /// The journal.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The hooks.
    pub fn hooks(&self) -> &Hooks {
        &self.hooks
    }

    /// Records an event, logs it and offers it to the hooks.
    pub fn note(&self, fact: Fact) {
        let record = self.journal.append(fact);
        log::line(&record);
        self.hooks.offer(&record);
    }
}

impl<W> Background<W> {
    /// Returns three tasks: the journal writer, the event recorder and hook delivery. Each runs
    /// until the agent stops.
    pub fn into_tasks(
        self,
        events: &Events,
        cluster: &Cluster,
        records: Records,
    ) -> (
        W,
        impl Future<Output = ()> + Send + 'static + use<W>,
        impl Future<Output = ()> + Send + 'static + use<W>,
    ) {
        let recording = self.recorder.run(events.clone(), cluster.clone(), records);
        let delivering = events.hooks.clone().run(cluster.clone());
        (self.writing, recording, delivering)
    }
}
