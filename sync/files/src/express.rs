//! Copies a response's own changes ahead of a backlog, such as an import, a large upload or a first copy.
//!
//! The scanner and the feeds work in order, and a response usually waits for both. If they are busy with much else, it
//! also records its own changes, and *pushes* them to the other nodes on connections of their own. Whichever way is done
//! first releases it. A pushed version is an ordinary one, and the feed later finds that the follower has it.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use basic_os::backoff::Backoff;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::entry::Key;
use crate::hold::{FILE_POLL, Follower, Outcome, POLL};
use crate::own_changes::{OwnChange, Setback};
use crate::touches::{LARGE, Window};
use crate::tree::Tree;
use crate::wire::{Blocking, Hello};
use crate::{Directories, Member, Members, source};

/// Most responses are released well within this time.
const DELAY: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// The responses that each of the two lanes serves at once.
const LANE_WIDTH: usize = 2;
/// Examining a path takes about as long as reading this many bytes.
const PATH_WEIGHT: u64 = 4096;

pub(crate) struct Express {
    /// Changes of less than [`LARGE`] bytes must not wait behind larger ones.
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
    pub(crate) listing: Mutex<()>,
    /// The work that has been done since the scanner last caught up, in bytes.
    examined: AtomicU64,
}

/// A place in a lane. A blocking task keeps it, even if its response is abandoned.
type Turn = Arc<OwnedSemaphorePermit>;

impl Express {
    pub(crate) fn new() -> Self {
        Self {
            small: Arc::new(Semaphore::new(LANE_WIDTH)),
            large: Arc::new(Semaphore::new(LANE_WIDTH)),
            listing: Mutex::default(),
            examined: AtomicU64::new(0),
        }
    }

    pub(crate) fn note_examined(&self, size: u64) {
        self.examined.fetch_add(PATH_WEIGHT + size, Relaxed);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.examined.load(Relaxed) >= LARGE
    }

    pub(crate) fn note_round_ended(&self) {
        self.examined.store(0, Relaxed);
    }
}

impl Directories {
    /// Returns once the other nodes have the changes in this window. Never returns without a backlog, or if those changes
    /// cannot be pushed.
    pub(crate) async fn overtake(&self, tree: &Arc<Tree>, mut window: Window) -> Outcome {
        sleep(DELAY).await;
        while !tree.has_backlog(window) {
            sleep(POLL).await;
        }
        let mut backoff = Backoff::new(FILE_POLL, RETRY_MAX);
        loop {
            match self.attempt(tree, window).await {
                Ok(outcome) => return outcome,
                Err(Setback::Unfit) => return pending().await,
                Err(Setback::Vanished) => window.until = tree.watcher.now(),
                Err(Setback::Changing) => sleep(backoff.advance()).await,
            }
        }
    }

    async fn attempt(&self, tree: &Arc<Tree>, window: Window) -> Result<Outcome, Setback> {
        let members = || self.0.members.borrow().clone();
        let targets = tree.targets(window, &members())?;
        let programs = self.programs(tree, window.since).await.map(Arc::new);
        let find = |turn| {
            let nodes = Vec::from_iter(targets.keys().cloned());
            let programs = programs.clone();
            in_turn(tree, turn, move |tree| {
                tree.own_changes(window, programs.as_deref(), &nodes)
            })
        };
        let mut turn = enter(&tree.express.small).await?;
        let mut changes = find(turn.clone()).await?;
        let large = changes.iter().filter(|change| change.size() >= LARGE);
        let large = Vec::from_iter(large.map(|change| change.key.clone()));
        let copying = async {
            if changes.iter().map(OwnChange::size).sum::<u64>() >= LARGE {
                drop(turn);
                turn = enter(&tree.express.large).await?;
                changes = find(turn.clone()).await?;
            }
            self.copy(tree, turn, changes, &targets).await
        };
        let is_outdated = || {
            let is_foreign = |key: &Key| tree.watcher.touches().is_foreign_upload(key, window);
            large.iter().any(is_foreign)
                || tree.targets(window, &members()).as_ref() != Ok(&targets)
        };
        let mut copying = std::pin::pin!(copying);
        let copies = loop {
            match timeout(POLL, &mut copying).await {
                Ok(copies) => break copies?,
                Err(_) if is_outdated() => return Err(Setback::Changing),
                Err(_) => {}
            }
        };
        let lacks = |(node, member): (&String, &Member)| {
            member.is_live && member.is_serving && !copies.contains(node)
        };
        Ok(if members().iter().any(lacks) {
            Outcome::Pending
        } else {
            Outcome::Replicated
        })
    }

    /// Returns the targets that have the changes. Once an in-sync one has them, the others get the time of [`crate::lag`].
    async fn copy(
        &self,
        tree: &Arc<Tree>,
        turn: Turn,
        changes: Vec<OwnChange>,
        targets: &Members,
    ) -> Result<BTreeSet<String>, Setback> {
        if changes.is_empty() {
            return Ok(targets.keys().cloned().collect());
        }
        let recorded = changes.clone();
        let keys = in_turn(tree, turn.clone(), move |tree| tree.record_now(&recorded));
        let keys = &Arc::new(keys.await?);
        let mut pushes = FuturesUnordered::new();
        for target in targets {
            pushes.push(self.keep_pushing(tree, target, keys));
        }
        let mut copies = BTreeSet::new();
        while !copies.iter().any(|node| targets[node].is_in_sync)
            && let Some(node) = pushes.next().await
        {
            copies.insert(node?);
        }
        let rest = async {
            while let Some(node) = pushes.next().await {
                copies.insert(node?);
            }
            Ok::<_, Setback>(())
        };
        timeout(tree.lag_max, rest).await.unwrap_or(Ok(()))?;
        if copies.len() < targets.len() {
            tree.stop_awaiting_if(u64::MAX, |node, _| !copies.contains(node));
        }
        for change in changes {
            (tree.watcher.touches()).remove_copied(&change.key, change.touch);
        }
        Ok(copies)
    }

    /// Returns the node once it has stored the paths. It may be just about to open a new tree.
    async fn keep_pushing(
        &self,
        tree: &Arc<Tree>,
        (node, member): (&String, &Member),
        keys: &Arc<BTreeSet<Key>>,
    ) -> Result<String, Setback> {
        let mut backoff = Backoff::new(POLL, RETRY_MAX);
        loop {
            let pushing = async {
                let hello = Hello::Push(tree.name.clone());
                let stream = self.open_stream(node, member.address, &hello).await?;
                let stop = tree.stop.child_token();
                let tree = tree.clone();
                let keys = keys.clone();
                Blocking::run(stream, stop, move |link| source::push(&tree, &keys, link)).await
            };
            match pushing.await {
                Ok(()) => return Ok(node.clone()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    return Err(Setback::Changing);
                }
                Err(error) => debug!(node, directory = tree.name, %error, "a push has failed"),
            }
            sleep(backoff.advance()).await;
        }
    }
}

impl Tree {
    fn has_backlog(&self, window: Window) -> bool {
        let is_busy = |follower: &Follower| follower.has_backlog && follower.is_expected();
        self.express.is_busy()
            || self.awaits_first_copy(window.since)
            || self.progress.borrow().followers.values().any(is_busy)
    }

    /// The nodes that a response waits for. One of them is in sync.
    fn targets(&self, window: Window, members: &Members) -> Result<Members, Setback> {
        let is_new = self.awaits_first_copy(window.since);
        if !self.accepts_versions() {
            return Err(Setback::Changing);
        }
        let followers = &self.progress.borrow().followers;
        let mut targets = members.clone();
        targets.retain(|node, member| {
            let is_expected = followers.get(node).is_some_and(Follower::is_expected);
            member.is_live && (is_expected || is_new && member.is_serving && !member.is_lossy)
        });
        // Upgrade from 0.2.0: that release takes no pushes.
        if (targets.keys().filter_map(|node| followers.get(node))).any(|it| it.is_outdated) {
            Err(Setback::Unfit)
        } else if targets.values().any(|member| member.is_in_sync) {
            Ok(targets)
        } else {
            Err(Setback::Changing)
        }
    }
}

async fn enter(lane: &Arc<Semaphore>) -> Result<Turn, Setback> {
    let permit = lane.clone().acquire_owned().await;
    permit.map(Arc::new).map_err(|_| Setback::Unfit)
}

async fn in_turn<T: Send + 'static>(
    tree: &Arc<Tree>,
    turn: Turn,
    work: impl FnOnce(&Tree) -> Result<T, Setback> + Send + 'static,
) -> Result<T, Setback> {
    let tree = tree.clone();
    let working = spawn_blocking(move || {
        let _turn = turn;
        work(&tree)
    });
    working.await.map_err(io::Error::from)?
}
