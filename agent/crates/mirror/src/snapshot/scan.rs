//! Reads the files of a scope into the store.
//!
//! The app can replace any of its names meanwhile. So no link is followed, and an entry's owner, mode and content always
//! come from the same inode.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use basic_os::account::Names;
use basic_os::atomic::{self, directory_of};
use basic_os::host::mounts::Mounts;
use basic_os::paths::{Directory, if_present};
use rustix::fs::OFlags;

use super::entries::Unsorted;
use super::entry::{Content, Entry, Name};
use super::surroundings::Surroundings;
use super::{Batch, Blob, Digest, Index, Owner, Retained, Scope, Store, disk, is_output, sqlite};
use crate::error::{Error, Result, about};

/// The files of a database server are of no use without that server's own replication.
const SERVER_MARKERS: [&str; 2] = ["PG_VERSION", "ibdata1"];
/// Docker and containerd have these in their directories, wherever those are.
const ENGINE_MARKERS: [&str; 2] = ["engine-id", "io.containerd.metadata.v1.bolt"];
/// The packages have thousands of directories, and the kernel limits the watches. Those down to this depth are watched.
const WATCHED_DEPTH: usize = 4;
const PATH_BYTES_MAX: usize = 3500;
const OMITTED_MAX: usize = 20;
/// How often a SQLite database is copied before it is left out for changing all the time.
const DATABASE_ATTEMPTS: usize = 8;

/// A hash of all that changes when a file's content does.
type Stamp = [u8; 32];

pub(crate) struct Scan {
    pub(crate) index: Index,
    /// What is left out, with the reasons.
    pub(crate) omitted: Vec<String>,
    /// The directories outside the app's trees that are left out, such as those of database servers.
    pub(crate) skipped: BTreeSet<PathBuf>,
    pub(crate) surroundings: Surroundings,
}

/// Pairs of a stamp and its digest, sorted in place. A hash map would need twice the memory.
struct Known(Vec<u8>);

struct Scanner<'a> {
    store: &'a Store,
    /// The scope before the scan has added its own exclusions.
    scope: Scope,
    contents: Contents,
    batch: Batch,
    /// The last scan's cache.
    known: Known,
    /// The next scan's cache: each stamp, followed by its digest.
    stamps: Vec<u8>,
    /// In seconds since 1970.
    began: i64,
    users: Names,
    groups: Names,
    owners: HashMap<(u32, u32), Arc<Owner>>,
    entries: Unsorted,
    skipped: BTreeSet<PathBuf>,
    omitted: Vec<String>,
    /// The SQLite databases that have changed or are in use, until they are copied after all other files.
    databases: Option<BTreeSet<PathBuf>>,
}

/// Whether a scan reads the files.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Contents {
    Stored,
    /// The index has only their sizes, unless the store has them already.
    Measured,
}

/// For a scope that is not the whole server.
pub(crate) fn scan(store: &Store, scope: Scope, watch: &dyn Fn(&Path)) -> Result<Scan> {
    scan_host(store, scope, &Retained::default(), Contents::Stored, watch)
}

/// The index's scope also excludes the directories that are left out, so that they do not count as empty.
/// `watch` is called for each directory before it is read. The caller holds the store's lock.
pub(crate) fn scan_host(
    store: &Store,
    mut scope: Scope,
    retained: &Retained,
    contents: Contents,
    watch: &dyn Fn(&Path),
) -> Result<Scan> {
    let cache = store.directory().join("stamps");
    let mut scanner = Scanner::new(store, scope.clone(), &cache, contents)?;
    scanner.exclude_unreachable(&mut scope)?;
    let mut surroundings = Surroundings::default();
    if scope.is_whole() {
        surroundings = Surroundings::exclude_from(&mut scope, retained)?;
    }
    let parents = scanner.add_trees(&mut scope, &surroundings, watch)?;
    for unsteady in scanner.add_databases()? {
        if unsteady.to_str().is_some() {
            scope.excluded.extend(sqlite::database_files(&unsteady));
        }
        surroundings.in_use.insert(unsteady);
    }
    scanner.add_parents(&scope, &parents)?;
    for unseen in &surroundings.unseen {
        scanner.omit(
            unseen,
            "cannot be listed, so a file may be copied while that process writes it",
        );
    }
    scanner.batch.commit()?;
    if !scope.is_transient && contents == Contents::Stored {
        atomic::replace(&cache, &scanner.stamps).map_err(about(&cache))?;
    }
    let entries = scanner.entries.sorted();
    let mut index = Index { scope, entries };
    if index.scope.is_whole() {
        index.give_orphans_to_root();
    }
    Ok(Scan {
        index,
        omitted: scanner.omitted,
        skipped: scanner.skipped,
        surroundings,
    })
}

impl Known {
    fn new(mut bytes: Vec<u8>) -> Self {
        bytes.as_chunks_mut::<64>().0.sort_unstable();
        Self(bytes)
    }

    fn get(&self, stamp: &Stamp) -> Option<Digest> {
        let pairs = self.0.as_chunks::<32>().0.as_chunks::<2>().0;
        let position = pairs.binary_search_by(|[own, _]| own.cmp(stamp)).ok()?;
        Some(Digest(pairs[position][1]))
    }
}

impl<'a> Scanner<'a> {
    fn new(store: &'a Store, scope: Scope, cache: &Path, contents: Contents) -> Result<Self> {
        let cached = if_present(fs::read(cache)).map_err(about(cache))?;
        Ok(Self {
            store,
            scope,
            contents,
            batch: Batch::new(store)?,
            known: Known::new(cached.unwrap_or_default()),
            stamps: Vec::new(),
            began: (basic_agent_types::millis(SystemTime::now()) / 1000).cast_signed(),
            users: Names::users(),
            groups: Names::groups(),
            owners: HashMap::new(),
            entries: Unsorted::default(),
            skipped: BTreeSet::new(),
            omitted: Vec::new(),
            databases: (contents == Contents::Stored).then(BTreeSet::new),
        })
    }

    fn exclude_unreachable(&mut self, scope: &mut Scope) -> Result<()> {
        // The server of such a mount may be the lost writer, and a failover must not wait for it.
        let mounts = if_present(Mounts::read()).map_err(about("/proc"))?;
        let Mounts { remote, masked, .. } = mounts.unwrap_or_default();
        let remote = remote
            .into_iter()
            .map(|point| (point, "is on a network file system"));
        // A masked path looks empty, and the standbys must not make theirs so.
        let masked = masked
            .into_iter()
            .map(|point| (point, "is hidden from the agent's unit"));
        for (point, reason) in remote.chain(masked) {
            if scope.contains(&point) || scope.leads_through(&point) {
                let below = scope.roots.iter().filter(|root| root.starts_with(&point));
                let below = Vec::from_iter(below.cloned());
                if scope.is_apps(&point) || !below.is_empty() {
                    self.omit(&point, reason);
                }
                scope.excluded.extend(below);
                scope.directories.retain(|path| !path.starts_with(&point));
                scope.excluded.insert(point);
            }
        }
        // A host may keep its logs on another disk.
        let linked = scope
            .directories
            .iter()
            .filter(|path| !scope.contains(path) && path.ancestors().any(Path::is_symlink));
        let linked = Vec::from_iter(linked.cloned());
        scope.excluded.extend(linked);
        Ok(())
    }

    /// Returns the packages' directories that have something of the server's.
    fn add_trees(
        &mut self,
        scope: &mut Scope,
        surroundings: &Surroundings,
        watch: &dyn Fn(&Path),
    ) -> Result<BTreeSet<PathBuf>> {
        let packaged = &surroundings.packaged;
        let mut pending = Vec::from_iter(scope.is_whole().then(|| PathBuf::from("/")));
        for root in scope.roots.iter().filter(|root| scope.admits(root)) {
            let above = directory_of(root);
            above.ancestors().for_each(watch);
            if let Some(parent) = disk::open_directory(above)? {
                pending.extend(self.add(&parent, root.clone())?);
            }
        }
        let mut parents = BTreeSet::new();
        while let Some(path) = pending.pop() {
            let is_apps = scope.is_apps(&path);
            let is_packages = !is_apps && packaged.has(&path);
            if !is_packages || path.ancestors().nth(WATCHED_DEPTH + 1).is_none() {
                watch(&path);
            }
            let Some(directory) = disk::open_directory(&path)? else {
                continue;
            };
            let Some(children) = self.list(&directory, is_apps)? else {
                // A scope is stored as JSON, which has only UTF-8.
                if path.to_str().is_none() {
                    return Err(Error::Forbidden(path));
                }
                scope.excluded.insert(path);
                continue;
            };
            if !is_packages && path.parent().is_some() {
                self.add_directory(&directory)?;
            }
            for child in children {
                let name = child.file_name();
                let inner = path.join(&name);
                let is_servers = is_apps || !packaged.has(&inner);
                if !is_servers && !child.file_type().is_ok_and(|kind| kind.is_dir()) {
                    continue;
                }
                // Each root has been added above.
                if scope.admits(&inner) && !scope.roots.contains(&inner) {
                    parents.extend((is_packages && is_servers).then(|| path.clone()));
                    pending.extend(self.add_found(&directory, &name, inner, child.metadata())?);
                }
            }
        }
        Ok(parents)
    }

    /// Returns the databases that have changed during each attempt, and are left out.
    fn add_databases(&mut self) -> Result<Vec<PathBuf>> {
        let databases = self.databases.take().unwrap_or_default();
        let files = BTreeSet::from_iter(
            databases
                .iter()
                .flat_map(|path| sqlite::database_files(path)),
        );
        // The walk has taken an unchanged database for a plain file before it came to its log.
        self.entries.retain(|path| !files.contains(path));
        let mut unsteady = Vec::new();
        for path in databases {
            if !self.add_database(&path)? {
                unsteady.push(path);
            }
        }
        Ok(unsteady)
    }

    /// Adds a database with its log and its journal. Returns false if that has not given a consistent copy.
    fn add_database(&mut self, path: &Path) -> Result<bool> {
        let Some((parent, name)) = disk::open_directory(directory_of(path))?.zip(path.file_name())
        else {
            return Ok(true);
        };
        let state = || sqlite::State::read(&parent, name).map_err(about(path));
        for _ in 0..DATABASE_ATTEMPTS {
            let before = state()?;
            if before.is_settled() {
                let others = self.entries.len();
                for file in sqlite::copied_files(path) {
                    self.add(&parent, file)?;
                }
                if state()? == before {
                    return Ok(true);
                }
                self.entries.truncate(others);
            }
            std::thread::sleep(sqlite::CLOCK_TICK);
        }
        Ok(false)
    }

    /// Adds the directories above the roots and `parents`, and what the scope has without content.
    fn add_parents(&mut self, scope: &Scope, parents: &BTreeSet<PathBuf>) -> Result<()> {
        let above = scope
            .roots
            .iter()
            .filter(|root| !scope.excluded.contains(*root))
            .filter_map(|root| root.parent())
            .chain(
                scope
                    .wanted(&scope.directories)
                    .chain(parents)
                    .map(PathBuf::as_path),
            );
        for path in BTreeSet::from_iter(above.flat_map(Path::ancestors)) {
            if let Some(directory) = disk::open_directory(path)?.filter(|_| path.parent().is_some())
            {
                self.add_directory(&directory)?;
            }
        }
        for path in scope.wanted(&scope.log_files) {
            if let Some(metadata) = if_present(path.symlink_metadata()).map_err(about(path))? {
                let blob = self.batch.add_bytes(&[])?;
                self.insert(
                    path.clone(),
                    path,
                    Content::File { blob, modified: 0 },
                    &metadata,
                )?;
            }
        }
        Ok(())
    }

    /// Returns `None` if the directory is left out.
    fn list(&mut self, directory: &Directory, is_apps: bool) -> Result<Option<Vec<DirEntry>>> {
        let path = directory.path();
        let entries = if_present(fs::read_dir(directory.pinned())).map_err(about(path))?;
        let entries: io::Result<Vec<_>> = entries.into_iter().flatten().collect();
        let entries = entries.map_err(about(path))?;
        let names = Vec::from_iter(entries.iter().map(DirEntry::file_name));
        let has = |markers: [&str; 2]| {
            names
                .iter()
                .any(|name| name == markers[0] || name == markers[1])
        };
        let reason = if has(SERVER_MARKERS) {
            "belongs to a database server"
        } else if has(ENGINE_MARKERS) {
            "belongs to a container engine"
        } else if path.as_os_str().len() > PATH_BYTES_MAX {
            "is nested too deeply"
        } else {
            return Ok(Some(entries));
        };
        if is_apps {
            self.omit(path, reason);
        } else {
            self.skipped.insert(path.to_owned());
        }
        Ok(None)
    }

    fn add_directory(&mut self, directory: &Directory) -> Result<()> {
        let metadata = directory.metadata().map_err(about(directory.path()))?;
        self.insert(
            directory.path().to_owned(),
            &directory.join("."),
            Content::Directory,
            &metadata,
        )
    }

    /// Returns the path if it is a directory, which is yet to be added.
    fn add(&mut self, parent: &Directory, path: PathBuf) -> Result<Option<PathBuf>> {
        let Some(name) = path.file_name().map(OsStr::to_owned) else {
            return Err(Error::Forbidden(path));
        };
        let metadata = parent.join(&name).symlink_metadata();
        self.add_found(parent, &name, path, metadata)
    }

    /// Like [`Scanner::add`]. A directory's listing has the metadata for less than a path through `/proc` costs.
    fn add_found(
        &mut self,
        parent: &Directory,
        name: &OsStr,
        path: PathBuf,
        metadata: io::Result<Metadata>,
    ) -> Result<Option<PathBuf>> {
        let pinned = parent.join(name);
        let Some(mut metadata) = if_present(metadata).map_err(about(&path))? else {
            return Ok(None);
        };
        if metadata.is_dir() {
            return Ok(Some(path));
        } else if is_output(name) || !metadata.is_file() && !metadata.is_symlink() {
            // Logs, sockets and pipes are made by the programs that use them.
            return Ok(None);
        } else if let Some((databases, owner)) = self.databases.as_mut().zip(sqlite::owner_of(name))
            && self.scope.contains(&path.with_file_name(owner))
            && sqlite::is_database(parent, owner).map_err(about(&path))?
        {
            databases.insert(path.with_file_name(owner));
            return Ok(None);
        }
        let mut blob = self.known.get(&stamp(&metadata)).map(|digest| Blob {
            digest,
            size: metadata.len(),
        });
        if self.contents == Contents::Measured {
            blob = blob.or(Some(Blob {
                digest: Digest([0; 32]),
                size: metadata.len(),
            }));
        } else if !blob.map_or(Ok(false), |blob| self.store.has(blob))? {
            let file = match disk::open_at(
                parent,
                name,
                if metadata.is_file() {
                    OFlags::RDONLY
                } else {
                    disk::LINK
                },
            ) {
                Err(error) if disk::is_replaced(&error) => return Ok(None),
                opened => opened.map_err(about(&path))?,
            };
            metadata = file.metadata().map_err(about(&path))?;
            if metadata.is_symlink() {
                let target = rustix::fs::readlinkat(&file, "", Vec::new()).map_err(about(&path))?;
                let target = Name::of(&Name::Bytes(target.into_bytes()).into_path());
                return self
                    .insert(path, &pinned, Content::Link(target), &metadata)
                    .map(|()| None);
            } else if let Some(databases) = &mut self.databases
                && metadata.is_file()
                && sqlite::has_header(&file).map_err(about(&path))?
            {
                databases.insert(path);
                return Ok(None);
            }
            blob = metadata
                .is_file()
                .then(|| self.batch.add_file(&file, metadata.len(), &path))
                .transpose()?;
        }
        let Some(blob) = blob else { return Ok(None) };
        // A second write within one tick of the kernel's clock would leave the same stamp.
        if metadata.ctime() < self.began - 1 {
            self.stamps
                .extend_from_slice([stamp(&metadata), blob.digest.0].as_flattened());
        }
        self.insert(
            path,
            &pinned,
            Content::File {
                blob,
                modified: metadata.mtime(),
            },
            &metadata,
        )
        .map(|()| None)
    }

    fn insert(
        &mut self,
        path: PathBuf,
        pinned: &Path,
        content: Content,
        metadata: &Metadata,
    ) -> Result<()> {
        let mut mode = metadata.mode() & 0o7777;
        if metadata.is_file() && mode & 0o6000 != 0 {
            // `chmod -R g+s` leaves that bit on every file, where it is not meant.
            if mode & 0o4000 != 0 {
                self.omit(&path, "has a set-user-ID bit, which is not copied");
            }
            mode &= 0o777;
        }
        if let Some(rights) = disk::group_rights(pinned).map_err(about(&path))? {
            self.omit(&path, "has an access control list, which is not copied");
            mode &= !0o070 | rights << 3;
        }
        let name =
            |names: &Names, id: u32| names.name(id).map_or_else(|| id.to_string(), str::to_owned);
        let owner = self
            .owners
            .entry((metadata.uid(), metadata.gid()))
            .or_insert_with(|| {
                Arc::new(Owner {
                    user: name(&self.users, metadata.uid()),
                    group: name(&self.groups, metadata.gid()),
                })
            });
        self.entries.push(
            path,
            Entry {
                content,
                owner: owner.clone(),
                mode,
            },
        );
        Ok(())
    }

    fn omit(&mut self, path: &Path, reason: &str) {
        if self.omitted.len() < OMITTED_MAX {
            self.omitted.push(format!("{} {reason}", path.display()));
        }
    }
}

fn stamp(metadata: &Metadata) -> Stamp {
    let numbers = [
        metadata.dev(),
        metadata.ino(),
        metadata.len(),
        metadata.ctime().cast_unsigned(),
        metadata.ctime_nsec().cast_unsigned(),
    ];
    blake3::hash(numbers.map(u64::to_le_bytes).as_flattened()).into()
}
