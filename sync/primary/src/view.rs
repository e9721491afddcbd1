//! What this node knows about every node's server, and what follows from it. No IO.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use basic_sql::{Code, Error, Failover, Membership, State};
use basic_writer::{
    Confirmation, Election, Health, Node, Phase, Position as _, Quorum, Record, Report, Reports,
    STANDBYS_MAX, Version,
};
use serde::{Deserialize, Serialize};

use crate::Config;
use crate::directory::Member;
use crate::engine::{Contents, Engine, Observation};
use crate::history::{Lineage, Log, Position};
use crate::pages::Requests;
use crate::probe::Backlog;
use crate::server::ReconnectingSession;

/// What a node streams to its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    /// `None` while it cannot store the writer record.
    pub(crate) id: Option<u64>,
    /// The newest record against whose predecessors it was fenced when it read `log`.
    pub(crate) version: Option<Version>,
    pub(crate) state: State,
    pub(crate) engine: String,
    pub(crate) has_snapshots: bool,
    pub(crate) contents: Option<Contents>,
    /// See [`Config::is_disposable`].
    pub(crate) disposable: bool,
    /// `None` unless its data directory is part of a cluster.
    pub(crate) lineage: Option<Lineage>,
    pub(crate) responds: bool,
    pub(crate) log: Option<Log>,
    /// The part of `log` that it has applied. An older agent does not report it.
    pub(crate) applied: Option<Log>,
    /// For how many seconds it has been applying what it had received.
    pub(crate) backlog: u64,
    pub(crate) oldest: Log,
    pub(crate) intact: bool,
    /// Its server is the writer's in the term of `version`, ...
    pub(crate) leading: bool,
    /// ... and accepts new clients.
    pub(crate) open: bool,
    pub(crate) preferred: bool,
    pub(crate) leaving: bool,
    pub(crate) waiting: bool,
    pub(crate) sees_writer: bool,
    /// Its app can reach the writer's server.
    pub(crate) relaying: bool,
    /// SQLite only: its proxy has requests at a draining writer, ...
    pub(crate) busy: bool,
    /// ... its last ticket, and on the writer the tickets that are durable.
    pub(crate) ticket: u64,
    pub(crate) acknowledged: BTreeMap<String, u64>,
    pub(crate) problems: Vec<Error>,
}

/// One observation, with what was in force before it was made.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) stamp: Stamp,
    pub(crate) observation: Observation,
}

/// The settings that the reconciler has applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Stamp {
    /// Raised with every change, so that none can be undone unseen.
    pub(crate) generation: u64,
    /// No connection of an earlier term confirms anything.
    pub(crate) fence: Option<Version>,
    pub(crate) confirmation: Confirmation,
}

/// How far a writer has got with its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Service {
    #[default]
    Serving,
    /// Their connections are closed, and the successor is getting the rest of the log.
    Closing,
    Closed,
}

/// The state that the reconciler works towards.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Goal {
    /// Run the server, if its data is the cluster's, without a source.
    Wait,
    /// Make this node's data the cluster's.
    Found,
    Follow {
        source: String,
        /// An operator has asked for a new copy.
        replace: bool,
    },
    Lead,
    Stop,
}

/// The state of this node's server, as set by the reconciler and the probe.
#[derive(Default)]
pub(crate) struct Local {
    pub(crate) engine: Option<Arc<dyn Engine>>,
    pub(crate) has_snapshots: bool,
    pub(crate) contents: Option<Contents>,
    pub(crate) member: Option<Member>,
    /// Set once the server accepts connections.
    pub(crate) port: Option<u16>,
    pub(crate) stamp: Stamp,
    /// `None` while the server does not respond.
    pub(crate) sample: Option<Sample>,
    pub(crate) backlog: Backlog,
    /// The writer's log was reset, and its lineage does not say so yet.
    pub(crate) has_reset_log: bool,
    /// The relay's own session with the writer's server.
    pub(crate) relay_session: Option<Arc<ReconnectingSession>>,
    /// The term in which the running server was made writable.
    pub(crate) promoted: Option<Version>,
    /// The standbys whose confirmations the relay passes on.
    pub(crate) confirmers: Confirmation,
    pub(crate) service: Service,
    pub(crate) is_copying: bool,
    pub(crate) has_stopped: bool,
    pub(crate) is_full: bool,
    /// The running server's program has been replaced.
    pub(crate) is_outdated: bool,
    pub(crate) is_saturated: bool,
    /// The last look at it timed out.
    pub(crate) is_silent: bool,
    pub(crate) oldest: Log,
    pub(crate) failure: Option<Error>,
    /// Why it does not follow its source, although it should.
    pub(crate) interruption: Option<Error>,
    pub(crate) warnings: Vec<Error>,
    pub(crate) saved: Vec<String>,
}

/// An operator's `adopt`, until it has ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Adoption {
    Replace,
    AsSource,
}

/// The state that each relayed connection watches. It changes rarely.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Access {
    pub(crate) route: Route,
    /// Connections of other terms must end.
    pub(crate) term: Option<Version>,
    /// The term in which this node's server may respond to clients, and its port.
    pub(crate) serving: Option<(Version, u16)>,
    /// Its responses must wait.
    pub(crate) holding: bool,
    pub(crate) confirmers: Confirmation,
    /// The peers whose status arrives.
    pub(crate) peers: BTreeSet<String>,
}

/// Where a new client goes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Route {
    /// A writer is about to open.
    #[default]
    Pending,
    Open(String),
    Refused(Error),
}

pub(crate) struct View {
    pub(crate) config: Arc<Config>,
    pub(crate) membership: Membership,
    /// Why this node must not found a cluster.
    pub(crate) isolation: Option<String>,
    pub(crate) quorum: Quorum,
    pub(crate) election: Election<Position>,
    /// The first version of the record's term that this node has seen, and when.
    pub(crate) term: Option<Version>,
    pub(crate) term_started: Instant,
    pub(crate) local: Local,
    /// `local` has had a membership. It is erased when another cluster turns up.
    pub(crate) was_member: bool,
    pub(crate) own: Status,
    pub(crate) peers: BTreeMap<String, Status>,
    /// `None` until the relay has tried to listen.
    pub(crate) listening: Option<Result<(), Error>>,
    pub(crate) adoption: Option<Adoption>,
    /// Responses wait until this is durable, because a commit whose wait is cancelled reports success.
    pub(crate) held: Option<Position>,
    pub(crate) leaving: bool,
    pub(crate) stopping: bool,
    pub(crate) requests: Requests,
    /// The app or a job that the agent has launched for the writer still runs.
    pub(crate) app_runs: bool,
    /// The names of the SQLite files in the app's directories.
    pub(crate) found_files: Arc<Vec<String>>,
    /// Since the agent started, a writer has been open, ...
    has_routed: bool,
    /// ... and this node has been that writer or a current standby.
    pub(crate) is_placed: bool,
}

impl Status {
    pub(crate) fn position(&self) -> Option<Position> {
        Some(self.lineage.as_ref()?.position(self.log.as_ref()?))
    }

    fn is_in(&self, record: &Record) -> bool {
        self.version
            .is_some_and(|version| version.same_term(&record.version))
    }
}

impl Access {
    /// Whether that standby's confirmation lets a commit return.
    pub(crate) fn may_confirm(&self, node: &str) -> bool {
        match &self.confirmers {
            Confirmation::ByOneOf(nodes) => nodes.iter().any(|member| member.name == node),
            other => *other == Confirmation::NotRequired,
        }
    }
}

impl Local {
    /// The last observation, if nothing has changed since it began.
    pub(crate) fn current(&self) -> Option<&Observation> {
        let sample = self
            .sample
            .as_ref()
            .filter(|sample| sample.stamp == self.stamp);
        sample.map(|sample| &sample.observation)
    }

    pub(crate) fn restamp(&mut self, change: impl FnOnce(&mut Stamp)) {
        self.stamp.generation += 1;
        change(&mut self.stamp);
    }
}

impl View {
    pub(crate) fn new(config: Arc<Config>, quorum: Quorum, now: Instant) -> Self {
        Self {
            config,
            membership: Membership::default(),
            isolation: None,
            quorum,
            election: Election::default(),
            term: None,
            term_started: now,
            local: Local::default(),
            was_member: false,
            own: Status::default(),
            peers: BTreeMap::new(),
            listening: None,
            adoption: None,
            held: None,
            leaving: false,
            stopping: false,
            requests: Requests::default(),
            app_runs: false,
            found_files: Arc::default(),
            has_routed: false,
            is_placed: false,
        }
    }

    pub(crate) fn record(&self) -> Option<&Record> {
        self.quorum
            .record
            .as_ref()
            .filter(|record| record.phase != Phase::Retired)
    }

    pub(crate) fn status(&self, node: &str) -> Option<&Status> {
        match node == self.config.node {
            true => Some(&self.own),
            false => self.peers.get(node),
        }
    }

    /// The stored membership, if it is this voter's.
    pub(crate) fn member(&self) -> Option<&Member> {
        self.local
            .member
            .as_ref()
            .filter(|member| member.node == self.quorum.node.id)
    }

    /// The other nodes with a database that have not left.
    pub(crate) fn expected(&self) -> impl Iterator<Item = &String> {
        let others = self.membership.others.iter();
        others
            .filter(|(_, member)| !member.left)
            .map(|(node, _)| node)
    }

    /// Runs the election, and derives this node's status.
    pub(crate) fn settle(&mut self, now: Instant) {
        let version = self.record().map(|record| record.version);
        if !version
            .zip(self.term)
            .is_some_and(|(version, term)| version.same_term(&term))
        {
            (self.term, self.term_started, self.held) = (version, now, None);
            self.requests.end_term();
        }
        self.own = self.describe();
        let reports = self.reports();
        self.election.step(now, &self.quorum, &reports);
        if let Some(record) = &self.quorum.record {
            self.requests
                .acknowledge(|position| self.election.is_durable(record, &reports, Some(position)));
        }
        self.own = self.describe();
        let Some(record) = self.record() else {
            return;
        };
        let is_durable = self
            .election
            .is_durable(record, &reports, self.held.as_ref());
        let is_open = matches!(self.route(), Route::Open(_));
        // A rolling restart stops the next node once this one is ready, so it must be a standby by then.
        let is_placed = is_open
            && self.own.state == State::Ready
            && (record.holders().any(|node| *node == self.quorum.node)
                || record.standbys.len() >= STANDBYS_MAX);
        self.held.take_if(|_| is_durable);
        self.has_routed |= is_open;
        self.is_placed |= is_placed;
    }

    pub(crate) fn goal(&self) -> Goal {
        if self.stopping {
            return Goal::Stop;
        } else if self.adoption == Some(Adoption::AsSource) || self.may_found() {
            return Goal::Found;
        }
        let Some(record) = self.record() else {
            return Goal::Wait;
        };
        if self.election.preparing().is_some() || self.election.leads(&record.version) {
            return Goal::Lead;
        }
        let source = match record.writer == self.quorum.node {
            true => self.holder_ahead(record),
            false => self.leader(record).map(|_| record.writer.name.clone()),
        };
        source.map_or(Goal::Wait, |source| Goal::Follow {
            source,
            replace: self.adoption.is_some(),
        })
    }

    pub(crate) fn route(&self) -> Route {
        let Some(record) = self.record() else {
            return Route::Pending;
        };
        let is_connected = |node: &Node| self.peers.contains_key(&node.name);
        let can_confirm = match record.writer == self.quorum.node {
            true => record.standbys.iter().any(is_connected),
            false => is_connected(&record.writer),
        };
        let refusal = || Failover::refusal(&self.quorum, self.election.waiting_for());
        if !can_confirm && !self.quorum.has_majority() {
            let cut_off = || {
                Error::new(
                    Code::NoWriter,
                    "this node cannot reach a majority of the voters",
                )
            };
            Route::Refused(refusal().unwrap_or_else(cut_off))
        } else if record.phase == Phase::Open
            && self.leader(record).is_some_and(|writer| writer.open)
        {
            Route::Open(record.writer.name.clone())
        } else {
            Route::Pending
        }
    }

    pub(crate) fn access(&self) -> Access {
        let route = self.route();
        let serves = self.own.leading
            && self.local.service == Service::Serving
            && !matches!(route, Route::Refused(_));
        Access {
            route,
            term: self.term,
            serving: self.term.zip(self.local.port).filter(|_| serves),
            holding: self.held.is_some() || self.local.has_reset_log,
            confirmers: self.local.confirmers.clone(),
            peers: self.peers.keys().cloned().collect(),
        }
    }

    /// Holds the responses until a standby has all that the server has written.
    pub(crate) fn hold(&mut self) {
        self.held = self.own.position();
    }

    /// Whether the record names this node as an in-sync standby.
    pub(crate) fn is_standby(&self) -> bool {
        let record = self.record().filter(|record| record.phase == Phase::Open);
        record.is_some_and(|record| record.standbys.contains(&self.quorum.node))
    }

    /// The nodes whose app may be sent requests.
    pub(crate) fn serving(&self) -> BTreeSet<String> {
        let nodes = self.peers.iter().chain([(&self.config.node, &self.own)]);
        nodes
            .filter(|(_, status)| status.relaying)
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// The writer's status, if its server leads in the record's term.
    pub(crate) fn leader(&self, record: &Record) -> Option<&Status> {
        let writer = self.status(&record.writer.name);
        writer.filter(|writer| writer.leading && writer.is_in(record))
    }

    pub(crate) fn successor(&self) -> Option<&String> {
        match &self.record()?.phase {
            Phase::Draining { successor } => Some(&successor.name),
            _ => None,
        }
    }

    /// Whether a peer has every acknowledged write. A standby may lack what only another has confirmed.
    pub(crate) fn has_all_acknowledged(&self, node: &str) -> bool {
        let is_former = self
            .record()
            .is_some_and(|record| record.last_writer().name == node);
        self.peers
            .get(node)
            .is_some_and(|peer| peer.leading || peer.intact && is_former)
    }

    /// Starts a new record with this node as the only holder of the data.
    pub(crate) fn found(&mut self, now: Instant) {
        let reports = self.reports();
        let term = reports.values().map(|report| report.data_term).max();
        let node = self.quorum.node.clone();
        self.election
            .appoint(node, term.unwrap_or(0), now, &self.quorum, &Reports::new());
    }

    /// Hands over to `node` by a vote if that loses nothing, and otherwise overrides the voters.
    pub(crate) fn appoint(
        &mut self,
        node: &str,
        may_override: bool,
        now: Instant,
    ) -> Result<(), Error> {
        let reports = self.reports();
        let able = reports
            .get(node)
            .filter(|report| report.health == Health::Ready);
        let (Some(id), Some(record)) = (able.and_then(|report| report.id), self.record().cloned())
        else {
            let is_known = self.status(node).is_some() || self.membership.others.contains_key(node);
            return Err(match is_known {
                true => Error::new(
                    Code::Invalid,
                    format!(
                        "{node} cannot become the writer: it runs no copy of the cluster's database"
                    ),
                ),
                false => Error::new(Code::NotFound, "there is no such node"),
            });
        };
        let (successor, is_open) = (Node::new(node, id), matches!(self.route(), Route::Open(_)));
        let waiting_for = self.election.waiting_for();
        if waiting_for.is_empty()
            || is_open && (self.quorum.has_majority() || record.writer == successor)
        {
            self.election
                .hand_over(&record, successor, is_open, now, &reports);
        } else if !may_override {
            return Err(Failover::refusal(&self.quorum, waiting_for).expect("it waits for a node"));
        } else {
            tracing::warn!(writer = node, unreachable = ?waiting_for, "overriding the voters");
            self.election
                .appoint(successor, 0, now, &self.quorum, &reports);
        }
        Ok(())
    }

    /// Whether a stopping node has passed on its roles, or cannot.
    pub(crate) fn has_left(&self) -> bool {
        let own = &self.quorum.node;
        let is_needed =
            |record: &Record| record.writer == *own || record.holders().any(|node| node == own);
        let stays = |peer: &Status| peer.responds && peer.lineage.is_some() && !peer.leaving;
        !self.record().is_some_and(is_needed)
            || !self.quorum.has_majority()
            || !self.peers.values().any(stays)
    }

    /// Whether no node's data is a cluster's, and this node's is the best to start one with.
    fn may_found(&self) -> bool {
        let rank =
            |status: &Status| Some((status.contents?, !status.disposable, Reverse(status.id?)));
        let Some(own) = rank(&self.own).filter(|_| self.isolation.is_none() && !self.leaving)
        else {
            return false;
        };
        let yields = |node: &String| {
            let peer = self.peers.get(node).filter(|peer| peer.lineage.is_none());
            peer.is_some_and(|peer| match self.record() {
                Some(_) => peer.contents.is_some(),
                None => peer.version.is_none() && rank(peer).is_some_and(|theirs| theirs < own),
            })
        };
        // After another topology, or a start by hand, only the last writer can have all rows.
        let is_entitled = self.record().is_none_or(|record| {
            let has_data = own.0 == Contents::Tables
                || record.version.term == 1 && record.phase != Phase::Open;
            self.member().is_none() && record.writer == self.quorum.node && has_data
        });
        is_entitled && self.expected().all(yields)
    }

    /// A fenced holder of acknowledged writes that has more than this node.
    fn holder_ahead(&self, record: &Record) -> Option<String> {
        let own = self.own.position();
        let positions = record.holders().filter_map(|node| {
            let peer = self
                .peers
                .get(&node.name)
                .filter(|peer| peer.is_in(record))?;
            Some((&node.name, peer.position()?))
        });
        let (node, best) =
            positions.max_by_key(|(_, position)| (position.term, position.log.total()))?;
        // While its data is being replaced, it has no position.
        let is_behind = own.map_or(self.local.is_copying, |own| !own.covers(&best));
        (is_behind && matches!(record.phase, Phase::Fencing { .. })).then(|| node.clone())
    }

    fn describe(&self) -> Status {
        let (local, record) = (&self.local, self.record());
        let observation = local.sample.as_ref().map(|sample| &sample.observation);
        let fence = local
            .sample
            .as_ref()
            .map_or(self.term, |sample| sample.stamp.fence);
        let leading = local.promoted.is_some()
            && local.promoted == self.term
            && self.term.is_some_and(|term| self.election.leads(&term));
        // A server that has had clients in an earlier term may still commit for them.
        let is_settled = (local.service == Service::Serving || local.engine.is_none())
            && local.promoted.is_none_or(|term| Some(term) == self.term);
        let intact = self.member().is_some_and(|member| member.intact);
        let route = self.route();
        let failure = self
            .listening
            .clone()
            .and_then(Result::err)
            .or(local.failure.clone());
        Status {
            id: self.quorum.id(),
            version: if fence == self.term {
                record.map(|record| record.version)
            } else {
                fence
            },
            state: match (&failure, observation) {
                _ if local.is_copying => State::Copying,
                (Some(failure), _) if failure.code == Code::DifferentRows => State::Blocked,
                (Some(_), _) => State::Unavailable,
                (_, Some(_)) if leading => State::Ready,
                (_, Some(seen)) if seen.streaming && intact => State::Ready,
                (_, Some(seen)) if seen.streaming => State::Copying,
                (_, None) if local.port.is_some() => State::Unavailable,
                (_, None) if local.contents.is_none() || self.member().is_some() => State::Starting,
                _ => State::Waiting,
            },
            engine: local
                .engine
                .as_ref()
                .map(|engine| engine.version().to_owned())
                .unwrap_or_default(),
            has_snapshots: local.has_snapshots,
            contents: local.contents,
            disposable: self.config.is_disposable,
            lineage: self.member().map(|member| member.lineage.clone()),
            responds: observation.is_some(),
            log: observation
                .and_then(|seen| seen.received.clone())
                .filter(|_| is_settled),
            applied: observation.map(|seen| seen.applied.clone()),
            backlog: local.backlog.age().as_secs(),
            oldest: local.oldest.clone(),
            intact,
            leading,
            open: leading
                && local.service == Service::Serving
                && record.is_some_and(|record| record.phase == Phase::Open),
            preferred: self.membership.accepting && !local.is_full,
            leaving: self.leaving,
            waiting: !self.election.waiting_for().is_empty(),
            sees_writer: record.is_some_and(|record| self.peers.contains_key(&record.writer.name)),
            relaying: self.listening == Some(Ok(()))
                && self.has_routed
                && !matches!(route, Route::Refused(_)),
            busy: self.requests.in_flight > 0 && self.successor().is_some(),
            ticket: self.requests.ticket,
            acknowledged: self.requests.acknowledged.clone(),
            problems: failure.into_iter().chain(self.local_problems()).collect(),
        }
    }

    fn reports(&self) -> Reports<Position> {
        let report = |status: &Status| {
            let mut report = Report::default();
            (report.id, report.version, report.position) =
                (status.id, status.version, status.position());
            if status.responds && status.lineage.is_some() {
                report.health = Health::Ready;
            }
            if let Some(position) = &report.position {
                report.data_term = if status.intact { position.term } else { 0 };
                report.size = position.log.total();
            }
            report.is_empty = status.contents.is_some_and(|it| it != Contents::Tables);
            report.has_backlog = status.backlog > 0;
            (report.preferred, report.leaving) = (status.preferred, status.leaving);
            (report.sees_writer, report.waiting) = (status.sees_writer, status.waiting);
            report
        };
        let mut own = report(&self.own);
        own.busy = self.local.service != Service::Closed;
        own.confirmation = match self.local.current() {
            Some(_) => self.local.stamp.confirmation.clone(),
            None => Confirmation::NotRequired,
        };
        let peers = self
            .peers
            .iter()
            .map(|(node, peer)| (node.clone(), report(peer)));
        peers.chain([(self.config.node.clone(), own)]).collect()
    }
}
