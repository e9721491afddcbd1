//! `restore --as-new` for shared configuration: sends the data keys, then each file with its history.

use std::collections::BTreeMap;

use basic_agent_cluster::client::{Client, Target};
use basic_agent_cluster::keys::data::DATA_KEYS;
use basic_agent_cluster::records::shared_files::{CONTENTS, VERSIONS};
use basic_agent_types::Attribution;
use basic_agent_types::files::{FileId, FileRestore};
use basic_sync::backup::{Scratch, ScratchError};
use basic_sync::model::Collection;
use serde::de::DeserializeOwned;

use super::operation::is_about_documents;
use super::sides::Then;
use crate::Error;
use crate::file::ArchiveError;

/// Returns how many files were restored, and adds the others to `refused`.
pub(super) async fn restore(
    scratch: &Scratch,
    at: &impl Fn(ScratchError) -> ArchiveError,
    delete_newer: bool,
    words: &Attribution,
    client: &Client,
    refused: &mut Vec<String>,
) -> Result<usize, Error> {
    let send = async |step: FileRestore| {
        let target = Target::new("/v1/restore/config")
            .optional("by", words.by.as_deref())
            .optional("why", words.why.as_deref());
        client
            .post(target, serde_json::json!(step).to_string().into())
            .await
    };
    let collections = [DATA_KEYS, VERSIONS, CONTENTS]
        .map(|table| Collection::new(table.name()).expect("a valid constant"));
    let [mut keys, mut versions, mut contents] = collections.each_ref().map(|collection| Cursor {
        source: Then::new(scratch, collection),
        next: None,
    });
    if keys.peek().map_err(at)?.is_some() {
        send(FileRestore::Keys(keys.take("").map_err(at)?)).await?;
    }
    let mut all = Vec::new();
    let mut restored = 0;
    while let Some(id) = versions.peek().map_err(at)?.and_then(FileId::of_key) {
        let file = FileRestore::File {
            id: id.clone(),
            versions: versions
                .take(&id.key(""))
                .map_err(at)?
                .into_values()
                .collect(),
            contents: contents.take(&id.key("")).map_err(at)?,
        };
        match send(file).await {
            Ok(_) => restored += 1,
            Err(error) if is_about_documents(&error) => {
                refused.push(format!("shared file {id}: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        all.push(id);
    }
    if delete_newer && !all.is_empty() {
        send(FileRestore::DeleteExcept(all)).await?;
    }
    Ok(restored)
}

/// Reads a collection in key order.
struct Cursor<'s> {
    source: Then<'s>,
    next: Option<basic_sync::model::Change>,
}

impl Cursor<'_> {
    fn peek(&mut self) -> Result<Option<&str>, ScratchError> {
        if self.next.is_none() {
            self.next = self.source.next()?;
        }
        Ok(self.next.as_ref().map(|next| next.key.name()))
    }

    /// The records up to the last one with `prefix`.
    fn take<T: DeserializeOwned>(
        &mut self,
        prefix: &str,
    ) -> Result<BTreeMap<String, T>, ScratchError> {
        let mut records = BTreeMap::new();
        while self
            .peek()?
            .is_some_and(|key| key < prefix || key.starts_with(prefix))
        {
            records.extend(self.next.take().and_then(|record| {
                Some((
                    record.key.name().to_owned(),
                    serde_json::from_slice(&record.entry.value?).ok()?,
                ))
            }));
        }
        Ok(records)
    }
}
