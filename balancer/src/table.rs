//! The selection table: an immutable value that is swapped atomically.
//!
//! Readers never block: they load the current table for one selection. Eligibility and weights are
//! computed when the table is built (`roster.rs`). A table also records when it expires. Nothing
//! here can fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use crate::balancer::Ask;
use crate::config::Config;
use crate::endpoint::{Endpoint, EndpointId};
use crate::load::{Latency, is_overload};
use crate::metrics::EndpointCounters;
use crate::split::{self, Split};
use crate::strategy::writer_first::{self, ServiceTime};
use crate::strategy::{Candidates, Due, GroupTurns, Strategy, seed};

/// The observed state of an endpoint. Outlives the tables that it appears in.
#[derive(Debug, Default)]
pub(crate) struct EndpointState {
    pub(crate) counters: EndpointCounters,
    pub(crate) latency: Latency,
    /// Sampled only while a writer is preferred.
    pub(crate) service_time: ServiceTime,
    /// Its next due time, for the least-connections strategy.
    pub(crate) due: Due,
    /// Whether it is ejected or has failed since its last response, so that the roster must see its
    /// next response.
    pub(crate) has_failures: AtomicBool,
    /// Whether waiting requests should abandon it, because it is presumed lost and others are available.
    pub(crate) is_abandoned: AtomicBool,
    /// Whether membership has declared its node failed.
    pub(crate) has_failed: AtomicBool,
    /// The age in milliseconds of the oldest request whose streamed body has moved since this was last taken.
    pub(crate) transfer_age_ms: AtomicU64,
}

/// An endpoint with its observed state.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) endpoint: Endpoint,
    /// The hash of its id, for rendezvous hashing.
    pub(crate) seed: u64,
    pub(crate) learned: Arc<EndpointState>,
}

impl Entry {
    pub(crate) fn new(endpoint: Endpoint, learned: Arc<EndpointState>) -> Self {
        let seed = seed(endpoint.id.as_str().as_bytes());
        Self {
            endpoint,
            seed,
            learned,
        }
    }

    fn in_flight(&self) -> u64 {
        self.learned.counters.in_flight.value()
    }
}

/// An endpoint's selection priority, best first. A tier gets requests only if all better tiers are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// It is healthy and accepts requests.
    Serving,
    /// It is healthy but draining.
    Draining,
    /// It is healthy, but its data may be stale.
    Returning,
    /// It is reachable, but fails its probe or was ejected for bad responses.
    Doubtful,
    /// It is draining while the others fail their probes, so the probe itself may be wrong.
    Drained,
    /// It is unreachable.
    Dead,
}

/// An endpoint that may be picked.
#[derive(Clone, Debug)]
pub(crate) struct Eligible {
    pub(crate) entry: Arc<Entry>,
    pub(crate) base_tier: Tier,
    /// Its current relative weight.
    pub(crate) weight: u64,
    /// Whether it is preferred over others in its tier.
    pub(crate) is_preferred: bool,
}

/// When a table must be rebuilt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Review {
    /// Before the next selection.
    #[default]
    Now,
    /// At this time.
    At(Instant),
    /// Only when the roster changes.
    Never,
}

/// The endpoints that may be selected.
#[derive(Debug, Default)]
pub(crate) struct Table {
    strategy: Strategy,
    /// The candidates for a request's first attempt.
    rotation: Rotation,
    /// All eligible endpoints, sorted by tier.
    eligible: Vec<Eligible>,
    review: Review,
    groups: Option<Box<Groups>>,
    /// The endpoint that takes the others' turns while it is faster.
    writer: Option<EndpointId>,
}

/// A table for each group of a [`Split`]. That of a group without a share is empty.
#[derive(Debug)]
struct Groups {
    from: Table,
    to: Table,
    percent: u8,
}

impl Table {
    pub(crate) fn new(strategy: Strategy, mut eligible: Vec<Eligible>, review: Review) -> Self {
        eligible.sort_by_key(|one| one.base_tier);
        let rotation = Rotation::of_the_best(eligible.iter());
        Self {
            strategy,
            rotation,
            eligible,
            review,
            groups: None,
            writer: None,
        }
    }

    /// Prefers this endpoint while it is faster.
    pub(crate) fn with_writer(self, writer: Option<EndpointId>) -> Self {
        Self { writer, ..self }
    }

    /// The writer to prefer for this request. A route with its own strategy has none.
    pub(crate) fn writer_for(&self, ask: &Ask<'_>) -> Option<&EndpointId> {
        self.writer.as_ref().filter(|_| ask.spread.is_none())
    }

    /// The local endpoint, if the table only takes turns.
    pub(crate) fn local_for_upload(&self) -> Option<&EndpointId> {
        let is_plain = self.strategy == Strategy::RoundRobin && self.groups.is_none();
        let mut endpoints = self.eligible.iter().map(|one| &one.entry.endpoint);
        let local = endpoints.find(|endpoint| endpoint.local && endpoint.weight > 0)?;
        is_plain.then_some(&local.id)
    }

    /// Divides the requests as `split` says.
    pub(crate) fn with_split(mut self, split: Option<&Split>) -> Self {
        self.groups = split.map(|split| {
            let [from, to] = [&split.from, &split.to].map(|group| {
                let members = self.eligible.iter().filter(|one| {
                    let id = &one.entry.endpoint.id;
                    group.contains(id) && split.has_share(id)
                });
                Self::new(self.strategy, members.cloned().collect(), Review::Never)
            });
            Box::new(Groups {
                from,
                to,
                percent: split.percent,
            })
        });
        self
    }

    /// The group for this request; `None` if only endpoints without a share are of the best tier.
    #[inline(never)]
    fn group<'g>(
        &self,
        groups: &'g Groups,
        strategy: Strategy,
        ask: &Ask<'_>,
    ) -> Option<&'g Table> {
        let Groups { from, to, percent } = groups;
        let best = |table: &Table| table.untried(ask.tried).next().map(|one| one.base_tier);
        let key = ask
            .key
            .filter(|_| strategy == Strategy::IpHash)
            .unwrap_or(ask.random);
        let order = if split::is_within(*percent, key) {
            [to, from]
        } else {
            [from, to]
        };
        let mut usable = order.into_iter().filter(|group| best(group) == best(self));
        let sticky = ask.stay.and_then(|id| {
            usable
                .clone()
                .find(|group| group.among_the_best(id).is_some())
        });
        sticky.or_else(|| usable.next())
    }

    /// Whether the table must be rebuilt before use at `now`.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        match self.review {
            Review::Never => false,
            Review::At(time) => time <= now,
            Review::Now => true,
        }
    }

    /// Selects the endpoint for this request; `None` if no untried endpoint is available.
    pub(crate) fn choose(
        &self,
        memory: &Memory,
        ask: &Ask<'_>,
        config: &Config,
    ) -> Option<Arc<Entry>> {
        let by = By {
            strategy: ask.spread.map_or(self.strategy, |own| own.strategy),
            turns: ask.spread.map_or(&memory.turns, |own| &own.turns),
            clock: &memory.clock,
            writer: self.writer_for(ask),
        };
        if let Some(groups) = &self.groups
            && let Some(group) = self.group(groups, by.strategy, ask)
        {
            return group.choose(memory, ask, config);
        }
        let chosen = if ask.tried.is_empty() {
            let stay = ask.stay.and_then(|id| self.among_the_best(id));
            stay.or_else(|| self.rotation.choose(by, ask, config))
        } else {
            Rotation::of_the_best(self.untried(ask.tried)).choose(by, ask, config)
        };
        match config.in_flight_max {
            Some(most)
                if chosen
                    .as_ref()
                    .is_some_and(|chosen| chosen.in_flight() >= most) =>
            {
                self.choose_with_capacity(most, ask)
            }
            _ => chosen,
        }
    }

    /// Whether an endpoint other than those `tried` is eligible, even if it is at capacity. True
    /// while the table awaits a rebuild.
    pub(crate) fn has_others(&self, tried: &[EndpointId]) -> bool {
        self.review == Review::Now || self.untried(tried).next().is_some()
    }

    fn untried<'t>(
        &'t self,
        tried: &'t [EndpointId],
    ) -> impl Iterator<Item = &'t Eligible> + Clone {
        let eligible = self.eligible.iter();
        eligible.filter(|one| !tried.contains(&one.entry.endpoint.id))
    }

    /// This endpoint, if it is in the best tier.
    fn among_the_best(&self, id: &EndpointId) -> Option<Arc<Entry>> {
        let best = self.eligible.first()?.base_tier;
        let mut best = self.eligible.iter().take_while(|one| one.base_tier == best);
        let found = best.find(|one| one.entry.endpoint.id == *id);
        found.map(|one| Arc::clone(&one.entry))
    }

    /// The endpoint of the best tier with the fewest requests in flight, if it has fewer than
    /// `most`. Queueing for that tier is better than using a draining or unhealthy endpoint.
    fn choose_with_capacity(&self, most: u64, ask: &Ask<'_>) -> Option<Arc<Entry>> {
        let untried = self.untried(ask.tried);
        let best = untried.clone().next()?.base_tier;
        let with_capacity = untried
            .take_while(|one| one.base_tier == best)
            .filter(|one| one.entry.in_flight() < most);
        let chosen = with_capacity.min_by_key(|one| one.entry.in_flight());
        chosen.map(|one| Arc::clone(&one.entry))
    }
}

/// Strategy state that is shared by all workers and outlives tables.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    turns: GroupTurns,
    clock: Due,
}

/// The strategy and state for one selection.
#[derive(Clone, Copy)]
struct By<'a> {
    strategy: Strategy,
    turns: &'a GroupTurns,
    clock: &'a Due,
    writer: Option<&'a EndpointId>,
}

/// The candidates of one tier.
#[derive(Debug, Default)]
struct Rotation {
    /// These get all requests unless they are overloaded.
    preferred: Candidates,
    others: Candidates,
    /// The preferred endpoints' fraction of the total weight.
    preferred_share: f64,
}

impl Rotation {
    /// Builds the rotation from the best tier of `eligible`, which must be sorted by tier.
    fn of_the_best<'e>(eligible: impl Iterator<Item = &'e Eligible> + Clone) -> Self {
        let best = eligible.clone().next().map(|first| first.base_tier);
        let best = eligible.take_while(|one| Some(one.base_tier) == best);
        let group = |is_preferred| {
            let group = best
                .clone()
                .filter(move |one| one.is_preferred == is_preferred);
            Candidates::new(group.map(|one| (Arc::clone(&one.entry), one.weight)))
        };
        let weight = |one: &Eligible| one.weight as f64;
        let preferred: f64 = best
            .clone()
            .filter(|one| one.is_preferred)
            .map(weight)
            .sum();
        Self {
            preferred: group(true),
            others: group(false),
            preferred_share: preferred / best.clone().map(weight).sum::<f64>(),
        }
    }

    fn choose(&self, by: By<'_>, ask: &Ask<'_>, config: &Config) -> Option<Arc<Entry>> {
        let (group, turns) = if self.prefers(config) {
            (&self.preferred, &by.turns.preferred)
        } else {
            (&self.others, &by.turns.others)
        };
        let mut chosen = by.strategy.choose(group, turns, by.clock, ask, config)?;
        if let Some(writer) = by.writer {
            chosen = writer_first::choose(group, chosen, writer);
        }
        Some(Arc::clone(&chosen.entry))
    }

    /// Whether the next request goes to a preferred endpoint.
    fn prefers(&self, config: &Config) -> bool {
        if self.preferred.is_empty() || self.others.is_empty() {
            return !self.preferred.is_empty();
        }
        let in_flight = self.preferred.in_flight();
        let fair = (in_flight + self.others.in_flight()) as f64 * self.preferred_share;
        !is_overload(in_flight, fair, self.preferred.len(), &config.overload)
    }
}
