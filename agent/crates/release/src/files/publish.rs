//! Adds versions: publications, rollbacks and deletions.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use basic_agent_app::syntax;
use basic_agent_cluster::keys::data::Encrypted;
use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::owner;
use basic_agent_cluster::records::shared_files::{CONTENTS, VERSIONS};
use basic_agent_cluster::records::{Batch, RecordError};
use basic_agent_types::audit::AuditEntry;
use basic_agent_types::files::{
    Audience, FileDiff, FileFormat, FileId, FileVersion, MASK, PREVIOUS, ReleaseState,
};
use basic_sync::net::WriteError;
use basic_sync::protocol::WriteRefused;
use bytes::Bytes;
use serde_json::json;
use tokio::sync::MutexGuard;

use super::history::History;
use super::read::Content;
use super::{CALL_TIMEOUT, FileError, Files};

pub(super) const CLAIM: &str = "config.claim";
/// How long a version number stays reserved for a writer that never uses it.
const CLAIM_LIFETIME: Duration = Duration::from_secs(5);

/// Content to publish. Options that are not set carry over from the current version.
#[derive(Clone)]
pub struct Draft {
    /// The file.
    pub content: Bytes,
    /// Its syntax.
    pub format: Option<FileFormat>,
    /// The syntax of a new file whose name indicates none.
    pub format_hint: Option<FileFormat>,
    /// Whether to encrypt and mask it.
    pub secret: Option<bool>,
    /// The name of a JSON Schema in the same namespace; empty for none.
    pub schema: Option<String>,
}

/// What an edit expects to find.
#[derive(Debug, PartialEq)]
pub enum Precondition {
    /// Anything.
    Any,
    /// No file.
    Absent,
    /// One of these versions, by name or number, or any for `*`.
    Current(Vec<String>),
}

/// Exclusive access to a file on this node.
pub(super) struct Edit<'a> {
    files: &'a Files,
    id: &'a FileId,
    actor: &'a Actor,
    pub(super) history: History,
    _guard: MutexGuard<'a, ()>,
}

impl Files {
    /// Validates a draft and compares it with the current version. This blocks.
    pub fn preview(&self, id: &FileId, draft: &Draft) -> Result<FileDiff, FileError> {
        let history = self.load(id)?;
        let version = describe(id, &history, draft);
        self.validate(id, &version, &draft.content)?;
        self.compare(id, history.current(), None, &draft.content, version.secret)
    }

    /// Publishes a draft to an audience, by default all nodes. Returns the version, and whether the file is new.
    pub async fn publish(
        &self,
        id: &FileId,
        draft: Draft,
        audience: &Audience,
        expected: &Precondition,
        actor: &Actor,
    ) -> Result<(FileVersion, bool), FileError> {
        let edit = self.edit(id, actor).await?;
        let mut version = describe(id, &edit.history, &draft);
        if *audience != Audience::default() {
            version.nodes = self.choose(id, audience)?;
            version.state = ReleaseState::Gray;
        }
        self.validate_in_background(id, &version, &draft.content)
            .await?;
        let version = edit
            .append("config-publish", version, &draft.content, expected)
            .await?;
        Ok((version, edit.history.current().is_none()))
    }

    /// Publishes an earlier version again, by default the previous release.
    ///
    /// The first version of a file that this node delivers has none. It is aborted instead, and each node restores the
    /// file that it had before.
    pub async fn rollback(
        &self,
        id: &FileId,
        to: Option<&str>,
        expected: &Precondition,
        actor: &Actor,
    ) -> Result<FileVersion, FileError> {
        let edit = self.edit(id, actor).await?;
        if let Some(first) = self.revocable(id, &edit.history).filter(|_| to.is_none()) {
            edit.check(expected)?;
            let aborted = FileVersion {
                state: ReleaseState::Aborted,
                ..first.clone()
            };
            edit.save("config-abort", &aborted, Batch::default())
                .await?;
            return Ok(aborted);
        }
        let old = self.find(id, &edit.history, to.unwrap_or(PREVIOUS))?;
        let mut version = edit.copy_of(old);
        if let Some(current) = edit
            .history
            .current()
            .filter(|current| current.format == old.format)
        {
            version.schema.clone_from(&current.schema);
        }
        let content = self.content(id, old)?;
        self.validate_in_background(id, &version, &content).await?;
        edit.append("config-rollback", version, &content, expected)
            .await
    }

    /// The bytes that [`Files::rollback`] would add.
    pub fn rollback_size(&self, id: &FileId, to: Option<&str>) -> Result<usize, FileError> {
        let history = self.load(id)?;
        if to.is_none() && self.revocable(id, &history).is_some() {
            return Ok(0);
        }
        Ok(self.find(id, &history, to.unwrap_or(PREVIOUS))?.size)
    }

    /// The current version, if it is the first and has replaced a file of the hosts.
    fn revocable<'a>(&self, id: &FileId, history: &'a History) -> Option<&'a FileVersion> {
        let is_only = history.previous().is_none() && self.0.delivered.contains_key(id);
        history.current().filter(|_| is_only)
    }

    /// Deletes a file and keeps its history.
    pub async fn delete(
        &self,
        id: &FileId,
        expected: &Precondition,
        actor: &Actor,
    ) -> Result<FileVersion, FileError> {
        let edit = self.edit(id, actor).await?;
        edit.history
            .status(id)
            .ok_or_else(|| FileError::NotFound(id.clone()))?;
        let version = FileVersion {
            deleted: true,
            secret: edit.history.is_secret(),
            ..FileVersion::default()
        };
        edit.append("config-delete", version, &[], expected).await
    }

    pub(super) async fn edit<'a>(
        &'a self,
        id: &'a FileId,
        actor: &'a Actor,
    ) -> Result<Edit<'a>, RecordError> {
        let locks = &self.0.editing;
        let guard = locks[usize::from(owner::score(&id.parts())[0]) % locks.len()]
            .lock()
            .await;
        Ok(Edit {
            files: self,
            id,
            actor,
            history: self.load(id)?,
            _guard: guard,
        })
    }

    /// Reserves a version number with the file's owner, so that only one of two simultaneous edits on different
    /// nodes succeeds. If the owner is unreachable, the edit proceeds and may become a conflict.
    async fn claim(&self, id: &FileId, number: u64) -> bool {
        let members = self.0.cluster.members();
        match owner::of(&id.key(""), members.iter()) {
            Some(owner) => self
                .0
                .rpc
                .call(owner, CLAIM, &(id, number), CALL_TIMEOUT)
                .await
                .unwrap_or(true),
            None => true,
        }
    }

    pub(super) fn grant(&self, (id, number): (FileId, u64)) -> bool {
        self.0
            .claims
            .retain(|_, since| since.elapsed() < CLAIM_LIFETIME);
        if self
            .load(&id)
            .is_ok_and(|history| history.next_number() > number)
        {
            return false;
        }
        match self.0.claims.entry((id, number)) {
            dashmap::Entry::Occupied(_) => false,
            dashmap::Entry::Vacant(entry) => {
                entry.insert(Instant::now());
                true
            }
        }
    }

    async fn validate_in_background(
        &self,
        id: &FileId,
        version: &FileVersion,
        content: &Bytes,
    ) -> Result<(), FileError> {
        let (files, id, version, content) =
            (self.clone(), id.clone(), version.clone(), content.clone());
        let validating =
            tokio::task::spawn_blocking(move || files.validate(&id, &version, &content));
        validating
            .await
            .map_err(|error| FileError::Rejected(error.to_string()))?
    }

    fn validate(
        &self,
        id: &FileId,
        version: &FileVersion,
        content: &[u8],
    ) -> Result<(), FileError> {
        if version.secret && content.trim_ascii() == MASK.as_bytes() {
            return Err(FileError::Rejected(
                "it is the mask of a secret file; read the file with --reveal".to_owned(),
            ));
        }
        let documents = syntax::parse(version.format, content, version.schema.is_some())?;
        if let Some(name) = &version.schema {
            let failed =
                |reason: &dyn ToString| FileError::Schema(name.clone(), reason.to_string());
            let [tenant, namespace, _] = id.parts();
            let id = FileId::new(tenant, namespace, name).map_err(|error| failed(&error))?;
            let history = self.load(&id)?;
            let schema = history
                .current()
                .ok_or_else(|| failed(&"no such file in this namespace"))?;
            let schema = syntax::parse(schema.format, &self.content(&id, schema)?, true)
                .map_err(|error| failed(&error))?
                .pop();
            syntax::check_schema(schema.unwrap_or_default(), &documents)
                .map_err(|error| failed(&error))?;
        }
        self.0
            .vetoes
            .get(id)
            .map_or(Ok(()), |veto| veto(content))
            .map_err(FileError::Rejected)
    }
}

impl Edit<'_> {
    /// The metadata for publishing `old` again.
    pub(super) fn copy_of(&self, old: &FileVersion) -> FileVersion {
        FileVersion {
            format: old.format,
            secret: old.secret || self.history.is_secret(),
            schema: old.schema.clone(),
            message: Some(format!("roll back to {}", old.version)),
            ..FileVersion::default()
        }
    }

    /// Adds a version, unless it equals the current one.
    pub(super) async fn append(
        &self,
        action: &str,
        mut version: FileVersion,
        content: &[u8],
        expected: &Precondition,
    ) -> Result<FileVersion, FileError> {
        let Self {
            files, id, history, ..
        } = self;
        self.check(expected)?;
        if let Some(current) = history.current()
            && !history.has_conflict()
            && !version.deleted
            && (current.format, current.secret, &current.schema)
                == (version.format, version.secret, &version.schema)
            && files.content(id, current).is_ok_and(|old| old == content)
        {
            return Ok(current.clone());
        }
        let number = history.next_number();
        let conditional = *expected != Precondition::Any;
        if (conditional || version.state == ReleaseState::Gray) && !files.claim(id, number).await {
            return Err(if conditional {
                FileError::Stale
            } else {
                FileError::Releasing(number.to_string())
            });
        }
        let order = files.0.audit.order(self.actor);
        version.version = format!("{number}-{:08x}", rand::random::<u32>());
        version.parents = history.parents();
        version.size = content.len();
        (version.author, version.time) = (order.by, order.at);
        version.message = order.why.or(version.message);

        let (key, records) = (id.key(&version.version), &files.0.records);
        let content = match version.secret {
            true => Content::Encrypted(
                Encrypted::new(content, &key, &files.0.keys.ring(), records).await?,
            ),
            false => Content::Base64(BASE64_STANDARD.encode(content)),
        };
        loop {
            match self
                .save(
                    action,
                    &version,
                    self.pruning()?.put(CONTENTS, &key, &content)?,
                )
                .await
            {
                // Another node has just pruned the same version.
                Err(RecordError::Write(WriteError::Refused(WriteRefused::NotFound(_)))) => {
                    tokio::task::yield_now().await;
                }
                saved => break saved?,
            }
        }
        files.0.counters.published.fetch_add(1, Ordering::Relaxed);
        Ok(version)
    }

    /// Writes `batch`, a version's metadata and an audit record together.
    pub(super) async fn save(
        &self,
        action: &str,
        version: &FileVersion,
        batch: Batch,
    ) -> Result<(), RecordError> {
        let Self { files, id, .. } = self;
        let entry = AuditEntry {
            action: action.to_owned(),
            node: id.to_string(),
            order: files.0.audit.order(self.actor),
            before: json!({ "version": self.history.current().map(|current| &current.version) }),
            after: json!({ "version": version.version, "state": version.state, "nodes": version.nodes }),
        };
        files
            .0
            .audit
            .write(
                batch.put(VERSIONS, &id.key(&version.version), version)?,
                &entry,
            )
            .await
    }

    fn check(&self, expected: &Precondition) -> Result<(), FileError> {
        if let Some(gray) = self.history.gray() {
            return Err(FileError::Releasing(gray.version.clone()));
        }
        let current = self.history.current();
        let holds = match expected {
            Precondition::Any => true,
            Precondition::Absent => current.is_none(),
            Precondition::Current(names) => {
                current.is_some()
                    && names
                        .iter()
                        .any(|name| name == "*" || self.history.find(name).ok() == current)
            }
        };
        holds.then_some(()).ok_or(FileError::Stale)
    }

    fn pruning(&self) -> Result<Batch, RecordError> {
        let mut batch = Batch::default();
        for key in self.history.excess().map(|old| self.id.key(&old.version)) {
            for table in [VERSIONS, CONTENTS] {
                if self.files.0.records.text(table, &key)?.is_some() {
                    batch = batch.delete(table, &key)?;
                }
            }
        }
        Ok(batch)
    }
}

fn describe(id: &FileId, history: &History, draft: &Draft) -> FileVersion {
    let current = history.current();
    let [.., name] = id.parts();
    let formats = [
        draft.format,
        current.map(|current| current.format),
        FileFormat::guess(name),
        draft.format_hint,
    ];
    FileVersion {
        format: formats.into_iter().flatten().next().unwrap_or_default(),
        secret: draft.secret.unwrap_or(history.is_secret()),
        schema: draft
            .schema
            .clone()
            .or_else(|| current?.schema.clone())
            .filter(|name| !name.is_empty()),
        ..FileVersion::default()
    }
}
