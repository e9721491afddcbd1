//! One round of a replica that has joined: capture, pull, and upkeep.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use basic_database_types::Code;
use tracing::{info, warn};

use super::{Ids, Worker};
use crate::cluster::lifecycle::{Event, Failure, GRACE, Stage, pauses};
use crate::cluster::view::View;
use crate::error::Result;
use crate::replica::{Merge, Policy, WriterTables};

/// How long SQLite's writer postpones its work for a request in flight.
const YIELD_MAX: Duration = Duration::from_secs(2);
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const SCAN_BUDGET: Duration = Duration::from_millis(5);
/// A node that takes no writes ignores smaller jumps of an id counter, as MySQL follows them with DDL.
const ID_TOLERANCE: u64 = 10_000;

impl Policy {
    pub(super) fn update(&mut self, view: &View) {
        let tables = |writer: &str| {
            let Some(status) = view.status(writer) else {
                return WriterTables::default();
            };
            let unreplicated = status
                .unreplicated
                .iter()
                .filter(|(_, has_rows)| **has_rows);
            WriterTables {
                epochs: status.epochs.clone(),
                unreplicated: unreplicated.map(|(label, _)| label.clone()).collect(),
            }
        };
        self.writer = view.own.writer().filter(|_| !view.is_writer()).map(tables);
        (self.follows, self.quiet_period) = (!view.config.pauses_on_migrations, QUIET_PERIOD);
        self.is_fenced = view.expects_fence();
    }
}

impl Worker {
    pub(super) fn replicate(&mut self) -> Result<Option<Event>> {
        if self.yields_to_request() {
            return Ok(None);
        }
        if self.replica()?.head.migrating.is_some() {
            self.pull()?;
        }
        self.capture()?;
        self.hand_over_ids()?;
        let view = self.database.view();
        let (heard_all, may_end_isolation) = (view.has_heard_all(), view.may_end_isolation());
        drop(view);
        self.pull()?;
        if may_end_isolation && self.pull_failures.is_empty() {
            self.database.update(|view| view.isolation = None);
        }
        self.maintain()?;
        let view = self.database.view();
        Ok(Some(Event::Replicated {
            caught_up: self.pull_failures.is_empty()
                && (heard_all || self.now() > self.started + GRACE),
            apply_fails: self
                .pull_failures
                .values()
                .any(|failure| !failure.error.is_warning()),
            // A successor that cannot collect the acknowledged writes must make way for another.
            is_writer: view.is_writer()
                && view
                    .record()
                    .is_none_or(|record| view.fencing.election.leads(&record.version)),
        }))
    }

    /// No trigger reports an id counter's moves, so the writer reads them all before its successor opens.
    fn hand_over_ids(&mut self) -> Result<()> {
        let view = self.database.view();
        let (is_open, owes, has_stopped) =
            (view.own.open, view.owes_ids, view.has_stopped_writing());
        drop(view);
        if is_open && !owes {
            self.database.update(|view| view.owes_ids = true);
        } else if owes && has_stopped {
            let (are_apart, replica) = (!self.ids.may_collide, self.replica()?);
            replica.inspect()?;
            replica.capture()?;
            replica.hand_over_ids(are_apart)?;
            self.publish();
            self.database.update(|view| view.owes_ids = false);
        }
        Ok(())
    }

    /// No trigger reports a write to a table that is not replicated.
    fn check_unreplicated(&mut self) -> Result<()> {
        if !self.database.0.config.shared {
            let session = self.session()?;
            session.unreplicated = session.replica.unreplicated_tables()?;
        }
        Ok(())
    }

    /// Replicates the tables without a key that date from before the cluster could.
    fn start_multisets(&mut self) -> Result<()> {
        if !self.replica()?.starts_multisets() || self.session()?.unreplicated.is_empty() {
            return Ok(());
        }
        self.publish();
        let labels = self.database.view().multisets_to_start();
        if labels.is_empty() {
            return Ok(());
        }
        info!(tables = ?labels, "starting to replicate tables without a key");
        self.replica()?.start_multisets(labels)?;
        self.replica()?.inspect()?;
        self.check_unreplicated()
    }

    /// Reports the tables that this node's app should have left to the writer.
    fn note_stray_writes(&mut self, was_writer: bool, now: Instant) -> Result<()> {
        let upkeep = &mut self.replica()?.upkeep;
        let (tables, keyless) = (
            take(&mut upkeep.drained_tables),
            take(&mut upkeep.written_multisets),
        );
        let view = self.database.view();
        if view.own.standby {
            self.strays.note(tables, now);
        } else if view.own.writer().is_some() && !view.is_writer() && !view.config.writes_anywhere {
            self.strays.note(tables, now);
            if !was_writer && !view.is_deposed() {
                self.strays.note_keyless(keyless, now);
            }
        }
        Ok(())
    }

    /// Any commit makes SQLite refuse the first write of a deferred transaction that has already
    /// read. So the writer leaves the database alone until a request in flight asks for a capture.
    fn yields_to_request(&self) -> bool {
        let view = self.database.view();
        let requested = self.database.0.capture_requests.load(SeqCst) > view.captured;
        let writing =
            view.own.open && view.own.is_ready() && view.nodes().any(|(_, status)| status.writing);
        writing && !requested && self.now() < self.schedule.inspection.due + YIELD_MAX
    }

    pub(super) fn capture(&mut self) -> Result<()> {
        let (ticket, now) = (self.database.0.capture_requests.load(SeqCst), self.now());
        let requested = ticket > self.database.view().captured;
        // Being woken to pull is no reason to poll.
        let is_early = now < self.schedule.polled + self.schedule.poll_interval(now);
        if !requested && self.stage == Stage::Ready && is_early {
            return Ok(());
        }
        self.schedule.polled = now;
        let was_writer = self.database.view().was_writer;
        self.replica()?.policy.postdates_inserts = was_writer;
        let changed = self.replica()?.has_changes()?;
        self.schedule.empty_poll = self.now() - now;
        if changed {
            self.schedule.note_change(requested, self.now());
        }
        if let Some(began) = self.schedule.inspection.start(self.now()) {
            self.replica()?.inspect()?;
            self.check_unreplicated()?;
            self.start_multisets()?;
            self.schedule.inspection.finish(began, self.now());
        }
        if changed {
            let entries = self.replica()?.capture()?;
            self.schedule.note_drain(entries, self.now());
        }
        self.note_stray_writes(was_writer, now)?;
        if was_writer {
            self.replica()?.policy.postdates_inserts = false;
            self.database.update(|view| view.was_writer = false);
        }
        self.publish();
        if requested {
            // The peers apply meanwhile.
            self.replica()?.inspect_quickly()?;
            self.check_unreplicated()?;
            self.publish();
            self.database.update(|view| view.captured = ticket);
        }
        if self.database.view().exposure.wants_capture(now) {
            self.database
                .update(|view| view.exposure.note_capture(now, view.own.vector.clone()));
        }
        Ok(())
    }

    /// Pulls from every peer that is ahead, the most advanced first.
    fn pull(&mut self) -> Result<()> {
        let sources = {
            let view = self.database.view();
            let mut sources: Vec<_> = view
                .peers
                .iter()
                .filter(|(_, peer)| peer.is_source(view.own.lineage))
                .collect();
            sources
                .sort_by_key(|(_, peer)| (Reverse((peer.term, peer.vector.total())), !peer.open));
            sources
                .into_iter()
                .map(|(node, _)| node.clone())
                .collect::<Vec<_>>()
        };
        let mut failures = BTreeMap::new();
        for node in sources {
            if !self.has_news(&node) {
                continue;
            }
            let (previous, began) = (self.pull_failures.get(&node).cloned(), self.now());
            if let Some(failure) = previous.clone().filter(|failure| began < failure.retry_at) {
                failures.insert(node, failure);
                continue;
            }
            match self.pull_from(&node) {
                Ok(()) => self.publish(),
                Err(error)
                    if pauses(&error)
                        || matches!(error.code, Code::Connection | Code::DifferentRows) =>
                {
                    return Err(error);
                }
                Err(error) => {
                    if previous.as_ref().is_none_or(|known| known.error != error) {
                        warn!(%error, peer = node, "cannot apply a peer's database changes");
                    }
                    failures.insert(
                        node,
                        Failure::new(error, previous.as_ref(), began, self.now()),
                    );
                }
            }
        }
        self.pull_failures = failures;
        Ok(())
    }

    /// Whether a peer has changes or a term that this node lacks and may take.
    fn has_news(&self, node: &str) -> bool {
        let view = self.database.view();
        let Some(peer) = view.peers.get(node) else {
            return false;
        };
        let own = &view.own.vector;
        match view.merge_from(node, peer.term) {
            Some(Merge::Defer { adopt_term: true }) if peer.vector.covers(own) => true,
            merge => merge.is_some() && !own.covers(&peer.vector),
        }
    }

    fn pull_from(&mut self, node: &str) -> Result<()> {
        let base = self.replica()?.head.vector.clone();
        let delta = (self.fetch)(node, base)?;
        // Terms may have changed since the peer's last status.
        let view = self.database.view();
        // A writer that has not heard of its successor must not judge the successor's writes.
        let is_known = view
            .record()
            .is_none_or(|record| delta.newest_term() <= record.version.term);
        let merge = view.merge_from(node, delta.term()).filter(|_| is_known);
        drop(view);
        merge.map_or(Ok(()), |merge| self.replica()?.apply_as(delta, merge))
    }

    pub(super) fn maintain(&mut self) -> Result<()> {
        let due = self.schedule.upkeep.start(self.now());
        if !self.database.0.config.shared {
            self.prepare_writes(due.is_some())?;
        }
        let Some(began) = due else {
            return Ok(());
        };
        let result = match self.pull_failures.is_empty() {
            true => self.upkeep(),
            false => Ok(()),
        };
        self.schedule.upkeep.finish(began, self.now());
        result
    }

    /// Keeps generated ids apart, and does what a new writer must do before it opens.
    fn prepare_writes(&mut self, is_due: bool) -> Result<()> {
        let view = self.database.view();
        let (offset, after_failure) = (view.membership.id_offset, view.election.after_failure);
        let (preparing, term) = (view.fencing.election.preparing(), view.term_to_begin());
        let handover = view
            .election
            .handover
            .as_ref()
            .filter(|_| view.record().is_none());
        let taking_over =
            preparing.is_some() || handover.is_some_and(|handover| !handover.prepared);
        drop(view);
        if taking_over || is_due {
            let (apart, problem) = self.replica()?.keep_ids_apart(offset)?;
            self.ids = Ids {
                may_collide: !apart,
                problem,
            };
        }
        if let Some(term) = term {
            self.replica()?.begin_term(term)?;
        }
        if !taking_over {
            return Ok(());
        }
        let replica = self.replica()?;
        if let Err(error) = replica
            .avoid_withheld_ids()
            .and_then(|()| replica.follow_ids(0))
        {
            warn!(%error, "could not advance the id counters to the former writer's");
        }
        if after_failure
            && self.ids != Ids::default()
            && let Err(error) = self.replica()?.skip_ids(offset.unwrap_or(1))
        {
            warn!(%error, "could not skip the ids that the former writer may have used");
        }
        self.publish();
        self.database.update(|view| {
            view.election.after_failure = false;
            view.election
                .handover
                .iter_mut()
                .for_each(|handover| handover.prepared = true);
            preparing
                .into_iter()
                .for_each(|version| view.fencing.election.prepared(version));
        });
        Ok(())
    }

    fn upkeep(&mut self) -> Result<()> {
        let view = self.database.view();
        let others = view
            .membership
            .others
            .keys()
            .filter(|_| !view.config.shared);
        let others = others
            .map(|node| Some(view.peers.get(node)?.vector.clone()))
            .collect();
        let (link, is_writer) = (view.link.clone(), view.own.open);
        let tolerance = if view.config.writes_anywhere {
            0
        } else {
            ID_TOLERANCE
        };
        drop(view);
        let now = self.now();
        let replica = self.replica()?;
        if let Err(error) = replica.find_left_out(now) {
            tracing::debug!(%error, "cannot list the server's events and sessions");
        }
        replica.note_upgraded()?;
        replica.retry_objects()?;
        replica.scan(SCAN_BUDGET)?;
        replica.avoid_withheld_ids()?;
        if is_writer {
            replica.capture_ids(SCAN_BUDGET)?;
        } else {
            replica.follow_ids(tolerance)?;
        }
        replica.collect_garbage(others, link.as_ref().map(|link| link.released.vector()))
    }
}
