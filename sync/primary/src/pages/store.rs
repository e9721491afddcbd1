//! This node's SQLite files, and one sequence number for the changes to all of them. Blocking.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, RwLock, RwLockWriteGuard};
use serde::{Deserialize, Serialize};

use super::copy::{self, Fingerprint};
use super::digest::{self, Digest};
use super::source::{self, Snapshot, Source};
use crate::Config;
use crate::directory::Member;

/// The name of the URL's file. The others are a directory's name and a path in it.
pub(super) const MAIN: &str = "";
const REJECTIONS_LISTED: usize = 10;

/// What a node remembers across restarts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Remembered {
    pub(super) member: Option<Member>,
    /// It is stored only periodically, so the files may be ahead of it.
    pub(super) sequence: u64,
    pub(super) files: BTreeMap<String, Fingerprint>,
    /// The files were saved, and may be replaced.
    pub(super) is_saved: bool,
}

pub(crate) struct Store {
    config: Arc<Config>,
    /// Readers of the files hold it shared, and a standby's update holds it alone.
    access: RwLock<()>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    sequence: u64,
    /// Changes to the files are the app's, and count.
    is_leading: bool,
    /// Only a receiver that started in this generation may change the files. The thread of a dropped one lingers.
    generation: u64,
    /// The cluster's files. Each is `None` while it is closed.
    files: BTreeMap<String, Option<Arc<Source>>>,
    /// Files that only begin like a database, as any upload may, each as it was then and with the error.
    rejected: BTreeMap<String, (Fingerprint, String)>,
}

impl Store {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        Self {
            config,
            access: RwLock::default(),
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// A peer's name never leads outside the directories, not even through a link.
    pub(super) fn path(&self, name: &str) -> io::Result<PathBuf> {
        let unknown = || io::Error::other("this node's settings have no place for it");
        let Some((directory, relative)) = name.split_once('/') else {
            return self
                .config
                .sqlite_file()
                .filter(|_| name == MAIN)
                .ok_or_else(unknown);
        };
        let mut path = self
            .config
            .directories
            .get(directory)
            .ok_or_else(unknown)?
            .clone();
        for component in Path::new(relative).components() {
            path.push(component);
            if !matches!(component, Component::Normal(_)) || path.is_symlink() {
                return Err(io::Error::other("its path leads outside the directory"));
            }
        }
        Ok(path)
    }

    /// Names the file in an error.
    pub(super) fn about(&self, name: &str) -> impl Fn(io::Error) -> io::Error + use<> {
        let path = self.path(name).unwrap_or_else(|_| name.into());
        move |error| {
            io::Error::new(
                error.kind(),
                format!("cannot replicate {}: {error}", path.display()),
            )
        }
    }

    pub(super) fn sequence(&self) -> u64 {
        self.state.lock().sequence
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.state.lock().files.keys().cloned().collect()
    }

    pub(super) fn fingerprints(&self) -> BTreeMap<String, Fingerprint> {
        let fingerprint =
            |name: String| Some((name.clone(), Fingerprint::of(&self.path(&name).ok()?)));
        self.names().into_iter().filter_map(fingerprint).collect()
    }

    pub(super) fn digest(&self, name: &str) -> Digest {
        Digest::new(&self.config.directory, name)
    }

    pub(super) fn forget_digests(&self) -> io::Result<()> {
        digest::forget_all(&self.config.directory)
    }

    /// Why some of the files that were found are not replicated.
    pub(super) fn rejections(&self) -> Vec<String> {
        let state = self.state.lock();
        let rejected = state.rejected.values().take(REJECTIONS_LISTED);
        rejected.map(|(_, error)| error.clone()).collect()
    }

    /// Sets what the files hold. They must be closed.
    pub(super) fn set(&self, sequence: u64, names: impl IntoIterator<Item = String>) {
        let mut state = self.state.lock();
        (state.sequence, state.is_leading) = (sequence, false);
        state.files = names.into_iter().map(|name| (name, None)).collect();
    }

    /// From now on, changes are the app's. Creates the URL's file if it is missing.
    pub(super) fn lead(&self) -> io::Result<()> {
        let _access = self.access.read();
        self.forget_digests()?;
        if let Some(path) = self.config.sqlite_file() {
            copy::create(&path).map_err(self.about(MAIN))?;
            self.state.lock().files.entry(MAIN.to_owned()).or_default();
        }
        self.state.lock().is_leading = true;
        Ok(())
    }

    /// Invalidates every receiver, waits for its last update, and returns the new generation.
    pub(super) fn next_generation(&self) -> u64 {
        self.state.lock().generation += 1;
        let _access = self.access.read();
        self.state.lock().generation
    }

    /// Like [`Store::close`], for a receiver.
    pub(super) fn close_in(&self, generation: u64) -> io::Result<RwLockWriteGuard<'_, ()>> {
        let access = self.access.write();
        if self.state.lock().generation != generation {
            return Err(ErrorKind::Interrupted.into());
        }
        self.close_sources();
        Ok(access)
    }

    /// Runs `work` while the files are the app's, and keeps them from following another node meanwhile.
    pub(super) fn while_leading<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _access = self.access.read();
        let is_leading = self.state.lock().is_leading;
        if is_leading {
            work()
        } else {
            Err(io::Error::other("this node is no longer the writer"))
        }
    }

    /// Waits for all readers, and closes the files.
    pub(super) fn close(&self) -> RwLockWriteGuard<'_, ()> {
        let access = self.access.write();
        self.close_sources();
        access
    }

    fn close_sources(&self) {
        let mut state = self.state.lock();
        state.files.values_mut().for_each(|source| *source = None);
        state.rejected.clear();
        state.is_leading = false;
    }

    /// Notes all commits so far, also to files that were `found` in the directories, and makes them durable.
    pub(super) fn capture(&self, found: &[String]) -> io::Result<u64> {
        let _access = self.access.read();
        self.state.lock().rejected.retain(|name, (fingerprint, _)| {
            let is_same = |path: PathBuf| Fingerprint::of(&path) == *fingerprint;
            found.contains(name) && self.path(name).is_ok_and(is_same)
        });
        self.capture_open(found)
    }

    /// Returns after a change past `sequence`, or after `limit`.
    pub(super) fn await_change(&self, sequence: u64, limit: Duration) {
        let is_unchanged = |state: &mut State| state.sequence <= sequence;
        self.changed
            .wait_while_for(&mut self.state.lock(), is_unchanged, limit);
    }

    /// Calls `read` for each file that has changed after `since`, again if it returns false. Returns
    /// a sequence number that each snapshot includes, and the names of all files.
    pub(super) fn read(
        &self,
        since: Option<u64>,
        mut read: impl FnMut(&str, &Source, &Snapshot<'_>) -> io::Result<bool>,
    ) -> io::Result<(u64, Vec<String>)> {
        let _access = self.access.read();
        self.capture_open(&[])?;
        let (sequence, files) = {
            let state = self.state.lock();
            (state.sequence, state.files.clone())
        };
        for (name, source) in &files {
            let Some(source) = source
                .as_ref()
                .filter(|source| since.is_none_or(|since| source.has_changed_since(since)))
            else {
                continue;
            };
            let _pin = source.pin().map_err(self.about(name))?;
            loop {
                self.capture_open(&[])?;
                if read(name, source, &source.snapshot(since)?)? {
                    break;
                }
            }
        }
        Ok((sequence, files.into_keys().collect()))
    }

    fn capture_open(&self, found: &[String]) -> io::Result<u64> {
        let mut state = self.state.lock();
        let (next, mut has_changed) = (state.sequence + 1, false);
        let outcome = self.capture_each(&mut state, found, next, &mut has_changed);
        // Also after a failure, because the files that came first have noted their changes.
        if has_changed && state.is_leading {
            state.sequence = next;
            self.changed.notify_all();
        }
        outcome.map(|()| state.sequence)
    }

    fn capture_each(
        &self,
        state: &mut State,
        found: &[String],
        next: u64,
        has_changed: &mut bool,
    ) -> io::Result<()> {
        let known: Vec<_> = state.files.keys().cloned().collect();
        let is_new = |name: &&String| {
            !state.files.contains_key(*name) && !state.rejected.contains_key(*name)
        };
        let new: Vec<_> = found.iter().filter(is_new).collect();
        for name in known.iter().chain(new) {
            let capture = |state: &mut State, has_changed: &mut bool| {
                let is_closed = matches!(state.files.get(name), Some(None));
                if let Some(Some(source)) = state
                    .files
                    .get(name)
                    .filter(|source| source.as_ref().is_some_and(|source| !source.is_stale()))
                {
                    if source.capture(next)? {
                        *has_changed = true;
                        source.sync()?;
                    }
                    return Ok(());
                }
                // Its descriptors must be closed before new ones take locks.
                let was_known = state.files.get_mut(name).map(Option::take).is_some();
                *has_changed |= was_known && !is_closed;
                let path = self.path(name)?;
                let fingerprint = (!was_known).then(|| Fingerprint::of(&path));
                match Source::open(&path, next - u64::from(is_closed)) {
                    Ok(source) => {
                        state.files.insert(name.clone(), Some(Arc::new(source)));
                        *has_changed |= !was_known;
                    }
                    Err(error) if error.kind() == ErrorKind::NotFound && name != MAIN => {
                        *has_changed |= state.files.remove(name).is_some();
                    }
                    Err(error) => match fingerprint.filter(|_| source::is_unusable(&error)) {
                        Some(fingerprint) => {
                            let error = self.about(name)(error).to_string();
                            state.rejected.insert(name.clone(), (fingerprint, error));
                        }
                        None => return Err(error),
                    },
                }
                Ok(())
            };
            capture(state, has_changed).map_err(self.about(name))?;
        }
        Ok(())
    }
}
