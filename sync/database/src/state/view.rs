//! What this node knows about every node's server, and what follows from it. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Consent, Error, Failover, State};
use basic_writer::{
    Confirmation, Election, Health, Node, Phase, Quorum, Record, Reports, Store, Version,
};

use crate::Config;
use crate::HostReport;
use crate::Membership;
use crate::data::directory::{Directory, Member};
use crate::data::history::{Log, Position};
use crate::state::access::{Access, Route};
use crate::state::local::{Local, Processes, Sample, Service};
use crate::state::requests::Requests;
use crate::state::status::{Candidacy, Role, Status};

/// How long after a change of the writer an app's health check may still show the wait for it.
const HEALTH_RECOVERY: Duration = Duration::from_secs(5);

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

/// A goal, and the circumstances in which the reconciler began to pursue it.
#[derive(Clone)]
pub(crate) struct Pursuit {
    pub(crate) goal: Goal,
    pub(crate) term: Option<Version>,
    /// The voter's id. Under a new one, the data no longer counts and must be replaced.
    id: u64,
    restarts: u64,
}

/// An operator's `adopt`, until it has ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Adoption {
    Replace,
    AsSource,
}

/// An operator's rollback, from the new record until the reconciler takes it up.
pub(crate) struct Rollback {
    /// The replayed data directory. It is beside the server's, and the two change places.
    pub(crate) replayed: Directory,
    /// The term that the rollback ends.
    pub(crate) term: Option<Version>,
    pub(crate) outcome: tokio::sync::oneshot::Sender<Result<(), Error>>,
}

/// How far this node has come since its agent started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Startup {
    Waiting,
    /// A writer has been open, ...
    Routed,
    /// ... and this node has been that writer or a current standby.
    Placed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shutdown {
    Requested,
    Done,
}

pub(crate) struct View {
    pub(crate) config: Arc<Config>,
    pub(crate) membership: Membership,
    pub(crate) host: HostReport,
    /// The writer has last reported that this node lacks its files. That still counts once the writer is lost.
    pub(crate) lags: bool,
    /// Why this node must not found a cluster.
    pub(crate) isolation: Option<String>,
    pub(crate) quorum: Quorum,
    pub(crate) election: Election<Position>,
    /// The first version of the record's term that this node has seen, and when.
    pub(crate) term: Option<Version>,
    pub(crate) term_started: Instant,
    /// The apps may not yet have passed a health check in this term.
    is_term_new: bool,
    pub(crate) local: Local,
    /// `local.member` has been set since the agent started. The reconciler erases it when it finds another cluster.
    pub(crate) was_member: bool,
    pub(crate) own: Status,
    pub(crate) peers: BTreeMap<String, Status>,
    /// The input of the election's last step.
    pub(crate) reports: Reports<Position>,
    /// Whether the relay listens, or `None` until it has tried.
    pub(crate) listening: Option<Result<(), Error>>,
    pub(crate) adoption: Option<Adoption>,
    pub(crate) rollback: Option<Rollback>,
    /// Responses wait until this position is durable, because a commit whose wait is cancelled reports success.
    pub(crate) held: Option<Position>,
    pub(crate) leaving: bool,
    /// The agent is stopping, and its backup must have the last commit, so the server gets no more clients.
    pub(crate) refuses_clients: bool,
    pub(crate) shutdown: Option<Shutdown>,
    /// Counts the restarts of the server that operators have asked for.
    pub(crate) restarts: u64,
    pub(crate) requests: Requests,
    /// The app or a job that the agent has launched for the writer still runs.
    pub(crate) app_runs: bool,
    /// The names of the SQLite files in the app's directories.
    pub(crate) found_files: Arc<Vec<String>>,
    pub(crate) startup: Startup,
}

impl Store for View {
    type Position = Position;
    type Status = Status;
    const SILENCE_MAX: Duration = crate::state::status::SILENCE_MAX;

    fn own_status(&self) -> &Status {
        &self.own
    }

    fn peers_mut(&mut self) -> &mut BTreeMap<String, Status> {
        &mut self.peers
    }

    fn set_quorum(&mut self, quorum: Quorum) {
        self.quorum = quorum;
    }

    fn election(&mut self) -> Option<(&mut Election<Position>, &Quorum)> {
        Some((&mut self.election, &self.quorum))
    }

    fn observe(&mut self, now: Instant) -> Reports<Position> {
        self.was_member |= self.local.member.is_some();
        let version = self.record().map(|record| record.version);
        if !version
            .zip(self.term)
            .is_some_and(|(version, term)| version.same_term(&term))
        {
            self.term = version;
            self.term_started = now;
            self.held = None;
            self.requests.end_term();
        }
        self.is_term_new = now < self.term_started + HEALTH_RECOVERY;
        if let Some(writer) = self.record().and_then(|record| self.leader(record)) {
            self.lags = writer.host.lagging.contains(&self.config.node);
        }
        self.own = self.describe();
        self.collect_reports()
    }

    fn act(&mut self, _: Instant, reports: Reports<Position>) -> Option<Record> {
        self.reports = reports;
        if let Some(record) = &self.quorum.record {
            self.requests.acknowledge(|position| {
                self.election
                    .is_durable(record, &self.reports, Some(position))
            });
        }
        self.own = self.describe();
        if let Some(record) = self.record() {
            let is_durable = (self.election).is_durable(record, &self.reports, self.held.as_ref());
            let is_placed = self.own.state == State::Ready && record.has_placed(&self.quorum.node);
            self.held.take_if(|_| is_durable);
            if matches!(self.route(), Route::Open(_)) {
                let reached = if is_placed {
                    Startup::Placed
                } else {
                    Startup::Routed
                };
                if reached > self.startup {
                    self.startup = reached;
                    self.own = self.describe();
                }
            }
        }
        self.check_invariants();
        self.election.proposal().cloned()
    }
}

impl View {
    pub(crate) fn new(config: Arc<Config>, quorum: Quorum, now: Instant) -> Self {
        Self {
            config,
            membership: Membership::default(),
            host: HostReport::default(),
            lags: false,
            isolation: None,
            quorum,
            election: Election::default(),
            term: None,
            term_started: now,
            is_term_new: false,
            local: Local::default(),
            was_member: false,
            own: Status::default(),
            peers: BTreeMap::new(),
            reports: Reports::new(),
            listening: None,
            adoption: None,
            rollback: None,
            held: None,
            leaving: false,
            refuses_clients: false,
            shutdown: None,
            restarts: 0,
            requests: Requests::default(),
            app_runs: false,
            found_files: Arc::default(),
            startup: Startup::Waiting,
        }
    }

    pub(crate) fn record(&self) -> Option<&Record> {
        self.quorum.record_in_use()
    }

    pub(crate) fn status(&self, node: &str) -> Option<&Status> {
        if node == self.config.node {
            Some(&self.own)
        } else {
            self.peers.get(node)
        }
    }

    /// The stored membership, if it is this voter's.
    pub(crate) fn member(&self) -> Option<&Member> {
        self.local
            .member
            .as_ref()
            .filter(|member| member.belongs_to(&self.quorum.node))
    }

    /// The other nodes with a database that have not left.
    pub(crate) fn expected(&self) -> impl Iterator<Item = &String> {
        let others = self.membership.others.iter();
        others
            .filter(|(_, member)| !member.left)
            .map(|(node, _)| node)
    }

    pub(crate) fn goal(&self) -> Goal {
        match self.election.goal() {
            _ if self.shutdown.is_some() => Goal::Stop,
            _ if self.adoption == Some(Adoption::AsSource) || self.may_found() => Goal::Found,
            basic_writer::Goal::Lead => Goal::Lead,
            basic_writer::Goal::Follow(source) => Goal::Follow {
                source,
                replace: self.adoption.is_some(),
            },
            _ => Goal::Wait,
        }
    }

    pub(crate) fn pursuit(&self) -> Pursuit {
        Pursuit {
            goal: self.goal(),
            term: self.term,
            id: self.quorum.node.id,
            restarts: self.restarts,
        }
    }

    /// Whether the reconciler must start over. A founder changes the term itself.
    pub(crate) fn is_outdated(&self, pursuit: &Pursuit) -> bool {
        let has_moved = self.term != pursuit.term
            || self.quorum.node.id != pursuit.id
            || self.restarts != pursuit.restarts;
        self.goal() != pursuit.goal || has_moved && pursuit.goal != Goal::Found
    }

    pub(crate) fn route(&self) -> Route {
        let Some(record) = self.record() else {
            return Route::Pending;
        };
        let refusal = || Failover::refusal(&self.quorum, self.election.waiting_for());
        if self.quorum.is_cut_off(|node| self.peers.contains_key(node)) {
            let cut_off = || {
                Error::new(
                    Code::NoWriter,
                    "this node cannot reach a majority of the voters",
                )
            };
            Route::Refused(refusal().unwrap_or_else(cut_off))
        } else if record.phase == Phase::Open
            && self
                .leader(record)
                .is_some_and(|writer| writer.role == Role::Open)
        {
            Route::Open(record.writer.name.clone())
        } else {
            Route::Pending
        }
    }

    pub(crate) fn access(&self) -> Access {
        let route = self.route();
        let serves = self.own.is_leading()
            && !self.refuses_clients
            && self.local.service == Service::Serving
            && !matches!(route, Route::Refused(_));
        // A peer may still be busy with the last handover, while this node has not opened yet.
        let has_requests = self.successor().is_some()
            && (self.own.busy || self.peers.values().any(|peer| peer.busy));
        let is_kept_open =
            self.own.keeps_open && self.successor().is_some() && route == Route::Pending;
        let serving = self.term.zip(self.local.port).filter(|_| serves);
        Access {
            database_route: match self.record() {
                Some(record) if is_kept_open || serves && has_requests => {
                    Route::Open(record.writer.name.clone())
                }
                _ => route.clone(),
            },
            route,
            term: self.term,
            serving,
            permits_processes: serving.is_some() && self.local.processes == Processes::Permitted,
            holding: self.held.is_some() || self.local.has_reset_log,
            confirmers: self.local.confirmers.clone(),
            peers: self.peers.keys().cloned().collect(),
        }
    }

    /// Takes the probe's sample, or `None` if the server has not responded.
    pub(crate) fn observed(&mut self, mut sample: Option<Sample>, now: Instant) {
        let is_standby = self.member().is_some_and(|member| !member.led);
        let mut seen = sample.as_mut().map(|sample| &mut sample.observation);
        let previous = self.local.sample.as_ref().map(|sample| &sample.observation);
        if let Some(seen) = seen.as_mut().filter(|seen| seen.writable && is_standby) {
            // A writable standby may have written its own log, so its position says nothing about the writer's.
            seen.received = None;
        }
        if let Some((seen, previous)) = seen.as_ref().zip(previous) {
            self.local.has_reset_log |=
                self.own.is_leading() && !seen.logged.covers(&previous.logged);
            if seen.waiting.is_some() && seen.waiting == previous.waiting {
                let log = self.member().zip(seen.received.as_ref());
                self.held = log.map(|(member, log)| member.lineage.position(log));
            }
        }
        self.local.backlog.observe(seen.as_deref(), now);
        self.local.sample = sample;
    }

    /// Holds the responses until a standby has all that the server has written.
    pub(crate) fn hold(&mut self) {
        self.held = self.own.position();
    }

    /// Whether the standbys that are required have that much of this writer's log.
    pub(crate) fn is_durable(&self, log: &Log) -> bool {
        let position = self.member().map(|member| member.lineage.position(log));
        (self.record()).is_some_and(|record| {
            self.election
                .is_durable(record, &self.reports, position.as_ref())
        })
    }

    /// Whether the record names this node as an in-sync standby.
    pub(crate) fn is_standby(&self) -> bool {
        let record = self.record().filter(|record| record.phase == Phase::Open);
        record.is_some_and(|record| record.standbys.contains(&self.quorum.node))
    }

    /// The nodes whose app may be sent requests. A host's trouble excludes a node only while another can serve.
    pub(crate) fn serving(&self) -> BTreeSet<String> {
        let nodes = || self.peers.iter().chain([(&self.config.node, &self.own)]);
        let is_sound = |node: &String, host: &HostReport| {
            let lags = nodes().any(|(_, other)| other.host.lagging.contains(node));
            let is_impaired = host.is_impaired || self.host.lossy_apps.contains(node);
            !(lags || host.lacks_storage || host.is_unwritable || is_impaired)
        };
        let relaying = || nodes().filter(|(_, status)| status.relaying);
        let has_alternative = relaying()
            .any(|(node, status)| !status.host.is_out_of_rotation && is_sound(node, &status.host));
        // While a writer that loses packets hands over, the others' health checks wait for it, and they pass again only
        // some time later. Their requests still end sooner than those that are sent to it.
        let is_moving = self.is_term_new || self.record().is_some_and(|it| it.phase != Phase::Open);
        let avoids_loss =
            is_moving && relaying().any(|(node, status)| is_sound(node, &status.host));
        relaying()
            .filter(|(node, _)| !(avoids_loss && self.host.lossy_apps.contains(*node)))
            .filter(|(node, status)| !has_alternative || is_sound(node, &status.host))
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// The writer's status, if its server leads in the record's term.
    pub(crate) fn leader(&self, record: &Record) -> Option<&Status> {
        let writer = self.status(&record.writer.name);
        writer.filter(|writer| writer.is_leading() && writer.is_in(record))
    }

    pub(crate) fn successor(&self) -> Option<&String> {
        Some(&self.record()?.successor()?.name)
    }

    /// How long a handover waits for [`View::have_requests_ended`]. A hung app finishes none, and meanwhile the visitors
    /// wait even for the web server's static files.
    pub(crate) fn requests_limit(&self, usual: Duration) -> Duration {
        const HUNG_REQUESTS_MAX: Duration = Duration::from_millis(500);
        if self.host.has_hung_app {
            usual.min(HUNG_REQUESTS_MAX)
        } else {
            usual
        }
    }

    /// Whether every proxy has heard of the handover, and has no request at this writer's app.
    pub(crate) fn have_requests_ended(&self) -> bool {
        let version = self.record().map(|record| record.version);
        self.requests.in_flight == 0
            && self.peers.values().all(|peer| {
                !peer.busy && (peer.version == version || peer.id.is_none() || peer.waiting)
            })
    }

    /// Whether a peer has every acknowledged write. A standby may lack what only another has confirmed.
    pub(crate) fn has_all_acknowledged(&self, node: &str) -> bool {
        let is_former = self
            .record()
            .is_some_and(|record| record.last_writer().name == node);
        self.peers
            .get(node)
            .is_some_and(|peer| peer.is_leading() || peer.intact && is_former)
    }

    /// The other nodes that would keep the writer's role, the in-sync standbys first.
    pub(crate) fn successors(&self) -> Vec<String> {
        let Some(record) = self.record() else {
            return Vec::new();
        };
        let is_standby = |node: &String| record.standbys.iter().any(|it| it.name == *node);
        let able = self.reports.iter().filter(|(node, report)| {
            **node != record.writer.name
                && report.health == Health::Ready
                && report.preferred
                && !report.leaving
        });
        let mut able = Vec::from_iter(able);
        able.sort_by_key(|(node, report)| (!is_standby(node), report.has_backlog));
        able.into_iter().map(|(node, _)| node.clone()).collect()
    }

    /// Hands over to `node` by a vote if that loses nothing, and otherwise needs an override.
    pub(crate) fn appoint(
        &mut self,
        node: &str,
        consent: Consent,
        now: Instant,
    ) -> Result<(), Error> {
        let able = self
            .reports
            .get(node)
            .filter(|report| report.health == Health::Ready);
        let Some(id) = self.record().and(able).and_then(|report| report.id) else {
            if self.status(node).is_none() && !self.membership.others.contains_key(node) {
                return Err(Error::new(Code::NotFound, "there is no such node"));
            }
            let message = format!(
                "{node} cannot become the writer: it does not respond, runs no copy of the cluster's database, or is still starting one"
            );
            return Err(Error::new(Code::Invalid, message));
        };
        let successor = Node::new(node, id);
        let is_open = matches!(self.route(), Route::Open(_));
        let election = &mut self.election;
        if election.designate(
            successor,
            is_open,
            consent.overrides(),
            now,
            &self.quorum,
            &self.reports,
        ) {
            return Ok(());
        }
        // A lost peer's connection for votes can time out later than its reports, and must not count as reachable.
        let mut quorum = Quorum::clone(&self.quorum);
        quorum.connected.retain(|node| {
            *node == self.quorum.node
                || self.peers.contains_key(&node.name)
                || self.quorum.witnesses.contains(&node.name)
        });
        Err(Failover::refusal(&quorum, election.waiting_for()).expect("it waits for a node"))
    }

    fn check_invariants(&self) {
        let record = self.record();
        let is_in_term = record.is_some_and(|record| self.own.is_in(record));
        debug_assert!(
            !self.own.is_leading()
                || record.is_some_and(|record| record.writer == self.quorum.node)
                    && self.local.promoted == self.term,
            "a server that was promoted in {:?} leads under {record:?}",
            self.local.promoted
        );
        debug_assert!(
            self.own.role != Role::Open || record.is_some_and(|it| it.phase == Phase::Open),
            "the server accepts new clients under {record:?}"
        );
        debug_assert!(
            !is_in_term
                || self.own.log.is_none()
                || self
                    .local
                    .promoted
                    .is_none_or(|term| Some(term) == self.term),
            "the position of a server that may still commit for {:?} counts as fenced",
            self.local.promoted
        );
        debug_assert!(
            (self.local.sample.iter()).all(|it| it.stamp.generation <= self.local.stamp.generation),
            "a sample is newer than the reconciler's settings"
        );
    }

    fn describe(&self) -> Status {
        let local = &self.local;
        let record = self.record();
        let observation = local.sample.as_ref().map(|sample| &sample.observation);
        let fence = local
            .sample
            .as_ref()
            .map_or(self.term, |sample| sample.stamp.fence);
        let leading = local.promoted.is_some()
            && local.promoted == self.term
            && self.term.is_some_and(|term| self.election.leads(&term));
        // A server that has had clients in an earlier term may still commit for them.
        let is_settled = (local.service == Service::Serving || !self.config.has_server())
            && local.promoted.is_none_or(|term| Some(term) == self.term);
        let intact = self.member().is_some_and(|member| member.intact);
        let is_writer = record.is_some_and(|record| record.writer == self.quorum.node);
        let is_preferred = self.membership.accepting || self.host.keeps_role && is_writer;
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
            disposable: self.config.is_disposable
                || self.config.is_beside_server && self.isolation.is_some(),
            lineage: self.member().map(|member| member.lineage.clone()),
            former: local
                .member
                .as_ref()
                .and_then(|member| member.former(&self.quorum.node)),
            responds: observation.is_some(),
            log: observation
                .and_then(|seen| seen.received.clone())
                .filter(|_| is_settled),
            applied: observation.map(|seen| seen.applied.clone()),
            backlog: local.backlog.age().as_secs(),
            oldest: local.oldest.clone(),
            intact,
            role: match record.map(|record| &record.phase) {
                _ if !leading => Role::Standby,
                Some(Phase::Open) if local.service == Service::Serving => Role::Open,
                _ => Role::Closed,
            },
            candidacy: if self.leaving {
                Candidacy::Leaving
            } else if is_preferred && !local.is_full {
                Candidacy::Preferred
            } else {
                Candidacy::LastResort
            },
            full: local.is_full,
            host: self.host.clone(),
            waiting: !self.election.waiting_for().is_empty(),
            sees_writer: record.is_some_and(|record| self.peers.contains_key(&record.writer.name)),
            relaying: self.listening == Some(Ok(()))
                && self.startup >= Startup::Routed
                && !matches!(route, Route::Refused(_)),
            busy: self.requests.in_flight > 0 && self.successor().is_some(),
            keeps_open: self.keeps_open(leading),
            ticket: self.requests.ticket,
            acknowledged: self.requests.acknowledged.clone(),
            behavior: local.behavior.clone().filter(|_| leading),
            problems: failure.into_iter().chain(self.local_problems()).collect(),
        }
    }

    /// The other nodes repeat what the writer reports, so the writer learns when they have stopped admitting clients.
    fn keeps_open(&self, is_leading: bool) -> bool {
        if is_leading {
            return self.config.has_server()
                && self.app_runs
                && self.local.processes != Processes::Dismissed;
        }
        let record = self.record().filter(|it| it.writer != self.quorum.node);
        let writer = record.and_then(|record| self.leader(record));
        writer.is_some_and(|writer| writer.keeps_open)
    }

    fn collect_reports(&self) -> Reports<Position> {
        let mut own = self.own.report();
        own.keeps_role = self.local.keeps_role;
        own.is_copying = self.local.is_copying;
        own.is_starting = self.host.is_starting;
        own.needs_lease = self.config.serves_only_on_writer;
        own.busy = self.local.service != Service::Closed;
        own.confirmation = match self.local.current() {
            Some(_) => self.local.stamp.confirmation.clone(),
            None => Confirmation::NotRequired,
        };
        let peers = self.peers.iter().map(|(node, peer)| {
            let mut report = peer.report();
            // A node must not become a standby without the files that this one has acknowledged alone.
            report.has_never_followed |= self.host.lagging.contains(node);
            (node.clone(), report)
        });
        peers.chain([(self.config.node.clone(), own)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::history::Lineage;
    use crate::engine::Observation;

    /// A writer that is promoted, while the record does not say so yet.
    fn promoted_writer(now: Instant) -> View {
        let mut quorum = Quorum::default();
        quorum.node = Node::new("a", 1);
        quorum.voters.insert(quorum.node.clone());
        quorum.connected.insert(quorum.node.clone());
        let mut view = View::new(Arc::new(Config::new("a", None, "/".into())), quorum, now);
        view.found(now);
        view.quorum.record = view.settle(now);
        view.settle(now);
        view.local.member = Some(Member::new(1, Lineage::default()));
        view.local.stamp.fence = view.term;
        let observation = Observation {
            received: Some(Log::default()),
            ..Observation::default()
        };
        let stamp = view.local.stamp.clone();
        view.local.sample = Some(Sample { stamp, observation });
        view.settle(now);
        view.local.promoted = view.election.preparing();
        view.election.prepared(view.local.promoted.unwrap());
        view
    }

    #[test]
    fn a_lossy_host_gets_no_requests_while_the_others_wait_for_a_handover() {
        let now = Instant::now();
        let mut view = promoted_writer(now);
        let observe = |view: &mut View, time| {
            view.observe(time);
            view.own.relaying = true;
        };
        view.host.lossy_apps.insert("a".to_owned());
        let other = view.peers.entry("b".to_owned()).or_default();
        other.relaying = true;
        other.host.is_out_of_rotation = true;
        view.quorum.record.as_mut().unwrap().phase = Phase::Open;
        observe(&mut view, now);
        assert_eq!(Vec::from_iter(view.serving()), ["b"]);
        observe(&mut view, now + HEALTH_RECOVERY);
        assert_eq!(Vec::from_iter(view.serving()), ["a", "b"]);

        let successor = Node::new("b", 2);
        view.quorum.record.as_mut().unwrap().phase = Phase::Draining { successor };
        assert_eq!(Vec::from_iter(view.serving()), ["b"]);
    }

    #[test]
    fn a_lossy_peer_gets_no_requests_before_its_status_says_so() {
        let mut view = promoted_writer(Instant::now());
        view.own.relaying = true;
        view.peers.entry("b".to_owned()).or_default().relaying = true;
        assert_eq!(Vec::from_iter(view.serving()), ["a", "b"]);
        view.host.lossy_apps.insert("b".to_owned());
        assert_eq!(Vec::from_iter(view.serving()), ["a"]);

        view.own.host.is_out_of_rotation = true;
        let successor = Node::new("b", 2);
        view.quorum.record.as_mut().unwrap().phase = Phase::Draining { successor };
        assert_eq!(Vec::from_iter(view.serving()), ["a"]);
    }

    #[test]
    fn a_busy_peer_keeps_the_server_open_only_during_this_writers_handover() {
        let now = Instant::now();
        let mut view = promoted_writer(now);
        view.peers.entry("b".to_owned()).or_default().busy = true;
        view.settle(now);
        assert!(view.own.is_leading());
        assert_eq!(view.access().database_route, Route::Pending);

        let successor = Node::new("b", 2);
        view.quorum.record.as_mut().unwrap().phase = Phase::Draining { successor };
        view.settle(now);
        assert_eq!(view.access().route, Route::Pending);
        assert_eq!(view.access().database_route, Route::Open("a".to_owned()));
    }
}
