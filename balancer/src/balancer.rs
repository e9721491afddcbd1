//! Selects an endpoint for each attempt and records the outcome.
//!
//! The balancer takes the full endpoint list ([`Balancer::set_endpoints`]) and each attempt's
//! outcome ([`Balancer::record`]). It provides the next endpoint to try
//! ([`Balancer::next_attempt`]) and per-endpoint status ([`Balancer::snapshot`]). It does no IO and
//! takes the time as an argument.
//!
//! Selection reads a precomputed [`Table`] and neither locks nor allocates while all endpoints are
//! healthy. Failures are reported, under a lock, to the [`Roster`], which builds a new table.
//!
//! The table fails open: if no endpoint is healthy, less healthy ones are used, because trying a
//! server that is presumed dead is better than certain failure. `None` means that no endpoint is
//! left to try.

use std::cell::Cell;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

use crate::config::Config;
use crate::endpoint::{Endpoint, EndpointId};
use crate::health::Change;
use crate::load::Evidence;
use crate::preference::Preference;
use crate::queue::Queue;
use crate::roster::{Ejected, Roster};
use crate::snapshot::EndpointSnapshot;
use crate::split::Split;
use crate::strategy::{Spread, Strategy};
use crate::table::{Entry, Learned, Memory, Table};
use crate::target::Target;

/// Spreads attempts over endpoints. Clones share everything.
#[derive(Clone)]
pub struct Balancer {
    shared: Arc<Shared>,
}

struct Shared {
    config: Config,
    memory: Memory,
    table: ArcSwap<Table>,
    /// Whoever changes it makes the next table from it before letting go.
    roster: Mutex<Roster>,
    /// Where endpoints can be full.
    queue: Option<Arc<Queue>>,
}

/// Who asks for an endpoint, and when.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'a> {
    /// The time.
    pub now: Instant,
    /// Endpoints that this request has been to already. They do not get it again.
    pub tried: &'a [EndpointId],
    /// A hash of what should always lead to the same endpoint, such as the client's address. The
    /// same on every proxy of a cluster, if all are to agree.
    pub key: Option<u64>,
    /// A number drawn at random for this attempt.
    pub random: u64,
    /// The endpoint at which this client stays for as long as it does well.
    pub stay: Option<&'a EndpointId>,
    /// Whether the request can be sent again. One that cannot tries nobody who may fail it, as long as others
    /// would.
    pub is_repeatable: bool,
    /// How the endpoint is chosen, if not as for all others.
    pub spread: Option<&'a Spread>,
}

impl Balancer {
    /// A balancer without endpoints.
    pub fn new(config: Config) -> Self {
        let roster = Mutex::new(Roster::new(config.strategy, config.prefer));
        Self {
            shared: Arc::new(Shared {
                queue: config.in_flight_max.map(|_| Arc::default()),
                config,
                memory: Memory::default(),
                table: ArcSwap::default(),
                roster,
            }),
        }
    }

    /// Replaces the endpoints. What was learned about those that stay (same id, same target) is
    /// kept; an endpoint that was refused and is accepted now is no longer ejected. Of several
    /// with one id the first counts. Attempts under way are not disturbed.
    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.with_roster(|roster| roster.replace(endpoints));
    }

    /// Spreads attempts in another way from now on. What was learned about endpoints is kept.
    pub fn set_strategy(&self, strategy: Strategy) {
        self.with_roster(|roster| roster.set_strategy(strategy));
    }

    /// Divides requests between two groups, or with `None` stops doing so. Pinned writes are not affected.
    pub fn set_split(&self, split: Option<Split>) {
        self.with_roster(|roster| roster.set_split(split));
    }

    /// How attempts are spread now.
    pub fn strategy(&self) -> Strategy {
        self.with_roster(|roster| roster.strategy())
    }

    /// Prefers other endpoints from now on.
    pub fn set_preference(&self, prefer: Preference) {
        self.with_roster(|roster| roster.set_preference(prefer));
    }

    /// Who is asked before all others now.
    pub fn preference(&self) -> Preference {
        self.with_roster(|roster| roster.preference())
    }

    /// The endpoint to try now, other than those tried already.
    ///
    /// It counts as in flight until the returned value is dropped.
    pub fn next_attempt(&self, ask: Ask<'_>) -> Option<Picked> {
        let Shared {
            config,
            memory,
            table,
            ..
        } = &*self.shared;
        let table = table.load();
        let entry = if table.is_due(ask.now) {
            self.review(&ask)
        } else {
            table.choose(memory, &ask, config)
        };
        entry.map(|entry| Picked::new(entry, self.shared.queue.as_ref()))
    }

    /// Picks the endpoint `id` whatever its health and admission; `None` if it is unknown or at its concurrency limit.
    pub(crate) fn pick_pinned(&self, id: &EndpointId) -> Option<Picked> {
        let roster = self.lock_roster();
        let entry = roster.entry(id)?;
        let limit = self.shared.config.in_flight_max.unwrap_or(u64::MAX);
        let has_capacity = entry.learned.counters.in_flight.value() < limit;
        has_capacity.then(|| Picked::new(Arc::clone(entry), self.shared.queue.as_ref()))
    }

    /// Whether `id` is one of the endpoints.
    pub(crate) fn knows(&self, id: &EndpointId) -> bool {
        self.lock_roster().entry(id).is_some()
    }

    /// Where requests wait while no endpoint may take more; `None` if they may take any number.
    pub(crate) fn queue(&self) -> Option<&Queue> {
        self.shared.queue.as_deref()
    }

    /// Whether there may be an endpoint other than those `tried`, be it one that may take no more now. Whoever
    /// waits for it is woken when that is known better.
    pub(crate) fn has_others(&self, tried: &[EndpointId]) -> bool {
        self.shared.table.load().has_others(tried)
    }

    /// Learns at `now` how the attempt with `picked` went.
    pub fn record(&self, now: Instant, picked: &Picked, outcome: Outcome<'_>) {
        match outcome {
            Outcome::Answered { waited, status } => {
                self.record_answer(now, &picked.entry, waited, status);
            }
            Outcome::Failed(kind, error) => self.record_failure(now, &picked.entry, kind, error),
        }
    }

    /// Looks at `now` for endpoints that have gone silent, which nobody reports. To be called several
    /// times a second.
    pub(crate) fn look(&self, now: Instant) {
        tell(self.with_roster(|roster| roster.look(now, &self.shared.config)));
        // Time may have brought somebody back, which is seen by whoever asks for an endpoint.
        if let Some(queue) = &self.shared.queue {
            queue.stir();
        }
    }

    /// What is known at `now` about each endpoint, in the order in which they were given.
    pub fn snapshot(&self, now: Instant) -> Vec<EndpointSnapshot> {
        self.with_roster(|roster| {
            let longest = roster.longest_service(now, &self.shared.config);
            let members = roster.members().iter();
            members
                .map(|member| EndpointSnapshot::new(member, now, longest))
                .collect()
        })
    }

    fn record_answer(&self, now: Instant, entry: &Entry, waited: Duration, status: u16) {
        let (learned, config) = (&entry.learned, &self.shared.config);
        let is_error = status >= 500;
        let evidence = if is_error {
            Evidence::Refusal
        } else {
            Evidence::Work
        };
        learned.counters.answers.add(status, waited);
        learned
            .latency
            .observe(now, waited, evidence, config.latency_memory);
        if !is_error && !learned.is_troubled.load(Ordering::Relaxed) {
            return;
        }
        let (change, ejected) =
            self.with_roster(|roster| roster.record_answer(now, learned, waited, is_error, config));
        if change == Change::Returns {
            tracing::info!(endpoint = %entry.endpoint.id, "endpoint recovered");
        }
        tell(ejected);
    }

    fn record_failure(&self, now: Instant, entry: &Entry, kind: FailureKind, error: &str) {
        let (learned, config) = (&entry.learned, &self.shared.config);
        learned.counters.set_last_error(error);
        match kind {
            FailureKind::Connect | FailureKind::NoRoom => &learned.counters.connect_failures,
            FailureKind::Reset => &learned.counters.resets,
            FailureKind::Timeout => &learned.counters.timeouts,
            FailureKind::Malformed => &learned.counters.malformed,
            FailureKind::CutShort => &learned.counters.cut_short,
        }
        .add_one();
        if kind != FailureKind::NoRoom {
            tell(self.with_roster(|roster| roster.record_failure(now, learned, kind, config)));
        }
    }

    /// Does what time has made due, makes a new table, and picks from that.
    fn review(&self, ask: &Ask<'_>) -> Option<Arc<Entry>> {
        let config = &self.shared.config;
        let mut roster = self.lock_roster();
        // Who stays somewhere would better try nobody else.
        let is_fit = ask.stay.is_none() && ask.is_repeatable;
        let reviewed = roster.review(ask.now, ask.tried, is_fit, config);
        let table = Arc::new(roster.table(ask.now, config));
        roster.tell_waiting();
        self.shared.table.store(Arc::clone(&table));
        drop(roster);
        tell(reviewed.ejected);
        reviewed
            .trial
            .or_else(|| table.choose(&self.shared.memory, ask, config))
    }

    /// Works on the roster. If that makes the table wrong, the next request makes a new one: who may
    /// be picked depends on the time.
    fn with_roster<T>(&self, work: impl FnOnce(&mut Roster) -> T) -> T {
        let mut roster = self.lock_roster();
        let result = work(&mut roster);
        if roster.has_changed() {
            roster.tell_waiting();
            self.shared.table.store(Arc::default());
            if let Some(queue) = &self.shared.queue {
                queue.stir_all();
            }
        }
        result
    }

    fn lock_roster(&self) -> MutexGuard<'_, Roster> {
        // A panic in there can leave a count too small, but nothing that would panic again.
        self.shared
            .roster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Balancer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Balancer")
            .field("roster", &self.lock_roster())
            .finish()
    }
}

/// Says who was ejected; not while others wait for the roster.
fn tell(ejected: impl IntoIterator<Item = Ejected>) {
    for Ejected {
        entry,
        reason,
        duration,
    } in ejected
    {
        let endpoint = &entry.endpoint.id;
        let error = entry.learned.counters.last_error();
        tracing::warn!(%endpoint, %reason, ?duration, error, "endpoint ejected");
    }
}

/// An endpoint that was picked for an attempt. In flight until dropped.
#[derive(Debug)]
pub struct Picked {
    entry: Arc<Entry>,
    /// Who may wait for it to be dropped.
    queue: Option<Arc<Queue>>,
}

impl Picked {
    /// Which endpoint.
    pub fn id(&self) -> &EndpointId {
        &self.entry.endpoint.id
    }

    /// Where to connect to.
    pub fn target(&self) -> &Target {
        &self.entry.endpoint.target
    }

    /// For whoever waits for its answer, or goes elsewhere.
    pub(crate) fn prospect(&self) -> Prospect {
        Prospect(Arc::clone(&self.entry.learned))
    }

    /// For whoever keeps connections to it, and has not counted any yet.
    pub(crate) fn idle_count(&self) -> IdleCount {
        IdleCount {
            learned: Arc::clone(&self.entry.learned),
            counted: Cell::new(0),
        }
    }

    fn new(entry: Arc<Entry>, queue: Option<&Arc<Queue>>) -> Self {
        entry.learned.counters.picked.add_one();
        entry.learned.counters.in_flight.add_one();
        Self {
            entry,
            queue: queue.cloned(),
        }
    }
}

impl Drop for Picked {
    fn drop(&mut self) {
        self.entry.learned.counters.in_flight.subtract_one();
        if let Some(queue) = &self.queue {
            queue.stir();
        }
    }
}

/// What is learned about an endpoint, for those who wait for its answer or have given that up.
#[derive(Debug)]
pub(crate) struct Prospect(Arc<Learned>);

impl Prospect {
    /// Whether waiting is in vain, while others would answer.
    pub(crate) fn is_lost(&self) -> bool {
        self.0.is_forsaken.load(Ordering::Relaxed)
    }

    /// Whether its node has failed, as opposed to its app being slow or failing probes.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::Relaxed)
    }

    /// A request that the endpoint failed is sent again.
    pub(crate) fn add_retry(&self) {
        self.0.counters.retries.add_one();
    }
}

/// How many idle connections to an endpoint somebody keeps, as they were counted last. None once this is dropped.
#[derive(Debug)]
pub(crate) struct IdleCount {
    learned: Arc<Learned>,
    counted: Cell<usize>,
}

impl IdleCount {
    /// Whether it is about the endpoint that was picked.
    pub(crate) fn is_of(&self, picked: &Picked) -> bool {
        Arc::ptr_eq(&self.learned, &picked.entry.learned)
    }

    pub(crate) fn set(&self, now: usize) {
        let before = self.counted.replace(now);
        self.learned.counters.idle.recount(before, now);
    }
}

impl Drop for IdleCount {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// How an attempt went.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// A response head came.
    Answered {
        /// Since the attempt began, with the time to connect.
        waited: Duration,
        /// What it said. A 503 is the app's answer as well; when it speaks against the endpoint is
        /// told in `outliers.rs`.
        status: u16,
    },
    /// It failed in this way; the text says what the system or the protocol said.
    Failed(FailureKind, &'a str),
}

/// In which way an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// No connection could be opened; nothing was sent.
    Connect,
    /// The same for want of room on this host, such as open files, or on the way: no fault of the endpoint.
    NoRoom,
    /// The connection broke before a response head came.
    Reset,
    /// No response head came in time.
    Timeout,
    /// What came was not a response that may be passed on.
    Malformed,
    /// The body of the response broke off. Its head had been passed on already.
    CutShort,
}

#[cfg(test)]
mod tests;
