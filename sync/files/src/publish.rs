//! Waits until the other nodes have the files that this node has closed, before anything may refer to them.
//!
//! A process saves an upload, and then queues a task in the database or in Redis. A worker on another node would get
//! that task within a millisecond, and the file only later. So the queries of a node wait for its files.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::churn::SUSPENSION;
use crate::entry;
use crate::hold::{POLL, Progress};
use crate::lag::CopyWait;
use crate::tree::Tree;
use crate::{Directories, Members};

/// How long a query waits for the files before it.
const WAIT_MAX: Duration = Duration::from_secs(20);

impl Directories {
    /// `None` if the other nodes have every file that has been closed here, which costs one system call for each
    /// directory. Otherwise the future ends once they have, or after 20 s.
    pub fn publish(&self) -> Option<BoxFuture<'static, ()>> {
        if self.0.trees.borrow().iter().all(|tree| tree.is_published()) {
            return None;
        }
        let this = self.clone();
        Some(Box::pin(async move {
            let members = this.0.members.subscribe();
            let trees = this.trees();
            let trees = trees.iter().filter(|tree| !tree.is_published());
            join_all(trees.map(|tree| tree.await_published(&members))).await;
        }))
    }
}

impl Tree {
    fn is_published(&self) -> bool {
        let until = *self.published.borrow();
        self.watcher.is_quiet_since(until)
    }

    async fn await_published(&self, members: &watch::Receiver<Members>) {
        let asked = Instant::now();
        let mut published = self.published.subscribe();
        let since = *published.borrow();
        let awaited = OnceLock::new();
        let until = tokio::select! {
            biased;
            // Another query's wait has covered this one's, or has timed out.
            () = async { drop(published.wait_for(|until| *until >= asked).await) } => return,
            copied = timeout(WAIT_MAX, self.await_copies(since, members, &awaited)) => match copied {
                Ok(()) => self.after_wait(asked),
                Err(_) => self.after_timeout(asked, awaited.get().copied(), members),
            },
        };
        self.published
            .send_modify(|known| *known = until.max(*known));
    }

    /// The time up to which queries need not wait, after one has waited since `asked`.
    fn after_wait(&self, asked: Instant) -> Instant {
        let unsettled = (self.watcher).unrecorded(|it| it.first < asked && it.closed.is_some());
        let unsettled = unsettled.into_iter().map(|it| it.0).min();
        let now = Instant::now();
        let mut churn = self.churn.lock();
        let Some(file) = churn.note_wait((asked, now), unsettled) else {
            return asked;
        };
        warn!(
            directory = self.name,
            file = %entry::display(file),
            "a file changes so often that queries no longer wait for this directory; a task may arrive before its file; add the file to `ignore`"
        );
        now + SUSPENSION
    }

    /// Like [`Tree::after_wait`]. One slow node is no reason to stop waiting for the others.
    fn after_timeout(
        &self,
        asked: Instant,
        position: Option<u64>,
        members: &watch::Receiver<Members>,
    ) -> Instant {
        let until = Instant::now() + SUSPENSION;
        let mut skipped = Vec::new();
        if let Some(position) = position {
            let members = members.borrow().clone();
            self.progress
                .send_modify(|progress| skipped = progress.skip_slow(position, until, &members));
        }
        if position.is_none() {
            warn!(
                directory = self.name,
                "files are recorded so slowly that queries no longer wait for them; a task may arrive before its file"
            );
            return until;
        }
        warn!(directory = self.name, nodes = ?skipped, "files are copied so slowly that queries no longer wait for these nodes; a task may arrive there before its file");
        asked
    }

    /// `awaited` gets the position that the other nodes must reach, once that is known.
    async fn await_copies(
        &self,
        since: Instant,
        members: &watch::Receiver<Members>,
        awaited: &OnceLock<u64>,
    ) {
        let ticket = self.watcher.demand(None);
        // Nothing fails because a deleted file is still there.
        self.await_ticket(ticket, || self.watcher.purge(ticket).is_some())
            .await;
        self.await_writers(since, false).await;
        let own_change = self.progress.borrow().own_change;
        let Some((position, _)) = own_change else {
            return;
        };
        awaited.get_or_init(|| position);
        let mut progress = self.progress.subscribe();
        let mut wait = CopyWait::new(position, since);
        loop {
            let current = members.borrow().clone();
            wait.advance(self, &current);
            if !progress.borrow_and_update().lacks_copy(position, &current) {
                return;
            }
            let _ = timeout(POLL, progress.changed()).await;
        }
    }
}

impl Progress {
    fn lacks_copy(&self, position: u64, members: &Members) -> bool {
        self.lacking_copy(position, members).next().is_some()
    }

    /// The live nodes that have caught up, and have not yet applied `position`. Any other node does not serve.
    fn lacking_copy(&self, position: u64, members: &Members) -> impl Iterator<Item = &String> {
        let lacking = self.followers.iter().filter(move |(node, follower)| {
            let is_live = members
                .get(*node)
                .is_some_and(|it| it.is_live && !it.has_left);
            let is_skipped = follower
                .skipped_until
                .is_some_and(|until| until > Instant::now());
            is_live && follower.is_expected() && !is_skipped && follower.applied < position
        });
        lacking.map(|(node, _)| node)
    }

    /// Returns the nodes that have not applied the change for which a query has waited in vain.
    fn skip_slow(&mut self, position: u64, until: Instant, members: &Members) -> Vec<String> {
        let slow = Vec::from_iter(self.lacking_copy(position, members).cloned());
        for (_, follower) in self.followers.iter_mut().filter(|it| slow.contains(it.0)) {
            follower.skipped_until = Some(until);
        }
        slow
    }
}
