//! The directories as one stream, for backups.
//!
//! The stream is frames of [`crate::codec`]: the format's version, then an [`Item`] for each path, then `None`. A
//! file's content follows its item as a transfer. Each file is as it was when it was read; files are not a snapshot of
//! one moment.

use std::io::{self, BufWriter, PipeReader, Read, Write};
use std::thread::JoinHandle;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::entry::{Content, Entry, Key, display};
use crate::transfer::{self, Received};
use crate::tree::Tree;
use crate::{Directories, codec};

const VERSION: u32 = 1;
const FAILURES_LISTED: usize = 100;

/// The result of restoring the files of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct FilesRestored {
    /// Files and links that were written.
    pub restored: u64,
    /// Those that were already as in the backup.
    pub unchanged: u64,
    /// Those that were changed or deleted since the backup, and were left so.
    pub superseded: u64,
    /// Paths that could not be restored.
    pub failed: u64,
    /// Up to 100 of those, each as `PATH: CAUSE`.
    pub failures: Vec<String>,
}

#[derive(Encode, Decode)]
struct Item {
    directory: String,
    key: Key,
    entry: Entry,
}

/// Reads what a thread writes, and fails at the end if the thread did.
struct Archive {
    pipe: PipeReader,
    writer: Option<JoinHandle<io::Result<()>>>,
}

impl Directories {
    /// Starts reading all replicated files. Reading fails if a file cannot be read.
    ///
    /// # Errors
    /// A directory is still being scanned or refilled.
    pub fn archive(&self) -> io::Result<Box<dyn Read + Send>> {
        let trees = self.0.trees.clone();
        if let Some(tree) = (trees.iter()).find(|it| !it.is_scanned() || *it.is_refilling.borrow())
        {
            let name = &tree.name;
            return Err(io::Error::other(format!(
                "the directory {name} has not caught up yet"
            )));
        }
        let (pipe, to) = io::pipe()?;
        let writer = std::thread::Builder::new().spawn(move || {
            let mut to = BufWriter::new(to);
            codec::write(&mut to, &VERSION)?;
            trees
                .iter()
                .try_for_each(|tree| write_tree(tree, &mut to))?;
            codec::write(&mut to, &None::<Item>)?;
            to.flush()
        })?;
        let writer = Some(writer);
        Ok(Box::new(Archive { pipe, writer }))
    }

    /// Restores the paths of an archive that the cluster knows nothing of, or with `overwrite` all of them. What is
    /// overwritten goes to the trash. Blocks.
    ///
    /// # Errors
    /// The archive is corrupt, truncated or too new. What was restored until then stays.
    pub fn restore(&self, mut archive: impl Read, overwrite: bool) -> io::Result<FilesRestored> {
        if codec::read::<u32>(&mut archive)? != VERSION {
            return Err(io::Error::other(
                "a newer agent wrote the files of this backup",
            ));
        }
        let mut result = FilesRestored::default();
        while let Some(Item {
            directory,
            key,
            mut entry,
        }) = codec::read(&mut archive)?
        {
            let tree = self.0.trees.iter().find(|tree| tree.name == directory);
            let unknown = || io::Error::other("this node has no such directory");
            let mut staged = Ok(None);
            if matches!(entry.content, Content::File { .. }) {
                let file = tree.ok_or_else(unknown).and_then(|tree| tree.stage());
                staged = match transfer::receive(&mut archive, file, None)?.0 {
                    Received::Whole(file) => {
                        entry.content = file.content();
                        Ok(Some(*file))
                    }
                    Received::Aborted => return Err(codec::corrupt()),
                    Received::Unwritable(error) => Err(error),
                };
            }
            let count = u64::from(entry.content.has_data());
            let restored = staged.and_then(|staged| {
                let tree = tree.ok_or_else(unknown)?;
                tree.pace()?;
                let current = tree.index().get(&key)?.map(|record| record.entry);
                match current {
                    Some(it) if (&it.content, it.mode) == (&entry.content, entry.mode) => {
                        result.unchanged += count;
                    }
                    // Directories come after their contents, which may have created them.
                    Some(it) if !overwrite && it.stamp.time > 0 => result.superseded += count,
                    _ => {
                        tree.put_back(&key, entry, staged)?;
                        result.restored += count;
                    }
                }
                Ok(())
            });
            if let Err(error) = restored {
                result.failed += 1;
                if result.failures.len() < FAILURES_LISTED {
                    result
                        .failures
                        .push(format!("{directory}/{}: {error}", display(&key)));
                }
            }
        }
        Ok(result)
    }
}

fn write_tree(tree: &Tree, to: &mut impl Write) -> io::Result<()> {
    let feed = tree.index().summary.feed;
    tree.each_below(b"", |key, record| {
        let at_path = |error: io::Error| {
            let root = tree.root.path.display();
            io::Error::other(format!("cannot read {root}/{}: {error}", display(key)))
        };
        let file = match record.entry.content {
            Content::Deleted => return Ok(()),
            Content::File { .. } => match tree.open_copy(key) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                file => Some(file.map_err(at_path)?),
            },
            Content::Directory | Content::Link(_) => None,
        };
        let item = Item {
            directory: tree.name.clone(),
            key: key.to_vec(),
            entry: record.entry,
        };
        codec::write(to, &Some(item))?;
        if let Some(file) = file {
            let size = file.metadata()?.len();
            transfer::send(to, Ok(file.take(size)), &[])?.map_err(at_path)?;
        }
        Ok(())
    })?;
    match tree.index().summary.feed == feed {
        true => Ok(()),
        false => Err(io::Error::other("a directory was wiped during the backup")),
    }
}

impl Read for Archive {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.pipe.read(bytes)?;
        if let Some(writer) = self.writer.take_if(|_| length == 0 && !bytes.is_empty()) {
            (writer.join()).map_err(|_| io::Error::other("reading the directories failed"))??;
        }
        Ok(length)
    }
}
