//! The health and eligibility of all endpoints.
//!
//! The roster combines externally reported endpoint state, failures and the time into a [`Table`],
//! which it rebuilds on every change. Requests bypass it while all endpoints are healthy. It makes
//! the decisions that involve several endpoints: the ejection limit, panic mode and slow start.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::balancer::FailureKind;
use crate::config::Config;
use crate::endpoint::{Admission, Endpoint, EndpointId, Refusal};
use crate::health::{Change, Ejection, EjectionReason, Health, after};
use crate::outliers::{Record, Tally, Verdict};
use crate::preference::Preference;
use crate::split::Split;
use crate::stall::Silence;
use crate::strategy::Strategy;
use crate::table::{Eligible, Entry, Learned, Review, Table, Tier};

/// In how many steps a newcomer gets its full share.
const SLOW_START_STEPS: u32 = 20;
/// What it begins with, in percent of its share.
const SLOW_START_MIN: u64 = 10;

/// How long an endpoint whose ejection is over waits for a request that is fit to try it.
const TRIAL_GRACE: Duration = Duration::from_secs(2);

/// The endpoints, in the order in which they were given. No id appears twice.
#[derive(Debug)]
pub(crate) struct Roster {
    strategy: Strategy,
    prefer: Preference,
    split: Option<Split>,
    members: Vec<Member>,
    /// When outliers are looked for next. Nobody looks while nothing fails.
    judgement: Option<Instant>,
    /// Whether the last table is no longer right, apart from what time does to it.
    has_changed: bool,
}

/// An endpoint with its health.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) entry: Arc<Entry>,
    pub(crate) health: Health,
    /// How its requests go, while outliers are looked for.
    record: Option<Record>,
    /// How long nothing has been heard of it.
    silence: Option<Silence>,
    /// Nothing but errors comes from it, and nobody knows yet whether others do better.
    is_suspect: bool,
    /// When it was first there to be picked, since it joined or came back.
    since: Option<Instant>,
}

/// An ejection that has just begun.
#[derive(Debug)]
pub(crate) struct Ejected {
    pub(crate) entry: Arc<Entry>,
    pub(crate) reason: EjectionReason,
    pub(crate) duration: Duration,
}

/// What the passing of time has brought.
#[derive(Debug, Default)]
pub(crate) struct Reviewed {
    /// Whose ejection is over: the request that asked tries it.
    pub(crate) trial: Option<Arc<Entry>>,
    pub(crate) ejected: Vec<Ejected>,
}

impl Roster {
    pub(crate) fn new(strategy: Strategy, prefer: Preference) -> Self {
        Self {
            strategy,
            prefer,
            split: None,
            members: Vec::new(),
            judgement: None,
            has_changed: false,
        }
    }

    pub(crate) fn strategy(&self) -> Strategy {
        self.strategy
    }

    pub(crate) fn set_strategy(&mut self, strategy: Strategy) {
        self.strategy = strategy;
        self.has_changed = true;
    }

    pub(crate) fn preference(&self) -> Preference {
        self.prefer
    }

    pub(crate) fn set_preference(&mut self, prefer: Preference) {
        self.prefer = prefer;
        self.has_changed = true;
    }

    pub(crate) fn set_split(&mut self, split: Option<Split>) {
        self.has_changed |= self.split != split;
        self.split = split;
    }

    /// Whether there was a change since this was asked last, so that a new table is needed.
    pub(crate) fn has_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }

    pub(crate) fn entry(&self, id: &EndpointId) -> Option<&Arc<Entry>> {
        let mut entries = self.members.iter().map(|member| &member.entry);
        entries.find(|entry| entry.endpoint.id == *id)
    }

    /// Replaces the endpoints. What was learned about those that stay, which are of the same id and
    /// target, is kept. Of several with one id the first counts.
    pub(crate) fn replace(&mut self, endpoints: Vec<Endpoint>) {
        let known = self.members.iter().map(|member| &member.entry.endpoint);
        if known.eq(&endpoints) {
            return;
        }
        self.has_changed = true;
        let members = self.members.drain(..);
        let mut known: HashMap<EndpointId, Member> = members
            .map(|member| (member.entry.endpoint.id.clone(), member))
            .collect();
        let mut seen = HashSet::new();
        for endpoint in endpoints {
            if seen.insert(endpoint.id.clone()) {
                let member = match known.remove(&endpoint.id) {
                    Some(member) if member.entry.endpoint.target == endpoint.target => {
                        member.followed_by(endpoint)
                    }
                    _ => Member::new(endpoint),
                };
                self.members.push(member);
            }
        }
    }

    /// An attempt with this endpoint failed at `now`.
    pub(crate) fn record_failure(
        &mut self,
        now: Instant,
        learned: &Arc<Learned>,
        kind: FailureKind,
        config: &Config,
    ) -> Option<Ejected> {
        let index = self.position(learned)?;
        self.look_for_outliers(now, config);
        let health = &mut self.members[index].health;
        let reason = health.record_failure(now, kind, &config.ejection);
        let ejected = reason.and_then(|reason| self.eject(index, now, reason, config));
        self.members[index].tell_workers();
        ejected
    }

    /// This endpoint answered at `now` a request that `waited` for it, with an error of its own or not.
    pub(crate) fn record_answer(
        &mut self,
        now: Instant,
        learned: &Arc<Learned>,
        waited: Duration,
        is_error: bool,
        config: &Config,
    ) -> (Change, Option<Ejected>) {
        let Some(index) = self.position(learned) else {
            return (Change::Nothing, None);
        };
        if is_error {
            self.look_for_outliers(now, config);
        }
        let member = &mut self.members[index];
        let asked = now.checked_sub(waited);
        let change = member.health.record_answer(asked, is_error);
        let ejected = match change {
            Change::Nothing => None,
            Change::Returns => {
                member.since = Some(now);
                self.has_changed = true;
                None
            }
            Change::Relapses => self.eject(index, now, EjectionReason::Outlier, config),
        };
        self.members[index].tell_workers();
        (change, ejected)
    }

    /// Does what is due at `now`, for a request that has tried these endpoints already. One that `is_fit` for it
    /// tries an endpoint whose ejection is over; where none comes for a while, any does.
    pub(crate) fn review(
        &mut self,
        now: Instant,
        tried: &[EndpointId],
        is_fit: bool,
        config: &Config,
    ) -> Reviewed {
        let mut reviewed = Reviewed::default();
        for index in 0..self.members.len() {
            let member = &mut self.members[index];
            member.since.get_or_insert(now);
            let Some(ejection) = member.health.ejection() else {
                continue;
            };
            if ejection.until > now {
                continue;
            }
            let endpoint = &member.entry.endpoint;
            if ejection.is_on_trial {
                // Silence is an answer.
                let ejected = self.eject(index, now, ejection.reason, config);
                reviewed.ejected.extend(ejected);
            } else if !endpoint.admission.accepts()
                || self
                    .split
                    .as_ref()
                    .is_some_and(|split| !split.has_share(&endpoint.id))
            {
                member.health.end_ejection();
                member.tell_workers();
            } else if (is_fit || after(ejection.until, TRIAL_GRACE) <= now)
                && reviewed.trial.is_none()
                && !tried.contains(&endpoint.id)
            {
                member.health.begin_trial(now, &config.ejection);
                reviewed.trial = Some(Arc::clone(&member.entry));
            }
        }
        if self.judgement.is_some_and(|time| time <= now) {
            reviewed.ejected.extend(self.judge(now, config));
        }
        reviewed
    }

    /// Ejects who has stalled, and who has let its trial pass in silence. For that nobody needs to ask
    /// for an endpoint.
    pub(crate) fn look(&mut self, now: Instant, config: &Config) -> Vec<Ejected> {
        for Member { silence, entry, .. } in &mut self.members {
            silence
                .get_or_insert_with(|| Silence::new(now, &entry.learned))
                .look(now, &entry.learned);
        }
        let due = (0..self.members.len()).filter_map(|index| {
            let reason = self.due_reason(index, now, config)?;
            Some((index, reason))
        });
        let due: Vec<_> = due.collect();
        let ejected = due
            .into_iter()
            .filter_map(|(index, reason)| self.eject(index, now, reason, config));
        ejected.collect()
    }

    /// Why an endpoint is to be ejected at `now`, if its silence is a reason.
    fn due_reason(&self, index: usize, now: Instant, config: &Config) -> Option<EjectionReason> {
        let member = &self.members[index];
        if let Some(ejection) = member.health.ejection() {
            let is_overdue = ejection.is_on_trial && ejection.until <= now;
            return is_overdue.then_some(ejection.reason);
        }
        let silence = member.silence.as_ref()?;
        let others = self
            .members
            .iter()
            .filter_map(|other| other.silence.as_ref());
        let has_stalled = silence.is_telling(now, &member.entry.learned, &config.stall)
            && others.into_iter().any(|other| other.breaks(silence));
        has_stalled.then_some(EjectionReason::Stalled)
    }

    /// Lets those know who wait for an answer whether they would better ask another.
    pub(crate) fn tell_waiting(&self) {
        let somebody_serves = self.members.iter().any(Member::is_serving);
        for member in &self.members {
            let is_forsaken = somebody_serves && member.is_given_up();
            let told = &member.entry.learned.is_forsaken;
            told.store(is_forsaken, Ordering::Relaxed);
            let has_failed =
                member.entry.endpoint.admission == Admission::Refusing(Refusal::Unreachable);
            member
                .entry
                .learned
                .has_failed
                .store(has_failed, Ordering::Relaxed);
        }
    }

    /// Who may be picked from `now` on. Everything that was due has been done.
    pub(crate) fn table(&mut self, now: Instant, config: &Config) -> Table {
        self.has_changed = false;
        let panics = self.panics(config);
        let longest = self.longest_service(now, config);
        // Otherwise one that has just come back would get everything at once.
        let has_preference = self.members.iter().any(|member| {
            let is_preferred = self.prefer.is_for(&member.entry.endpoint);
            is_preferred && member.is_serving() && member.share(now, longest) == 100
        });
        let probes_fail = self.probes_fail();
        let eligible = self.members.iter().filter_map(|member| {
            let standing = match member.standing()? {
                Tier::Draining | Tier::Doubtful
                    if probes_fail && member.entry.endpoint.admission == Admission::Draining =>
                {
                    Tier::Drained
                }
                Tier::Doubtful if panics => Tier::Serving,
                standing => standing,
            };
            let endpoint = &member.entry.endpoint;
            let weight = u64::from(endpoint.weight) * member.share(now, longest);
            Some(Eligible {
                entry: Arc::clone(&member.entry),
                standing,
                weight,
                is_preferred: has_preference
                    && weight > 0
                    && !member.is_suspect
                    && self.prefer.is_for(endpoint),
            })
        });
        Table::new(
            self.strategy,
            eligible.collect(),
            self.next_review(now, config),
        )
        .with_split(self.split.as_ref())
    }

    /// How long the one that has served longest has done so at `now`, as far as slow start cares.
    pub(crate) fn longest_service(&self, now: Instant, config: &Config) -> Duration {
        let serving = self.members.iter().filter(|member| member.is_serving());
        let longest = serving.map(|member| member.service(now)).max();
        longest.unwrap_or_default().min(config.slow_start)
    }

    fn next_review(&self, now: Instant, config: &Config) -> Review {
        let ejections = self.members.iter().filter_map(|member| {
            let ejection = member.health.ejection()?;
            Some(ejection.until)
        });
        let longest = self.longest_service(now, config);
        let is_growing = |member: &Member| member.share(now, longest) < 100;
        let step = config.slow_start / SLOW_START_STEPS;
        let growth = self
            .members
            .iter()
            .any(is_growing)
            .then(|| after(now, step));
        let next = ejections.chain(growth).chain(self.judgement).min();
        next.map_or(Review::Never, Review::At)
    }

    /// Whether the best endpoints that are not draining are ones that fail their probes.
    fn probes_fail(&self) -> bool {
        let fails = |member: &Member| {
            member.entry.endpoint.admission == Admission::Refusing(Refusal::Unhealthy)
        };
        let passes =
            |member: &Member| matches!(member.standing(), Some(Tier::Serving | Tier::Returning));
        self.members.iter().any(fails) && !self.members.iter().any(passes)
    }

    /// Whether so few serve that doubts no longer count.
    ///
    /// With nobody left there is no need to: then the next best standing gets the requests anyway.
    fn panics(&self, config: &Config) -> bool {
        let standings = self.members.iter().filter_map(Member::standing);
        let (mut serving, mut all) = (0u32, 0u32);
        for standing in standings {
            match standing {
                Tier::Serving => serving += 1,
                Tier::Doubtful | Tier::Dead => {}
                // They will be gone soon, or are not back yet.
                Tier::Draining | Tier::Drained | Tier::Returning => continue,
            }
            all += 1;
        }
        serving > 0 && f64::from(serving) < f64::from(all) * config.panic_share
    }

    /// Ejects an endpoint if that leaves enough others.
    fn eject(
        &mut self,
        index: usize,
        now: Instant,
        reason: EjectionReason,
        config: &Config,
    ) -> Option<Ejected> {
        let is_out = self.members[index].health.ejection().is_some();
        if reason != EjectionReason::Unreachable && !is_out && !self.has_room(index, config) {
            return None;
        }
        let member = &mut self.members[index];
        member.record = None;
        member.is_suspect = false;
        let duration = member
            .health
            .eject(now, reason, member.since, &config.ejection);
        self.has_changed = true;
        member.tell_workers();
        member.entry.learned.counters.add_ejection(reason);
        Some(Ejected {
            entry: Arc::clone(&member.entry),
            reason,
            duration,
        })
    }

    /// Whether one more of those that accept requests may be out for how it answers.
    fn has_room(&self, index: usize, config: &Config) -> bool {
        let accepts = |member: &&Member| member.entry.endpoint.admission.accepts();
        let accepting = self.members.iter().filter(accepts).count();
        let serving = self.members.iter().filter(|member| member.is_serving());
        let left = serving.count().saturating_sub(1);
        let out = accepting - left;
        self.members[index].is_serving()
            && left > 0
            && out as f64 <= accepting as f64 * config.ejection.share_max
    }

    /// Begins to keep records, if nobody does yet.
    fn look_for_outliers(&mut self, now: Instant, config: &Config) {
        if self.judgement.is_none() {
            self.judgement = Some(after(now, config.outliers.interval));
            self.has_changed = true;
            self.members
                .iter_mut()
                .for_each(|member| member.record = Some(Record::new(now, member.tally())));
        }
    }

    /// Compares the endpoints with each other, and ejects those that do much worse.
    fn judge(&mut self, now: Instant, config: &Config) -> Vec<Ejected> {
        let news = self.members.iter_mut().map(|member| {
            let counted = member.tally();
            let record = member.record.get_or_insert(Record::new(now, counted));
            record.news(counted)
        });
        let news: Vec<Tally> = news.collect();
        let all = news.iter().copied().fold(Tally::default(), Tally::and);
        let mut ejected = Vec::new();
        let mut is_calm = true;
        for (index, own) in news.into_iter().enumerate() {
            let member = &mut self.members[index];
            let Some(record) = &mut member.record else {
                continue;
            };
            record.add(own, all);
            let verdict = record.judge(now, &config.outliers);
            is_calm &= record.is_clean();
            member.is_suspect = verdict == Verdict::Unrivalled;
            if verdict == Verdict::Outlier {
                ejected.extend(self.eject(index, now, EjectionReason::Outlier, config));
            }
        }
        self.judgement = (!is_calm).then(|| after(now, config.outliers.interval));
        if is_calm {
            self.members
                .iter_mut()
                .for_each(|member| member.record = None);
        }
        ejected
    }

    fn position(&self, learned: &Arc<Learned>) -> Option<usize> {
        let mut members = self.members.iter();
        members.position(|member| Arc::ptr_eq(&member.entry.learned, learned))
    }
}

impl Member {
    fn new(endpoint: Endpoint) -> Self {
        Self {
            entry: Arc::new(Entry::new(endpoint, Arc::default())),
            health: Health::default(),
            record: None,
            silence: None,
            is_suspect: false,
            since: None,
        }
    }

    /// The same endpoint as it is now said to be.
    fn followed_by(mut self, endpoint: Endpoint) -> Self {
        let was_refused = matches!(self.entry.endpoint.admission, Admission::Refusing(_));
        if was_refused && endpoint.admission.accepts() {
            // A probe or membership that finds it back knows more than old failures do.
            self.health = Health::default();
            self.since = None;
            self.tell_workers();
        }
        if self.entry.endpoint != endpoint {
            self.entry = Arc::new(Entry::new(endpoint, Arc::clone(&self.entry.learned)));
        }
        self
    }

    /// How long it has been there to be picked.
    fn service(&self, now: Instant) -> Duration {
        let since = self.since.unwrap_or(now);
        now.saturating_duration_since(since)
    }

    /// How much of its share it gets at `now`, in percent, where the longest service is this.
    pub(crate) fn share(&self, now: Instant, longest: Duration) -> u64 {
        if !self.is_serving() || self.service(now) >= longest {
            return 100;
        }
        let percent = self.service(now).as_nanos() * 100 / longest.as_nanos();
        u64::try_from(percent).unwrap_or(100).max(SLOW_START_MIN)
    }

    /// How its requests went so far.
    fn tally(&self) -> Tally {
        Tally::so_far(&self.entry.learned.counters)
    }

    fn is_serving(&self) -> bool {
        self.standing() == Some(Tier::Serving)
    }

    /// Whether nothing suggests that it still answers what it was asked. Whose answers are errors does.
    fn is_given_up(&self) -> bool {
        let ejection = self.health.ejection();
        let is_silent = |ejection: Ejection| {
            !ejection.is_on_trial && ejection.reason != EjectionReason::Outlier
        };
        match self.entry.endpoint.admission {
            Admission::Refusing(Refusal::Unreachable | Refusal::Unhealthy) => true,
            _ => ejection.is_some_and(is_silent),
        }
    }

    /// How willingly it is picked; `None` if it never is.
    ///
    /// A judgement about health can be wrong about all endpoints at once (a cut network, a bad probe
    /// path); trying is then better than refusing. An operator's word, and data known to be stale,
    /// are not such judgements.
    fn standing(&self) -> Option<Tier> {
        let ejected = self.health.ejection().map(|ejection| ejection.reason);
        Some(match (self.entry.endpoint.admission, ejected) {
            (Admission::Refusing(Refusal::CatchingUp | Refusal::Administrative), _) => return None,
            (Admission::Refusing(Refusal::Unreachable), _)
            | (_, Some(EjectionReason::Unreachable)) => Tier::Dead,
            (Admission::Refusing(Refusal::Unhealthy), _) | (_, Some(_)) => Tier::Doubtful,
            (Admission::Refusing(Refusal::Returning), None) => Tier::Returning,
            (Admission::Draining, None) => Tier::Draining,
            (Admission::Accepting, None) => Tier::Serving,
        })
    }

    /// Lets them know whether an answer from it is news.
    fn tell_workers(&self) {
        let is_troubled = &self.entry.learned.is_troubled;
        is_troubled.store(self.health.is_troubled(), Ordering::Relaxed);
    }
}
