//! Checks the content of every file against the index.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use utoipa::ToSchema;

use crate::entry::{Content, display};
use crate::peers::Link;
use crate::scan::{Reason, read_content};
use crate::tree::Tree;
use crate::{Directories, codec};

const RESUME_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CORRUPT_LISTED: usize = 100;

/// The result of reading one directory on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DirectoryCheck {
    /// The directory's name.
    pub name: String,
    /// Files and symbolic links.
    pub files: u64,
    /// A hash of all paths, contents and modes. Nodes with equal directories have the same.
    pub digest: String,
    /// Up to 100 files that cannot be read, or whose content changed although nothing wrote them.
    pub corrupt: Vec<String>,
}

impl Directories {
    /// Reads all files. With `repair`, corrupt and missing ones are fetched again from the other nodes first.
    ///
    /// # Errors
    /// A directory or its index cannot be read.
    pub async fn verify(&self, repair: bool) -> io::Result<Vec<DirectoryCheck>> {
        if repair {
            self.check_all(true).await?;
            // Until the new sessions begin, the peers would judge by those that the repair has ended.
            let _ = timeout(RESUME_TIMEOUT, self.await_new_sessions()).await;
            self.catch_up().await;
        }
        self.check_all(false).await
    }

    async fn await_new_sessions(&self) {
        let is_resumed = |tree: &Tree| {
            let links = self.0.links.borrow().clone();
            let mut linked = links.iter().filter(|(_, link)| matches!(link, Link::Up(_)));
            linked.all(|(node, _)| {
                tree.index().summary.cursors.contains_key(node)
                    || tree.progress.borrow().lacking.contains(node)
            })
        };
        while !self.trees().iter().all(|tree| is_resumed(tree)) {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_all(&self, repair: bool) -> io::Result<Vec<DirectoryCheck>> {
        let mut checks = Vec::new();
        for tree in self.trees().iter() {
            let (surveyed, checked) = (tree.clone(), tree.clone());
            spawn_blocking(move || surveyed.survey()).await??;
            if !tree.settle().await {
                let name = &tree.name;
                return Err(io::Error::other(format!("{name} is still being scanned")));
            }
            checks.push(spawn_blocking(move || check(&checked, repair)).await??);
        }
        Ok(checks)
    }
}

fn check(tree: &Tree, repair: bool) -> io::Result<DirectoryCheck> {
    let (mut check, mut digest) = (DirectoryCheck::default(), blake3::Hasher::new());
    tree.each_below(b"", |key, record| {
        let content = &record.entry.content;
        // The index that an older agent has stored lacks the directories whose contents are ignored.
        if *content == Content::Deleted
            || *content == Content::Directory && tree.ignore.covers_contents(key)
        {
            return Ok(());
        }
        digest.update(&codec::encode(&(key, content, record.entry.mode)));
        check.files += u64::from(content.has_data());
        let is_unchanged = || tree.root.stat_of(key).is_ok_and(|stat| stat == record.stat);
        if let Content::File { size, .. } = content
            && is_unchanged()
            && (tree
                .root
                .existing(key)
                .and_then(|place| read_content(&place, *size))
                .ok())
            .is_none_or(|found| found != *content)
            && is_unchanged()
        {
            if repair {
                tree.examine_or_report(key, Reason::Doubt);
            } else if check.corrupt.len() < CORRUPT_LISTED {
                check.corrupt.push(display(key));
            }
        }
        Ok(())
    })?;
    if repair {
        tree.rewind(&mut tree.index());
    }
    check.name.clone_from(&tree.name);
    check.digest = digest.finalize().to_hex()[..16].to_owned();
    Ok(check)
}
