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
use crate::outliers::{Counts, Record, Verdict};
use crate::preference::Preference;
use crate::split::Split;
use crate::stall::Silence;
use crate::strategy::Strategy;
use crate::table::{Eligible, EndpointState, Entry, Review, Table, Tier};

/// The number of steps in slow start.
const SLOW_START_STEPS: u32 = 20;
/// The initial slow-start weight, in percent of the full share.
const SLOW_START_MIN: u64 = 10;

/// How long after an ejection expires to wait for a request that is suitable as a trial.
const TRIAL_GRACE: Duration = Duration::from_secs(2);

/// The endpoints, in the order in which they were given. No id appears twice.
#[derive(Debug)]
pub(crate) struct Roster {
    strategy: Strategy,
    prefer: Preference,
    split: Option<Split>,
    writer: Option<EndpointId>,
    members: Vec<Member>,
    /// When outlier detection runs next. `None` while nothing fails.
    next_outlier_check: Option<Instant>,
    /// Whether the last table is outdated for a reason other than the passage of time.
    has_changed: bool,
}

/// An endpoint with its health.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) entry: Arc<Entry>,
    pub(crate) health: Health,
    /// Its request outcomes, while outlier detection is active.
    record: Option<Record>,
    /// Its stall detector.
    silence: Option<Silence>,
    /// It returns only errors, but there is no baseline to compare it with yet.
    is_suspect: bool,
    /// When it entered service, after joining or recovering.
    since: Option<Instant>,
}

/// An ejection that has just begun.
#[derive(Debug)]
pub(crate) struct Ejected {
    pub(crate) entry: Arc<Entry>,
    pub(crate) reason: EjectionReason,
    pub(crate) duration: Duration,
}

/// The result of applying time-based changes.
#[derive(Debug, Default)]
pub(crate) struct Reviewed {
    /// An endpoint whose ejection has expired. The current request is its trial.
    pub(crate) trial: Option<Arc<Entry>>,
    pub(crate) ejected: Vec<Ejected>,
}

impl Roster {
    pub(crate) fn new(strategy: Strategy, prefer: Preference) -> Self {
        Self {
            strategy,
            prefer,
            split: None,
            writer: None,
            members: Vec::new(),
            next_outlier_check: None,
            has_changed: false,
        }
    }

    pub(crate) fn strategy(&self) -> Strategy {
        self.strategy
    }

    pub(crate) fn set_strategy(&mut self, strategy: Strategy) {
        self.has_changed |= self.strategy != strategy;
        self.strategy = strategy;
    }

    pub(crate) fn preference(&self) -> Preference {
        self.prefer
    }

    pub(crate) fn set_preference(&mut self, prefer: Preference) {
        self.has_changed |= self.prefer != prefer;
        self.prefer = prefer;
    }

    pub(crate) fn split(&self) -> Option<&Split> {
        self.split.as_ref()
    }

    pub(crate) fn set_split(&mut self, split: Option<Split>) {
        self.has_changed |= self.split != split;
        self.split = split;
    }

    pub(crate) fn set_preferred_writer(&mut self, writer: Option<EndpointId>) {
        if self.writer != writer {
            self.writer = writer;
            self.has_changed = true;
            for member in &self.members {
                member.entry.learned.service_time.reset();
            }
        }
    }

    /// The preferred writer, unless something else decides the shares.
    pub(crate) fn preferred_writer(&self) -> Option<EndpointId> {
        // A split compares its groups' latencies, which a preference in one of them would skew.
        let is_plain = self.strategy == Strategy::RoundRobin
            && self.prefer == Preference::None
            && self.split.is_none();
        self.writer.clone().filter(|_| is_plain)
    }

    /// Whether the roster changed since the last call, so that a new table is needed.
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

    /// Replaces the endpoints. Those with the same id and target keep their state. For duplicate
    /// ids, the first wins.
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

    /// Records a failed attempt.
    pub(crate) fn record_failure(
        &mut self,
        now: Instant,
        learned: &Arc<EndpointState>,
        kind: FailureKind,
        config: &Config,
    ) -> Option<Ejected> {
        let index = self.position(learned)?;
        self.start_outlier_detection(now, config);
        let health = &mut self.members[index].health;
        let reason = health.record_failure(now, kind, &config.ejection);
        let ejected = reason.and_then(|reason| self.eject(index, now, reason, config));
        self.members[index].publish_failures();
        ejected
    }

    /// Records a response, successful or not, that took `waited`.
    pub(crate) fn record_response(
        &mut self,
        now: Instant,
        learned: &Arc<EndpointState>,
        waited: Duration,
        is_error: bool,
        config: &Config,
    ) -> (Change, Option<Ejected>) {
        let Some(index) = self.position(learned) else {
            return (Change::Nothing, None);
        };
        if is_error {
            self.start_outlier_detection(now, config);
        }
        let member = &mut self.members[index];
        let sent_at = now.checked_sub(waited);
        let change = member.health.record_response(sent_at, is_error);
        let ejected = match change {
            Change::Nothing => None,
            Change::Returns => {
                member.since = Some(now);
                self.has_changed = true;
                None
            }
            Change::Relapses => self.eject(index, now, EjectionReason::Outlier, config),
        };
        self.members[index].publish_failures();
        (change, ejected)
    }

    /// Applies the changes due at `now`, for a request that has already `tried` these endpoints. A
    /// request that `is_fit` becomes the trial for an expired ejection; after a grace period, any
    /// request does.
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
                // A trial that times out has failed.
                let ejected = self.eject(index, now, ejection.reason, config);
                reviewed.ejected.extend(ejected);
            } else if !endpoint.admission.accepts()
                || self
                    .split
                    .as_ref()
                    .is_some_and(|split| !split.has_share(&endpoint.id))
            {
                member.health.end_ejection();
                member.publish_failures();
            } else if (is_fit || after(ejection.until, TRIAL_GRACE) <= now)
                && reviewed.trial.is_none()
                && !tried.contains(&endpoint.id)
            {
                member.health.begin_trial(now, &config.ejection);
                reviewed.trial = Some(Arc::clone(&member.entry));
            }
        }
        if self.next_outlier_check.is_some_and(|time| time <= now) {
            reviewed.ejected.extend(self.evaluate(now, config));
        }
        reviewed
    }

    /// Ejects stalled endpoints and those whose trial timed out. Works without incoming requests.
    pub(crate) fn check_stalls(&mut self, now: Instant, config: &Config) -> Vec<Ejected> {
        for Member { silence, entry, .. } in &mut self.members {
            silence
                .get_or_insert_with(|| Silence::new(now, &entry.learned))
                .sample(now, &entry.learned);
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

    /// The reason to eject an endpoint for not responding, if there is one.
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
        let has_stalled = silence.indicates_stall(now, &member.entry.learned, &config.stall)
            && others
                .into_iter()
                .any(|other| other.responded_during(silence));
        has_stalled.then_some(EjectionReason::Stalled)
    }

    /// Publishes whether waiting requests should abandon each endpoint.
    pub(crate) fn publish_abandoned(&self) {
        let somebody_serves = self.members.iter().any(Member::is_serving);
        for member in &self.members {
            let is_abandoned = somebody_serves && member.is_presumed_lost();
            let flag = &member.entry.learned.is_abandoned;
            flag.store(is_abandoned, Ordering::Relaxed);
            let has_failed =
                member.entry.endpoint.admission == Admission::Refusing(Refusal::Unreachable);
            member
                .entry
                .learned
                .has_failed
                .store(has_failed, Ordering::Relaxed);
        }
    }

    /// Builds the selection table. All changes due at `now` must have been applied.
    pub(crate) fn table(&mut self, now: Instant, config: &Config) -> Table {
        self.has_changed = false;
        let panics = self.panics(config);
        let longest = self.longest_service(now, config);
        // Wait for slow start, or a recovered preferred endpoint would get all traffic at once.
        let has_preference = self.members.iter().any(|member| {
            let is_preferred = self.prefer.is_for(&member.entry.endpoint);
            is_preferred && member.is_serving() && member.share(now, longest) == 100
        });
        let probes_fail = self.probes_fail();
        let eligible = self.members.iter().filter_map(|member| {
            let base_tier = match member.base_tier()? {
                Tier::Draining | Tier::Doubtful
                    if probes_fail && member.entry.endpoint.admission == Admission::Draining =>
                {
                    Tier::Drained
                }
                Tier::Doubtful if panics => Tier::Serving,
                base_tier => base_tier,
            };
            let endpoint = &member.entry.endpoint;
            let weight = u64::from(endpoint.weight) * member.share(now, longest);
            Some(Eligible {
                entry: Arc::clone(&member.entry),
                base_tier,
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
        .with_writer(self.preferred_writer())
    }

    /// The longest time in service of any serving endpoint, capped at the slow-start period.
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
        let next = ejections.chain(growth).chain(self.next_outlier_check).min();
        next.map_or(Review::Never, Review::At)
    }

    /// Whether the best endpoints that are not draining are ones that fail their probes.
    fn probes_fail(&self) -> bool {
        let fails = |member: &Member| {
            member.entry.endpoint.admission == Admission::Refusing(Refusal::Unhealthy)
        };
        let passes =
            |member: &Member| matches!(member.base_tier(), Some(Tier::Serving | Tier::Returning));
        self.members.iter().any(fails) && !self.members.iter().any(passes)
    }

    /// Whether panic mode applies: so few endpoints are serving that doubtful ones are used too.
    ///
    /// It is not needed when none is serving, because the next tier then gets the requests anyway.
    fn panics(&self, config: &Config) -> bool {
        let standings = self.members.iter().filter_map(Member::base_tier);
        let (mut serving, mut all) = (0u32, 0u32);
        for base_tier in standings {
            match base_tier {
                Tier::Serving => serving += 1,
                Tier::Doubtful | Tier::Dead => {}
                // These are leaving or not back yet.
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
        if reason != EjectionReason::Unreachable && !is_out && !self.may_eject(index, config) {
            return None;
        }
        let member = &mut self.members[index];
        member.record = None;
        member.is_suspect = false;
        let duration = member
            .health
            .eject(now, reason, member.since, &config.ejection);
        self.has_changed = true;
        member.publish_failures();
        member.entry.learned.counters.add_ejection(reason);
        Some(Ejected {
            entry: Arc::clone(&member.entry),
            reason,
            duration,
        })
    }

    /// Whether the ejection limit allows ejecting one more accepting endpoint for bad responses.
    fn may_eject(&self, index: usize, config: &Config) -> bool {
        let accepts = |member: &&Member| member.entry.endpoint.admission.accepts();
        let accepting = self.members.iter().filter(accepts).count();
        let serving = self.members.iter().filter(|member| member.is_serving());
        let left = serving.count().saturating_sub(1);
        let out = accepting - left;
        self.members[index].is_serving()
            && left > 0
            && out as f64 <= accepting as f64 * config.ejection.share_max
    }

    /// Starts outlier detection, unless it is active already.
    fn start_outlier_detection(&mut self, now: Instant, config: &Config) {
        if self.next_outlier_check.is_none() {
            self.next_outlier_check = Some(after(now, config.outliers.interval));
            self.has_changed = true;
            self.members
                .iter_mut()
                .for_each(|member| member.record = Some(Record::new(now, member.counts())));
        }
    }

    /// Compares the endpoints and ejects the outliers.
    fn evaluate(&mut self, now: Instant, config: &Config) -> Vec<Ejected> {
        let increase = self.members.iter_mut().map(|member| {
            let counted = member.counts();
            let record = member.record.get_or_insert(Record::new(now, counted));
            record.increase(counted)
        });
        let increase: Vec<Counts> = increase.collect();
        let all = increase
            .iter()
            .copied()
            .fold(Counts::default(), Counts::and);
        let mut ejected = Vec::new();
        let mut is_calm = true;
        for (index, own) in increase.into_iter().enumerate() {
            let member = &mut self.members[index];
            let Some(record) = &mut member.record else {
                continue;
            };
            record.add(own, all);
            let verdict = record.evaluate(now, &config.outliers);
            is_calm &= record.is_clean();
            member.is_suspect = verdict == Verdict::NoBaseline;
            if verdict == Verdict::Outlier {
                ejected.extend(self.eject(index, now, EjectionReason::Outlier, config));
            }
        }
        self.next_outlier_check = (!is_calm).then(|| after(now, config.outliers.interval));
        if is_calm {
            self.members
                .iter_mut()
                .for_each(|member| member.record = None);
        }
        ejected
    }

    fn position(&self, learned: &Arc<EndpointState>) -> Option<usize> {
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

    /// Applies an updated description of the same endpoint.
    fn followed_by(mut self, endpoint: Endpoint) -> Self {
        let was_refused = matches!(self.entry.endpoint.admission, Admission::Refusing(_));
        if was_refused && endpoint.admission.accepts() {
            // A recovery reported by a probe or by membership overrides old failures.
            self.health = Health::default();
            self.since = None;
            self.publish_failures();
        }
        if self.entry.endpoint != endpoint {
            self.entry = Arc::new(Entry::new(endpoint, Arc::clone(&self.entry.learned)));
        }
        self
    }

    /// Its time in service.
    fn service(&self, now: Instant) -> Duration {
        let since = self.since.unwrap_or(now);
        now.saturating_duration_since(since)
    }

    /// Its slow-start share in percent, given the `longest` time in service of any endpoint.
    pub(crate) fn share(&self, now: Instant, longest: Duration) -> u64 {
        if !self.is_serving() || self.service(now) >= longest {
            return 100;
        }
        let percent = self.service(now).as_nanos() * 100 / longest.as_nanos();
        u64::try_from(percent).unwrap_or(100).max(SLOW_START_MIN)
    }

    /// Its request outcomes so far.
    fn counts(&self) -> Counts {
        Counts::so_far(&self.entry.learned.counters)
    }

    fn is_serving(&self) -> bool {
        self.base_tier() == Some(Tier::Serving)
    }

    /// Whether pending requests are unlikely to get a response. An endpoint that returns errors
    /// still responds.
    fn is_presumed_lost(&self) -> bool {
        let ejection = self.health.ejection();
        let is_silent = |ejection: Ejection| {
            !ejection.is_on_trial && ejection.reason != EjectionReason::Outlier
        };
        match self.entry.endpoint.admission {
            Admission::Refusing(Refusal::Unreachable | Refusal::Unhealthy) => true,
            _ => ejection.is_some_and(is_silent),
        }
    }

    /// Its selection tier; `None` if it must never be selected.
    ///
    /// Health checks can be wrong about all endpoints at once (a network partition, a wrong probe
    /// path), so unhealthy endpoints remain a last resort. Those that an operator disabled, or
    /// whose data is known to be stale, do not.
    fn base_tier(&self) -> Option<Tier> {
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

    /// Publishes whether workers must report its next response to the roster.
    fn publish_failures(&self) {
        let has_failures = &self.entry.learned.has_failures;
        has_failures.store(self.health.has_failures(), Ordering::Relaxed);
    }
}
