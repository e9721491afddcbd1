//! A model of a database that replicates a log. Like a real one, it lags behind its goal, and its
//! reports lag behind its state.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::{Data, Harm, Model, TICK, index};
use crate::{
    Confirmation, Election, Goal, Health, Node, Phase, Position, Quorum, Record, Report, Reports,
    Store, Version,
};

type World = super::World<Running>;
type Agent = super::Agent<Running>;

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

/// The end of a log. Each writer begins its term with an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct End {
    pub(crate) term: u64,
    pub(crate) length: usize,
}

/// A view that passes the reports on as they are.
#[derive(Default)]
pub(super) struct View {
    quorum: Quorum,
    election: Election<End>,
    /// The first version of the record's term that this node has seen.
    term: Option<Version>,
    own: Status,
    peers: BTreeMap<String, Status>,
    /// The input of the election's last step.
    reports: Reports<End>,
}

/// The simulator passes a status by value.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Status {
    #[serde(skip)]
    report: Report<End>,
}

#[derive(Default)]
pub(super) struct Files {
    /// The id of the voter whose data it is.
    owner: Option<u64>,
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

impl Store for View {
    type Position = End;
    type Status = Status;
    const SILENCE_MAX: Duration = crate::register::SILENCE_MAX;

    fn own_status(&self) -> &Status {
        &self.own
    }

    fn peers_mut(&mut self) -> &mut BTreeMap<String, Status> {
        &mut self.peers
    }

    fn set_quorum(&mut self, quorum: Quorum) {
        let version = quorum.record.as_ref().map(|record| record.version);
        if !(version.zip(self.term)).is_some_and(|(version, term)| version.same_term(&term)) {
            self.term = version;
        }
        self.quorum = quorum;
    }

    fn election(&mut self) -> Option<(&mut Election<End>, &Quorum)> {
        Some((&mut self.election, &self.quorum))
    }

    fn observe(&mut self, _: Instant) -> Reports<End> {
        let statuses = self
            .peers
            .iter()
            .chain([(&self.quorum.node.name, &self.own)]);
        (statuses.map(|(node, status)| (node.clone(), status.report.clone()))).collect()
    }

    fn act(&mut self, _: Instant, reports: Reports<End>) -> Option<Record> {
        self.reports = reports;
        self.election.proposal().cloned()
    }
}

impl Model for Running {
    type View = View;
    type Files = Files;

    fn view(quorum: Quorum, _: Instant) -> View {
        let mut view = View::default();
        view.set_quorum(quorum);
        view
    }

    fn found(world: &mut World) {
        world.hosts[0].files.owner = Some(world.agent(0).quorum.node.id);
        world.hosts[0].store.is_intact = true;
        world.run(TICK);
        world.override_voters(0);
    }

    fn inform(world: &World, at: usize, agent: &mut Agent) {
        let host = &world.hosts[at];
        let record = agent.quorum.record.as_ref();
        let mut report = Report {
            id: agent.quorum.id(),
            preferred: !host.is_drained && !host.disk.is_full && !host.is_starting,
            is_starting: host.is_starting,
            is_full: host.disk.is_full,
            leaving: agent.is_leaving(),
            needs_lease: world.needs_lease && world.harm != Some(Harm::ReplacesPausedWriter),
            sees_writer: record.is_some_and(|it| agent.view.peers.contains_key(&it.writer.name)),
            waiting: !agent.view.election.waiting_for().is_empty(),
            ..world.observe(at, agent)
        };
        match world.harm {
            Some(Harm::TrustsStaleRecord) => report.is_empty = true,
            Some(Harm::IgnoresFullDisk) => report.is_full = false,
            Some(Harm::WaitsForAbsentRequests) => report.busy = true,
            Some(Harm::AnyNodeVetoesFailover) => {
                let writer = record.map_or(at, |record| index(&record.writer.name));
                report.sees_writer =
                    (world.all()).any(|at| at != writer && world.hears(at, writer));
                report.waiting &= at != writer;
            }
            _ => {}
        }
        agent.view.own = Status { report };
    }

    fn step(world: &mut World, at: usize, agent: &mut Agent) {
        world.step_store(at, agent);
    }
}

impl Data {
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
    /// The seed chooses the kind of store.
    pub(super) fn kind(&self) -> Kind {
        [Kind::Server, Kind::Pages, Kind::Rows][usize::try_from(self.seed % 3).unwrap()]
    }

    /// The store's part of its node's report.
    fn observe(&self, at: usize, agent: &Agent) -> Report<End> {
        let (store, running) = (&self.hosts[at].store, &agent.model);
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
            is_settled = Some(writer.term) == agent.view.term;
            report.is_leading = is_settled && agent.view.election.leads(&writer.term);
            report.busy = !writer.pending.is_empty();
        }
        let Some(sample) = running.sample.as_ref().filter(|_| !store.is_down) else {
            return report;
        };
        if sample.fence != agent.view.term {
            report.version = sample.fence;
        }
        report.health = Health::Ready;
        report.position = is_settled.then_some(sample.end);
        report.data_term = if store.is_intact { sample.end.term } else { 0 };
        report.size = sample.end.length as u64;
        report.confirmation = sample.confirmation.clone();
        report
    }

    fn step_store(&mut self, at: usize, agent: &mut Agent) {
        let kind = self.kind();
        let id = agent.quorum.node.id;
        let host = &mut self.hosts[at];
        if kind == Kind::Rows && host.files.owner.is_some() {
            host.files.owner = Some(id);
        }
        let is_member = host.files.owner == Some(id);
        let goal = agent.view.election.goal();
        let running = &mut agent.model;
        if host.store.is_down {
            return *running = Running::default();
        } else if (&goal, agent.view.term) != (&running.goal, running.fence)
            && self.rng.random_bool(0.7)
        {
            if running.writer().is_some() {
                running.sample = None;
            }
            (running.goal, running.fence) = (goal, agent.view.term);
            running.activity = Activity::Standing;
        }
        match running.goal.clone() {
            Goal::Follow(source) => self.follow(at, agent, index(&source), is_member),
            Goal::Lead => self.lead(at, agent),
            Goal::Wait => {}
        }
        let (running, end) = (&mut agent.model, self.hosts[at].store.end());
        if !is_member || matches!(running.activity, Activity::Copying) {
            running.sample = None;
        } else if self.rng.random_bool(0.8) {
            let confirmation = match running.writer() {
                _ if kind != Kind::Server => Confirmation::Checked,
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

    fn follow(&mut self, at: usize, agent: &mut Agent, source: usize, is_member: bool) {
        let same_term = |peer: &&Agent| {
            let both = peer.view.term.zip(agent.model.fence);
            both.is_some_and(|(theirs, own)| theirs.same_term(&own))
        };
        let peer = self.hosts[source].agent.as_ref().filter(same_term);
        let is_serving = peer.is_some_and(|peer| peer.model.sample.is_some());
        if !is_serving || !self.hears(at, source) || !self.rng.random_bool(0.6) || !self.sync(at) {
            return;
        }
        let [own, theirs] = self.hosts.get_disjoint_mut([at, source]).unwrap();
        let (store, log) = (&mut own.store, &theirs.store.log);
        if !is_member || !log.starts_with(&store.log) {
            agent.model.activity = Activity::Copying;
            if self.rng.random_bool(0.3) {
                (store.log, store.is_intact) = (log.clone(), false);
                own.files.owner = Some(agent.quorum.node.id);
                agent.model.activity = Activity::Standing;
            }
            return;
        }
        self.replicate(at, source);
        let [own, theirs] = self.hosts.get_disjoint_mut([at, source]).unwrap();
        let store = &mut own.store;
        let record = agent.quorum.record.as_ref();
        let is_former = record.is_some_and(|record| record.last_writer().name == theirs.name);
        let writer = theirs.agent.as_mut().and_then(|peer| peer.model.writer());
        let has_all_acknowledged = writer.is_some() || theirs.store.is_intact && is_former;
        store.is_intact |= has_all_acknowledged && store.log.len() == theirs.store.log.len();
        if let Some(writer) = writer {
            (writer.confirmed).insert(agent.quorum.node.clone(), store.log.len());
        }
    }

    fn lead(&mut self, at: usize, agent: &mut Agent) {
        let Some(record) = agent.quorum.record.clone() else {
            return;
        };
        let kind = self.kind();
        let host = &mut self.hosts[at];
        host.store.is_down |= host.disk.is_full && agent.view.election.preparing().is_some();
        if let Some(version) = agent.view.election.preparing()
            && agent.model.fence == agent.view.term
            && self.now >= self.hosts[at].store.backlog_until
            && self.sync(at)
        {
            let store = &mut self.hosts[at].store;
            store.log.push(self.checker.new_entry(version.term));
            store.is_intact = true;
            agent.model.activity = Activity::Writing(Writer {
                term: agent.view.term.unwrap(),
                is_open: false,
                confirmation: Confirmation::NotRequired,
                confirmed: BTreeMap::new(),
                pending: Vec::new(),
            });
            return agent.view.election.prepared(version);
        }
        let Some(writer) = agent.model.writer() else {
            return;
        };
        let leads = agent.view.election.leads(&writer.term);
        if leads && self.rng.random_bool(0.5) {
            writer.confirmation = agent.view.election.confirmation(&record);
        }
        let serves =
            leads && !(agent.quorum).is_cut_off(|node| agent.view.reports.contains_key(node));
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
                _ if kind != Kind::Server => {
                    (agent.view.election).is_durable(&record, &agent.view.reports, Some(write))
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
