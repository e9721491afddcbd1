//! A self-repairing broadcast tree for clusters too large for a full mesh.
//!
//! A replica links to few others (`overlay.rs`), and forwards each pushed write when it first
//! receives it. This is Plumtree (Leitão, Pereira, Rodrigues, "Epidemic Broadcast Trees", 2007),
//! with version vectors in the place of its lists of messages:
//!
//! - **Eager** links carry writes; **lazy** links carry only announcements. Links start eager. A
//!   duplicate push that already arrived over another link makes its link lazy on both sides
//!   (*prune*). The remaining eager links form a tree.
//! - An **announcement** ([`Have`]) contains the changes to the sender's vector since the last one
//!   on that link. It is sent after a tenth of a second on lazy links and every second on all
//!   links. Announcements are numbered, acknowledge the peer's, and are retransmitted if lost. A
//!   full vector is thus sent once per link, and an idle link costs a few bytes. (Periodic full
//!   vectors would cost more and repair later.)
//! - An announced write that does not arrive within one to two times
//!   [`Config::graft_timeout`](super::Config::graft_timeout) is requested from the announcer, which
//!   makes that link eager (*graft*). The timeout is randomized, so one replica of a detached
//!   branch grafts and the others receive the write over existing links. When an eager link fails,
//!   a lazy one replaces it immediately.
//! - Writes that are no longer cached (`recent.rs`), missing for too long or too numerous are
//!   pulled, as in a mesh. They are announced on all links but not forwarded. The tree affects only
//!   latency, not correctness.
//!
//! **All writers share one tree.** Per-writer trees would halve the hops between two leaves, but
//! each costs a flood of duplicates, and every run of a replica is a new writer. With many
//! infrequent writers, the trees would never warm up.
//!
//! **Acknowledgements** (`calls.rs`). Neighbours acknowledge directly to the writer, regardless of
//! who forwarded the write. If more acknowledgements are needed or neighbours do not respond, a
//! query is flooded over all links, and named responses return along its path.
//!
//! **Replica status** is aggregated by a census (`census.rs`).
//!
//! This module owns link modes, announcement state and recent writes.
//! [`Config::recent_bytes`](super::Config::recent_bytes) bounds the cache, [`GRAFT_WRITES_MAX`] the
//! writes per request, and [`ANNOUNCED_RANGES_MAX`] the ranges per announcement (the rest go in the
//! next). Open roll calls are bounded in number and time. Crossing prunes or an undetected peer
//! failure can split the tree; the next announcement then triggers a graft.

mod announce;
mod calls;
mod census;
mod changes;
mod graft;
mod message;
mod recent;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use census::{Census, Counted};
pub use message::{Have, TreeMessage};

use self::announce::AnnounceTo;
use self::calls::Calls;
use self::census::CensusState;
use self::changes::Changes;
use self::graft::Grafts;
use self::recent::Recent;
use super::{Message, Now, Output, Replica};
use crate::model::{Delta, Dot, Origin, PeerId, VersionVector};
use crate::storage::{StoreError, Writer};

/// Maximum number of writes per graft. A replica that lacks more pulls instead.
const GRAFT_WRITES_MAX: usize = 512;
/// Limit on the sequence number ranges per announcement, so that it fits a frame.
const ANNOUNCED_RANGES_MAX: usize = 32 * 1024;

/// The tree state of one link.
#[derive(Clone, Debug, Default)]
pub(super) struct Branch {
    /// Whether writes are announced instead of pushed.
    pub(super) lazy: bool,
    /// The number of our last change announced to the peer; 0 if it needs the whole vector.
    announced: u64,
    /// The value of `announced` before the last periodic announcement. The peer should have acknowledged it by now.
    announced_before: u64,
    /// Whether an announcement is due at the end of the current transaction.
    pub(super) due: bool,
    /// The peer's run id in its last announcement.
    life: u64,
    /// The number up to which we have received all of the peer's changes.
    heard: u64,
    /// When missing writes were last requested from it.
    asked_at: Duration,
}

/// A replica's broadcast tree state.
pub(super) struct Tree {
    /// Whether the tree is in use, because the cluster is too large for a mesh.
    pub(super) on: bool,
    /// The peers to which messages can be sent.
    linked: BTreeSet<PeerId>,
    life: u64,
    changes: Changes,
    recent: Recent,
    grafts: Grafts,
    calls: Calls,
    counting: CensusState,
    /// When the next announcement on lazy links is due.
    lazy_due: Option<Duration>,
    announce_to: AnnounceTo,
    /// Whether writes were pulled. Those are not forwarded, so they must be announced on all links.
    pulled: bool,
    /// Whether any link is marked as due, regardless of the timers.
    pub(super) some_due: bool,
    now: Duration,
}

impl Tree {
    pub(super) fn new(life: u64) -> Self {
        Self {
            on: false,
            linked: BTreeSet::new(),
            life,
            changes: Changes::default(),
            recent: Recent::default(),
            grafts: Grafts::default(),
            calls: Calls::default(),
            counting: CensusState::default(),
            lazy_due: None,
            announce_to: AnnounceTo::Nothing,
            pulled: false,
            some_due: false,
            now: Duration::ZERO,
        }
    }

    /// When the tree's next timer expires.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let census = self.counting.deadline().filter(|_| self.on);
        let due = [self.lazy_due, self.grafts.due, self.calls.due, census];
        due.into_iter().flatten().min()
    }

    pub(super) fn at(&mut self, now: Now) {
        self.now = now.elapsed;
    }

    /// Rolls back after the current transaction has failed.
    pub(super) fn roll_back(&mut self) {
        self.recent.roll_back();
        self.calls.roll_back();
        self.counting = CensusState::default();
    }

    /// Notes that the current transaction is durable.
    pub(super) fn on_durable(&mut self, bytes_max: usize) {
        self.recent.on_durable(bytes_max);
    }
}

impl Replica {
    /// Recomputes the neighbours, and whether to use the tree.
    pub(super) fn set_overlay(&mut self, members: &[PeerId]) {
        let on = !self.config.mesh.is_full(members.len());
        if std::mem::replace(&mut self.tree.on, on) != on {
            self.discard_census();
            for peer in self.tree.linked.clone() {
                self.begin_branch(&peer);
            }
        }
        let near = self.config.mesh.neighbours(&self.config.name, members);
        for (peer, known) in &mut self.peers {
            known.far = !near.contains(peer);
        }
    }

    /// Resets a link that has come up. The peer may know nothing of our state.
    pub(super) fn begin_branch(&mut self, peer: &PeerId) {
        self.tree.linked.insert(peer.clone());
        self.tree.counting.resend_to(peer);
        if let Some(known) = self.peers.get_mut(peer) {
            known.branch = Branch {
                life: known.branch.life,
                heard: known.branch.heard,
                ..Branch::default()
            };
        }
    }

    /// Handles a link going down. If it was eager, a lazy one replaces it.
    pub(super) fn end_branch(&mut self, peer: &PeerId) {
        if !self.tree.linked.remove(peer) || !self.tree.on {
            return;
        }
        let known = self.peers.get(peer);
        if known.is_none_or(|known| !known.branch.lazy) {
            self.graft_another(None);
        }
    }

    pub(super) fn tree_message(
        &mut self,
        now: Now,
        peer: PeerId,
        message: TreeMessage,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        match message {
            TreeMessage::Forward { changes } => self.take_pushed(now, &peer, changes, writer)?,
            TreeMessage::Have(have) => self.on_announcement(now, &peer, have),
            TreeMessage::Prune => self.pruned(&peer),
            TreeMessage::Graft { wanted } => self.grafted(&peer, &wanted),
            TreeMessage::Gone => self.gone(now, &peer),
            TreeMessage::RollCall {
                origin,
                upto,
                round,
            } => self.called(peer, origin, upto, round),
            TreeMessage::Present {
                origin,
                own,
                others,
            } => self.on_response(peer, origin, own, others),
            TreeMessage::Census(census) => self.on_census(now, peer, *census),
        }
        Ok(())
    }

    /// Applies a peer's push. In a tree, also queues new writes for forwarding, or prunes the link
    /// if the push was redundant.
    pub(super) fn take_pushed(
        &mut self,
        now: Now,
        peer: &PeerId,
        changes: Vec<Delta>,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        if !self.tree.on {
            return changes
                .into_iter()
                .try_for_each(|change| self.take_in(now, change, writer));
        }
        let mut is_miss = !changes.is_empty();
        let mut news: BTreeSet<Origin> = BTreeSet::new();
        for change in changes {
            let dot: Dot = change.dot();
            if self.vector.contains(dot) {
                is_miss &= self.came_by_tree(dot, peer);
            } else {
                is_miss = false;
                news.insert(dot.origin);
                self.tree.recent.record(change.clone(), Some(peer.clone()));
            }
            self.take_in(now, change, writer)?;
        }
        if is_miss {
            self.counters.pruned += 1;
            self.set_lazy(peer, true);
            self.send_tree(peer, TreeMessage::Prune);
        }
        for author in &self.tree.linked {
            let known = self.peers.get(author);
            let origin = known.and_then(|known| known.origin);
            if origin.is_some_and(|origin| news.contains(&origin)) {
                self.acks_due.insert(author.clone());
            }
        }
        Ok(())
    }

    /// Whether a write that `peer` pushed is our own, or arrived earlier over another link that is still eager. Without
    /// the eager check, two links that each delivered some write first could both be pruned.
    fn came_by_tree(&self, dot: Dot, peer: &PeerId) -> bool {
        match self.tree.recent.pushed_by(dot) {
            Some(Some(other)) => other != peer && self.is_eager(other),
            Some(None) => true,
            None => false,
        }
    }

    fn is_eager(&self, peer: &PeerId) -> bool {
        let known = self.peers.get(peer);
        known.is_some_and(|known| known.linked && !known.branch.lazy)
    }

    /// Handles a prune. If no eager link remains, grafts another.
    fn pruned(&mut self, peer: &PeerId) {
        self.set_lazy(peer, self.tree.on);
        if self.tree.on && !self.tree.linked.iter().any(|other| self.is_eager(other)) {
            self.graft_another(Some(peer));
        }
    }

    /// Makes a random lazy link eager.
    fn graft_another(&mut self, but: Option<&PeerId>) {
        let linked = self.tree.linked.iter().filter(|peer| Some(*peer) != but);
        let lazy = linked.filter(|peer| !self.is_eager(peer));
        let mut lazy: Vec<PeerId> = lazy.cloned().collect();
        if let Ok(count @ 1..) = u64::try_from(lazy.len()) {
            let at = usize::try_from(self.random.next() % count).unwrap_or(0);
            let another = lazy.swap_remove(at);
            self.graft(&another, VersionVector::default());
        }
    }

    /// Pushes the current transaction's writes, local and remote, to all eager peers except the one
    /// that each came from.
    pub(super) fn pass_on(&mut self) {
        for own in std::mem::take(&mut self.pushes) {
            self.tree.recent.record(own, None);
        }
        let mut flushed_rows: BTreeMap<Option<PeerId>, Vec<Delta>> = BTreeMap::new();
        for (delta, from) in self.tree.recent.fresh() {
            let changes = flushed_rows.entry(from.cloned()).or_default();
            changes.push(delta.clone());
        }
        if flushed_rows.is_empty() {
            return;
        }
        let eager = self.tree.linked.iter().filter(|peer| {
            let known = self.peers.get(*peer);
            known.is_some_and(|known| !known.branch.lazy)
        });
        let eager: Vec<PeerId> = eager.cloned().collect();
        for (from, changes) in flushed_rows {
            let mut to = eager.clone();
            to.retain(|peer| Some(peer) != from.as_ref());
            if from.is_some() && !to.is_empty() {
                self.counters.forwarded += u64::try_from(changes.len()).unwrap_or(0);
            }
            for changes in split(changes, self.config.push_bytes) {
                let message = match &from {
                    None => Message::Push { changes },
                    Some(_) => Message::Tree(TreeMessage::Forward { changes }),
                };
                self.early.push(Output::Multicast(to.clone(), message));
            }
        }
    }

    /// Notes that a pull has delivered writes.
    pub(super) fn record_pulled(&mut self) {
        self.tree.pulled = true;
    }

    fn set_lazy(&mut self, peer: &PeerId, lazy: bool) {
        if let Some(known) = self.peers.get_mut(peer) {
            known.branch.lazy = lazy;
        }
    }

    fn send_tree(&mut self, peer: &PeerId, message: TreeMessage) {
        self.messages
            .push(Output::Send(peer.clone(), Message::Tree(message)));
    }
}

/// Splits writes into batches of at least `bytes`; the last may be smaller.
fn split(changes: Vec<Delta>, bytes: usize) -> Vec<Vec<Delta>> {
    let mut portions = vec![Vec::new()];
    let mut weight = 0;
    for change in changes {
        if weight >= bytes {
            portions.push(Vec::new());
            weight = 0;
        }
        weight += change.weight();
        if let Some(portion) = portions.last_mut() {
            portion.push(change);
        }
    }
    portions
}
