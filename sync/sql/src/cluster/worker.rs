//! The thread that owns the replica: it connects, bootstraps, captures, pulls and runs commands.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tracing::{info, warn};

use super::bootstrap::Course;
use super::view::State;
use super::{Database, lock};
use crate::codec;
use crate::error::{Code, Error, Result};
use crate::replica::{Delta, Outcome, Replica};
use crate::value::hash;
use crate::vector::Vector;

/// The outbox is polled more often while it has had entries that no proxied request announced.
const POLL_ACTIVE: Duration = Duration::from_millis(1);
const POLL_IDLE: Duration = Duration::from_millis(20);
const ACTIVE_PERIOD: Duration = Duration::from_secs(1);
/// A drain of more entries ends that period.
const STREAM_ENTRIES: u64 = 3;
/// An unrequested change after this long without one starts with a schema inspection.
const QUIET: Duration = Duration::from_millis(100);
/// How long SQLite's writer postpones its work for a request in flight.
const YIELD_MAX: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a lock conflict or a silent peer is normal, before it is reported.
const GRACE: Duration = Duration::from_secs(3);
const SCAN_BUDGET: Duration = Duration::from_millis(5);
/// The problems that a status carries.
const PROBLEMS_MAX: usize = 50;

pub(super) type Job = Box<dyn FnOnce(&mut Worker) + Send>;

pub(super) struct Worker {
    database: Database,
    runtime: Handle,
    replica: Option<Replica>,
    state: State,
    /// Why the last round failed, and since when rounds fail that way.
    failure: Option<(Error, Instant)>,
    /// Why the last delta of a peer failed, and when to try again.
    pull_failures: BTreeMap<String, (Error, Instant)>,
    /// Whether generated ids are kept apart, and the problem if there is one.
    ids: (bool, Option<Error>),
    size: Option<(u64, usize)>,
    /// Why the database cannot join as it is.
    blocked: Option<Error>,
    /// It is of the right lineage, but too old to catch up by deltas.
    outdated: bool,
    started: Instant,
    polled: Instant,
    last_change: Instant,
    active_until: Instant,
    inspection: Periodic,
    upkeep: Periodic,
}

/// Schedules work at an interval, stretched so that it takes at most a fortieth of the time.
struct Periodic {
    interval: Duration,
    due: Instant,
}

impl Periodic {
    fn every(interval: Duration) -> Self {
        Self {
            interval,
            due: Instant::now(),
        }
    }

    fn start(&self) -> Option<Instant> {
        Some(Instant::now()).filter(|now| *now >= self.due)
    }

    fn finish(&mut self, began: Instant) {
        self.due = Instant::now() + (began.elapsed() * 40).clamp(self.interval, self.interval * 5);
    }
}

impl Worker {
    pub(super) fn new(database: Database) -> Self {
        Self {
            database,
            runtime: Handle::current(),
            replica: None,
            state: State::Starting,
            failure: None,
            pull_failures: BTreeMap::new(),
            ids: (true, None),
            size: None,
            blocked: None,
            outdated: false,
            started: Instant::now(),
            polled: Instant::now(),
            last_change: Instant::now(),
            active_until: Instant::now(),
            inspection: Periodic::every(Duration::from_millis(500)),
            upkeep: Periodic::every(Duration::from_secs(1)),
        }
    }

    pub(super) fn run(mut self, jobs: &Receiver<Job>) {
        let mut retry_at = Instant::now();
        while !self.database.0.stopped.load(SeqCst) {
            if let Ok(job) = jobs.try_recv() {
                job(&mut self);
                retry_at = Instant::now();
            }
            let began = Instant::now();
            if self.state != State::Uninstalled && began >= retry_at {
                match self.round() {
                    Ok(()) => self.failure = None,
                    Err(error) => retry_at = self.fail(error, began),
                }
                self.publish();
            }
            std::thread::park_timeout(self.poll_interval());
        }
    }

    fn poll_interval(&self) -> Duration {
        if Instant::now() < self.active_until {
            POLL_ACTIVE
        } else {
            POLL_IDLE
        }
    }

    pub(super) fn run_job<T>(&mut self, job: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let result = job(self);
        if result
            .as_ref()
            .is_err_and(|error| error.code == Code::Connection)
        {
            self.replica = None;
        }
        self.publish();
        result
    }

    /// The replica, connected if need be.
    pub(super) fn replica(&mut self) -> Result<&mut Replica> {
        if let Some(replica) = self.replica.take() {
            return Ok(self.replica.insert(replica));
        }
        let config = &self.database.0.config;
        config.create_directory()?;
        lock(&self.database.0.readers).clear();
        let mut replica = Replica::open(config.clone())?;
        if !config.shared {
            replica.claim()?;
            replica.remove_remnants()?;
            *lock(&self.database.0.recent) = Default::default();
            replica.recent = self.database.0.recent.clone();
        }
        (self.size, self.blocked, self.upkeep.due) = (None, None, Instant::now());
        Ok(self.replica.insert(replica))
    }

    /// The replica, for commands that need it to be part of the cluster.
    pub(super) fn member(&mut self) -> Result<&mut Replica> {
        if self.database.0.config.shared && !self.captures_shared() {
            self.replica = None;
        }
        let outside = matches!(self.state, State::Blocked | State::Waiting);
        let replica = self.replica()?;
        if outside || replica.head.lineage.is_none() {
            return Err(Error::new(
                Code::Invalid,
                "this node's database has not joined the cluster",
            ));
        }
        Ok(replica)
    }

    pub(super) fn is_paused(&mut self) -> bool {
        self.member()
            .and_then(Replica::inspect)
            .is_err_and(|error| pauses(&error))
    }

    pub(super) fn adopt(&mut self, as_source: bool) -> Result<Outcome> {
        let (source, priority) = {
            let view = self.database.view();
            let remembered = view
                .membership
                .remembered
                .as_ref()
                .map(|remembered| remembered.lineage);
            (
                view.source(),
                view.lineage()
                    .into_iter()
                    .chain(remembered)
                    .map(|lineage| lineage.priority)
                    .max(),
            )
        };
        match source {
            _ if self.database.0.config.shared => Err(Error::new(
                Code::Invalid,
                "a shared database has nothing to adopt",
            )),
            _ if as_source => {
                self.bootstrap(|replica| replica.found(priority.unwrap_or(0).saturating_add(1)))
            }
            Some(node) => self.join(&node, true),
            None => Err(Error::new(
                Code::Peer,
                "no other node can provide a copy of the database",
            )),
        }
    }

    pub(super) fn uninstall(&mut self) -> Result<Outcome> {
        let outcome = self.replica()?.uninstall()?;
        (self.replica, self.failure, self.ids) = (None, None, (true, None));
        self.pull_failures.clear();
        self.enter(State::Uninstalled);
        Ok(outcome)
    }

    fn round(&mut self) -> Result<()> {
        self.replica()?;
        if self.database.0.config.shared {
            return self.shared_round();
        }
        if self.state != State::Ready {
            if self.replica()?.head.lineage.is_none() || self.blocked.is_some() {
                let size = Some(self.replica()?.size()?);
                self.blocked
                    .take_if(|_| self.size.is_some() && self.size != size);
                self.size = size;
            }
            self.publish();
        }
        let (course, source) = {
            let view = self.database.view();
            (view.course(), view.source().filter(|_| self.outdated))
        };
        match source.map_or(course, Course::Join) {
            Course::Wait(node) => {
                let message = format!(
                    "waiting for the database of {node}, to decide which rows are the cluster's"
                );
                return Err(Error::new(Code::Peer, message));
            }
            _ if self.blocked.is_some() && self.outdated => {
                return self.blocked.clone().map_or(Ok(()), Err);
            }
            Course::Replicate => {}
            Course::Found => drop(self.bootstrap(|replica| replica.found(0))?),
            Course::Join(node) => drop(
                self.blocked
                    .clone()
                    .map_or_else(|| self.join(&node, false), Err)?,
            ),
        }
        self.replicate()
    }

    fn join(&mut self, node: &str, adopt: bool) -> Result<Outcome> {
        let (database, runtime) = (self.database.clone(), self.runtime.clone());
        self.bootstrap(|replica| {
            replica.join(
                runtime.block_on(database.pull(node, Vector::default()))?,
                adopt,
            )
        })
    }

    /// Joins the lineage of another cluster, with a priority that makes the other nodes follow.
    pub(super) fn join_link(&mut self, mut delta: Delta, adopt: bool) -> Result<()> {
        let replica = self.member()?;
        delta.outrank(replica.head.lineage);
        // Rows that block the link must not take this node out of rotation.
        if !adopt {
            replica.check_join(&mut delta)?;
        }
        let joined = self.bootstrap(|replica| replica.join(delta.rewind()?, adopt));
        self.blocked = None;
        joined.map(drop)
    }

    fn bootstrap(&mut self, work: impl FnOnce(&mut Replica) -> Result<Outcome>) -> Result<Outcome> {
        if self.state != State::Unavailable {
            self.enter(State::Copying);
        }
        let result = work(self.replica()?);
        self.blocked = result
            .as_ref()
            .err()
            .filter(|error| error.code == Code::DifferentRows)
            .cloned();
        if result.is_ok() {
            (self.outdated, self.size, self.upkeep.due) = (false, None, Instant::now());
            self.publish();
        }
        result
    }

    /// Any commit makes SQLite refuse the first write of a deferred transaction that has already
    /// read. So the writer leaves the database alone until a request in flight asks for a capture.
    fn yields_to_request(&self) -> bool {
        let view = self.database.view();
        let requested = self.database.0.capture_requests.load(SeqCst) > view.captured;
        let writing =
            view.own.open && view.own.is_ready() && view.nodes().any(|(_, status)| status.writing);
        writing && !requested && self.inspection.due.elapsed() < YIELD_MAX
    }

    fn replicate(&mut self) -> Result<()> {
        if self.yields_to_request() {
            return Ok(());
        }
        if self.replica()?.head.migrating.is_some() {
            self.pull()?;
        }
        self.capture()?;
        let heard_all = {
            let view = self.database.view();
            let heard = |node| {
                view.peers
                    .get(node)
                    .is_some_and(|peer| peer.state != State::Starting || peer.lineage.is_some())
            };
            view.membership
                .others
                .iter()
                .all(|(node, member)| !member.live || heard(node))
        };
        let caught_up = self.pull()?;
        self.maintain()?;
        let apply_fails = self
            .pull_failures
            .values()
            .any(|(error, _)| !error.is_warning());
        // The writer goes on with its own writes, even if it cannot apply a peer's.
        let state = match self.state {
            State::Ready if !apply_fails || self.database.view().is_writer() => State::Ready,
            _ if apply_fails => State::Unavailable,
            _ if caught_up && (heard_all || self.started.elapsed() > GRACE) => State::Ready,
            _ => State::Copying,
        };
        self.enter(state);
        Ok(())
    }

    fn capture(&mut self) -> Result<()> {
        let ticket = self.database.0.capture_requests.load(SeqCst);
        let requested = ticket > self.database.view().captured;
        // Being woken to pull is no reason to poll.
        if !requested
            && self.failure.is_none()
            && self.state == State::Ready
            && self.polled.elapsed() < self.poll_interval()
        {
            return Ok(());
        }
        self.polled = Instant::now();
        let changed = self.replica()?.has_changes()?;
        if changed {
            // Writes that start on their own are often those of a migration.
            if !requested && self.last_change.elapsed() > QUIET {
                self.inspection.due = Instant::now();
            }
            self.last_change = Instant::now();
            self.active_until = if requested {
                self.last_change
            } else {
                self.last_change + ACTIVE_PERIOD
            };
        }
        if let Some(began) = self.inspection.start() {
            self.replica()?.inspect()?;
            self.inspection.finish(began);
        }
        // Under a stream of writes, fewer and larger drains cost the application less.
        if changed && self.replica()?.capture()? > STREAM_ENTRIES {
            self.active_until = Instant::now();
        }
        self.publish();
        if requested {
            // The peers apply meanwhile.
            self.replica()?.inspect_quickly()?;
            self.publish();
            self.database.update(|view| view.captured = ticket);
        }
        Ok(())
    }

    /// Pulls from every peer that is ahead, and returns whether this node now has what they had.
    fn pull(&mut self) -> Result<bool> {
        let mut sources: Vec<_> = {
            let view = self.database.view();
            let sources = view
                .peers
                .iter()
                .filter(|(_, peer)| peer.is_source(view.own.lineage));
            sources
                .map(|(node, peer)| {
                    (
                        Reverse(peer.vector.total()),
                        !peer.open,
                        node.clone(),
                        peer.vector.clone(),
                    )
                })
                .collect()
        };
        sources.sort_by_key(|source| (source.0, source.1));
        let mut failures = BTreeMap::new();
        for (_, _, node, theirs) in sources {
            let (own, began) = (self.replica()?.head.vector.clone(), Instant::now());
            if own.covers(&theirs) {
                continue;
            }
            let previous = self.pull_failures.get(&node).cloned();
            if let Some(failure) = previous.clone().filter(|(_, retry_at)| began < *retry_at) {
                failures.insert(node, failure);
                continue;
            }
            let delta = self.runtime.block_on(self.database.pull(&node, own));
            match delta.and_then(|delta| self.replica()?.apply(delta)) {
                Ok(()) => self.publish(),
                Err(error) if pauses(&error) || error.code == Code::Connection => {
                    return Err(error);
                }
                Err(error) if error.code == Code::DifferentRows => {
                    self.outdated = true;
                    return Err(error);
                }
                Err(error) => {
                    if previous.is_none_or(|(known, _)| known != error) {
                        warn!(%error, peer = node, "cannot apply a peer's database changes");
                    }
                    let retry_at = retry_time(&error, began);
                    failures.insert(node, (error, retry_at));
                }
            }
        }
        self.pull_failures = failures;
        Ok(self.pull_failures.is_empty())
    }

    fn maintain(&mut self) -> Result<()> {
        let shared = self.database.0.config.shared;
        let (offset, taking_over, after_failure) = {
            let view = self.database.view();
            let taking_over = view
                .election
                .handover
                .as_ref()
                .is_some_and(|handover| !handover.prepared);
            (
                view.membership.id_offset,
                taking_over,
                view.election.after_failure,
            )
        };
        let due = self.upkeep.start();
        if !shared && (taking_over || due.is_some()) {
            self.ids = self.replica()?.keep_ids_apart(offset)?;
        }
        if taking_over {
            if after_failure
                && self.ids != (true, None)
                && let Err(error) = self.replica()?.skip_ids(offset.unwrap_or(1))
            {
                warn!(%error, "could not skip the ids that the former writer may have used");
            }
            self.database.update(|view| {
                view.election
                    .handover
                    .iter_mut()
                    .for_each(|handover| handover.prepared = true);
            });
        }
        let Some(began) = due.filter(|_| self.pull_failures.is_empty()) else {
            due.into_iter().for_each(|began| self.upkeep.finish(began));
            return Ok(());
        };
        let others = {
            let view = self.database.view();
            let others = view.membership.others.keys().filter(|_| !shared);
            others
                .map(|node| Some(view.peers.get(node)?.vector.clone()))
                .collect()
        };
        let link = self.database.view().link.clone();
        let released = link.as_ref().map(|link| link.released.vector());
        let replica = self.replica()?;
        let result = replica
            .scan(SCAN_BUDGET)
            .and_then(|()| replica.avoid_withheld_ids())
            .and_then(|()| replica.collect_garbage(others, released));
        self.upkeep.finish(began);
        result
    }

    /// Of the nodes that reach a shared database, the first by name captures.
    fn captures_shared(&self) -> bool {
        let view = self.database.view();
        let mut earlier = view
            .membership
            .others
            .iter()
            .filter(|(node, _)| **node < view.config.node);
        !earlier.any(|(node, member)| match view.peers.get(node) {
            Some(peer) => peer.state != State::Unavailable,
            None => member.live && self.started.elapsed() < GRACE,
        })
    }

    fn shared_round(&mut self) -> Result<()> {
        if self
            .database
            .view()
            .peers
            .values()
            .any(|peer| peer.state == State::Uninstalled)
        {
            return self.uninstall().map(drop);
        }
        if self.captures_shared() {
            if self.replica()?.head.lineage.is_none() {
                // Another node may have installed since this one connected.
                self.replica = None;
                if self.replica()?.head.lineage.is_none() {
                    self.bootstrap(|replica| replica.found(0))?;
                }
            }
            match self.capture().and_then(|()| self.maintain()) {
                // There is no other copy to protect.
                Err(error) if pauses(&error) => drop(self.replica()?.accept()?),
                other => other?,
            }
        } else if let Some(began) = self.upkeep.start() {
            self.replica()?.read_catalog()?;
            self.upkeep.finish(began);
        }
        self.enter(State::Ready);
        Ok(())
    }

    /// Handles a failed round, and returns when to try again.
    fn fail(&mut self, error: Error, began: Instant) -> Instant {
        let since = self
            .failure
            .as_ref()
            .filter(|(known, _)| known.code == error.code)
            .map(|(_, since)| *since);
        let persists = since.is_some_and(|since| since.elapsed() > GRACE);
        let state = match error.code {
            Code::Busy => self.state,
            // A statement that raced with a migration: the next inspection finds the cause.
            Code::Other if since.is_none() => self.state,
            Code::Peer if !persists && self.state != State::Waiting => State::Starting,
            Code::Peer => State::Waiting,
            Code::DifferentRows => State::Blocked,
            _ if pauses(&error) => State::Paused,
            _ => State::Unavailable,
        };
        // New privileges and settings take effect on a new connection.
        if matches!(
            error.code,
            Code::Connection | Code::Privilege | Code::ReadOnly
        ) || (error.code == Code::Other && persists)
        {
            self.replica = None;
        }
        if !error.is_warning()
            && self
                .failure
                .as_ref()
                .is_none_or(|(known, _)| *known != error)
        {
            warn!(%error, next = error.next, "database replication is interrupted");
        }
        let retry_at = retry_time(&error, began);
        (self.failure, self.inspection.due) = (Some((error, since.unwrap_or(began))), began);
        self.enter(state);
        retry_at
    }

    fn enter(&mut self, state: State) {
        if std::mem::replace(&mut self.state, state) != state {
            info!(?state, "the database changed state");
            self.failure
                .take_if(|_| matches!(state, State::Ready | State::Copying));
            self.publish();
        }
    }

    /// Shows the worker's state to the proxy and the peers.
    fn publish(&mut self) {
        let failure = self
            .failure
            .iter()
            .filter(|(error, since)| !error.is_warning() || since.elapsed() > GRACE);
        let mut problems: Vec<_> = failure
            .chain(self.pull_failures.values())
            .map(|(error, _)| error.clone())
            .collect();
        problems.extend(self.ids.1.clone());
        let (mut lineage, mut vector, mut tables, mut conflicts, mut objects) = Default::default();
        if let Some(replica) = &mut self.replica {
            (lineage, vector) = (replica.head.lineage, replica.head.vector.clone());
            tables = replica.replicable().count();
            // If the count fails, so does the next round, which reports it.
            conflicts = lineage
                .and_then(|_| replica.count_conflicts().ok())
                .unwrap_or(0);
            objects = (
                replica.catalog.objects.len(),
                u64::from_be_bytes(hash(&codec::encode(&replica.catalog.objects))),
            );
            problems.extend(replica.problems());
        }
        problems.dedup();
        problems.truncate(PROBLEMS_MAX);
        let size = self
            .size
            .filter(|_| lineage.is_none() && self.replica.is_some());
        let (state, needs_majority) = (self.state, !self.ids.0);
        let updated = |own: &super::Status| super::Status {
            state,
            lineage,
            vector: vector.clone(),
            size,
            needs_majority,
            tables,
            conflicts,
            objects,
            problems: problems.clone(),
            ..own.clone()
        };
        let changed = {
            let view = self.database.view();
            updated(&view.own) != view.own
        };
        if changed {
            self.database.update(|view| view.own = updated(&view.own));
        }
    }
}

fn pauses(error: &Error) -> bool {
    matches!(error.code, Code::SchemaChanged | Code::Drift)
}

/// Backs off in proportion to the cost of the failed attempt.
fn retry_time(error: &Error, began: Instant) -> Instant {
    let least = if error.is_warning() {
        POLL_IDLE
    } else {
        RETRY_DELAY
    };
    Instant::now() + (began.elapsed() * 2).clamp(least, GRACE)
}
