//! Passes each file's released version to its listeners on this node, and tracks what they run.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::records::shared_files::VERSIONS;
use basic_agent_types::files::{FileId, FileListener, FileListeners, ListenerKind, ListenerState};
use basic_membership::MemberState;
use basic_sync::model::Collection;
use slab::Slab;
use tokio::sync::watch;
use tokio::time::{interval, sleep};
use tracing::warn;

use super::history::number;
use super::order::{self, Witness};
use super::{CALL_TIMEOUT, FileError, Files, Phase, Released};

pub(super) const LISTENERS: &str = "config.listeners";
/// Time until something that could not be read is read again.
const REREAD_INTERVAL: Duration = Duration::from_secs(1);
const ACTIVATION_POLL: Duration = Duration::from_millis(20);
/// Characters of a listener's error that are kept.
const ERROR_MAX: usize = 1000;

/// A file that has listeners on this node.
#[derive(Default)]
pub(super) struct Topic {
    released: watch::Sender<Option<Arc<Released>>>,
    /// Why `released` could not be updated.
    unreadable: Option<String>,
    listeners: Slab<Progress>,
}

struct Progress {
    name: String,
    kind: ListenerKind,
    applied: Option<String>,
    /// The highest version number whose release this listener can no longer abort.
    passed: u64,
    /// The version of the last report, and its error.
    reported: Option<String>,
    error: Option<String>,
    /// Why a part of the applied version is not in force.
    exception: Option<String>,
}

/// A subscription to a file. It is listed as a listener until it is dropped.
pub struct Follower {
    files: Files,
    id: FileId,
    slot: usize,
    kind: ListenerKind,
    pub(super) released: watch::Receiver<Option<Arc<Released>>>,
    version: Option<String>,
}

impl Follower {
    /// Waits for the next version; the first call returns at once. `None` means that there is no file. Cancel-safe.
    pub async fn next(&mut self) -> Option<Arc<Released>> {
        self.released
            .changed()
            .await
            .expect("a topic outlives its followers");
        let released = self.released.borrow_and_update().clone();
        self.version = released.as_ref().map(|released| released.version.clone());
        released
    }

    /// Reports on the last version. A failure aborts a gray release, or a fresh one that no other node has applied.
    pub async fn report(&self, outcome: Result<(), String>) {
        self.report_with(outcome, false).await;
    }

    /// A failure that `is_conclusive` also aborts a fresh version that other nodes have applied.
    pub(super) async fn report_with(&self, outcome: Result<(), String>, is_conclusive: bool) {
        let Self { files, id, .. } = self;
        let error = outcome
            .err()
            .map(|error| error.chars().take(ERROR_MAX).collect::<String>());
        let mut unproven = false;
        if let (Some(error), Some(version)) = (&error, &self.version) {
            warn!(file = %id, version, error, "cannot apply a shared file");
            let others = files.witnesses(id, self.kind).await;
            let others = Vec::from_iter(others.iter().map(|other| witness(other, version)));
            unproven = self.is_fresh() && order::aborts(is_conclusive, &others);
            files
                .abort(id, version, format!("{}: {error}", files.node()), unproven)
                .await;
        }
        self.record(error, !unproven);
    }

    /// Says why a part of the file is not in force here. That is no failure, so it aborts nothing.
    pub fn set_exception(&self, exception: Option<String>) {
        if let Some(mut topic) = self.files.0.topics.get_mut(&self.id) {
            topic.listeners[self.slot].exception = exception;
        }
    }

    /// Reports that the last version was applied.
    pub fn acknowledge(&self) {
        self.record(None, true);
    }

    pub(super) fn has_applied(&self) -> bool {
        let topic = self.files.0.topics.get(&self.id);
        topic.is_some_and(|topic| topic.listeners[self.slot].applied == self.version)
    }

    /// Whether the last version was released while this node was serving, and is not a return to an older one.
    pub(super) fn is_fresh(&self) -> bool {
        let topic = self.files.0.topics.get(&self.id);
        self.files.phase() == Phase::Serving
            && self.version.as_deref().map(number)
                > topic.map(|topic| topic.listeners[self.slot].passed)
    }

    fn record(&self, error: Option<String>, passed: bool) {
        if let Some(mut topic) = self.files.0.topics.get_mut(&self.id) {
            let progress = &mut topic.listeners[self.slot];
            if passed {
                progress.passed = progress
                    .passed
                    .max(self.version.as_deref().map_or(0, number));
            }
            if error.is_none() {
                progress.applied.clone_from(&self.version);
            }
            (progress.reported, progress.error) = (self.version.clone(), error);
        }
    }
}

pub(super) fn witness<'a>(listener: &'a FileListener, version: &str) -> Witness<'a> {
    Witness {
        node: &listener.node,
        has_applied: listener.version.as_deref() == Some(version),
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.files.0.topics.remove_if_mut(&self.id, |_, topic| {
            topic.listeners.remove(self.slot);
            topic.listeners.is_empty()
        });
    }
}

impl Topic {
    pub(super) fn listeners<'a>(
        &'a self,
        node: &'a str,
    ) -> impl Iterator<Item = FileListener> + 'a {
        let version = self.version();
        self.listeners.iter().map(move |(_, progress)| {
            let (state, error) = match (&self.unreadable, &progress.error) {
                (None, _) if progress.reported != version => (ListenerState::Pending, None),
                (None, None) => (ListenerState::Applied, progress.exception.clone()),
                (Some(error), _) | (_, Some(error)) => (ListenerState::Failed, Some(error.clone())),
            };
            FileListener {
                node: node.to_owned(),
                name: progress.name.clone(),
                kind: progress.kind,
                version: progress.applied.clone(),
                state,
                error,
            }
        })
    }

    fn version(&self) -> Option<String> {
        self.released
            .borrow()
            .as_ref()
            .map(|released| released.version.clone())
    }

    /// The caller reads `found` while it holds the topic's lock, so that an older read cannot
    /// replace a newer one.
    fn update(&mut self, found: Result<Option<Arc<Released>>, FileError>) {
        self.unreadable = found.as_ref().err().map(ToString::to_string);
        if let Ok(found) = found
            && found.as_ref().map(|found| &found.version) != self.version().as_ref()
        {
            self.released.send_replace(found);
        }
    }
}

impl Files {
    /// Follows a file for a part of the agent. The node takes no traffic until the follower has reported.
    pub fn follow(&self, id: FileId, name: &str) -> Follower {
        self.listen(id, name, ListenerKind::Agent)
    }

    /// Follows a file for any kind of listener.
    pub fn listen(&self, id: FileId, name: &str, kind: ListenerKind) -> Follower {
        let mut topic = self.0.topics.entry(id.clone()).or_default();
        topic.update(self.released(&id));
        if topic.unreadable.is_some() {
            self.0.listener_added.notify_one();
        }
        let slot = topic.listeners.insert(Progress {
            name: name.to_owned(),
            kind,
            applied: None,
            passed: 0,
            reported: None,
            error: None,
            exception: None,
        });
        let mut released = topic.released.subscribe();
        released.mark_changed();
        Follower {
            files: self.clone(),
            id,
            slot,
            kind,
            released,
            version: None,
        }
    }

    /// Starts deliveries once the replica has caught up, and waits until this node has its files.
    pub async fn activate(&self) {
        self.reread(|_| true);
        self.0.phase.send_replace(Phase::Applying);
        let blocks = |listener: FileListener| match listener.kind {
            ListenerKind::File => listener.state != ListenerState::Applied,
            ListenerKind::Agent => listener.state == ListenerState::Pending,
            ListenerKind::Http => false,
        };
        while self
            .0
            .topics
            .iter()
            .any(|topic| topic.listeners(self.node()).any(blocks))
        {
            sleep(ACTIVATION_POLL).await;
        }
        self.0.phase.send_replace(Phase::Serving);
    }

    /// The listeners of a file on all nodes.
    pub async fn listeners(&self, id: &FileId) -> FileListeners {
        let mut all = FileListeners::default();
        for (node, found) in self
            .0
            .rpc
            .call_all::<Vec<FileListener>>(LISTENERS, id, CALL_TIMEOUT)
            .await
        {
            match found {
                Ok(listeners) => all.listeners.extend(listeners),
                Err(_) => all.unreachable.push(node.to_string()),
            }
        }
        all
    }

    /// The listeners on other nodes that test what they apply. A delivery to an app that is down tests nothing,
    /// and a node that is starting never aborts a version.
    pub(super) async fn witnesses(&self, id: &FileId, kind: ListenerKind) -> Vec<FileListener> {
        let mut listeners = self.listeners(id).await.listeners;
        let members = self.0.cluster.members();
        listeners.retain(|listener| {
            listener.kind == kind
                && members.iter().any(|member| {
                    let on_trial = listener.state == ListenerState::Pending;
                    !member.is_self
                        && !matches!(member.state, MemberState::Joining | MemberState::CatchingUp)
                        && member.id.as_str() == listener.node
                        && (member.metadata.app.healthy || on_trial)
                })
        });
        listeners
    }

    pub(super) fn local_listeners(&self, id: FileId) -> Vec<FileListener> {
        self.0
            .topics
            .get(&id)
            .map_or_else(Vec::new, |topic| topic.listeners(self.node()).collect())
    }

    /// Follows the store's changes. Never returns.
    pub async fn track(self) {
        loop {
            let Err(error) = self.track_feed().await;
            tracing::debug!(%error, "rereading the shared files");
            sleep(REREAD_INTERVAL).await;
        }
    }

    async fn track_feed(&self) -> Result<!, Box<dyn Error + Send + Sync>> {
        let mut feed = self
            .0
            .replica
            .watch(Some(Collection::new(VERSIONS.name())?), "", None)?;
        self.reread(|_| true);
        self.0.notable.clear();
        let mut last = None;
        while let Some(id) = self.file_after("", last.as_ref())? {
            self.refresh(last.insert(id))?;
            tokio::task::yield_now().await;
        }
        let mut retry = interval(REREAD_INTERVAL);
        retry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut may_be_unreadable = true;
        loop {
            tokio::select! {
                changes = feed.next_ready() => {
                    let mut ids: Vec<_> = changes?.iter().filter_map(|seen| FileId::of_key(seen.item.change.key.name())).collect();
                    ids.dedup();
                    ids.iter().try_for_each(|id| self.refresh(id))?;
                    may_be_unreadable = true;
                    tokio::task::yield_now().await;
                }
                () = self.0.listener_added.notified() => may_be_unreadable = true,
                _ = retry.tick(), if may_be_unreadable => {
                    self.reread(|topic| topic.unreadable.is_some());
                    may_be_unreadable = self.0.topics.iter().any(|topic| topic.unreadable.is_some());
                }
            }
        }
    }

    fn reread(&self, wanted: impl Fn(&Topic) -> bool) {
        for mut topic in self.0.topics.iter_mut().filter(|topic| wanted(topic)) {
            let (id, topic) = topic.pair_mut();
            topic.update(self.released(id));
        }
    }

    fn refresh(&self, id: &FileId) -> Result<(), FileError> {
        let topic = self.0.topics.get_mut(id);
        let history = self.load(id)?;
        if let Some(mut topic) = topic {
            topic.update(
                history
                    .released_to(self.node())
                    .map(|version| self.open(id, &history, version))
                    .transpose(),
            );
        }
        if history.has_conflict() || history.gray().or(history.aborted()).is_some() {
            self.0.notable.insert(id.clone(), history);
            self.0.gray_found.notify_one();
        } else {
            self.0.notable.remove(id);
        }
        Ok(())
    }
}
