//! Applies another cluster's continuous backup to the directories, part by part. Blocking.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, BufRead, Read as _, Seek, SeekFrom, Write};
use std::ops::Range;

use crate::archive::Item;
use crate::continuous::Change;
use crate::entry::{Content, Entry, Key, display};
use crate::install::Staged;
use crate::transfer::{self, Received};
use crate::tree::Tree;
use crate::{Directories, codec};

/// A directory's name, and a path in it.
type Path = (String, Key);

/// Keeps the directories equal to a stream of changes.
pub struct Mirror {
    directories: Directories,
    /// The files whose content came from chunks. Each base copy and each new writer lists them again.
    stored: HashMap<Path, Stored>,
    /// Why a path differs from the stream's.
    failures: BTreeMap<Path, String>,
}

/// What [`Mirror::select`] has found in one part of the stream.
#[derive(Debug, Default)]
pub struct Selection {
    /// The sum of the sizes of the files that have to be downloaded.
    pub bytes: u64,
    /// The paths that need no change, and were left out.
    kept: BTreeSet<Path>,
    /// The hash of the chunks' ids of each other path that ends as chunks.
    chunks: HashMap<Path, blake3::Hash>,
}

struct Stored {
    chunks: blake3::Hash,
    content: Content,
}

/// The changes of one path that its last complete version has not superseded.
struct Changes {
    ranges: Vec<Range<u64>>,
    entry: Entry,
    chunks: Option<blake3::Hash>,
}

impl Mirror {
    /// A mirror into these directories.
    pub fn new(directories: Directories) -> Self {
        Self {
            directories,
            stored: HashMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Copies a part of the stream, without the files that the directories have.
    pub fn select(
        &self,
        mut part: impl BufRead + Seek,
        mut to: impl Write,
    ) -> io::Result<Selection> {
        let mut paths = BTreeMap::<Path, Changes>::new();
        while !part.fill_buf()?.is_empty() {
            let start = part.stream_position()?;
            let change: Change = codec::read(&mut part)?;
            let is_append = matches!(change, Change::Append(_));
            let (item, chunks) = match change {
                Change::Clear(name) => {
                    paths.retain(|(directory, _), _| *directory != name);
                    codec::write(&mut to, &Change::Clear(name))?;
                    continue;
                }
                Change::Stored(item, ids) => (item, Some(blake3::hash(ids.as_flattened()))),
                Change::Put(item) | Change::Append(item) => {
                    if matches!(item.entry.content, Content::File { .. }) {
                        transfer::receive_plain(&mut part, &mut io::sink())?;
                    }
                    (item, None)
                }
            };
            let path = (item.directory, item.key);
            let earlier = paths.remove(&path).filter(|_| is_append);
            let mut ranges = earlier.map(|it| it.ranges).unwrap_or_default();
            ranges.push(start..part.stream_position()?);
            let entry = item.entry;
            let changes = Changes {
                ranges,
                entry,
                chunks,
            };
            paths.insert(path, changes);
        }
        let mut selection = Selection::default();
        for (path, changes) in paths {
            if self.has(&path, &changes)? {
                selection.kept.insert(path);
                continue;
            }
            for range in changes.ranges {
                part.seek(SeekFrom::Start(range.start))?;
                io::copy(&mut (&mut part).take(range.end - range.start), &mut to)?;
            }
            if let Some(chunks) = changes.chunks {
                selection.bytes += changes.entry.content.size();
                selection.chunks.insert(path, chunks);
            }
        }
        to.flush().map(|()| selection)
    }

    /// Applies the output of [`Mirror::select`], once its references are expanded. A path that fails does not stop the
    /// others. After an error, only a stream that begins with a base copy may follow.
    pub fn apply(&mut self, selection: Selection, mut part: impl BufRead) -> io::Result<()> {
        let directories = self.directories.clone();
        directories
            .trees()
            .iter()
            .try_for_each(|tree| tree.require_caught_up())?;
        let mut seen = selection.kept;
        let mut cleared = Vec::new();
        let mut deleted = Vec::new();
        while !part.fill_buf()?.is_empty() {
            let change: Change = codec::read(&mut part)?;
            let is_append = matches!(change, Change::Append(_));
            let Item {
                directory,
                key,
                entry,
            } = match change {
                Change::Clear(name) => {
                    self.failures.retain(|(directory, _), _| *directory != name);
                    cleared.push(name);
                    continue;
                }
                Change::Put(item) | Change::Append(item) => item,
                Change::Stored(..) => return Err(codec::corrupt()),
            };
            let tree = directories.tree_for_backup(&directory);
            let path = (directory, key);
            self.stored.remove(&path);
            let has_failed = self.failures.remove(&path).is_some();
            if entry.content == Content::Deleted {
                deleted.extend(tree.ok().map(|tree| (tree, path)));
                continue;
            }
            let tree = match tree {
                Ok(_) if is_append && has_failed => {
                    Err("its earlier content is missing".to_owned())
                }
                tree => tree.map_err(|error| error.to_string()),
            };
            match put(
                tree.as_deref().map_err(String::as_str),
                &path.1,
                entry,
                is_append,
                &mut part,
            )? {
                Ok(content) => {
                    let stored = |chunks: &blake3::Hash| Stored {
                        chunks: *chunks,
                        content,
                    };
                    let stored = selection.chunks.get(&path).map(stored);
                    self.stored.extend(stored.map(|it| (path.clone(), it)));
                }
                Err(error) => drop(self.failures.insert(path.clone(), error.to_string())),
            }
            seen.insert(path);
        }
        for tree in cleared.iter().filter_map(|name| directories.tree(name)) {
            // The other site has released the path, and its mirror has the files again.
            if let Some(adoption) = &tree.adoption
                && seen.iter().all(|(name, _)| *name != tree.name)
            {
                directories.release(&adoption.path)?;
                continue;
            }
            tree.each_below(b"", |key, record| {
                let path = (tree.name.clone(), key.to_vec());
                if record.entry.content != Content::Deleted && !seen.contains(&path) {
                    deleted.push((tree.clone(), path));
                }
                Ok(())
            })?;
        }
        // A directory goes after its contents.
        deleted.sort_by(|(_, one), (_, other)| other.cmp(one));
        for (tree, path) in deleted {
            tree.pace()?;
            self.stored.remove(&path);
            if let Err(error) = delete(&tree, &path.1) {
                self.failures.insert(path, error.to_string());
            }
        }
        Ok(())
    }

    /// The paths that differ from the stream's, each with the cause.
    pub fn failures(&self) -> impl ExactSizeIterator<Item = String> {
        (self.failures.iter())
            .map(|((directory, key), cause)| format!("{directory}/{}: {cause}", display(key)))
    }

    fn has(&self, path: &Path, changes: &Changes) -> io::Result<bool> {
        let stored = self.stored.get(path);
        let stored = stored.filter(|it| Some(it.chunks) == changes.chunks);
        let tree = self.directories.tree(&path.0);
        let Some((stored, tree)) = stored.zip(tree) else {
            return Ok(false);
        };
        let record = tree.index().get(&path.1)?;
        Ok(record.is_some_and(|it| {
            it.entry.content == stored.content && it.entry.mode == changes.entry.mode
        }))
    }
}

impl std::fmt::Debug for Mirror {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mirror").finish_non_exhaustive()
    }
}

/// Installs a version, and returns its content. The outer error is that of `part`, from which a file's content is read
/// even if it cannot be stored.
fn put(
    tree: Result<&Tree, &str>,
    key: &[u8],
    mut entry: Entry,
    is_append: bool,
    part: &mut impl BufRead,
) -> io::Result<io::Result<Content>> {
    let mut staged = None;
    if matches!(entry.content, Content::File { .. }) {
        let file = (tree.map_err(io::Error::other)).and_then(|tree| stage(tree, key, is_append));
        match transfer::receive(part, file, None)?.0 {
            Received::Whole(file) => {
                entry.content = file.content();
                staged = Some(*file);
            }
            Received::Aborted => return Err(codec::corrupt()),
            Received::Unwritable(error) => return Ok(Err(error)),
        }
    }
    let content = entry.content.clone();
    let installed = tree.map_err(io::Error::other).and_then(|tree| {
        tree.pace()?;
        if entry.content.has_data() {
            tree.each_below(key, |below, _| delete(tree, below))?;
        }
        let current = tree.index().get(key)?.map(|record| record.entry);
        if current.is_some_and(|it| it.is_restored_as(&entry)) {
            return Ok(());
        }
        tree.put_back(key, entry, staged)
    });
    Ok(installed.map(|()| content))
}

fn stage(tree: &Tree, key: &[u8], is_append: bool) -> io::Result<Staged> {
    let mut staged = tree.stage()?;
    if is_append {
        io::copy(&mut tree.open_copy(key)?, &mut staged)?;
    }
    Ok(staged)
}

fn delete(tree: &Tree, key: &[u8]) -> io::Result<()> {
    let current = tree.index().get(key)?.map(|record| record.entry.content);
    match current {
        None | Some(Content::Deleted) => Ok(()),
        // It stays if it contains an ignored path.
        Some(Content::Directory) => tree.put_back(key, Entry::default(), None).or(Ok(())),
        Some(_) => tree.put_back(key, Entry::default(), None),
    }
}
