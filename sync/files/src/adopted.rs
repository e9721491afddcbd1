//! Files and directories that become replicated while the agent runs, without a setting or a restart.
//!
//! An adopted path has a tree like a configured directory, with these differences:
//! - The tree's root is the directory above the path, and everything else in that root is ignored. So the path may be a
//!   single file, and its own owner, mode and deletion are replicated like any other change.
//! - The tree's name spells the path, which is the same on all hosts. So a backup needs no list of these trees, and
//!   neither does a restart: the trees whose indexes exist are the adopted ones.
//! - The app runs during its first scan and its first copy, which may take minutes. So both sides watch the tree before they
//!   scan it, and responses [push](crate::express) their own files meanwhile.
//!
//! The caller decides which paths each node adopts. A new tree is then settled as in [`crate::added`].

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use basic_os::paths;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::added::{Added, OwnFiles, forget_index};
use crate::entry::Key;
use crate::hold::{Outcome, POLL};
use crate::touches::{self, Gap};
use crate::tree::Tree;
use crate::{Directories, Member, Members, ProblemKind, index};

/// Stands for `/` in a tree's name, and begins that name.
const SEPARATOR: char = ':';
/// A tree's name is also that of its state's directory.
const NAME_BYTES_MAX: usize = 255;
/// Each tree takes a thread, an inotify instance, of which Linux allows an account 128, and two connections to each peer.
pub const ADOPTED_MAX: usize = 48;
/// How long the source waits for the other nodes to open the tree, before page replication gets its databases.
const PEERS_WAIT: Duration = Duration::from_secs(3);
/// For this long after an adoption, responses wait for all serving nodes. Then one that has caught up is enough.
const FIRST_COPY_WAIT: Duration = Duration::from_secs(10);
/// For this long, a peer that lacks a new tree is about to open it, and is not reported.
const REPORT_GRACE: Duration = Duration::from_secs(60);
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);

/// A path that is replicated although no setting names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AdoptedPath {
    root: PathBuf,
    /// The only replicated name in the root. Without one, the whole root is replicated.
    entry: Option<String>,
}

/// Whose files a newly adopted path gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This node's files count, and are merged with those of the nodes that have the path already.
    ThisNode,
    /// This node's copy may be outdated. It gets the files of a peer, and sets its others aside.
    Peers,
    /// A backup is being applied.
    Backup,
}

/// What an adopted tree has beyond a configured one.
pub(crate) struct Adoption {
    pub(crate) path: AdoptedPath,
    /// `None` if an earlier run of the agent has adopted the path.
    pub(crate) source: Option<Source>,
    opened: Instant,
    /// When the first scan has had its watches. Only the changes after that have caused events.
    watched: OnceLock<Instant>,
    is_in_first_scan: AtomicBool,
    /// Another node has caught up with the tree.
    is_copied: AtomicBool,
}

impl AdoptedPath {
    /// `None` for a path that no name can spell: one that is relative, too long or not UTF-8, or that has a colon.
    ///
    /// A file is received in the tree's root and then renamed, which fails across file systems. So a mount point is its own
    /// root.
    pub fn new(path: &Path, is_mount_point: bool) -> Option<Self> {
        let text = path.to_str().filter(|text| !text.contains(SEPARATOR))?;
        let end = if is_mount_point { "/" } else { "" };
        Self::from_name(&format!("{text}{end}").replace('/', &SEPARATOR.to_string()))
    }

    /// `None` for the name of a configured directory, and for a malformed one.
    pub fn from_name(name: &str) -> Option<Self> {
        let (above, entry) = name.rsplit_once(SEPARATOR)?;
        let adopted = Self {
            root: Path::new("/").join(above.replace(SEPARATOR, "/")),
            entry: (!entry.is_empty()).then(|| entry.to_owned()),
        };
        let path = adopted.path();
        let is_plain = |part: Component<'_>| matches!(part, Component::Normal(_));
        let is_valid = name.len() <= NAME_BYTES_MAX
            && !name.contains(['/', '\0'])
            && entry != "."
            && path.parent().is_some()
            && path.components().skip(1).all(is_plain)
            && adopted.name() == name;
        is_valid.then_some(adopted)
    }

    /// The paths that this node has adopted. `state_dir` is [`crate::Config::state_dir`]. Blocks.
    ///
    /// # Errors
    /// That directory cannot be read.
    pub fn stored(state_dir: &Path) -> io::Result<Vec<Self>> {
        let mut stored = Vec::new();
        let entries = paths::if_present(fs::read_dir(state_dir))?;
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            if let Some(adopted) = entry.file_name().to_str().and_then(Self::from_name)
                && entry.path().join(index::FILE).try_exists()?
            {
                stored.push(adopted);
            }
        }
        stored.sort();
        Ok(stored)
    }

    /// The name by which the nodes and the backups know it, such as `:data:scans`.
    pub fn name(&self) -> String {
        let above = self.root.iter().skip(1).map(|part| part.to_string_lossy());
        let parts = above.chain([self.entry.as_deref().unwrap_or_default().into()]);
        parts.map(|part| format!("{SEPARATOR}{part}")).collect()
    }

    /// The replicated file or directory.
    pub fn path(&self) -> PathBuf {
        self.root
            .iter()
            .chain(self.entry.iter().map(AsRef::as_ref))
            .collect()
    }

    /// The directory to which the tree's paths are relative.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Whether one of the two paths lies in the other.
    pub fn overlaps(&self, other: &Path) -> bool {
        let own = self.path();
        own.starts_with(other) || other.starts_with(own)
    }

    pub(crate) fn entry(&self) -> Option<&str> {
        self.entry.as_deref()
    }
}

impl Adoption {
    pub(crate) fn new(path: AdoptedPath, source: Option<Source>) -> Self {
        Self {
            path,
            source,
            opened: Instant::now(),
            watched: OnceLock::new(),
            is_in_first_scan: AtomicBool::new(false),
            is_copied: AtomicBool::new(source.is_none()),
        }
    }

    /// Whether the tree is watched, and its first scan still runs.
    pub(crate) fn is_in_first_scan(&self) -> bool {
        self.is_in_first_scan.load(SeqCst)
    }

    pub(crate) fn end_first_scan(&self) {
        self.is_in_first_scan.store(false, SeqCst);
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.opened.elapsed() < REPORT_GRACE
    }
}

impl Directories {
    /// The paths that this node has adopted.
    pub fn adopted(&self) -> Vec<AdoptedPath> {
        let trees = self.trees();
        let adoptions = trees.iter().filter_map(|tree| tree.adoption.as_ref());
        adoptions.map(|adoption| adoption.path.clone()).collect()
    }

    /// When this agent has last adopted a path. An older backup lacks that path.
    pub fn last_adoption(&self) -> watch::Receiver<Option<SystemTime>> {
        self.0.last_adoption.subscribe()
    }

    /// Begins to replicate a path, unless this node has adopted it already. Blocks.
    ///
    /// # Errors
    /// The path overlaps a replicated one or the agent's data, the node has [`ADOPTED_MAX`] paths, or the index cannot be
    /// created.
    pub fn adopt(&self, path: &AdoptedPath, source: Source) -> io::Result<()> {
        let _turn = self.0.adopting.lock();
        let adopted = self.adopted();
        if adopted.contains(path) {
            return Ok(());
        } else if adopted.len() >= ADOPTED_MAX {
            return Err(io::Error::other(format!(
                "{ADOPTED_MAX} paths are adopted already"
            )));
        } else if self.0.config.overlaps(path)
            || adopted.iter().any(|other| path.overlaps(&other.path()))
        {
            return Err(io::Error::other("it overlaps a replicated path"));
        }
        // The threads of an earlier tree of this name may have written their journal once more.
        forget_index(&self.0.config.state_dir.join(path.name()))?;
        let tree = self.0.open_adopted(path.clone(), Some(source))?;
        let members = self.0.members.borrow().clone();
        tree.progress
            .send_modify(|progress| progress.lacking = members.keys().cloned().collect());
        tree.set_members(&members);
        info!(path = %path.path().display(), ?source, "replicating a path that the app writes to");
        self.0.trees.send_modify(|trees| {
            *trees = trees.iter().cloned().chain([tree]).collect();
        });
        Ok(())
    }

    /// Stops replicating an adopted path. Its files, its trash and its conflicts stay. Blocks.
    ///
    /// # Errors
    /// The index cannot be deleted. The call can be repeated.
    pub fn release(&self, path: &AdoptedPath) -> io::Result<()> {
        let _turn = self.0.adopting.lock();
        let name = path.name();
        let Some(tree) = self.tree(&name) else {
            return Ok(());
        };
        forget_index(&self.0.config.state_dir.join(&name))?;
        self.0.trees.send_modify(|trees| {
            let others = trees.iter().filter(|other| other.name != name);
            *trees = others.cloned().collect();
        });
        tree.stop.cancel();
        tree.addition.abandon();
        tree.databases.withhold();
        (self.0.databases).send_modify(|paths| paths.retain(|(directory, _)| *directory != name));
        info!(path = %path.path().display(), "no longer replicating an adopted path");
        Ok(())
    }

    /// Leaves these paths alone where they lie in an adopted directory. Blocks.
    pub fn set_dismissed(&self, paths: Vec<PathBuf>) {
        let before = std::mem::replace(&mut *self.0.dismissed.write(), paths.clone());
        if before == paths {
            return;
        }
        let restored = Vec::from_iter(before.iter().filter(|path| !paths.contains(path)));
        for tree in self.trees().iter() {
            if let Some(adoption) = &tree.adoption
                && restored.iter().any(|path| adoption.path.overlaps(path))
            {
                // This node has skipped its own files there, and those of its peers.
                tree.watcher.touch(b"", true);
                tree.rewind(&mut tree.index());
            }
        }
        self.0.databases.send_modify(|_| {});
    }

    /// Whether a SQLite file of an adopted path is dismissed. Its name is that of the tree, a slash and a path.
    pub fn is_dismissed(&self, database: &str) -> bool {
        let path = database
            .split_once('/')
            .and_then(|(name, file)| Some(AdoptedPath::from_name(name)?.root.join(file)));
        let dismissed = self.0.dismissed.read();
        path.is_some_and(|path| dismissed.iter().any(|above| path.starts_with(above)))
    }

    /// A path that this node has adopted, and that no live node has caught up with yet.
    pub fn uncopied_adoption(&self) -> Option<PathBuf> {
        let members = self.0.members.borrow().clone();
        let trees = self.trees();
        let is_uncopied =
            |tree: &&Arc<Tree>| tree.outcome_while_new(&members) == Some(Outcome::Pending);
        let adoption = trees.iter().rfind(is_uncopied)?.adoption.as_ref()?;
        Some(adoption.path.path())
    }

    /// Returns once this node has the files that the live nodes have at the adopted paths.
    pub async fn fetch_adopted(&self) {
        let names = Vec::from_iter(self.adopted().iter().map(AdoptedPath::name));
        for tree in self
            .trees()
            .iter()
            .filter(|tree| names.contains(&tree.name))
        {
            tree.addition.settled().await;
        }
        self.fetch_all(&names).await;
    }

    /// The tree for a name in a backup. A node that is being recovered, or that follows backups, adopts the path that such
    /// a name spells. Blocks.
    pub(crate) fn tree_for_backup(&self, name: &str) -> io::Result<Arc<Tree>> {
        if let Some(tree) = self.tree(name) {
            return Ok(tree);
        }
        let unknown = || io::Error::other("this node has no such directory");
        let path = AdoptedPath::from_name(name).filter(|_| self.0.config.adopts_from_backups);
        self.adopt(&path.ok_or_else(unknown)?, Source::Backup)?;
        let tree = self.tree(name).ok_or_else(unknown)?;
        while !tree.is_scanned() {
            if tree.has_problem(ProblemKind::Unavailable) {
                return Err(io::Error::other("its directory cannot be read or created"));
            }
            tree.pace()?;
            std::thread::sleep(crate::hold::FILE_POLL);
        }
        Ok(tree)
    }

    /// Settles an adopted tree. Returns at once for any other.
    pub(crate) async fn settle_adopted(&self, tree: &Arc<Tree>) {
        let Some(adoption) = &tree.adoption else {
            return;
        };
        let added = Added::new(self.clone(), tree.clone());
        let is_source = tree.is_source();
        added.begin(if is_source {
            OwnFiles::All
        } else {
            OwnFiles::None
        });
        if is_source {
            let mut progress = tree.progress.subscribe();
            let opened = progress.wait_for(|progress| {
                let members = self.0.members.borrow();
                let is_live = |node| members.get(node).is_some_and(|member| member.is_live);
                !progress.lacking.iter().any(is_live)
            });
            let _ = timeout(PEERS_WAIT, opened).await;
        }
        let mut has_failed = false;
        while !added.is_settled() {
            let outcome = if is_source {
                added.keep_all().await
            } else {
                self.fetch_or_keep(&added, tree).await
            };
            if let Err(error) = outcome
                && !std::mem::replace(&mut has_failed, true)
            {
                warn!(%error, directory = tree.name, "cannot settle the adopted path; retrying");
            }
            if !added.is_settled() {
                // The node that has the right files is the better writer, for as long as it runs.
                if tree.addition.is_writer() {
                    added.wait();
                } else {
                    added.yield_role();
                }
                sleep(SETTLE_INTERVAL).await;
            }
        }
        if adoption
            .source
            .is_some_and(|source| source != Source::Backup)
        {
            self.0.last_adoption.send_replace(Some(SystemTime::now()));
        }
    }

    /// Takes the files of any peer that has them. If there is none, the writer's own copy is the best that is left.
    async fn fetch_or_keep(&self, added: &Added, tree: &Tree) -> io::Result<()> {
        if added.is_unavailable() {
            return Ok(());
        }
        let members = self.0.members.borrow().clone();
        for node in members.keys() {
            if added.is_offered_by(node) && !added.is_settled() {
                added.adopt(node, None).await?;
            }
        }
        if !added.is_settled() && tree.addition.is_writer() {
            return added.keep_all().await;
        }
        Ok(())
    }
}

impl Tree {
    /// Whether this node has adopted the path with its own files, and so lacks none while it scans them.
    pub(crate) fn is_source(&self) -> bool {
        (self.adoption.as_ref()).is_some_and(|adoption| adoption.source == Some(Source::ThisNode))
    }

    /// Whether the writer is refilling an adopted path. Its root is the directory above it, which an update of the app
    /// replaces with the code. The update's files must then win, while those that an unmounted disk has hidden are older.
    pub(crate) fn may_have_been_updated(&self) -> bool {
        self.adoption.is_some() && self.addition.is_writer() && *self.is_refilling.borrow()
    }

    /// Lets responses push their files during the first scan of a path that was just adopted. Returns false for any other.
    pub(crate) fn begin_first_scan(&self) -> io::Result<bool> {
        let is_live = |adoption: &&Adoption| {
            matches!(adoption.source, Some(Source::ThisNode | Source::Peers))
        };
        let Some(adoption) = self.adoption.as_ref().filter(is_live) else {
            return Ok(false);
        };
        // A walk takes longer, but goes on past a directory that it cannot watch, and reports that.
        (self.watch_below(b"")).or_else(|_| self.walk(b"", |_, _| {}))?;
        let watched = *adoption.watched.get_or_init(Instant::now);
        self.watcher.touches().begin_gap(Gap {
            key: Key::new(),
            began: watched.checked_sub(touches::RETENTION).unwrap_or(watched),
            is_new: false,
            ticket: 0,
            ended: Some(watched),
        });
        adoption.is_in_first_scan.store(true, SeqCst);
        Ok(true)
    }

    /// Whether this tree is new, and a request that was sent at `sent` may have written a file of its first copy.
    pub(crate) fn awaits_first_copy(&self, sent: Instant) -> bool {
        self.adoption.as_ref().is_some_and(|adoption| {
            let is_over =
                adoption.is_copied.load(SeqCst) && adoption.opened.elapsed() >= FIRST_COPY_WAIT;
            let has_events = |watched: &Instant| *watched < sent;
            self.is_source()
                && !is_over
                && !(adoption.watched.get().is_some_and(has_events)
                    && self.watcher.is_quiet_since(sent))
                && !self.has_problem(ProblemKind::Unavailable)
        })
    }

    /// Waits until the serving nodes have caught up with this new tree. Returns the response's outcome if none will.
    pub(crate) async fn await_first_copy(
        &self,
        members: &watch::Receiver<Members>,
    ) -> Option<Outcome> {
        let adoption = self.adoption.as_ref()?;
        let began = Instant::now();
        let mut progress = self.progress.subscribe();
        loop {
            let members = members.borrow().clone();
            let mut serving = 0;
            let mut copies = 0;
            let mut lacking = 0;
            {
                let progress = progress.borrow_and_update();
                let serves = |member: &Member| member.is_live && member.is_serving;
                for (node, _) in members.iter().filter(|(_, member)| serves(member)) {
                    let has_copy = progress.followers.get(node).is_some_and(|it| it.is_awaited);
                    serving += usize::from(has_copy || !members[node].is_lossy);
                    copies += usize::from(has_copy);
                    lacking += usize::from(progress.lacking.contains(node));
                }
            }
            let is_late = adoption.opened.elapsed() >= FIRST_COPY_WAIT;
            if !self.addition.is_settled() {
                // Page replication gets the tree's databases only then. Without other nodes, a long scan is not worth that.
                if serving == 0 && is_late {
                    return Some(outcome_without_copy(&members));
                }
            } else if copies > 0 && (copies == serving || is_late) {
                adoption.is_copied.store(true, SeqCst);
                return None;
            } else if serving == 0 || lacking >= serving && began.elapsed() >= FIRST_COPY_WAIT {
                return Some(outcome_without_copy(&members));
            }
            let _ = timeout(POLL, progress.changed()).await;
        }
    }

    /// The outcome for a response that need not wait, while no other node has caught up with this new tree.
    pub(crate) fn outcome_while_new(&self, members: &Members) -> Option<Outcome> {
        let adoption = self.adoption.as_ref()?;
        if adoption.is_copied.load(SeqCst) {
            return None;
        }
        let progress = self.progress.borrow();
        let has_follower = progress.followers.values().any(|peer| peer.is_awaited);
        if has_follower && self.addition.is_settled() {
            adoption.is_copied.store(true, SeqCst);
            return None;
        }
        Some(if members.values().any(|member| member.is_live) {
            Outcome::Pending
        } else {
            Outcome::Replicated
        })
    }
}

/// A starting node does not take over before it has caught up. Any other may.
fn outcome_without_copy(members: &Members) -> Outcome {
    let live = || members.values().filter(|member| member.is_live);
    if members.values().all(|member| member.has_left) {
        Outcome::Replicated
    } else if live().next().is_some() && live().all(|member| !member.is_serving) {
        Outcome::Pending
    } else {
        Outcome::Isolated
    }
}
