//! A model of a database that replicates a log. Like a real one, it lags behind its goal, and its
//! reports lag behind its state.

use std::collections::BTreeMap;
use std::time::Instant;

use rand::RngExt;

use super::host::Agent;
use super::{Harm, World, index};
use crate::{Confirmation, Goal, Health, Node, Phase, Position, Report, Version};

const PENDING_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// A database server, whose commits wait for the standbys that were last configured.
    Server,
    /// The agent checks each write.
    Pages,
    /// The agent checks each write, and the data still counts after its node has lost the record.
    Rows,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) term: u64,
    pub(super) number: u32,
}

/// The end of a log. Each writer begins its term with an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct End {
    pub(crate) term: u64,
    pub(crate) length: usize,
}

/// The state of a store that survives a restart.
pub(super) struct Store {
    pub(super) log: Vec<Entry>,
    /// The id of the voter whose data it is.
    pub(super) owner: Option<u64>,
    /// The store still has all the writes that it has confirmed.
    pub(super) is_intact: bool,
    /// The time until which the store is applying its backlog, and cannot be promoted.
    pub(super) backlog_until: Instant,
    /// The store does not respond, or cannot be identified.
    pub(super) is_down: bool,
    pub(super) next_sync: Instant,
}

/// The state of a store that a restart loses.
#[derive(Default)]
pub(super) struct Running {
    goal: Goal,
    /// The term whose goal it pursues.
    fence: Option<Version>,
    activity: Activity,
    sample: Option<Sample>,
}

#[derive(Default)]
enum Activity {
    #[default]
    Standing,
    Copying,
    Writing(Writer),
}

struct Writer {
    term: Version,
    is_open: bool,
    confirmation: Confirmation,
    /// The length of the log that each standby has confirmed.
    confirmed: BTreeMap<Node, usize>,
    /// The writes that are not acknowledged yet.
    pending: Vec<End>,
}

/// One observation, with what was in force before it was made.
struct Sample {
    fence: Option<Version>,
    end: End,
    confirmation: Confirmation,
}

impl Position for End {
    fn covers(&self, other: &Self) -> bool {
        self >= other
    }
}

impl Store {
    pub(super) fn empty(now: Instant) -> Self {
        Self {
            log: Vec::new(),
            owner: None,
            is_intact: false,
            backlog_until: now,
            is_down: false,
            next_sync: now,
        }
    }

    fn end(&self) -> End {
        End {
            term: self.log.last().map_or(0, |entry| entry.term),
            length: self.log.len(),
        }
    }
}

impl Running {
    fn writer(&mut self) -> Option<&mut Writer> {
        match &mut self.activity {
            Activity::Writing(writer) => Some(writer),
            _ => None,
        }
    }
}

impl World {
    /// The store's part of its node's report.
    pub(super) fn observe(&self, at: usize, agent: &Agent) -> Report<End> {
        let (store, running) = (&self.hosts[at].store, &agent.store);
        let mut report = Report::<End> {
            version: agent.quorum.record.as_ref().map(|record| record.version),
            is_empty: store.log.is_empty(),
            has_backlog: self.now < store.backlog_until,
            is_copying: matches!(running.activity, Activity::Copying),
            ..Report::default()
        };
        let mut is_settled = true;
        if let Activity::Writing(writer) = &running.activity {
            // A server that has had clients in an earlier term may still commit for them.
            is_settled = Some(writer.term) == agent.term;
            report.is_leading = is_settled && agent.election.leads(&writer.term);
            report.busy = !writer.pending.is_empty();
        }
        let Some(sample) = running.sample.as_ref().filter(|_| !store.is_down) else {
            return report;
        };
        if sample.fence != agent.term {
            report.version = sample.fence;
        }
        report.health = Health::Ready;
        report.position = is_settled.then_some(sample.end);
        report.data_term = if store.is_intact { sample.end.term } else { 0 };
        report.size = sample.end.length as u64;
        report.confirmation = sample.confirmation.clone();
        report
    }

    pub(super) fn step_store(&mut self, at: usize, agent: &mut Agent) {
        let (store, id) = (&mut self.hosts[at].store, agent.quorum.node.id);
        if self.kind == Kind::Rows && store.owner.is_some() {
            store.owner = Some(id);
        }
        let is_member = store.owner == Some(id);
        let (goal, running) = (agent.election.goal(), &mut agent.store);
        if store.is_down {
            return *running = Running::default();
        } else if (&goal, agent.term) != (&running.goal, running.fence) && self.rng.random_bool(0.7)
        {
            if running.writer().is_some() {
                running.sample = None;
            }
            (running.goal, running.fence) = (goal, agent.term);
            running.activity = Activity::Standing;
        }
        match running.goal.clone() {
            Goal::Follow(source) => self.follow(at, agent, index(&source), is_member),
            Goal::Lead => self.lead(at, agent),
            Goal::Wait => {}
        }
        let (running, end) = (&mut agent.store, self.hosts[at].store.end());
        if !is_member || matches!(running.activity, Activity::Copying) {
            running.sample = None;
        } else if self.rng.random_bool(0.8) {
            let confirmation = match running.writer() {
                _ if self.kind != Kind::Server => Confirmation::Checked,
                Some(writer) => writer.confirmation.clone(),
                None => Confirmation::NotRequired,
            };
            running.sample = Some(Sample {
                fence: running.fence,
                end,
                confirmation,
            });
        }
    }

    /// Returns whether the disk has completed the last sync, and if so begins the next.
    fn sync(&mut self, at: usize) -> bool {
        let host = &mut self.hosts[at];
        let is_free = self.now >= host.store.next_sync && host.disk.takes_writes();
        if is_free {
            host.store.next_sync = self.now + host.disk.delay;
        }
        is_free
    }

    fn follow(&mut self, at: usize, agent: &mut Agent, source: usize, is_member: bool) {
        let same_term = |peer: &&Agent| {
            let both = peer.term.zip(agent.store.fence);
            both.is_some_and(|(theirs, own)| theirs.same_term(&own))
        };
        let peer = self.hosts[source].agent.as_ref().filter(same_term);
        let is_serving = peer.is_some_and(|peer| peer.store.sample.is_some());
        if !is_serving || !self.hears(at, source) || !self.rng.random_bool(0.6) || !self.sync(at) {
            return;
        }
        let [own, theirs] = self.hosts.get_disjoint_mut([at, source]).unwrap();
        let (store, log) = (&mut own.store, &theirs.store.log);
        if !is_member || !log.starts_with(&store.log) {
            agent.store.activity = Activity::Copying;
            if self.rng.random_bool(0.3) {
                (store.log, store.is_intact) = (log.clone(), false);
                (store.owner, agent.store.activity) =
                    (Some(agent.quorum.node.id), Activity::Standing);
            }
            return;
        }
        let length = self.rng.random_range(store.log.len()..=log.len() + 3);
        store
            .log
            .extend(&log[store.log.len()..length.min(log.len())]);
        let record = agent.quorum.record.as_ref();
        let is_former = record.is_some_and(|record| record.last_writer().name == theirs.name);
        let writer = theirs.agent.as_mut().and_then(|peer| peer.store.writer());
        let has_all_acknowledged = writer.is_some() || theirs.store.is_intact && is_former;
        store.is_intact |= has_all_acknowledged && store.log.len() == log.len();
        if let Some(writer) = writer {
            (writer.confirmed).insert(agent.quorum.node.clone(), store.log.len());
        }
    }

    fn lead(&mut self, at: usize, agent: &mut Agent) {
        let Some(record) = agent.quorum.record.clone() else {
            return;
        };
        let host = &mut self.hosts[at];
        host.store.is_down |= host.disk.is_full && agent.election.preparing().is_some();
        if let Some(version) = agent.election.preparing()
            && agent.store.fence == agent.term
            && self.now >= self.hosts[at].store.backlog_until
            && self.sync(at)
        {
            let store = &mut self.hosts[at].store;
            store.log.push(self.checker.new_entry(version.term));
            store.is_intact = true;
            agent.store.activity = Activity::Writing(Writer {
                term: agent.term.unwrap(),
                is_open: false,
                confirmation: Confirmation::NotRequired,
                confirmed: BTreeMap::new(),
                pending: Vec::new(),
            });
            return agent.election.prepared(version);
        }
        let Some(writer) = agent.store.writer() else {
            return;
        };
        let leads = agent.election.leads(&writer.term);
        if leads && self.rng.random_bool(0.5) {
            writer.confirmation = agent.election.confirmation(&record);
        }
        let serves = leads && !(agent.quorum).is_cut_off(|node| agent.reports.contains_key(node));
        let log = &self.hosts[at].store.log;
        if !serves {
            writer.pending.clear();
        } else if record.phase == Phase::Open && !std::mem::replace(&mut writer.is_open, true) {
            self.checker.opened(writer.term, at, log);
        }
        writer.pending.retain(|write| {
            let has_it = |node| writer.confirmed.get(node) >= Some(&write.length);
            let is_durable = match &writer.confirmation {
                _ if self.harm == Some(Harm::AcknowledgesAlone) => true,
                _ if self.kind != Kind::Server => {
                    (agent.election).is_durable(&record, &agent.reports, Some(write))
                }
                Confirmation::ByOneOf(nodes) => nodes.iter().any(has_it),
                _ => true,
            };
            if is_durable {
                self.checker.acknowledged(writer.term, &log[..write.length]);
            }
            !is_durable
        });
        // Requests that were admitted may commit even after a new term has begun.
        let is_admitted = record.phase == Phase::Open || !leads;
        let has_client = writer.pending.len() < PENDING_MAX && self.rng.random_bool(0.3);
        if writer.is_open && is_admitted && has_client && self.sync(at) {
            let store = &mut self.hosts[at].store;
            store.log.push(self.checker.new_entry(writer.term.term));
            writer.pending.push(store.end());
        }
    }
}
