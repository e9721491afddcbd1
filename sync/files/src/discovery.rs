//! Lets the response to the first write in a new place wait until that place is replicated.
//!
//! A tree hears only of the writes below its root. The caller watches the rest of the host, and [adopts](crate::adopted) the
//! paths that the app writes to there. A response first waits for that decision, and then for its files in the new tree.
//! Only the responses to writes do, because a read hardly ever stores the first file of a directory.
//!
//! The caller also knows which process has caused an event, and so can tell an operator's import from the app's files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use crate::Directories;
use crate::entry::Key;
use crate::hold::{FILE_POLL, MARGIN};
use crate::programs::{ProgramChange, Programs};
use crate::touches::{ARRIVAL_TIME, Event};
use crate::tree::Tree;

/// How long a new tree may take to get its watches.
const OPENING_WAIT: Duration = Duration::from_secs(60);

/// Finds the app's writes outside all replicated paths, and adopts their paths.
pub trait Discovery: Send + Sync {
    /// Whether each path that the app has written to `since` that time is adopted by now, or will not be. Does not wait.
    fn is_decided(&self, since: Instant) -> bool;

    /// Waits for that, for a bounded time. Returns false if it has given up, or may have missed a write.
    fn decided(&self, since: Instant) -> BoxFuture<'_, bool>;

    /// Waits, for a bounded time, until it has begun to hear of writes.
    fn started(&self) -> BoxFuture<'_, ()>;

    /// The paths that anything but people's commands has added, renamed or removed in a replicated directory `since` that
    /// time, in order. `None` if some may be missing. Waits for a bounded time.
    fn program_changes<'a>(
        &'a self,
        directory: &'a Path,
        since: Instant,
    ) -> BoxFuture<'a, Option<Vec<ProgramChange>>>;
}

impl Directories {
    /// Makes the responses to writes wait for `discovery`. Only the first call has an effect.
    pub fn set_discovery(&self, discovery: Arc<dyn Discovery>) {
        let _ = self.0.discovery.set(discovery);
    }

    /// Waits until the new paths that a request may have written to `since` that time are adopted. Returns false if that
    /// is not certain.
    pub(crate) async fn await_new_paths(&self, since: Instant) -> bool {
        match self.0.discovery.get() {
            Some(discovery) => discovery.decided(since).await,
            None => true,
        }
    }

    /// What programs have added to a tree or removed from it around a request, if that is known.
    pub(crate) async fn programs(&self, tree: &Tree, since: Instant) -> Option<Programs> {
        let discovery = self.0.discovery.get().filter(|_| tree.is_scanned())?;
        let (directory, root) = match &tree.adoption {
            Some(adoption) => (adoption.path.path(), adoption.path.root()),
            None => (tree.root.path.clone(), &*tree.root.path),
        };
        // The caller may have heard of an arrival earlier than this tree has.
        let earlier = since.checked_sub(ARRIVAL_TIME + MARGIN)?;
        let changes = discovery.program_changes(&directory, earlier).await?;
        let is_awaited = |key: &[u8]| !tree.ignore.covers(key) && !tree.ignore.is_scratch(key);
        Some(Programs::new(root, &changes, is_awaited))
    }

    /// Reports the files that the app has removed before their paths were adopted. No listing shows those, so the other
    /// nodes would keep their copies until the first copy has ended. Blocks.
    ///
    /// # Errors
    /// A deletion cannot be recorded.
    pub fn note_removed(&self, files: &[PathBuf]) -> io::Result<()> {
        let began = Instant::now();
        for (tree, key) in files.iter().filter_map(|file| self.find_adopted(file)) {
            while !tree.accepts_versions() {
                if began.elapsed() > OPENING_WAIT {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                std::thread::sleep(FILE_POLL);
            }
            // A file that has returned has its own event.
            if tree.record_missing(&key)? {
                (tree.watcher.touches()).note(&key, Event::Removal, false, Instant::now());
            }
        }
        Ok(())
    }

    /// Reports a directory that the app has moved before its path was adopted. Its files look old, so the waiting responses
    /// must not overtake the first copy.
    pub fn note_moved_in(&self, directory: &Path) {
        if let Some((tree, _)) = self.find_adopted(directory) {
            tree.watcher.touches().forget(Instant::now());
        }
    }

    fn find_adopted(&self, path: &Path) -> Option<(Arc<Tree>, Key)> {
        self.trees().iter().find_map(|tree| {
            let adopted = &tree.adoption.as_ref()?.path;
            let key = path
                .strip_prefix(adopted.root())
                .ok()?
                .as_os_str()
                .as_encoded_bytes();
            (path.starts_with(adopted.path())).then(|| (tree.clone(), key.to_vec()))
        })
    }
}
