//! The selection table: an immutable value that is swapped atomically.
//!
//! Readers never block: they load the current table for one selection. Eligibility and weights are
//! computed when the table is built (`roster.rs`). A table also records when it expires. Nothing
//! here can fail.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use crate::balancer::Ask;
use crate::config::Config;
use crate::endpoint::{Endpoint, EndpointId};
use crate::load::{Latency, is_overload};
use crate::metrics::EndpointCounters;
use crate::split::{self, Split};
use crate::strategy::{Candidates, Due, GroupTurns, Strategy, seed};

/// What was learned about an endpoint. Outlives the tables that it appears in.
#[derive(Debug, Default)]
pub(crate) struct Learned {
    pub(crate) counters: EndpointCounters,
    pub(crate) latency: Latency,
    /// When it is due, for the strategy that asks.
    pub(crate) due: Due,
    /// Whether it has failed since it last answered, or is ejected: then its next answer is news.
    pub(crate) is_troubled: AtomicBool,
    /// Whether to wait for an answer from it is in vain, while others would answer.
    pub(crate) is_forsaken: AtomicBool,
    /// Whether membership has declared its node failed.
    pub(crate) has_failed: AtomicBool,
}

/// An endpoint with what was learned about it.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) endpoint: Endpoint,
    /// What tells it from others when clients are hashed.
    pub(crate) seed: u64,
    pub(crate) learned: Arc<Learned>,
}

impl Entry {
    pub(crate) fn new(endpoint: Endpoint, learned: Arc<Learned>) -> Self {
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

/// How willingly an endpoint is picked, the most willing first. Only while nobody of one standing is
/// left does the next get requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// It accepts requests and does well.
    Serving,
    /// It is well, and would rather finish.
    Draining,
    /// It is well, and its data may be old.
    Returning,
    /// It answers, but not well: a probe says so, or how it answered lately.
    Doubtful,
    /// It is draining while the others fail their probes, so the probe itself may be wrong.
    Drained,
    /// Nobody reaches it.
    Dead,
}

/// An endpoint that may be picked.
#[derive(Clone, Debug)]
pub(crate) struct Eligible {
    pub(crate) entry: Arc<Entry>,
    pub(crate) standing: Tier,
    /// Its share now; only the ratio to those of others counts.
    pub(crate) weight: u64,
    /// Whether it is asked before others of its standing.
    pub(crate) is_preferred: bool,
}

/// When a table has to be made anew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Review {
    /// Before anybody is picked.
    #[default]
    Now,
    /// At this time.
    At(Instant),
    /// Not before something happens.
    Never,
}

/// Who may be picked.
#[derive(Debug, Default)]
pub(crate) struct Table {
    strategy: Strategy,
    /// Those who are picked for a request that nobody has tried yet.
    rotation: Rotation,
    /// All, sorted by standing.
    eligible: Vec<Eligible>,
    review: Review,
    groups: Option<Box<Groups>>,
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
        eligible.sort_by_key(|one| one.standing);
        let rotation = Rotation::of_the_best(eligible.iter());
        Self {
            strategy,
            rotation,
            eligible,
            review,
            groups: None,
        }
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
        let best = |table: &Table| table.untried(ask.tried).next().map(|one| one.standing);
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

    /// Whether it is too old to be used at `now`.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        match self.review {
            Review::Never => false,
            Review::At(time) => time <= now,
            Review::Now => true,
        }
    }

    /// Who gets this request; `None` if all that may be picked have been tried.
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
                self.choose_with_room(most, ask)
            }
            _ => chosen,
        }
    }

    /// Whether others than those `tried` may be picked, be it when they have room. Not known before the table
    /// is made.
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

    /// This endpoint, if nobody is more willing.
    fn among_the_best(&self, id: &EndpointId) -> Option<Arc<Entry>> {
        let best = self.eligible.first()?.standing;
        let mut best = self.eligible.iter().take_while(|one| one.standing == best);
        let found = best.find(|one| one.entry.endpoint.id == *id);
        found.map(|one| Arc::clone(&one.entry))
    }

    /// Who has fewest in flight of the most willing, if that is fewer than `most`. To wait for one of these is
    /// better than to burden one that is to finish, or to fail at one that is not well.
    fn choose_with_room(&self, most: u64, ask: &Ask<'_>) -> Option<Arc<Entry>> {
        let untried = self.untried(ask.tried);
        let best = untried.clone().next()?.standing;
        let with_room = untried
            .take_while(|one| one.standing == best)
            .filter(|one| one.entry.in_flight() < most);
        let chosen = with_room.min_by_key(|one| one.entry.in_flight());
        chosen.map(|one| Arc::clone(&one.entry))
    }
}

/// What strategies remember from one choice to the next, for all workers and through all tables.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    turns: GroupTurns,
    clock: Due,
}

/// How one of several is chosen.
#[derive(Clone, Copy)]
struct By<'a> {
    strategy: Strategy,
    turns: &'a GroupTurns,
    clock: &'a Due,
}

/// Candidates of one standing.
#[derive(Debug, Default)]
struct Rotation {
    /// These get everything while they are not overloaded.
    preferred: Candidates,
    others: Candidates,
    /// The part of all weights that the preferred have.
    preferred_share: f64,
}

impl Rotation {
    /// Of these, which are sorted by standing, all that have the first one's.
    fn of_the_best<'e>(eligible: impl Iterator<Item = &'e Eligible> + Clone) -> Self {
        let best = eligible.clone().next().map(|first| first.standing);
        let best = eligible.take_while(|one| Some(one.standing) == best);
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
        let chosen = by.strategy.choose(group, turns, by.clock, ask, config);
        chosen.map(|candidate| Arc::clone(&candidate.entry))
    }

    /// Whether the next request goes to the preferred.
    fn prefers(&self, config: &Config) -> bool {
        if self.preferred.is_empty() || self.others.is_empty() {
            return !self.preferred.is_empty();
        }
        let in_flight = self.preferred.in_flight();
        let fair = (in_flight + self.others.in_flight()) as f64 * self.preferred_share;
        !is_overload(in_flight, fair, self.preferred.len(), &config.overload)
    }
}
