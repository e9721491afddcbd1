//! `restore --as-new` for shared files. Later versions stay in the history, so the restore can be rolled back.

use std::collections::BTreeMap;

use basic_agent_cluster::keys::SealedSecret;
use basic_agent_cluster::keys::data::DATA_KEYS;
use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::records::Batch;
use basic_agent_cluster::records::shared_files::{CONTENTS, VERSIONS};
use basic_agent_types::files::{FileId, FileRestore, FileVersion, ReleaseAction, ReleaseState};
use serde::Deserialize;
use serde_json::Value;

use super::history::History;
use super::read::Content;
use super::{FileError, Files, Precondition};

impl Files {
    /// Carries out one step. Repeating it is harmless.
    pub async fn restore(&self, step: FileRestore, actor: &Actor) -> Result<(), FileError> {
        match step {
            FileRestore::Keys(keys) => {
                for (name, sealed) in &keys {
                    let sealed = SealedSecret::deserialize(sealed).map_err(|_| invalid(name))?;
                    if self.0.records.text(DATA_KEYS, name)?.is_none() {
                        self.0.records.put(DATA_KEYS, name, &sealed).await?;
                    }
                }
            }
            FileRestore::File {
                id,
                versions,
                contents,
            } => {
                let backup = History::new(versions);
                self.import(&id, &backup, &contents).await?;
                self.return_to(&id, backup.current(), actor).await?;
            }
            FileRestore::DeleteExcept(mut kept) => {
                kept.sort();
                let mut last = None;
                while let Some(id) = self.file_after("", last.as_ref())? {
                    if kept.binary_search(&id).is_err() {
                        self.return_to(&id, None, actor).await?;
                    }
                    last = Some(id);
                }
            }
        }
        Ok(())
    }

    /// Adds the missing versions, newest first, so that listeners never get an intermediate one.
    async fn import(
        &self,
        id: &FileId,
        backup: &History,
        contents: &BTreeMap<String, Value>,
    ) -> Result<(), FileError> {
        let records = &self.0.records;
        for mut version in backup.0.iter().cloned() {
            let key = id.key(&version.version);
            if super::history::number(&version.version) == 0
                || version
                    .version
                    .contains(|c: char| !c.is_ascii_hexdigit() && c != '-')
            {
                return Err(invalid(&key));
            }
            // A version that was pruned while the backup ran has no content.
            if let (Some(content), None) = (contents.get(&key), records.text(VERSIONS, &key)?) {
                let content = Content::deserialize(content).map_err(|_| invalid(&key))?;
                if version.state == ReleaseState::Gray {
                    version.state = ReleaseState::Aborted;
                }
                records
                    .write(
                        Batch::default()
                            .put(CONTENTS, &key, &content)?
                            .put(VERSIONS, &key, &version)?,
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// Skips validation, because the file's schema may not have been restored yet.
    async fn return_to(
        &self,
        id: &FileId,
        old: Option<&FileVersion>,
        actor: &Actor,
    ) -> Result<(), FileError> {
        while self.load(id)?.gray().is_some() {
            self.decide(id, &ReleaseAction::Abort, None, actor).await?;
        }
        if let Some(old) = old {
            let edit = self.edit(id, actor).await?;
            edit.append(
                "config-restore",
                edit.copy_of(old),
                &self.content(id, old)?,
                &Precondition::Any,
            )
            .await?;
        } else if self.load(id)?.current().is_some() {
            self.delete(id, &Precondition::Any, actor).await?;
        }
        Ok(())
    }
}

fn invalid(key: &str) -> FileError {
    FileError::Rejected(format!("the backup's record {key:?} is invalid"))
}
