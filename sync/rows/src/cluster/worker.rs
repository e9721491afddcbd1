//! The thread that owns the replica. It does the IO of each round, and `lifecycle.rs` decides what
//! state follows.

mod replicate;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use basic_database_types::{Code, Error, Outcome, State};
use tracing::{debug, info, warn};

use super::Database;
use super::bootstrap::Course;
use super::lifecycle::{Event, Failure, GRACE, Size, Stage, pauses};
use super::schedule::Schedule;
use super::sharing::{Mark, Sharing};
use super::stray::StrayWrites;
use super::view::keyless::Multisets;
use crate::codec;
use crate::error::Result;
use crate::replica::{Delta, Former, Journal, Replica};
use crate::value::hash;
use crate::vector::Vector;

/// The problems that a status carries.
const PROBLEMS_MAX: usize = 50;
/// After this many write requests, an app is expected to have created its tables.
const WRITES_MIN: u64 = 3;

pub(super) type Job = Box<dyn FnOnce(&mut Worker) + Send>;
/// Returns the named peer's delta from a vector.
pub(super) type Fetch = Box<dyn FnMut(&str, Vector) -> Result<Delta> + Send>;

pub(super) struct Worker {
    database: Database,
    fetch: Fetch,
    stage: Stage,
    session: Option<Session>,
    /// What the database held when the last connection failed.
    last_seen: Option<Former>,
    /// The same, once it is clear that it has lost only the agent's tables.
    former: Option<Former>,
    /// Why the last delta of each peer failed.
    pull_failures: BTreeMap<String, Failure>,
    ids: Ids,
    strays: StrayWrites,
    sharing: Sharing,
    pub(super) journal: Journal,
    schedule: Schedule,
    started: Instant,
    /// The view's `sink_tables`, as of the session.
    sink_tables: Option<BTreeSet<String>>,
}

/// One connection to the database.
struct Session {
    replica: Replica,
    /// As last measured, while it has not joined.
    size: Option<Size>,
    /// See [`super::Status::unreplicated`].
    unreplicated: BTreeMap<String, bool>,
}

/// The state of generated ids.
#[derive(Default, PartialEq)]
struct Ids {
    /// They are not kept apart from other nodes'.
    may_collide: bool,
    problem: Option<Error>,
}

impl Worker {
    pub(super) fn new(database: Database, fetch: Fetch) -> Self {
        let now = database.now();
        Self {
            journal: Journal::new(&database.0.config),
            database,
            fetch,
            stage: Stage::Starting,
            session: None,
            last_seen: None,
            former: None,
            pull_failures: BTreeMap::new(),
            ids: Ids::default(),
            strays: StrayWrites::default(),
            sharing: Sharing::default(),
            schedule: Schedule::new(now),
            started: now,
            sink_tables: None,
        }
    }

    pub(super) fn run(mut self, jobs: &Receiver<Job>) {
        while !self.database.0.stopped.load(SeqCst) {
            // A command may have removed the cause of a failure.
            let has_run_job = jobs.try_recv().map(|job| job(&mut self)).is_ok();
            self.step(has_run_job);
            // Several jobs may have shared one wake-up.
            if !has_run_job && self.has_nothing_to_poll() {
                std::thread::park();
            } else {
                std::thread::park_timeout(self.schedule.poll_interval(self.now()));
            }
        }
        self.save_progress(true);
    }

    /// With topology `primary` and no sinks, only a job or a new sink brings work, and both wake it.
    fn has_nothing_to_poll(&self) -> bool {
        // Nothing can wake it before its thread is known.
        self.database.0.worker.get().is_some()
            && self.database.captures_nothing()
            && self.sink_tables == self.database.view().sink_tables
            && self.stage.failure().is_none()
    }

    /// Runs one round, unless the last one failed too recently.
    pub(super) fn step(&mut self, skip_backoff: bool) {
        let began = self.now();
        let backs_off = self
            .stage
            .failure()
            .is_some_and(|failure| began < failure.retry_at);
        if self.stage == Stage::Uninstalled || (backs_off && !skip_backoff) {
            return;
        }
        match self.round(began) {
            Ok(event) => event.into_iter().for_each(|event| self.advance(event)),
            Err(error) => self.advance(Event::Failed { error, began }),
        }
        self.publish();
        self.save_progress(false);
    }

    pub(super) fn run_job<T>(&mut self, job: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let (began, result) = (self.now(), job(self));
        if let Some(error) = result
            .as_ref()
            .err()
            .filter(|error| error.code == Code::Connection)
        {
            self.disconnect();
            if self.stage != Stage::Uninstalled {
                self.advance(Event::Failed {
                    error: error.clone(),
                    began,
                });
            }
        }
        self.publish();
        result
    }

    /// The replica, connected if need be.
    pub(super) fn replica(&mut self) -> Result<&mut Replica> {
        Ok(&mut self.session()?.replica)
    }

    /// The replica, for commands that need it to be part of the cluster.
    pub(super) fn member(&mut self) -> Result<&mut Replica> {
        if self.database.0.config.shared && !self.captures_shared() {
            self.session = None;
        }
        let outside = matches!(self.stage.state(), State::Blocked | State::Waiting);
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
            let lineages = view.lineage().into_iter().chain(remembered);
            (
                view.source(),
                lineages.map(|lineage| lineage.priority).max(),
            )
        };
        match source {
            _ if self.database.0.config.shared => Err(Error::new(
                Code::Invalid,
                "a shared database has nothing to adopt",
            )),
            _ if as_source => {
                self.database.update(|view| view.isolation = None);
                self.bootstrap(|replica, _| replica.found(priority.unwrap_or(0).saturating_add(1)))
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
        (self.session, self.ids) = (None, Ids::default());
        self.pull_failures.clear();
        self.advance(Event::Uninstalled);
        Ok(outcome)
    }

    /// Joins the lineage of another cluster, with a priority that makes the other nodes follow.
    pub(super) fn join_link(&mut self, mut delta: Delta, adopt: bool) -> Result<()> {
        let replica = self.member()?;
        delta.outrank(replica.head.lineage);
        // Rows that block the link must not take this node out of rotation.
        if !adopt {
            replica.check_join(&mut delta)?;
        }
        self.bootstrap(|replica, _| replica.join(delta.rewind()?, adopt))
            .map(drop)
    }

    fn now(&self) -> Instant {
        self.database.now()
    }

    fn disconnect(&mut self) {
        if let Some(session) = self.session.take() {
            self.last_seen = session.replica.former();
        }
    }

    /// Replication goes on without the file, as it does after the loss of the data directory.
    fn save_progress(&mut self, force: bool) {
        let now = self.now();
        if let Some(session) = &mut self.session
            && let Err(error) = session.replica.save_progress(now, force)
        {
            debug!(%error, "could not record the database's progress");
        }
    }

    fn session(&mut self) -> Result<&mut Session> {
        if let Some(session) = self.session.take() {
            return Ok(self.session.insert(session));
        }
        let config = &self.database.0.config;
        config.create_directory()?;
        self.database.0.readers.lock().clear();
        let mut replica = Replica::open(config.clone())?;
        replica.policy.only.clone_from(&self.sink_tables);
        if !config.shared {
            replica.claim()?;
            let has_remnants = replica.remove_remnants()?;
            if let Some(seen) = self.last_seen.take() {
                let has_tables = has_remnants || replica.has_table_of(&seen);
                self.former = (has_tables && replica.head.lineage.is_none()).then_some(seen);
            }
            replica.policy.update(&self.database.view());
            *self.database.0.recent.lock() = Default::default();
            replica.recent = self.database.0.recent.clone();
        }
        replica.upgrade_installation();
        self.schedule.upkeep.due = self.now();
        Ok(self.session.insert(Session {
            replica,
            size: None,
            unreplicated: BTreeMap::new(),
        }))
    }

    /// Returns how the round ended, unless it changes nothing.
    fn round(&mut self, began: Instant) -> Result<Option<Event>> {
        self.follow_sinks()?;
        if self.database.primary().is_some()
            && self.sink_tables.as_ref().is_none_or(BTreeSet::is_empty)
        {
            return Ok(None);
        }
        let is_new = self.session.is_none();
        self.session()?;
        if self.database.0.config.shared {
            return self.shared_round();
        }
        let database = self.database.clone();
        self.replica()?.policy.update(&database.view());
        if is_new || self.stage.state() != State::Ready {
            if self.replica()?.head.lineage.is_none() {
                self.measure()?;
            }
            self.publish();
        }
        let course = {
            let view = self.database.view();
            let source = view.source().filter(|_| self.stage.is_outdated());
            source.map_or_else(|| view.course(), Course::Join)
        };
        match course {
            Course::Wait(node) => {
                let message = format!(
                    "waiting for the database of {node}, to decide which rows are the cluster's"
                );
                return Err(Error::new(Code::Peer, message));
            }
            Course::Replicate if self.stage.is_outdated() => return Ok(None),
            Course::Replicate => {}
            Course::Found => drop(self.bootstrap(|replica, _| replica.found(0))?),
            Course::Join(node) => {
                if let Some(refusal) = self.try_join(&node, began)? {
                    return Ok(Some(refusal));
                }
            }
        }
        self.replicate()
    }

    fn follow_sinks(&mut self) -> Result<()> {
        let wanted = self.database.view().sink_tables.clone();
        let is_reachable = || self.database.is_relaying();
        if wanted != self.sink_tables && is_reachable() {
            if wanted.as_ref().is_some_and(BTreeSet::is_empty) && self.captures_shared() {
                self.remove_capture()?;
            }
            (self.session, self.sink_tables) = (None, wanted);
        }
        Ok(())
    }

    /// Removes an installation, if there is one. The next round that needs one starts afresh.
    pub(super) fn remove_capture(&mut self) -> Result<()> {
        self.session = None;
        self.replica()?.uninstall_if_installed()?;
        self.session = None;
        Ok(())
    }

    fn measure(&mut self) -> Result<Size> {
        let session = self.session()?;
        Ok(*session.size.insert(session.replica.size()?))
    }

    /// Returns the refusal, if the database has rows that the cluster lacks.
    fn try_join(&mut self, node: &str, began: Instant) -> Result<Option<Event>> {
        if let Some(former) = self.former.clone() {
            let rejoined = self.bootstrap(|replica, fetch| {
                replica
                    .rejoin(fetch(node, Vector::default())?, &former)
                    .map(|()| Outcome::default())
            });
            match rejoined {
                Err(error) if error.is_warning() || error.code == Code::Connection => {
                    return Err(error);
                }
                Err(error) => {
                    warn!(%error, "the database cannot keep its changes, and joins like a new one");
                }
                Ok(_) => {
                    self.former = None;
                    return Ok(None);
                }
            }
            self.former = None;
            self.replica()?.uninstall_if_installed()?;
        }
        let (size, before) = (self.measure()?, self.stage.clone());
        let joined = match &before {
            Stage::Blocked {
                failure,
                size: known,
                ..
            } if *known == size => Err(failure.error.clone()),
            _ => self.join(node, false),
        };
        match joined {
            Err(error) if error.code == Code::DifferentRows => {
                self.stage = before;
                Ok(Some(Event::JoinRefused { error, began, size }))
            }
            other => other.map(|_| None),
        }
    }

    fn join(&mut self, node: &str, adopt: bool) -> Result<Outcome> {
        self.bootstrap(|replica, fetch| replica.join(fetch(node, Vector::default())?, adopt))
    }

    fn bootstrap(
        &mut self,
        work: impl FnOnce(&mut Replica, &mut Fetch) -> Result<Outcome>,
    ) -> Result<Outcome> {
        self.advance(Event::BootstrapBegan);
        self.session()?;
        let session = self.session.as_mut().expect("it has just connected");
        let outcome = work(&mut session.replica, &mut self.fetch)?;
        self.schedule.upkeep.due = self.now();
        self.publish();
        Ok(outcome)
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
            None => member.live && self.now() < self.started + GRACE,
        })
    }

    fn shared_round(&mut self) -> Result<Option<Event>> {
        let is_uninstalled = |peer: &super::Status| peer.state == State::Uninstalled;
        if self.database.view().peers.values().any(is_uninstalled) {
            return self.uninstall().map(|_| None);
        }
        if self.captures_shared() {
            self.sharing = Sharing::default();
            if self.replica()?.head.lineage.is_none() {
                // Another node may have installed since this one connected.
                self.session = None;
                if self.replica()?.head.lineage.is_none() {
                    self.bootstrap(|replica, _| replica.found(0))?;
                }
            }
            match self.capture().and_then(|()| self.maintain()) {
                // There is no other copy to protect.
                Err(error) if pauses(&error) => drop(self.replica()?.accept()?),
                other => other?,
            }
        } else if let Some(began) = self.schedule.upkeep.start(self.now()) {
            self.replica()?.read_catalog()?;
            self.check_sharing()?;
            self.schedule.upkeep.finish(began, self.now());
        }
        if let Some(problem) = self.sharing.problem(self.now()) {
            return Err(problem);
        }
        Ok(Some(Event::Replicated {
            caught_up: true,
            apply_fails: false,
            is_writer: false,
        }))
    }

    /// Looks in this node's database for the position of the node that captures. With topology `primary`, the relay
    /// leads to one database.
    fn check_sharing(&mut self) -> Result<()> {
        let view = self.database.view();
        let capturing = (view.peers.iter()).find(|(_, peer)| peer.state != State::Unavailable);
        let capturing = capturing
            .filter(|(_, peer)| peer.is_ready() && peer.lineage.is_some())
            .filter(|_| self.database.primary().is_none())
            .map(|(node, peer)| (node.clone(), Mark::of(peer)));
        drop(view);
        let Some((node, theirs)) = capturing else {
            self.sharing = Sharing::default();
            return Ok(());
        };
        let head = self.replica()?.read_head()?;
        let own = Mark {
            lineage: head.lineage,
            vector: head.vector,
        };
        let now = self.now();
        self.sharing.compare(&node, theirs, &own, now);
        Ok(())
    }

    /// Reports a database without tables beside an app that writes, probably to another one.
    fn unused_problem(&self) -> Option<Error> {
        let shared = &self.database.0;
        let is_unused = self.stage == Stage::Ready
            && !shared.config.shared
            && shared.capture_requests.load(SeqCst) >= WRITES_MIN
            && self.session.as_ref()?.replica.catalog.tables.is_empty();
        is_unused.then(|| {
            let message = format!(
                "the app has served writes, but {} has no tables, so nothing is replicated",
                shared.config.url
            );
            Error::new(Code::Advice, message).next(
                "if the app keeps its data in another database, name that one in [database] url",
            )
        })
    }

    fn advance(&mut self, event: Event) {
        let now = self.now();
        let next = self.stage.next(event, now);
        let previous = std::mem::replace(&mut self.stage, next);
        if let Some(failure) = self.stage.failure() {
            let error = &failure.error;
            if !error.is_warning() && previous.failure().is_none_or(|known| known.error != *error) {
                warn!(%error, next = error.next, "database replication is interrupted");
            }
            self.schedule.inspection.due = now;
            if failure.needs_reconnect(now) {
                self.disconnect();
            }
        }
        if previous.state() != self.stage.state() {
            info!(state = ?self.stage.state(), "the database changed state");
            self.publish();
        }
    }

    /// Shows the worker's state to the proxy and the peers.
    fn publish(&mut self) {
        let (now, mut status) = (self.now(), super::Status::default());
        let failures = self
            .stage
            .failure()
            .into_iter()
            .chain(self.pull_failures.values());
        let mut problems: Vec<_> = failures
            .filter_map(|failure| failure.problem(now))
            .cloned()
            .collect();
        problems.extend(self.database.view().vote_problem());
        problems.extend(self.ids.problem.clone());
        let is_linked_standby = self.database.view().own.standby;
        problems.extend(self.strays.problem(now, is_linked_standby));
        problems.extend(self.strays.keyless_problem(now));
        let follows_override = self
            .database
            .view()
            .record()
            .is_some_and(|it| it.version.follows_override());
        problems.extend(self.journal.problems(follows_override));
        problems.extend(self.unused_problem());
        if let Some(Session {
            replica,
            size,
            unreplicated,
        }) = &mut self.session
        {
            let head = &replica.head;
            (status.lineage, status.vector, status.term) =
                (head.lineage, head.vector.clone(), head.term);
            status.origin = replica.origin;
            if self
                .database
                .view()
                .peers
                .values()
                .any(|peer| peer.state == State::Paused)
            {
                status.epochs.clone_from(&head.epochs);
            }
            status.unreplicated.clone_from(unreplicated);
            status.multisets.waiting = replica.waiting_multisets();
            status.lacks_objects = replica.lacks_objects();
            status.size = size.filter(|_| head.lineage.is_none());
            status.tables = replica.catalog.replicable().count();
            // If the count fails, so does the next round, which reports it.
            status.conflicts = status
                .lineage
                .and_then(|_| replica.count_conflicts().ok())
                .unwrap_or(0);
            if !replica.copies_objects() {
                let names = &replica.catalog.object_names;
                status.objects = (names.len(), u64::from_be_bytes(hash(&codec::encode(names))));
            }
            problems.extend(replica.problems());
        }
        problems.dedup();
        problems.truncate(PROBLEMS_MAX);
        let updated = |own: &super::Status| super::Status {
            state: self.stage.state(),
            lineage: status.lineage,
            vector: status.vector.clone(),
            term: status.term,
            origin: status.origin,
            size: status.size,
            needs_majority: self.ids.may_collide,
            tables: status.tables,
            conflicts: status.conflicts,
            objects: status.objects,
            problems: problems.clone(),
            is_upgraded: true,
            unreplicated: status.unreplicated.clone(),
            lacks_objects: status.lacks_objects,
            epochs: status.epochs.clone(),
            multisets: Multisets {
                is_known: true,
                is_known_to_link: true,
                waiting: status.multisets.waiting.clone(),
            },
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
