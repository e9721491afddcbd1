//! Selects an endpoint for each attempt and records the outcome.
//!
//! The balancer takes the full endpoint list ([`Balancer::set_endpoints`]) and each attempt's
//! outcome ([`Balancer::record`]). It provides the next endpoint to try
//! ([`Balancer::next_attempt`]) and per-endpoint status ([`Balancer::snapshot`]). It does no IO and
//! takes the time as an argument.
//!
//! Selection reads a precomputed [`Table`] and neither locks nor allocates while all endpoints are
//! healthy and have no concurrency limit. Failures are reported, under a lock, to the [`Roster`],
//! which builds a new table.
//!
//! The table fails open: if no endpoint is healthy, less healthy ones are used, because trying a
//! server that is presumed dead is better than certain failure. `None` means that no endpoint is
//! left to try.

use std::cell::Cell;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};

use crate::config::Config;
use crate::endpoint::{Endpoint, EndpointId};
use crate::health::Change;
use crate::load::Evidence;
use crate::preference::Preference;
use crate::queue::Queue;
use crate::roster::{Ejected, Roster};
use crate::snapshot::EndpointSnapshot;
use crate::split::Split;
use crate::strategy::{Spread, Strategy, seed};
use crate::table::{EndpointState, Entry, Memory, Table};
use crate::target::Target;

/// Distributes attempts across endpoints. Clones share all state.
#[derive(Clone)]
pub struct Balancer {
    shared: Arc<Shared>,
}

struct Shared {
    config: Config,
    memory: Memory,
    table: ArcSwap<Table>,
    /// A change must rebuild or invalidate the table before the lock is released.
    roster: Mutex<Roster>,
    /// Present only if endpoints have a concurrency limit.
    queue: Option<Arc<Queue>>,
    /// With such a limit, it is held from the check of an endpoint's capacity until the attempt is counted. Locked
    /// before `roster`.
    picking: Option<Mutex<()>>,
    is_holding: AtomicBool,
}

/// The inputs for selecting an endpoint.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'a> {
    /// The current time.
    pub now: Instant,
    /// Endpoints that this request has already tried. They are not selected again.
    pub tried: &'a [EndpointId],
    /// The hash key for consistent routing, such as a hash of the client's address. All proxies of
    /// a cluster must compute it identically to select the same endpoint.
    pub key: Option<u64>,
    /// A random number for this attempt.
    pub random: u64,
    /// The client's sticky endpoint, used as long as it is healthy.
    pub stay: Option<&'a EndpointId>,
    /// Whether the request can be retried. If not, it avoids doubtful endpoints while healthy ones
    /// are available.
    pub is_repeatable: bool,
    /// Overrides how the endpoint is selected for this request.
    pub spread: Option<&'a Spread>,
}

impl Ask<'_> {
    /// The [`Ask::key`] of a client's address, as a proxy computes it.
    pub fn key_of(client: IpAddr) -> u64 {
        seed(client.to_canonical().to_string().as_bytes())
    }
}

impl Balancer {
    /// A balancer without endpoints.
    pub fn new(config: Config) -> Self {
        let roster = Mutex::new(Roster::new(config.strategy, config.prefer));
        Self {
            shared: Arc::new(Shared {
                queue: config.in_flight_max.map(|_| Arc::default()),
                picking: config.in_flight_max.map(|_| Mutex::default()),
                config,
                memory: Memory::default(),
                table: ArcSwap::default(),
                is_holding: AtomicBool::new(false),
                roster,
            }),
        }
    }

    /// Replaces the endpoints. Those with the same id and target keep their state, but an ejection
    /// ends when an endpoint changes from refusing to accepting. For duplicate ids, the first wins.
    /// Attempts in flight are unaffected.
    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.with_roster(|roster| roster.replace(endpoints));
    }

    /// Makes new requests wait for a bounded time, because the only endpoint that could serve them is restarting.
    pub fn set_holding(&self, is_holding: bool) {
        self.shared.is_holding.store(is_holding, Ordering::Release);
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.shared.is_holding.load(Ordering::Acquire)
    }

    /// Changes the balancing strategy. Endpoint state is kept.
    pub fn set_strategy(&self, strategy: Strategy) {
        self.with_roster(|roster| roster.set_strategy(strategy));
    }

    /// Divides requests between two groups, or with `None` stops doing so. Pinned writes are not affected.
    pub fn set_split(&self, split: Option<Split>) {
        self.with_roster(|roster| roster.set_split(split));
    }

    /// Takes over another balancer's strategy, preference and split. Returns whether it has either of the last two.
    pub fn follow(&self, leader: &Self) -> bool {
        let (strategy, prefer, split) = leader.with_roster(|roster| {
            (
                roster.strategy(),
                roster.preference(),
                roster.split().cloned(),
            )
        });
        let has_groups = prefer != Preference::None || split.is_some();
        self.with_roster(|roster| {
            roster.set_strategy(strategy);
            roster.set_preference(prefer);
            roster.set_split(split);
        });
        has_groups
    }

    /// The current balancing strategy.
    pub fn strategy(&self) -> Strategy {
        self.with_roster(|roster| roster.strategy())
    }

    /// Changes the locality preference.
    pub fn set_preference(&self, prefer: Preference) {
        self.with_roster(|roster| roster.set_preference(prefer));
    }

    /// The current locality preference.
    pub fn preference(&self) -> Preference {
        self.with_roster(|roster| roster.preference())
    }

    /// Names the endpoint beside the database, which then takes the others' turns while it responds
    /// clearly faster. That applies only to round robin without a [`Preference`] or a [`Split`].
    pub fn set_preferred_writer(&self, writer: Option<EndpointId>) {
        self.with_roster(|roster| roster.set_preferred_writer(writer));
    }

    /// The endpoint of [`Balancer::set_preferred_writer`], if that applies now.
    pub fn preferred_writer(&self) -> Option<EndpointId> {
        self.with_roster(|roster| roster.preferred_writer())
    }

    /// Selects an endpoint that the request has not tried yet.
    ///
    /// It counts as in flight until the returned value is dropped.
    pub fn next_attempt(&self, ask: Ask<'_>) -> Option<Picked> {
        let Shared {
            config,
            memory,
            table,
            ..
        } = &*self.shared;
        let _picking = self.shared.picking.as_ref().map(Mutex::lock);
        let table = table.load();
        let entry = if table.is_due(ask.now) {
            self.review(&ask)
        } else {
            table.choose(memory, &ask, config)
        };
        let mut picked = Picked::new(entry?, self.shared.queue.as_ref());
        if table.writer_for(&ask).is_some() {
            let in_flight = picked.entry.learned.counters.in_flight.value();
            picked.sampled_among = u32::try_from(in_flight).ok().and_then(NonZeroU32::new);
        }
        Some(picked)
    }

    /// Picks the endpoint `id` whatever its health and admission; `None` if it is unknown or at its concurrency limit.
    pub(crate) fn pick_pinned(&self, id: &EndpointId) -> Option<Picked> {
        let _picking = self.shared.picking.as_ref().map(Mutex::lock);
        let roster = self.lock_roster();
        let entry = roster.entry(id)?;
        let limit = self.shared.config.in_flight_max.unwrap_or(u64::MAX);
        let has_capacity = entry.learned.counters.in_flight.value() < limit;
        has_capacity.then(|| Picked::new(Arc::clone(entry), self.shared.queue.as_ref()))
    }

    /// The age of the oldest request to `id` whose upload or download has moved since the last call, or zero.
    pub fn take_transfer_age(&self, id: &EndpointId) -> Duration {
        let roster = self.lock_roster();
        let take = |entry: &Arc<Entry>| entry.learned.transfer_age_ms.swap(0, Ordering::Relaxed);
        Duration::from_millis(roster.entry(id).map_or(0, take))
    }

    /// The local endpoint, unless a strategy or a split decides where a large upload goes.
    pub(crate) fn local_for_upload(&self) -> Option<EndpointId> {
        self.shared.table.load().local_for_upload().cloned()
    }

    /// Whether `id` is one of the endpoints.
    pub(crate) fn knows(&self, id: &EndpointId) -> bool {
        self.lock_roster().entry(id).is_some()
    }

    /// The queue for requests that find all endpoints at their concurrency limit; `None` without a limit.
    pub(crate) fn queue(&self) -> Option<&Queue> {
        self.shared.queue.as_deref()
    }

    /// Whether there may be an endpoint other than those `tried`, even one at its concurrency
    /// limit. Queued requests are woken when the table changes.
    pub(crate) fn has_others(&self, tried: &[EndpointId]) -> bool {
        self.shared.table.load().has_others(tried)
    }

    /// Records the outcome of the attempt on `picked`.
    pub fn record(&self, now: Instant, picked: &Picked, outcome: Outcome<'_>) {
        if let Some(in_flight) = picked.sampled_among {
            let waited = match outcome {
                // An app may also shed load with 429.
                Outcome::Answered {
                    status: 429 | 500..,
                    ..
                }
                | Outcome::Failed(..) => None,
                Outcome::Answered { waited, .. } => Some(waited),
            };
            picked.entry.learned.service_time.observe(waited, in_flight);
        }
        match outcome {
            Outcome::Answered { waited, status } => {
                self.record_response(now, &picked.entry, waited, status);
            }
            Outcome::Failed(kind, error) => self.record_failure(now, &picked.entry, kind, error),
        }
    }

    /// Checks for stalled endpoints, which produce no outcomes. Must be called several times a second.
    pub(crate) fn check_stalls(&self, now: Instant) {
        log_ejections(self.with_roster(|roster| roster.check_stalls(now, &self.shared.config)));
        // An ejection may have expired, which is noticed only during selection.
        if let Some(queue) = &self.shared.queue {
            queue.wake_head();
        }
    }

    /// The status of each endpoint at `now`, in the order they were given.
    pub fn snapshot(&self, now: Instant) -> Vec<EndpointSnapshot> {
        self.with_roster(|roster| {
            let longest = roster.longest_service(now, &self.shared.config);
            let members = roster.members().iter();
            members
                .map(|member| EndpointSnapshot::new(member, now, longest))
                .collect()
        })
    }

    fn record_response(&self, now: Instant, entry: &Entry, waited: Duration, status: u16) {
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
        if !is_error && !learned.has_failures.load(Ordering::Relaxed) {
            return;
        }
        let (change, ejected) = self
            .with_roster(|roster| roster.record_response(now, learned, waited, is_error, config));
        if change == Change::Returns {
            tracing::info!(endpoint = %entry.endpoint.id, "endpoint recovered");
        }
        log_ejections(ejected);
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
            log_ejections(
                self.with_roster(|roster| roster.record_failure(now, learned, kind, config)),
            );
        }
    }

    /// Applies time-based changes, rebuilds the table and selects from it.
    fn review(&self, ask: &Ask<'_>) -> Option<Arc<Entry>> {
        let config = &self.shared.config;
        let mut roster = self.lock_roster();
        // Sticky and non-repeatable requests are poor candidates for a trial.
        let is_fit = ask.stay.is_none() && ask.is_repeatable;
        let reviewed = roster.review(ask.now, ask.tried, is_fit, config);
        let table = Arc::new(roster.table(ask.now, config));
        roster.publish_abandoned();
        self.shared.table.store(Arc::clone(&table));
        drop(roster);
        log_ejections(reviewed.ejected);
        reviewed
            .trial
            .or_else(|| table.choose(&self.shared.memory, ask, config))
    }

    /// Runs `work` on the roster and invalidates the table if the roster changed. The next request
    /// rebuilds the table, because eligibility depends on the current time.
    fn with_roster<T>(&self, work: impl FnOnce(&mut Roster) -> T) -> T {
        let mut roster = self.lock_roster();
        let result = work(&mut roster);
        if roster.has_changed() {
            roster.publish_abandoned();
            self.shared.table.store(Arc::default());
            if let Some(queue) = &self.shared.queue {
                queue.wake_all();
            }
        }
        result
    }

    fn lock_roster(&self) -> MutexGuard<'_, Roster> {
        // A panic under the lock can leave a count too low, but no state that would panic again.
        self.shared.roster.lock()
    }
}

impl fmt::Debug for Balancer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Balancer")
            .field("roster", &self.lock_roster())
            .finish()
    }
}

/// Logs ejections. Must be called without the roster lock.
fn log_ejections(ejected: impl IntoIterator<Item = Ejected>) {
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
    /// The queue to wake on drop.
    queue: Option<Arc<Queue>>,
    /// The endpoint's requests in flight with this one, if its outcome is a sample of the service time.
    sampled_among: Option<NonZeroU32>,
}

impl Picked {
    /// The endpoint's id.
    pub fn id(&self) -> &EndpointId {
        &self.entry.endpoint.id
    }

    /// The address to connect to.
    pub fn target(&self) -> &Target {
        &self.entry.endpoint.target
    }

    /// A handle to the endpoint's state, for deciding whether to keep waiting or retry.
    pub(crate) fn endpoint_watch(&self) -> EndpointWatch {
        EndpointWatch(Arc::clone(&self.entry.learned))
    }

    /// Notes that a streamed body has moved, of a request that began at `started`.
    pub(crate) fn record_transfer(&self, started: Instant) {
        let age = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let oldest = &self.entry.learned.transfer_age_ms;
        // Most calls only read, so the workers do not contend.
        if age > oldest.load(Ordering::Relaxed) {
            oldest.fetch_max(age, Ordering::Relaxed);
        }
    }

    /// A gauge of one pool's idle connections to the endpoint, starting at zero.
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
            sampled_among: None,
        }
    }
}

impl Drop for Picked {
    fn drop(&mut self) {
        self.entry.learned.counters.in_flight.subtract_one();
        if let Some(queue) = &self.queue {
            queue.wake_head();
        }
    }
}

/// A view of an endpoint's state for a request that awaits its response or is being retried.
#[derive(Debug)]
pub(crate) struct EndpointWatch(Arc<EndpointState>);

impl EndpointWatch {
    /// Whether to abandon the wait, because the endpoint is presumed lost and others are available.
    pub(crate) fn is_lost(&self) -> bool {
        self.0.is_abandoned.load(Ordering::Relaxed)
    }

    /// Whether its node has failed, as opposed to its app being slow or failing probes.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::Relaxed)
    }

    /// Counts a retry of a request that this endpoint failed.
    pub(crate) fn add_retry(&self) {
        self.0.counters.retries.add_one();
    }
}

/// One pool's contribution to an endpoint's idle connection count. Reset to zero on drop.
#[derive(Debug)]
pub(crate) struct IdleCount {
    learned: Arc<EndpointState>,
    counted: Cell<usize>,
}

impl IdleCount {
    /// Whether this counts connections to the picked endpoint.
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

/// The outcome of an attempt.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// A response head arrived.
    Answered {
        /// The time since the attempt began, including the time to connect.
        waited: Duration,
        /// The status code. A 503 also counts as a response; `outliers.rs` decides when errors lead
        /// to ejection.
        status: u16,
    },
    /// The attempt failed, with the system or protocol error message.
    Failed(FailureKind, &'a str),
}

/// How an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// No connection could be opened; nothing was sent.
    Connect,
    /// The connection failed because this host or the path ran out of resources, such as file
    /// descriptors. Not the endpoint's fault.
    NoRoom,
    /// The connection broke before a response head arrived.
    Reset,
    /// No response head arrived in time.
    Timeout,
    /// The response was invalid and cannot be forwarded.
    Malformed,
    /// The response body was truncated after its head had been forwarded.
    CutShort,
}

#[cfg(test)]
mod tests;
