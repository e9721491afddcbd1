//! Judges the new version by every view, on all nodes that have started it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_agent_app::responses::{Baseline, Responses};
use basic_agent_types::autopilot::Phase;
use basic_agent_types::condition::{Condition, Observer};

use super::disturbance::Disturbance;
use super::plan::{Kind, Plan};
use super::view::{Seen, View};
use super::{HANDOVER_TIMEOUT, SILENCE_MAX};

/// How much longer a shared file is watched while there are too few responses to judge it. Held visitors need a moment.
const RESPONSES_WAIT: Duration = Duration::from_secs(1);
const RESPONSES_MIN: u64 = 10;

#[derive(Debug)]
pub(super) struct Trial {
    /// The id of the deployment, if the new version is one.
    deployment: Option<String>,
    pub(super) disturbance: Disturbance,
    /// The node with the old version to which the writer's role has gone.
    pub(super) displaced_by: Option<String>,
    is_app_on_writer: bool,
    start_limit: Duration,
    /// The limit is shorter than `[app] start_timeout`.
    is_limit_short: bool,
    nodes: BTreeMap<String, Node>,
    /// From this time on, the app on the writer must be the new one.
    has_writer_since: Option<Instant>,
    lacks_writer_since: Option<Instant>,
    /// When the previous view was asked, which is when the next one's responses begin.
    counted_until: Option<Instant>,
    /// When the count of the new version's responses began.
    counted_since: Option<Instant>,
    /// The old version's responses.
    baseline: Responses,
    responses: Responses,
    is_serving: bool,
}

#[derive(Debug)]
struct Node {
    /// When it was told to start the new version.
    started: Instant,
    /// When it confirmed that.
    confirmed: Option<Instant>,
    observer: Observer,
    starting_since: Option<Instant>,
    silent_since: Option<Instant>,
}

impl Trial {
    pub(super) fn new(deployment: &str, plan: &Plan, now: Instant) -> Self {
        Self {
            deployment: (plan.kind == Kind::Deployment).then(|| deployment.to_owned()),
            disturbance: Disturbance::default(),
            displaced_by: None,
            is_app_on_writer: plan.is_app_on_writer,
            start_limit: plan.start_limit(),
            is_limit_short: plan.start_limit() < plan.start_timeout,
            nodes: BTreeMap::new(),
            has_writer_since: (plan.nodes.len() == 1).then_some(now),
            lacks_writer_since: None,
            counted_until: None,
            counted_since: None,
            baseline: plan.baseline,
            responses: Responses::default(),
            is_serving: false,
        }
    }

    pub(super) fn start(&mut self, node: &str, now: Instant) {
        let started = Node {
            started: now,
            confirmed: None,
            observer: Observer::default(),
            starting_since: None,
            silent_since: None,
        };
        self.nodes.insert(node.to_owned(), started);
    }

    pub(super) fn confirm(&mut self, node: &str, now: Instant) {
        let node = self.nodes.get_mut(node).expect("it was started");
        node.confirmed = Some(now);
    }

    pub(super) fn note_handover(&mut self, now: Instant) {
        self.has_writer_since = Some(now);
    }

    /// Begins anew with the next handover.
    pub(super) fn repeat(&mut self) {
        self.has_writer_since = None;
        self.lacks_writer_since = None;
        self.disturbance = Disturbance::default();
    }

    /// Whether the last view showed the new version ready wherever it must run.
    pub(super) fn is_serving(&self) -> bool {
        self.is_serving
    }

    /// Whether any response of the new version was judged.
    pub(super) fn has_responses(&self) -> bool {
        self.responses.all > 0
    }

    /// Whether the site has visitors, of whom none has reached the new version.
    pub(super) fn lacks_requests(&self) -> bool {
        self.responses.all == 0 && self.baseline.all > 0
    }

    /// Fails with the cause if the new version has failed.
    pub(super) fn judge(&mut self, view: &View, is_paused: bool) -> Result<(), String> {
        self.displaced_by = None;
        // The rollout's own handover disturbs nothing.
        let is_planned =
            self.is_app_on_writer && self.has_writer_since.is_none_or(|since| view.asked < since);
        if !is_planned {
            let has_rival =
                self.deployment.is_some() && !self.nodes.is_empty() && view.has_other_rollout();
            self.disturbance
                .observe(view.term.filter(|_| !has_rival), view.asked);
        }
        if !self.disturbance.is_ongoing {
            self.count(view, is_paused);
        }
        self.is_serving = !self.disturbance.is_ongoing;
        let is_due = |node: &Node| node.confirmed.is_some_and(|at| at <= view.asked);
        let due = self.nodes.iter().filter(|(_, node)| is_due(node));
        let due = Vec::from_iter(due.map(|(name, _)| name.clone()));
        for name in &due {
            self.is_serving &= self.judge_node(name, view)?;
        }
        if self.is_app_on_writer && !due.is_empty() {
            self.is_serving &= self.judge_writer(view)?;
        }
        // The first responses may be errors by chance, so a few count only at the end of an observation.
        if self.responses.has_many_errors() {
            self.judge_responses()?;
        }
        Ok(())
    }

    /// Whether the responses of that much time have been counted. For a file, the count begins with the first view after
    /// its restart, which may come late.
    pub(super) fn has_counted(&self, time: Duration) -> bool {
        let extra = if self.responses.all < RESPONSES_MIN {
            RESPONSES_WAIT
        } else {
            Duration::ZERO
        };
        self.deployment.is_some()
            || self
                .counted_since
                .is_some_and(|since| self.counted_until >= Some(since + time + extra))
    }

    pub(super) fn judge_responses(&self) -> Result<(), String> {
        let regression = self.responses.regression(Baseline::Before(self.baseline));
        regression.map_or(Ok(()), Err)
    }

    /// The old version's errors stop counting once the new one runs, which may cause them. A pause may last for hours,
    /// however, and what fails both versions then is no fault of the new one.
    fn count(&mut self, view: &View, is_paused: bool) {
        let since = self.counted_until.replace(view.asked);
        for (name, responses) in &view.responses {
            match self.nodes.get(name) {
                // A node that restarts for a file serves with the old one until it has drained.
                Some(node)
                    if self.deployment.is_none()
                        && node.confirmed.is_none_or(|at| since < Some(at)) => {}
                Some(node) if since >= Some(node.started) => {
                    self.responses = self.responses.plus(*responses);
                    self.counted_since = self.counted_since.or(since);
                }
                None if self.nodes.is_empty() || is_paused => {
                    self.baseline = self.baseline.plus(*responses);
                }
                _ => {}
            }
        }
    }

    /// Returns whether the node is as it should be.
    fn judge_node(&mut self, name: &str, view: &View) -> Result<bool, String> {
        let node = self.nodes.get_mut(name).expect("it was started");
        let report = match &view.nodes[name] {
            Seen::Up(report) => report,
            // A standby serves nobody. If it was the writer, `judge_writer` notices.
            Seen::Down | Seen::Silent if self.is_app_on_writer => return Ok(true),
            Seen::Down => return Err(format!("{name} is down")),
            Seen::Silent if has_lasted(&mut node.silent_since, view, SILENCE_MAX) => {
                return Err(format!("{name} does not respond"));
            }
            Seen::Silent => return Ok(false),
        };
        node.silent_since = None;
        // A node that has lost contact with the coordinator returns to the previous version by itself.
        if self.deployment.is_some() && report.fitness.installed != self.deployment {
            return Err(format!("{name} no longer has the new version"));
        }
        if self.disturbance.is_ongoing {
            node.observer = Observer::default();
            node.starting_since = None;
            return Ok(false);
        }
        let condition = node.observer.observe(&report.services);
        if condition != Condition::Starting {
            node.starting_since = None;
        }
        match condition {
            Condition::Crashed(crash) => Err(crash.on(name)),
            Condition::Starting if has_lasted(&mut node.starting_since, view, self.start_limit) => {
                let limit = self.start_limit;
                let key = if self.is_limit_short {
                    "trial"
                } else {
                    "start"
                };
                let unready = report
                    .services
                    .iter()
                    .filter(|service| service.phase == Phase::Starting);
                let errors = String::from_iter(unready.filter_map(|service| {
                    Some(format!(
                        ". The last check of {}: {}",
                        service.name,
                        service.error.as_ref()?
                    ))
                }));
                Err(format!(
                    "the app on {name} does not serve after {limit:?}; if this version needs longer to start, raise [app] {key}_timeout{errors}"
                ))
            }
            Condition::Starting => Ok(false),
            Condition::Stopped => Ok(self.is_app_on_writer && !report.fitness.is_writer),
            Condition::Ready => Ok(true),
        }
    }

    /// Returns whether the writer has the new version. A failover to another updated node changes nothing.
    fn judge_writer(&mut self, view: &View) -> Result<bool, String> {
        if self.has_writer_since.is_none_or(|since| view.asked < since) {
            return Ok(false);
        }
        let writers = Vec::from_iter(view.nodes.keys().filter(|node| view.is_writer(node)));
        if writers
            .iter()
            .any(|writer| self.nodes.contains_key(*writer))
        {
            self.lacks_writer_since = None;
            Ok(true)
        } else if let Some(writer) = writers.first() {
            self.displaced_by = Some((*writer).clone());
            Err(format!("{writer} has become the writer before its update"))
        } else if let Some(writer) = view
            .named_writer
            .as_ref()
            .filter(|writer| !view.nodes.contains_key(*writer))
        {
            Err(format!("{writer} has become the writer"))
        } else if has_lasted(&mut self.lacks_writer_since, view, HANDOVER_TIMEOUT) {
            Err("no node with the new version is the writer".to_owned())
        } else {
            Ok(false)
        }
    }
}

/// Notes that a state holds in this view, and returns whether it has held for `limit`.
fn has_lasted(since: &mut Option<Instant>, view: &View, limit: Duration) -> bool {
    view.asked >= *since.get_or_insert(view.asked) + limit
}
