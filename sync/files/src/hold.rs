//! Waits until the other nodes have this node's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bincode::{Decode, Encode};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::entry::Key;
use crate::lag::CopyWait;
use crate::recent::Recent;
use crate::report::ProblemKind;
use crate::tree::Tree;
use crate::watcher::{Purge, Unrecorded};
use crate::{Member, Members};

/// A change that is this much older than a request cannot be the request's, even if the question was delayed.
pub(crate) const MARGIN: Duration = Duration::from_secs(2);
/// How long the response to a write is held. A node that takes longer is not waited for until it has caught up.
const WRITE_HOLD_MAX: Duration = Duration::from_secs(20);
/// How long a response is held while no other node has its files yet, which may be large.
const FIRST_COPY_HOLD_MAX: Duration = Duration::from_secs(300);
/// Most reads change nothing, and must not wait long behind a large upload.
const READ_HOLD_MAX: Duration = Duration::from_secs(5);
/// How long a follower may take to connect again.
const RECONNECT_WAIT: Duration = Duration::from_secs(2);
/// How long a response waits for a file that was closed, but that another process is writing again, ...
const REWRITE_WAIT: Duration = Duration::from_secs(1);
/// ... and how long after its first write for a file that is still open. Either is then copied as it is.
const CLOSE_WAIT: Duration = Duration::from_millis(250);
/// Deletions that go on for this long after a response are not only its request's.
const PURGE_WAIT: Duration = Duration::from_millis(250);
/// How much later than a request its estimated start may be.
pub(crate) const START_ERROR: Duration = Duration::from_millis(50);
pub(crate) const POLL: Duration = Duration::from_millis(100);
pub(crate) const FILE_POLL: Duration = Duration::from_millis(2);

/// Where the changes of a request are when its response is released. A greater value is a worse outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Outcome {
    /// On every serving node, or there were none.
    Replicated,
    /// Some node does not have them yet.
    Pending,
    /// Only on the node that made them, although another one could take over without them.
    Isolated,
    /// The node that made them can no longer be asked, or its directory was wiped meanwhile.
    Unknown,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// The position and time of this node's last own change.
    pub(crate) own_change: Option<(u64, Instant)>,
    /// When the directory was last found wiped.
    pub(crate) wiped: Option<Instant>,
    /// The files whose offered versions changed before they were sent, and had no successor in time.
    pub(crate) missed: Recent<Key, ()>,
    /// When a change was last found that cannot be copied.
    pub(crate) dropped: Option<Instant>,
    pub(crate) followers: BTreeMap<String, Follower>,
    /// The nodes that do not replicate this directory.
    pub(crate) lacking: BTreeSet<String>,
}

/// A peer that reads this node's feed.
#[derive(Default)]
pub(crate) struct Follower {
    pub(crate) session: u64,
    pub(crate) applied: u64,
    /// The follower has caught up, so responses wait for it.
    pub(crate) is_awaited: bool,
    /// Responses up to this position may have been released before it was awaited.
    pub(crate) unawaited_until: u64,
    /// When the follower last failed to store an entry.
    pub(crate) failed: Option<Instant>,
    /// When responses last stopped waiting for it.
    pub(crate) lagged: Option<Instant>,
    /// When the follower's session ended.
    pub(crate) lost: Option<Instant>,
    /// The node is live, but does not respond to this one. It gets this node's files from the others, if at all.
    pub(crate) is_silent: bool,
    /// Queries do not wait for it until then, because one has timed out.
    pub(crate) skipped_until: Option<Instant>,
    /// The session is busy with many files, or with large ones.
    pub(crate) has_backlog: bool,
    /// Upgrade from 0.2.0: the follower runs that release.
    pub(crate) is_outdated: bool,
}

/// A response that waits.
pub(crate) struct Held<'a> {
    pub(crate) sent: Instant,
    started: Instant,
    members: &'a watch::Receiver<Members>,
    /// The position that the other nodes must reach, once it is known.
    position: Option<u64>,
}

impl Held<'_> {
    fn is_late(&self) -> bool {
        self.started.elapsed() >= WRITE_HOLD_MAX
    }
}

impl Follower {
    pub(crate) fn is_expected(&self) -> bool {
        self.is_awaited
            && !self.is_silent
            && self.lost.is_none_or(|lost| lost.elapsed() < RECONNECT_WAIT)
    }
}

impl Tree {
    /// Whether a request that was sent at `sent` has certainly changed nothing.
    pub(crate) fn is_untouched(&self, sent: Instant, is_write: bool) -> bool {
        self.watcher.is_quiet_since(sent)
            && !(is_write && (self.lacks_watches() || !self.accepts_versions()))
            && !(is_write && self.awaits_first_copy(sent))
    }

    /// The request was certainly not sent before `not_before`. `overtaking` releases the response ahead of a backlog.
    pub(crate) async fn hold(
        self: &Arc<Self>,
        (sent, not_before): (Instant, Instant),
        is_write: bool,
        members: &watch::Receiver<Members>,
        overtaking: impl Future<Output = Outcome>,
    ) -> Outcome {
        if self.is_untouched(earliest(sent), is_write) {
            return Outcome::Replicated;
        }
        let current = members.borrow().clone();
        let is_new = is_write && self.awaits_first_copy(not_before);
        if !is_new && let Some(outcome) = self.outcome_while_new(&current) {
            // The changes just before the request have had their own pushes.
            let is_untouched = self.is_untouched(not_before, is_write);
            return if is_untouched {
                Outcome::Replicated
            } else {
                outcome
            };
        }
        let started = Instant::now();
        let mut held = Held {
            sent,
            started,
            members,
            position: None,
        };
        let mut is_recorded = true;
        let waiting = async {
            if is_new && let Some(outcome) = self.await_first_copy(members).await {
                return outcome;
            }
            if is_write && self.lacks_watches() && self.is_scanned() && !self.scan_unwatched().await
            {
                return Outcome::Isolated;
            }
            let ticket = self.watcher.demand(is_write.then_some(sent));
            let is_unrelated = |purge: Purge| {
                purge.last_ticket > ticket && purge.last > started + PURGE_WAIT
                    || !is_write && purge.first < earliest(sent)
            };
            let gives_up = || self.watcher.purge(ticket).is_some_and(is_unrelated);
            is_recorded = self.await_ticket(ticket, gives_up).await;
            if !self.is_scanned() {
                return Outcome::Isolated;
            }
            let open = self.await_writers(sent, is_write).await;
            if is_write && !self.has_outdated_follower(members) {
                return self.copy_open_files(open, &mut held).await;
            }
            let outcome = self.await_own_changes(&mut held).await;
            let missed = self.progress.borrow().missed.keys_since(sent);
            is_recorded &= open.is_empty() && missed.is_empty();
            outcome
        };
        let (outcome, has_overtaken) = tokio::select! {
            biased;
            outcome = timeout(limit(is_write), waiting) => (outcome, false),
            outcome = overtaking => (Ok(outcome), true),
        };
        is_recorded |= has_overtaken;
        if let Some(position) = held.position.filter(|_| held.is_late() && !has_overtaken) {
            self.stop_awaiting(position);
        }
        if self.adoption.is_some() && self.stop.is_cancelled() {
            // The path was released meanwhile.
            return Outcome::Pending;
        } else if self.progress.borrow().wiped >= Some(sent) {
            return Outcome::Unknown;
        }
        let outcome = outcome.unwrap_or(Outcome::Isolated);
        let has_dropped = self.progress.borrow().dropped >= Some(sent);
        let may_miss_files = is_write && self.has_problem_since(ProblemKind::Unreadable, sent);
        if has_dropped && is_write {
            Outcome::Isolated
        } else if has_dropped || may_miss_files || !is_recorded {
            outcome.max(Outcome::Pending)
        } else {
            outcome
        }
    }

    /// Upgrade from 0.2.0: that release would copy an open file whole for each response, or refuse it.
    fn has_outdated_follower(&self, members: &watch::Receiver<Members>) -> bool {
        let progress = self.progress.borrow();
        let mut outdated = (progress.followers.iter()).filter(|(_, follower)| follower.is_outdated);
        outdated.any(|(node, _)| {
            members
                .borrow()
                .get(node)
                .is_some_and(|member| member.is_live)
        })
    }

    /// Waits until the other nodes have the changes that this node has recorded since the request was sent.
    pub(crate) async fn await_own_changes(&self, held: &mut Held<'_>) -> Outcome {
        let (sent, members) = (held.sent, held.members);
        let own = self.progress.borrow().own_change;
        let Some((position, _)) = own.filter(|own| own.1 >= earliest(sent)) else {
            return Outcome::Replicated;
        };
        held.position = Some(position);
        let mut progress = self.progress.subscribe();
        let mut wait = CopyWait::new(position, sent);
        loop {
            let current = members.borrow().clone();
            wait.advance(self, &current);
            let is_late = held.is_late();
            let outcome =
                (progress.borrow_and_update()).outcome_at(position, sent, is_late, &current);
            if let Some(outcome) = outcome {
                return outcome;
            }
            let _ = timeout(POLL, progress.changed()).await;
        }
    }

    /// Waits until every change so far is in the index. Returns `false` while the directory is being rescanned.
    pub(crate) async fn settle(&self) -> bool {
        self.await_ticket(self.watcher.demand(None), || false).await
    }

    /// Waits for the files that the scanner has postponed, and that the request may have written. Returns those that
    /// are still being written.
    pub(crate) async fn await_writers(&self, sent: Instant, is_write: bool) -> Vec<Key> {
        let asked = Instant::now();
        let deadline = |events: &Unrecorded, closed: Option<Instant>| match closed {
            _ if events.first > asked => None,
            Some(closed) if closed >= earliest(sent) => Some(closed.min(asked) + REWRITE_WAIT),
            // Only writes wait for an open file, or an open log would delay every read.
            _ => (is_write && events.last + START_ERROR >= sent).then(|| events.first + CLOSE_WAIT),
        };
        loop {
            let mut files = (self.watcher).unrecorded(|it| deadline(it, it.closed).is_some());
            files.retain(|(key, _)| !self.databases.is_exempt(key));
            // A database that page replication cannot open is closed again and again, and must not delay everything.
            let deadlines = files.iter().filter_map(|(key, events)| {
                let is_database = self.databases.owns(key);
                let deadline = deadline(events, events.closed.filter(|_| !is_database))?;
                // Without page replication, a database is never replicated, so waiting is useless.
                let is_futile = is_database && !self.databases.are_replicated;
                let stays_open = events.closed.is_none() && self.watcher.stays_open(key);
                Some((
                    key,
                    if is_futile || stays_open {
                        asked
                    } else {
                        deadline
                    },
                ))
            });
            let deadlines = Vec::from_iter(deadlines);
            if deadlines
                .iter()
                .all(|(_, deadline)| *deadline <= Instant::now())
            {
                return deadlines.into_iter().map(|(key, _)| key.clone()).collect();
            }
            sleep(FILE_POLL).await;
            self.watcher.demand(None);
        }
    }

    pub(crate) async fn await_ticket(&self, ticket: u64, gives_up: impl Fn() -> bool) -> bool {
        let mut finished = self.watcher.finished.subscribe();
        while self.is_scanned() && !gives_up() {
            let waiting = finished.wait_for(|finished| *finished >= ticket);
            if timeout(POLL, waiting).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Waits until responses are held for `peer`, and it has applied everything up to then.
    pub(crate) async fn await_follower(&self, peer: &str) {
        while !self.settle().await {
            sleep(POLL).await;
        }
        let mut progress = self.progress.subscribe();
        let mut target = None;
        let has_all = |progress: &Progress| {
            let follower = progress.followers.get(peer);
            follower.is_some_and(|it| {
                it.is_awaited
                    && it.lost.is_none()
                    && it.applied >= *target.get_or_insert_with(|| *self.head.borrow())
            })
        };
        let _ = progress.wait_for(has_all).await;
    }
}

impl Progress {
    /// Whether `node` has stored the changes from `since` up to `position`.
    pub(crate) fn has_copy(&self, node: &str, position: u64, since: Instant) -> bool {
        let follower = self.followers.get(node);
        follower
            .is_some_and(|follower| follower.applied >= position && follower.failed < Some(since))
    }
    /// `None` while a follower is still expected to reach `position`. Once it is late, one copy is enough.
    fn outcome_at(
        &self,
        position: u64,
        sent: Instant,
        is_late: bool,
        members: &Members,
    ) -> Option<Outcome> {
        let present = members.iter().filter(|(_, member)| !member.has_left);
        let (copies, mut others): (Vec<_>, Vec<_>) =
            present.partition(|(node, _)| self.has_copy(node, position, sent));
        let is_awaited = |(node, member): &(&String, &Member)| {
            let behind = self.followers.get(*node).filter(|it| it.applied < position);
            let is_awaited = |it: &Follower| match (copies.is_empty(), is_late) {
                (true, false) => {
                    it.is_expected() || member.is_serving && member.is_in_sync && it.lost.is_none()
                }
                (true, true) | (false, false) => it.is_expected(),
                (false, true) => false,
            };
            member.is_live && behind.is_some_and(is_awaited)
        };
        if others.iter().any(is_awaited) {
            return None;
        }
        let serves = |(_, member): &(&String, &Member)| member.is_live && member.is_serving;
        let is_pending = others.iter().any(serves);
        others.retain(|(node, _)| !self.lacking.contains(*node));
        // A starting node does not serve, or take over, before it has caught up.
        let are_starting = others.iter().any(|(_, it)| it.is_live) && !others.iter().any(serves);
        Some(match copies.is_empty() && !others.is_empty() {
            true if are_starting => Outcome::Pending,
            true => Outcome::Isolated,
            false if is_pending => Outcome::Pending,
            false => Outcome::Replicated,
        })
    }
}

pub(crate) fn limit(is_write: bool) -> Duration {
    if is_write {
        FIRST_COPY_HOLD_MAX
    } else {
        READ_HOLD_MAX
    }
}

pub(crate) fn earliest(sent: Instant) -> Instant {
    sent.checked_sub(MARGIN).unwrap_or(sent)
}
