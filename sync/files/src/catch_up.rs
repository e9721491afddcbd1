//! Waits until this node has the files of the other nodes.
//!
//! A directory is behind from the agent's start, and after a wipe. It has caught up once it has the files of a node that
//! is not behind, or of every node that it has met. So losing the source halfway does not pass for catching up.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::calls::Request;
use crate::peers::Link;
use crate::report::ProblemKind;
use crate::tree::Tree;
use crate::{Directories, Member, Outcome};

/// How long to wait for a live member that cannot be reached, and for the others to follow this node.
const UNREACHABLE_WAIT: Duration = Duration::from_secs(10);
/// How long a new writer waits for the others to follow it. Visitors wait too, and one slow standby must not matter.
const FOLLOWERS_WAIT: Duration = Duration::from_millis(500);
/// How long a new writer waits for files while none arrive.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The same, while a live node does not respond to this one. Its link is then cut rather than busy.
const SILENT_STALL_MAX: Duration = Duration::from_secs(5);
/// How long a new writer waits for a node that loses packets, whose acknowledged files the others have too, ...
const LOSSY_WAIT: Duration = Duration::from_millis(300);
/// ... and for any other single node, such as a former writer with a backlog.
const SLOW_WAIT: Duration = Duration::from_secs(3);
/// A shorter time behind is no reason to move requests or the writer's role.
const BEHIND_GRACE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

impl Directories {
    /// Whether a directory has been behind for more than a moment, so that the app must not serve.
    pub fn is_behind(&self) -> bool {
        let is_behind = |since: Instant| since.elapsed() > BEHIND_GRACE;
        self.trees()
            .iter()
            .any(|tree| tree.behind_since.lock().is_some_and(is_behind))
    }

    /// Whether another node would be a better writer: this one is behind, or cannot store the others' files.
    pub fn lacks_files(&self) -> bool {
        self.is_behind()
            || self.trees().iter().any(|tree| {
                let kinds = [ProblemKind::Full, ProblemKind::Unavailable];
                kinds.iter().any(|kind| tree.has_problem(*kind))
                    || tree.addition.lacks_files() && !tree.is_source()
            })
    }

    /// For a new writer: fetches what only other nodes have, unless that stalls.
    pub async fn take_over(&self) {
        if let Some(discovery) = self.0.discovery.get() {
            discovery.started().await;
        }
        let all = self.trees();
        let trees = || all.iter();
        while (self.trees().iter()).any(|tree| tree.behind_since.lock().is_some()) {
            sleep(POLL).await;
        }
        self.await_sources().await;
        let progress = || {
            let of = |tree: &Tree| (*tree.head.borrow(), tree.staged_bytes.load(Relaxed));
            trees().map(|tree| of(tree)).collect::<Vec<_>>()
        };
        let catching_up = async {
            let names = self.names();
            tokio::select! {
                () = self.fetch_all(&names) => {}
                () = self.fetch_from_all_but_one(&names) => {}
            }
            let _ = timeout(FOLLOWERS_WAIT, self.await_followers()).await;
        };
        let (mut catching_up, mut last) = (std::pin::pin!(catching_up), progress());
        let mut moved = Instant::now();
        while timeout(10 * POLL, &mut catching_up).await.is_err() {
            if std::mem::replace(&mut last, progress()) != last {
                moved = Instant::now();
            }
            let limit = match self.has_silent_member() {
                true => SILENT_STALL_MAX,
                false => STALL_MAX,
            };
            if moved.elapsed() > limit {
                return warn!("taking over before the directories have caught up");
            }
        }
    }

    /// Returns once this node has every file that the live members have now, and holds their responses. It does not
    /// return while a directory is unavailable or its disk is full.
    pub async fn catch_up(&self) {
        self.fetch_all(&self.names()).await;
        self.await_added(Duration::ZERO).await;
        let _ = timeout(UNREACHABLE_WAIT, self.await_followers()).await;
    }

    /// Waits for the peers to follow this node, or its first uploads would not wait for any of them.
    async fn await_followers(&self) {
        let members = self.0.members.borrow().clone();
        for tree in self.trees().iter() {
            for (node, _) in members.iter().filter(|(_, member)| !member.is_lossy) {
                let is_linked = matches!(self.0.links.borrow().get(node), Some(Link::Up(_)));
                if is_linked && !tree.progress.borrow().lacking.contains(node) {
                    tree.await_follower(node).await;
                }
            }
        }
    }

    /// Returns once this node has the files of all members but one, which has had its time. An acknowledged file is on two
    /// nodes, so none is missing then. What only that member has, such as the rest of an import, arrives later.
    async fn fetch_from_all_but_one(&self, names: &[String]) {
        let began = Instant::now();
        loop {
            sleep(LOSSY_WAIT).await;
            let mut members = self.0.members.borrow().clone();
            members.retain(|_, member| !member.has_left);
            let fetch = |node: String| async move { (self.fetch_from(&node, names).await, node) };
            let mut fetches = FuturesUnordered::from_iter(members.keys().cloned().map(fetch));
            let has_several = members.len() > 1;
            while members.len() > 1
                && let Some((outcome, node)) = fetches.next().await
            {
                if outcome == Some(Outcome::Replicated) {
                    members.remove(&node);
                }
            }
            let is_due = |last: &Member| last.is_lossy || began.elapsed() >= SLOW_WAIT;
            let is_whole =
                |tree: &Arc<Tree>| tree.is_current() && !tree.has_problem(ProblemKind::Full);
            if has_several
                && matches!(Vec::from_iter(members.values())[..], [last] if is_due(last))
                && self.trees().iter().all(is_whole)
            {
                return;
            }
        }
    }

    fn has_silent_member(&self) -> bool {
        let members = self.0.members.borrow().clone();
        let is_live = |node: &String| members.get(node).is_some_and(|it| it.is_live);
        self.trees().iter().any(|tree| {
            let progress = tree.progress.borrow();
            (progress.followers.iter()).any(|(node, it)| it.is_silent && is_live(node))
        })
    }

    /// Ends each refill of a directory once it has caught up.
    pub(crate) async fn watch_refills(&self, tree: &Tree) {
        let mut is_refilling = tree.is_refilling.subscribe();
        loop {
            drop(is_refilling.wait_for(|is_refilling| *is_refilling).await);
            self.fetch_all(std::slice::from_ref(&tree.name)).await;
        }
    }

    pub(crate) async fn fetch_all(&self, names: &[String]) {
        loop {
            let all = self.trees();
            let trees = || all.iter().filter(|tree| names.contains(&tree.name));
            // A released tree has no further session.
            let sessions = trees().map(|tree| tree.stop.run_until_cancelled(tree.session()));
            let sessions = join_all(sessions).await;
            let lost = self.fetch_from_members(names).await;
            let mut is_done = !sessions
                .iter()
                .flatten()
                .any(|session| session.is_cancelled());
            for tree in trees() {
                let is_behind = tree.behind_since.lock().is_some();
                let lost = lost.as_ref().filter(|_| is_behind);
                let cause =
                    lost.map(|node| format!("{node} was lost before its files were copied"));
                tree.report(ProblemKind::Incomplete, b"", cause);
                is_done &= lost.is_none() && !tree.has_problem(ProblemKind::Full);
            }
            if is_done {
                return trees().for_each(|tree| tree.record_caught_up());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns a node that was lost, if no other makes up for it.
    async fn fetch_from_members(&self, names: &[String]) -> Option<String> {
        let members = self.0.members.borrow().clone();
        let outcomes = join_all(members.keys().map(|node| self.fetch_from(node, names))).await;
        if outcomes.contains(&Some(Outcome::Replicated)) {
            return None;
        }
        let met = self.0.met.lock();
        let mut fetched = members.into_iter().zip(outcomes);
        fetched.find_map(|((node, member), outcome)| {
            (outcome.is_none() && !member.has_left && met.contains(&node)).then_some(node)
        })
    }

    /// `None` if the node cannot be reached, and `Pending` if it may lack files too.
    pub(crate) async fn fetch_from(&self, node: &str, names: &[String]) -> Option<Outcome> {
        let mut reached = Instant::now();
        while (self.0.members.borrow().get(node)).is_some_and(|member| member.is_live) {
            let link = self.0.links.borrow().get(node).cloned();
            match link {
                Some(Link::Unsupported) => return Some(Outcome::Pending),
                Some(Link::Up(_)) => {
                    if let Some(outcome) = self.call(node, Request::CatchUp(names.to_vec())).await {
                        return Some(outcome);
                    }
                    reached = Instant::now();
                }
                Some(Link::Down(cause)) if reached.elapsed() > UNREACHABLE_WAIT => {
                    warn!(node, cause, "cannot fetch this member's files");
                    break;
                }
                Some(Link::Down(_)) | None => {}
            }
            sleep(POLL).await;
        }
        None
    }
}

impl Tree {
    pub(crate) fn is_current(&self) -> bool {
        self.is_scanned() && self.behind_since.lock().is_none() && self.addition.is_settled()
    }

    fn record_caught_up(&self) {
        let mut behind_since = self.behind_since.lock();
        // A wipe ends the sessions first.
        if self.is_scanned() {
            *behind_since = None;
            self.is_refilling.send_replace(false);
        }
    }

    /// Returns once the directory cannot be scanned.
    pub(crate) async fn unavailable(&self) {
        while !self.has_problem(ProblemKind::Unavailable) {
            sleep(10 * POLL).await;
        }
    }
}
