//! Deletes expired backups, and then the chunks that no backup uses.

use std::collections::HashSet;
use std::time::Duration;

use basic_database_types::OmissionKind;
use jiff::Timestamp;

use super::{Error, Result, Storage, Summary};

impl Storage {
    /// Runs under the lock, once the backup `newest` is stored. No chunk is deleted unless every index is readable.
    pub(crate) async fn prune(&self, newest: &str, keep: usize, retention: Duration) -> Result<()> {
        let mut catalog = self.catalog().await?;
        if let Some(error) = catalog.unreadable.pop() {
            return Err(error);
        } else if catalog.backups.iter().all(|(name, _)| name != newest) {
            return Err(Error::Missing(format!("backups/{newest}")));
        }
        let limit = Timestamp::now()
            .checked_sub(retention)
            .unwrap_or(Timestamp::MIN);
        let (kept, expired) = expire(catalog.backups, keep, limit);
        if expired.is_empty() {
            return Ok(());
        }
        for name in expired {
            self.delete(format!("backups/{name}")).await?;
        }
        let mut used = HashSet::new();
        for summary in &kept {
            used.extend(self.index(summary).await?.into_iter().map(|(_, id)| id));
            used.extend(summary.index.iter().copied());
        }
        self.delete_unused_chunks(used, retention).await
    }
}

/// Splits backups, newest first, into those that stay and the names of the others. One expires only if it is older than
/// `limit`, `keep` newer ones of the same cluster and database stay, and those replace it.
fn expire(
    backups: Vec<(String, Summary)>,
    keep: usize,
    limit: Timestamp,
) -> (Vec<Summary>, Vec<String>) {
    let mut kept = Vec::<Summary>::new();
    let mut expired = Vec::new();
    for (name, summary) in backups {
        let successors = kept.iter().filter(|newer| {
            newer.owner == summary.owner && newer.position.shares_lineage(&summary.position)
        });
        let is_superseded = summary.taken < limit
            && successors.clone().count() >= keep
            && is_replaced(
                &failures(&summary),
                &Vec::from_iter(successors.map(failures)),
            );
        if is_superseded {
            expired.push(name);
        } else {
            kept.push(summary);
        }
    }
    (kept, expired)
}

/// Whether newer backups replace an older one. Each is given by what it has failed to read.
///
/// The last complete backup stays, and so does the last copy of anything. That is bounded, because each backup that stays
/// for a last copy shortens the list of what all newer ones lack.
fn is_replaced(own: &HashSet<String>, newer: &[HashSet<String>]) -> bool {
    let Some(newest) = newer.first() else {
        return false;
    };
    let is_last_complete = own.is_empty() && !newer.iter().any(HashSet::is_empty);
    let is_last_copy = |what: &String| newer.iter().all(|failed| failed.contains(what));
    !is_last_complete && !newest.difference(own).any(is_last_copy)
}

fn failures(summary: &Summary) -> HashSet<String> {
    let omissions = summary.omissions().into_iter();
    let failed = omissions.filter(|omission| omission.kind == OmissionKind::Failed);
    failed.map(|omission| omission.what).collect()
}

#[cfg(test)]
mod tests {
    use basic_database_types::Omission;

    use super::super::index::Tag;
    use super::*;
    use crate::storage::Id;
    use crate::storage::tests::storage;

    /// Each backup is its owner and the number of its omissions, newest first. The first `young` are not yet due.
    fn expired(backups: &[(&str, usize)], keep: usize, young: i64) -> Vec<String> {
        let time = |age: i64| Timestamp::from_second(-age).unwrap();
        let backups = (0..).zip(backups).map(|(age, (owner, omitted))| {
            let summary = Summary {
                owner: (*owner).to_owned(),
                taken: time(age),
                omissions: Some(vec![Omission::failed("routines", "denied"); *omitted]),
                ..Summary::default()
            };
            (age.to_string(), summary)
        });
        expire(backups.collect(), keep, time(young - 1)).1
    }

    /// Stores a backup with one frame for each chunk. Its name and the id of its index are its number.
    async fn store(storage: &Storage, number: u8, chunks: &[u8]) {
        let mut index = Vec::new();
        for chunk in chunks {
            let id = Id([*chunk; 32]);
            storage.put(id.object(), vec![*chunk]).await.unwrap();
            index.extend(Tag::default().0);
            index.extend(id.0);
        }
        let id = Id([number; 32]);
        storage.put(id.object(), index).await.unwrap();
        let summary = Summary {
            taken: Timestamp::from_second(number.into()).unwrap(),
            index: vec![id],
            ..Summary::default()
        };
        storage
            .complete(&number.to_string(), &summary)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn pruning_deletes_only_the_chunks_that_no_remaining_backup_uses() {
        let (_directory, storage) = storage("key");
        store(&storage, 1, &[10, 11]).await;
        store(&storage, 2, &[11, 12]).await;
        storage.prune("2", 1, Duration::ZERO).await.unwrap();
        assert_eq!(storage.list("backups".into()).await.unwrap(), ["2"]);
        let kept = HashSet::from([2, 11, 12].map(|number| Id([number; 32])));
        assert_eq!(storage.chunk_ids().await.unwrap(), kept);
        storage.require_chunks(kept).await.unwrap();
        let deleted = storage.require_chunks([Id([10; 32])].into()).await;
        assert!(matches!(deleted, Err(Error::Missing(_))));
    }

    #[test]
    fn a_backup_expires_only_beyond_both_the_age_and_the_count() {
        assert_eq!(expired(&[("a", 0); 4], 1, 3), ["3"]);
        assert_eq!(expired(&[("a", 0); 4], 2, 0), ["2", "3"]);
    }

    /// Each backup is the files that it has failed to read, one letter each, newest first. Returns those that stay.
    fn staying(backups: &[&str]) -> Vec<String> {
        let backups = backups.iter().map(|files| {
            let failed = files.chars().map(|file| Omission::failed(file, "denied"));
            let summary = Summary {
                omissions: Some(failed.collect()),
                ..Summary::default()
            };
            (String::new(), summary)
        });
        let kept = expire(backups.collect(), 1, Timestamp::MAX).0;
        let files = |summary: &Summary| {
            summary
                .omissions()
                .into_iter()
                .map(|file| file.what)
                .collect()
        };
        kept.iter().map(files).collect()
    }

    #[test]
    fn backups_that_each_omit_another_file_expire_but_no_last_copy_does() {
        assert_eq!(staying(&["a", "b", "c", "d", "e"]), ["a", "b"]);
        assert_eq!(staying(&["a", "b", "c", "", "d", ""]), ["a", "b", ""]);
        assert_eq!(
            staying(&["ab", "ac", "ad", "ae", "bf", "g"]),
            ["ab", "ac", "bf"]
        );
    }

    #[test]
    fn the_last_backup_of_a_former_cluster_and_the_last_complete_one_stay() {
        assert_eq!(expired(&[("b", 0), ("a", 0), ("a", 0)], 1, 0), ["2"]);
        assert_eq!(
            expired(&[("a", 1), ("a", 1), ("a", 0), ("a", 0)], 1, 0),
            ["1", "3"]
        );
    }
}
