//! Waits until this node has the files of the other nodes.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::Directories;
use crate::calls::Question;
use crate::peers::Link;
use crate::report::ProblemKind;
use crate::tree::Tree;

/// How long to wait for a live member that cannot be reached, and for the others to follow this node.
const UNREACHABLE_WAIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

impl Directories {
    /// Returns once this node has every file that the live members have now, and holds their responses. It does not
    /// return while a directory is unavailable or its disk is full. Call it again before a standby takes over.
    pub async fn catch_up(&self) {
        self.fetch_all(&self.names()).await;
        // Otherwise the first uploads to this node would not wait for anybody.
        let following = async {
            let members = self.0.members.borrow().clone();
            for tree in &self.0.trees {
                for node in members.keys() {
                    let is_linked = matches!(self.0.links.borrow().get(node), Some(Link::Up(_)));
                    if is_linked && !tree.progress.borrow().lacking.contains(node) {
                        tree.await_follower(node).await;
                    }
                }
            }
        };
        let _ = timeout(UNREACHABLE_WAIT, following).await;
    }

    /// Ends each refill of a directory once it has caught up.
    pub(crate) async fn watch_refills(&self, tree: &Tree) {
        let mut is_refilling = tree.is_refilling.subscribe();
        loop {
            drop(is_refilling.wait_for(|is_refilling| *is_refilling).await);
            self.fetch_all(std::slice::from_ref(&tree.name)).await;
            tree.is_refilling.send_replace(false);
        }
    }

    async fn fetch_all(&self, names: &[String]) {
        let trees = || {
            self.0
                .trees
                .iter()
                .filter(|tree| names.contains(&tree.name))
        };
        loop {
            join_all(trees().map(|tree| tree.session())).await;
            let nodes: Vec<_> = self.0.members.borrow().keys().cloned().collect();
            join_all(nodes.iter().map(|node| self.fetch_from(node, names))).await;
            if trees()
                .all(|tree| tree.is_scanned() && tree.paths_with(ProblemKind::Full).is_empty())
            {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn fetch_from(&self, node: &str, names: &[String]) {
        let mut reached = Instant::now();
        while (self.0.members.borrow().get(node)).is_some_and(|member| member.is_live) {
            let link = self.0.links.borrow().get(node).cloned();
            match link {
                Some(Link::Unsupported) => return,
                Some(Link::Up(_)) => {
                    if (self.call(node, Question::CatchUp(names.to_vec())).await).is_some() {
                        return;
                    }
                    reached = Instant::now();
                }
                Some(Link::Down(cause)) if reached.elapsed() > UNREACHABLE_WAIT => {
                    return warn!(
                        node,
                        cause,
                        "no longer waiting for this member; its latest files may be missing here"
                    );
                }
                Some(Link::Down(_)) | None => {}
            }
            sleep(POLL).await;
        }
    }
}

impl Tree {
    /// Returns once the directory cannot be scanned.
    pub(crate) async fn unavailable(&self) {
        while self.paths_with(ProblemKind::Unavailable).is_empty() {
            sleep(10 * POLL).await;
        }
    }
}
