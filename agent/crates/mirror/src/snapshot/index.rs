//! The list of a snapshot's files.
//!
//! It is stored as JSON values in a row, compressed with zstd: the scope, and then `[PATH, ENTRY]` in the order of the paths.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::entries::{Entries, Unsorted};
use super::entry::{Entry, Name, Owner};
use super::{Batch, Blob, Scope, Store};
use crate::error::{Error, Result, about};
use crate::programs::normalized;
use crate::system::System;

#[derive(Debug, Default, PartialEq)]
pub struct Index {
    pub scope: Scope,
    pub(super) entries: Entries,
}

impl Index {
    /// Fails for an entry that is outside the scope. Of the whole server, what belongs to a host is left out, because the release that has made
    /// the snapshot may have had a shorter list.
    pub fn read(store: &Store, blob: Blob) -> Result<Self> {
        let (scope, lines) = Self::open(store, blob)?;
        let mut entries = Unsorted::default();
        // The last directory that was found to be in the scope. Most entries are in the same one as the entry before.
        let mut inside = PathBuf::new();
        let mut owners = BTreeSet::<Arc<Owner>>::new();
        for line in lines {
            let (path, mut entry) = line?;
            if let Some(parent) = path
                .parent()
                .filter(|parent| *parent != inside && scope.contains(parent))
            {
                parent.clone_into(&mut inside);
            }
            let belongs = path.parent() == Some(&inside) && scope.admits(&path)
                || scope.contains(&path)
                || entry.is_directory() && scope.leads_through(&path)
                || scope.log_files.contains(&path);
            if !belongs && scope.is_whole() {
                continue;
            } else if !belongs
                || !path.is_absolute()
                || path.parent().is_none()
                || normalized(&path) != path
            {
                return Err(Error::Forbidden(path));
            }
            match owners.get(&entry.owner) {
                Some(known) => entry.owner = known.clone(),
                None => drop(owners.insert(entry.owner.clone())),
            }
            entries.push(path, entry);
        }
        let entries = entries.sorted();
        Ok(Self { scope, entries })
    }

    pub fn scope_of(store: &Store, blob: Blob) -> Result<Scope> {
        Ok(Self::open(store, blob)?.0)
    }

    /// The files and links of a stored index that satisfy `is_wanted`.
    pub(crate) fn files_of(
        store: &Store,
        blob: Blob,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Result<Vec<PathBuf>> {
        let wanted = |(path, entry): (PathBuf, Entry)| {
            (!entry.is_directory() && is_wanted(&path)).then_some(path)
        };
        let lines = Self::open(store, blob)?.1;
        lines
            .filter_map(|line| line.map(wanted).transpose())
            .collect()
    }

    /// The contents of a stored index's files, images and packages.
    pub fn blobs_of(store: &Store, blob: Blob) -> Result<BTreeSet<Blob>> {
        let (scope, lines) = Self::open(store, blob)?;
        lines
            .filter_map(|line| line.map(|(_, entry)| entry.blob()).transpose())
            .chain(scope.images.iter().flat_map(super::Images::blobs).map(Ok))
            .chain(scope.system.iter().flat_map(System::blobs).map(Ok))
            .collect()
    }

    /// The roots that exist.
    pub fn roots(&self) -> impl Iterator<Item = &PathBuf> {
        self.scope
            .roots
            .iter()
            .filter(|root| self.entries.contains(root))
    }

    pub(crate) fn has(&self, path: &Path) -> bool {
        self.entries.contains(path)
    }

    pub fn owners(&self) -> BTreeSet<&Owner> {
        self.entries.values().map(|entry| &*entry.owner).collect()
    }

    /// The number of files, and the sum of their sizes.
    pub fn totals(&self) -> (usize, u64) {
        self.entries
            .values()
            .filter_map(Entry::blob)
            .fold((0, 0), |(count, bytes), blob| {
                (count + 1, bytes + blob.size)
            })
    }

    /// Leaves further paths out.
    pub(crate) fn exclude(&mut self, paths: &BTreeSet<PathBuf>) {
        if !self.scope.excluded.is_superset(paths) {
            self.scope.excluded.extend(paths.iter().cloned());
            self.entries
                .retain(|path, _| self.scope.contains(path) || self.scope.leads_through(path));
        }
    }

    pub(crate) fn store(&self, store: &Store) -> Result<Blob> {
        let encode = || {
            let mut output = BufWriter::new(zstd::Encoder::new(Vec::new(), 1)?);
            serde_json::to_writer(&mut output, &self.scope)?;
            for (path, entry) in self.entries.iter() {
                output.write_all(b"\n")?;
                output.write_all(&serde_json::to_vec(&(Name::of(path), entry))?)?;
            }
            output.into_inner()?.finish()
        };
        let mut batch = Batch::new(store)?;
        let blob = batch.add_bytes(&encode().map_err(about(store.directory()))?)?;
        batch.commit()?;
        Ok(blob)
    }

    fn open(
        store: &Store,
        blob: Blob,
    ) -> Result<(Scope, impl Iterator<Item = Result<(PathBuf, Entry)>>)> {
        let mut compressed = Vec::new();
        store.copy_to(blob, &mut compressed)?;
        let corrupt = move |_: io::Error| Error::Corrupt(blob.digest.to_string());
        let mut lines =
            BufReader::new(zstd::Decoder::new(io::Cursor::new(compressed)).map_err(corrupt)?)
                .lines();
        let first = lines
            .next()
            .unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()));
        let scope = first
            .and_then(|line| Ok(serde_json::from_str(&line)?))
            .map_err(corrupt)?;
        let parse = |line: String| {
            let (name, entry): (Name, Entry) = serde_json::from_str(&line)?;
            Ok((name.into_path(), entry))
        };
        Ok((
            scope,
            lines.map(move |line| line.and_then(parse).map_err(corrupt)),
        ))
    }
}
