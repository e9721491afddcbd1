//! This node's SQLite files, and one sequence number for the changes to all of them. Blocking.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, RwLock, RwLockWriteGuard};
use serde::{Deserialize, Serialize};

use super::activity::Activity;
use super::copy::{self, Fingerprint};
use super::digest::{self, Digest};
use super::source::{self, Snapshot, Source};
use crate::data::directory::Member;
use crate::{Config, TICK};

/// The name of the URL's file. The others are a directory's name and a path in it.
pub(super) const MAIN: &str = "";
const REJECTIONS_LISTED: usize = 10;
const TRASH: &str = "trash";

/// The state that a node stores across restarts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Remembered {
    pub(super) member: Option<Member>,
    /// The sequence number is stored only periodically, so the files may be ahead of it.
    pub(super) sequence: u64,
    pub(super) files: BTreeMap<String, Fingerprint>,
    /// The files were saved, and may be replaced.
    pub(super) is_saved: bool,
    /// The settings had a URL, although the app may not have created its file yet.
    pub(super) has_url: bool,
    /// The URL's file was overwritten or replaced on this node, and the cluster's has not taken its place yet.
    pub(super) is_overwritten: bool,
    /// The saved copy of that file.
    pub(super) undone: Option<String>,
}

pub(crate) struct Store {
    /// See [`crate::Primary::set_sqlite_filter`].
    pub(crate) is_dismissed: OnceLock<crate::NameFilter>,
    config: Arc<Config>,
    /// Readers of the files hold it shared, and a standby's update holds it alone.
    access: RwLock<()>,
    state: Mutex<State>,
    changed: Condvar,
    /// The files that are open. Unlike `state`, it is never locked during IO.
    open: Mutex<BTreeSet<String>>,
    pub(super) activity: Activity,
    /// Held while logs are synced, so that no capture returns before another's syncs have ended.
    syncing: Mutex<()>,
}

/// The result of a capture.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Captured {
    pub(super) sequence: u64,
    /// See [`Activity`].
    pub(super) pass: u64,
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
    /// The files that cannot be opened. The other files are still replicated.
    rejected: BTreeMap<String, Rejection>,
    /// The closed files in the directories whose content was deleted, replaced or overwritten.
    replaced: BTreeSet<String>,
    /// A file that this node has lost while it led, so that its files are no longer the cluster's.
    lost: Option<String>,
    /// The keys of `files`, unless they may have changed.
    names: Option<Arc<Vec<String>>>,
    /// The databases that were found in the directories, as long as they and all other files are open.
    opened: Option<Vec<String>>,
    /// The logs with commits that may not be on disk.
    unsynced: BTreeMap<String, Arc<File>>,
    /// The last file of the sweep, and when it was examined.
    swept: Option<(String, Instant)>,
}

struct Rejection {
    error: String,
    /// The state of a file that is itself at fault, and is tried again only once it has changed.
    unusable: Option<Fingerprint>,
}

/// One pass over the files.
struct Capture<'a> {
    /// The databases in the directories. `None` for a reader, which neither adds nor removes a file.
    found: Option<&'a [String]>,
    /// The sequence number of the changes.
    next: u64,
    has_changed: bool,
}

impl Store {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        Self {
            activity: Activity::new(config.has_files()),
            is_dismissed: OnceLock::new(),
            syncing: Mutex::default(),
            config,
            access: RwLock::default(),
            state: Mutex::default(),
            changed: Condvar::new(),
            open: Mutex::default(),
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
        let configured = self.config.directories.get(directory).cloned();
        let adopted = || self.config.adopted_directory?(directory);
        let mut path = configured.or_else(adopted).ok_or_else(unknown)?;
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

    pub(super) fn names(&self) -> Arc<Vec<String>> {
        self.state.lock().names()
    }

    pub(super) fn fingerprints(&self) -> BTreeMap<String, Fingerprint> {
        let fingerprint =
            |name: &String| Some((name.clone(), Fingerprint::of(&self.path(name).ok()?)));
        self.names().iter().filter_map(fingerprint).collect()
    }

    /// The agent's own.
    pub(super) fn directory(&self) -> &Path {
        &self.config.directory
    }

    pub(super) fn is_beside_server(&self) -> bool {
        self.config.is_beside_server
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
        rejected.map(|it| it.error.clone()).collect()
    }

    pub(super) fn is_open(&self, name: &str) -> bool {
        self.open.lock().contains(name)
    }

    /// Whether the app has created the URL's file, and has kept it locked since, so that its commits are not captured.
    pub(super) fn awaits_main(&self) -> bool {
        self.state.lock().rejected.contains_key(MAIN)
    }

    pub(super) fn has_lost_file(&self) -> bool {
        self.state.lock().lost.is_some()
    }

    pub(super) fn has_lost_main(&self) -> bool {
        self.state.lock().lost.as_deref() == Some(MAIN)
    }

    /// Notes that a file is missing although the app has not deleted it.
    pub(super) fn record_loss(&self, name: &str) {
        let mut state = self.state.lock();
        if state.is_leading && state.files.contains_key(name) {
            state.lost = Some(name.to_owned());
            self.activity.request_pass();
        }
    }

    /// Keeps a copy of a standby's file that is about to be deleted or replaced, where the app does not see it.
    pub(super) fn save(&self, name: &str) -> io::Result<()> {
        let path = self.path(name)?;
        match name {
            MAIN => copy::save(&path).map(drop),
            _ => copy::save_in_trash(&path, name, &self.config.directory.join(TRASH)),
        }
    }

    /// Forgets the missing files, on a node that founds a cluster with the files that it has.
    pub(super) fn forget_missing(&self) {
        let mut state = self.state.lock();
        state.files.retain(|name, _| self.exists(name));
        state.forget_names();
    }

    fn exists(&self, name: &str) -> bool {
        (self.path(name)).is_ok_and(|path| path.metadata().is_ok_and(|file| file.len() > 0))
    }

    /// Sets what the files hold. The files must be closed.
    pub(super) fn set(&self, sequence: u64, names: impl IntoIterator<Item = String>) {
        let mut state = self.state.lock();
        (state.sequence, state.is_leading) = (sequence, false);
        state.files = names.into_iter().map(|name| (name, None)).collect();
        state.forget_names();
    }

    /// Like [`Store::set`], for the same files.
    pub(super) fn set_sequence(&self, sequence: u64) {
        self.state.lock().sequence = sequence;
    }

    /// From now on, changes are the app's.
    pub(super) fn lead(&self) -> io::Result<()> {
        let _access = self.access.read();
        self.forget_digests()?;
        let mut state = self.state.lock();
        if self.exists(MAIN) {
            state.files.entry(MAIN.to_owned()).or_default();
        }
        state.forget_names();
        state.is_leading = true;
        self.activity.mark_all();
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
            let outcome = work();
            // This process does not see its own locks, so a capture may have missed the end of a commit.
            self.activity.mark_all();
            outcome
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
        state.replaced.clear();
        state.unsynced.clear();
        (state.is_leading, state.lost, state.opened) = (false, None, None);
        self.activity.clear();
        self.open.lock().clear();
    }

    /// Notes all commits so far, also to files that were `found` in the directories, and makes them durable.
    pub(super) fn capture(&self, found: &[String]) -> io::Result<Captured> {
        let _access = self.access.read();
        let captured = self.capture_due(&mut self.state.lock(), found)?;
        // The standbys receive and sync the commits meanwhile.
        let _syncing = self.syncing.lock();
        let unsynced = std::mem::take(&mut self.state.lock().unsynced);
        for (name, log) in unsynced {
            log.sync_data().map_err(|error| self.about(&name)(error))?;
        }
        Ok(captured)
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
    ) -> io::Result<(u64, Arc<Vec<String>>)> {
        let _access = self.access.read();
        let mut state = self.state.lock();
        // The writer captures its changes anyway.
        let is_captured = since.is_some() && state.is_leading;
        let all = state.names();
        self.capture_files(&mut state, if is_captured { &[] } else { &all }, None)?;
        let (sequence, names) = (state.sequence, state.names());
        let changed: Vec<_> = (state.files.iter())
            .filter(|_| since != Some(sequence))
            .filter_map(|(name, source)| Some((name, source.as_ref()?)))
            .filter(|(_, source)| since.is_none_or(|since| source.has_changed_since(since)))
            .map(|(name, source)| (name.clone(), source.clone()))
            .collect();
        // No capture is halfway, so these have nothing from a file that turns out to be overwritten.
        let in_log = |source| {
            Source::snapshot(source, since)
                .ok()
                .filter(|it| it.is_in_log)
        };
        let snapshots: Vec<_> = (changed.iter())
            .map(|(_, source)| is_captured.then(|| in_log(source)).flatten())
            .collect();
        drop(state);
        for ((name, source), snapshot) in changed.iter().zip(snapshots) {
            if let Some(snapshot) = snapshot
                && read(name, source, &snapshot)?
            {
                continue;
            }
            let _pin = source.pin().map_err(self.about(name))?;
            loop {
                let mut state = self.state.lock();
                self.capture_files(&mut state, std::slice::from_ref(name), None)?;
                let current = state.files.get(name).and_then(Option::as_ref);
                if !current.is_some_and(|current| Arc::ptr_eq(current, source)) {
                    let error = io::Error::other("it was replaced while it was read");
                    return Err(self.about(name)(error));
                }
                let snapshot = source.snapshot(since)?;
                drop(state);
                if read(name, source, &snapshot)? {
                    break;
                }
            }
        }
        Ok((sequence, names))
    }

    /// Captures the files that may have changed, and those that are not open.
    fn capture_due(&self, state: &mut State, found: &[String]) -> io::Result<Captured> {
        let was_open = state.opened.as_deref() == Some(found);
        if !was_open {
            self.activity.request_pass();
            self.drop_superseded(state, found);
        }
        let due = self.activity.begin();
        let mut names = due.names;
        names.retain(|name| state.files.contains_key(name));
        match due.is_all || !state.is_leading {
            true => names.extend(state.files.keys().cloned()),
            false => names.extend(state.sweep()),
        }
        if !was_open {
            let all = found.iter().chain(state.files.keys());
            names.extend(all.filter(|name| !state.is_open(name)).cloned());
            if state.is_leading && !state.is_open(MAIN) && self.exists(MAIN) {
                names.insert(MAIN.to_owned());
            }
            state.rejected.retain(|name, _| names.contains(name));
        }
        let names = Vec::from_iter(names);
        (self.capture_files(state, &names, Some(found)))
            .inspect_err(|_| self.activity.mark_all())?;
        if !was_open || state.opened.is_none() {
            let is_open = state.is_leading
                && (found.iter().chain(state.files.keys())).all(|name| state.is_open(name))
                && (self.config.sqlite_file().is_none() || state.is_open(MAIN));
            state.opened = is_open.then(|| found.to_vec());
            // A file that is not open has no watch.
            if !is_open {
                self.activity.request_pass();
            }
        }
        Ok(Captured {
            sequence: state.sequence,
            pass: self.activity.end(),
        })
    }

    /// Stops replicating the files that are dismissed, and those that were found under another name. An adopted path gets
    /// that when a directory of the settings takes its place.
    fn drop_superseded(&self, state: &mut State, found: &[String]) {
        let listed = BTreeSet::from_iter(found);
        let is_superseded = |name: &String| {
            let has_same_path = |other: &String| self.is_same_file(name, other);
            name != MAIN
                && !listed.contains(name)
                && (self
                    .is_dismissed
                    .get()
                    .is_some_and(|is_dismissed| is_dismissed(name))
                    || found.iter().any(has_same_path))
        };
        let names = state
            .files
            .keys()
            .filter(|name| state.is_leading && is_superseded(name));
        for name in Vec::from_iter(names.cloned()) {
            state.files.remove(&name);
            state.unsynced.remove(&name);
            state.replaced.remove(&name);
            self.open.lock().remove(&name);
            state.forget_names();
            state.sequence += 1;
            self.changed.notify_all();
        }
    }

    pub(super) fn is_same_file(&self, one: &str, other: &str) -> bool {
        let has_same_end = one.rsplit('/').next() == other.rsplit('/').next();
        has_same_end
            && matches!((self.path(one), self.path(other)), (Ok(one), Ok(other)) if one == other)
    }

    fn capture_files(
        &self,
        state: &mut State,
        names: &[String],
        found: Option<&[String]>,
    ) -> io::Result<()> {
        let mut capture = Capture {
            found,
            next: state.sequence + 1,
            has_changed: false,
        };
        let outcome = names.iter().try_for_each(|name| {
            if state.lost.is_none() && !self.capture_file(state, name, &mut capture) {
                state.forget_names();
                self.activity.request_pass();
                (self.reopen(state, name, &mut capture)).map_err(self.about(name))?;
            }
            Ok(())
        });
        if let Some(name) = &state.lost {
            self.activity.request_pass();
            let error = io::Error::other("it was deleted, replaced or overwritten on the writer");
            return Err(self.about(name)(error));
        }
        // Advance even after a failure, because the earlier files have recorded their changes.
        if capture.has_changed && state.is_leading {
            state.sequence = capture.next;
            self.changed.notify_all();
        }
        outcome
    }

    /// Notes the commits to an open file. Returns false if it has to be opened.
    fn capture_file(&self, state: &mut State, name: &str, capture: &mut Capture<'_>) -> bool {
        let Some(Some(source)) = state.files.get(name) else {
            return false;
        };
        let is_own = state.is_leading && capture.found.is_some();
        if is_own && !source.is_at_rest() {
            self.activity.mark(name);
        }
        let mut has_changed = false;
        let mut read = || {
            has_changed |= source.capture(capture.next)?;
            if is_own && !source.is_overwritten() && source.checkpoint_if_closed()? {
                // The next commit restarts the log. And a write to the file from now on is not the checkpoint's.
                has_changed |= source.capture(capture.next)?;
                return Ok(!source.is_lost());
            }
            io::Result::Ok(!source.is_overwritten())
        };
        // After an error, a new connection recovers the log, or shows what is wrong.
        let is_current = !source.is_lost() && !source.is_stale() && read().unwrap_or(false);
        capture.has_changed |= has_changed;
        if is_current {
            if has_changed {
                state.unsynced.insert(name.to_owned(), source.log());
            }
            if is_own && source.is_checkpointed() {
                self.activity.record_checkpointed(name);
            }
            return true;
        }
        if state.is_leading && source.is_lost() {
            if name == MAIN {
                state.lost = Some(name.to_owned());
                return true;
            }
            state.replaced.insert(name.to_owned());
        }
        // The old descriptors must be closed before new ones take locks.
        state.files.insert(name.to_owned(), None);
        self.open.lock().remove(name);
        let rejection = Rejection {
            error: self.about(name)(io::Error::other("it has to be opened again")).to_string(),
            unusable: None,
        };
        state.rejected.insert(name.to_owned(), rejection);
        false
    }

    /// Only the URL's file can fail. Any other is rejected.
    fn reopen(&self, state: &mut State, name: &str, capture: &mut Capture<'_>) -> io::Result<()> {
        let is_known = state.files.contains_key(name);
        let is_gone = capture
            .found
            .is_some_and(|found| !found.iter().any(|it| it == name));
        let fingerprint = self.path(name).ok().map(|path| Fingerprint::of(&path));
        let rejection = state.rejected.get(name);
        if !is_gone
            && fingerprint.is_some()
            && rejection.is_some_and(|it| it.unusable == fingerprint)
        {
            return Ok(());
        }
        let has_changed = !is_known || rejection.is_some() || state.replaced.contains(name);
        // The app may be in a long transaction, and the other files must not wait for that.
        let timeout = match is_known && (name == MAIN || !has_changed) {
            true => source::BUSY_TIMEOUT,
            false => Duration::ZERO,
        };
        let sequence = capture.next - u64::from(!has_changed);
        let error = match self
            .path(name)
            .and_then(|path| Source::open(&path, sequence, timeout))
        {
            Ok(mut source) => {
                if state.replaced.remove(name) {
                    source.replaced = sequence;
                }
                source.watch(name, &self.activity);
                state.files.insert(name.to_owned(), Some(Arc::new(source)));
                state.rejected.remove(name);
                self.open.lock().insert(name.to_owned());
                capture.has_changed |= has_changed;
                return Ok(());
            }
            Err(error) => error,
        };
        let is_missing = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
        let is_unusable = source::is_unusable(&error);
        if name == MAIN && (is_known || !source::is_busy(&error)) {
            if is_known && is_missing && state.is_leading {
                state.lost = Some(name.to_owned());
            }
            return Err(error);
        }
        state.rejected.remove(name);
        if is_gone && (is_missing || is_unusable) {
            // Only the directories can distinguish a deletion from a wipe.
            capture.has_changed |= state.files.remove(name).is_some();
            state.replaced.remove(name);
        } else if is_missing {
            state.replaced.extend(is_known.then(|| name.to_owned()));
        } else {
            let rejection = Rejection {
                error: self.about(name)(error).to_string(),
                unusable: fingerprint.filter(|_| is_unusable),
            };
            state.rejected.insert(name.to_owned(), rejection);
        }
        Ok(())
    }
}

impl State {
    fn names(&mut self) -> Arc<Vec<String>> {
        let list = || Arc::new(self.files.keys().cloned().collect());
        self.names.get_or_insert_with(list).clone()
    }

    /// Notes that files may be added, removed or closed.
    fn forget_names(&mut self) {
        (self.names, self.opened) = (None, None);
    }

    fn is_open(&self, name: &str) -> bool {
        matches!(self.files.get(name), Some(Some(_)))
    }

    /// The next file in turn, once in each tick. A mount, for example, causes no event.
    fn sweep(&mut self) -> Option<String> {
        let after = match &self.swept {
            Some((_, at)) if at.elapsed() < TICK => return None,
            Some((name, _)) => Bound::Excluded(name.as_str()),
            None => Bound::Unbounded,
        };
        let later = self.files.range::<str, _>((after, Bound::Unbounded));
        let name = later.chain(&self.files).next()?.0.clone();
        self.swept = Some((name.clone(), Instant::now()));
        Some(name)
    }
}
