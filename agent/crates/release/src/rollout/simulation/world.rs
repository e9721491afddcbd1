//! A cluster in one thread: hosts, coordinators, an election, and a network that loses and delays calls.
//!
//! It asserts the invariants as things happen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use basic_agent_app::responses::Responses;
use basic_agent_app::turn::Cover;
use basic_agent_types::candidacy::{Duty, Rank, candidacy};
use basic_agent_types::deploy::{Deployment, DeploymentState};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::files::Versions;
use super::host::{Caller, Code, Effect, Host, Others, START_TIMEOUT};
use crate::deploy::admission::{Candidate, Response, admit};
use crate::deploy::history;
use crate::rollout::Kind;
use crate::rollout::deployments::mark_abandoned;
use crate::rollout::machine::{Action, CallError, Event, Machine, Migration, Plan, Seen, View};
use crate::rollout::protocol::{Decision, Request, Step};

pub(super) const TICK: Duration = Duration::from_millis(250);
const ELECTION_TIME: Duration = Duration::from_secs(1);
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(900);
const OBSERVE: Duration = Duration::from_secs(5);

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) now: Instant,
    origin: Instant,
    pub(super) is_app_on_writer: bool,
    migration: Migration,
    pub(super) hosts: Vec<Host>,
    pub(super) links: Vec<Link>,
    /// The writer, and from when on it accepts writes.
    pub(super) writer: Option<(usize, Instant)>,
    /// Newest first.
    pub(super) store: Vec<Deployment>,
    pub(super) files: Versions,
    pub(super) coordinators: Vec<Coordinator>,
    /// The probability with which a call or a store fails.
    pub(super) loss: f64,
    /// The requests that are in the network.
    in_flight: Vec<InFlight>,
    began_migration: BTreeSet<String>,
    migrated: BTreeSet<String>,
    /// How long no good version has served.
    pub(super) outage: Duration,
    term: u64,
}

/// What is wrong with a host's connections, and until when.
#[derive(Clone, Default)]
pub(super) struct Link {
    pub(super) down_until: Option<Instant>,
    /// It gossips, and responds to no call.
    pub(super) silent_until: Option<Instant>,
    /// It takes every other node for dead.
    pub(super) blind_until: Option<Instant>,
}

pub(super) struct Coordinator {
    pub(super) host: usize,
    pub(super) machine: Machine,
    pub(super) is_dead: bool,
    pub(super) began: Instant,
    pub(super) ended: Option<Instant>,
    nodes: Vec<usize>,
    is_settings: bool,
    events: Vec<Event>,
}

struct InFlight {
    arrival: Instant,
    host: usize,
    caller: Caller,
    request: Request,
}

impl Coordinator {
    pub(super) fn is_active(&self) -> bool {
        !self.is_dead && self.ended.is_none()
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let first = Deployment {
            id: "000".to_owned(),
            version: "first".to_owned(),
            state: DeploymentState::Succeeded,
            ..Deployment::default()
        };
        let count = rng.random_range(1..=4);
        let host = |index| Host::new(format!("n{index}"), Code::of(&first), vec![first.clone()]);
        let is_app_on_writer = rng.random_bool(0.5);
        let migrations = [Migration::None, Migration::OnAnyNode, Migration::OnWriter];
        let now = Instant::now();
        Self {
            migration: migrations[rng.random_range(0..2 + usize::from(is_app_on_writer))],
            is_app_on_writer,
            hosts: (0..count).map(host).collect(),
            links: vec![Link::default(); count],
            writer: Some((rng.random_range(0..count), now)),
            migrated: [first.id.clone()].into(),
            store: vec![first],
            files: Versions::default(),
            rng,
            now,
            origin: now,
            coordinators: Vec::new(),
            loss: 0.0,
            in_flight: Vec::new(),
            began_migration: BTreeSet::new(),
            outage: Duration::ZERO,
            term: 0,
        }
    }

    /// The versions that must fail here.
    pub(super) fn bad_versions(&self) -> Vec<&'static str> {
        let mut versions = vec!["exits", "flaps", "hangs", "errors", "bad-script"];
        versions.extend((self.migration != Migration::None).then_some("bad-migration"));
        versions
    }

    /// Whether visitors wait for the migration too.
    pub(super) fn migrates_on_writer(&self) -> bool {
        self.migration == Migration::OnWriter
    }

    /// Returns whether the deployment has started.
    pub(super) fn deploy(&mut self, on: usize, version: &str, pauses: bool) -> bool {
        if !self.hosts[on].is_started || self.coordinates(on) {
            return false;
        }
        let candidates =
            Vec::from_iter((0..self.hosts.len()).map(|index| self.candidate(on, index)));
        let Ok(admission) = admit(candidates, false) else {
            return false;
        };
        let current = history::current(&self.store).unwrap();
        let record = Deployment {
            id: format!("{:03}", self.store.len()),
            version: version.to_owned(),
            previous: Some(current.version.clone()),
            state: DeploymentState::Running,
            coordinator: self.hosts[on].name.clone(),
            ..Deployment::default()
        };
        let plan = Plan {
            is_app_on_writer: self.is_app_on_writer,
            migration: self.migration,
            pauses,
            previous: Some(current.id.clone()),
            has_own_image: false,
            script_timeout: SCRIPT_TIMEOUT,
            observe: OBSERVE,
            start_timeout: START_TIMEOUT,
            trial_timeout: admission.trial_timeout,
            ..Plan::of(Kind::Deployment, admission.nodes)
        };
        self.store.insert(0, record.clone());
        self.coordinate(on, Machine::new(plan, record, self.now, self.time()), false);
        true
    }

    /// Starts a rollout that is no deployment, on the hosts that are up. For a shared file, each starts its own.
    pub(super) fn roll_out(&mut self, on: usize, kind: &Kind) {
        let mut hosts =
            Vec::from_iter((0..self.hosts.len()).filter(|host| self.hosts[*host].is_started));
        hosts.sort_by_key(|host| self.is_writer(*host));
        if let Kind::Test { writer } = kind {
            hosts.retain(|host| self.hosts[*host].name != *writer);
        }
        if *kind == Kind::File {
            self.release_file(None);
        } else if !hosts.is_empty() {
            self.start_rollout(on, kind.clone(), &hosts);
        }
    }

    pub(super) fn start_rollout(&mut self, on: usize, kind: Kind, hosts: &[usize]) {
        let nodes = hosts.iter().map(|host| self.hosts[*host].name.clone());
        let is_settings = matches!(kind, Kind::Settings { .. });
        let plan = Plan {
            is_app_on_writer: self.is_app_on_writer,
            observe: OBSERVE,
            start_timeout: START_TIMEOUT,
            ..Plan::of(kind, nodes.collect())
        };
        self.coordinate(on, Machine::unrecorded(plan, self.now), is_settings);
    }

    fn coordinate(&mut self, host: usize, machine: Machine, is_settings: bool) {
        let nodes = machine
            .watched()
            .iter()
            .map(|node| self.index(node))
            .collect();
        self.coordinators.push(Coordinator {
            host,
            nodes,
            is_settings,
            machine,
            is_dead: false,
            began: self.now,
            ended: None,
            events: Vec::new(),
        });
    }

    fn runs_app(&self, host: usize) -> bool {
        !self.is_app_on_writer || self.is_writer(host)
    }

    pub(super) fn decide(&mut self, coordinator: usize, decision: Decision) {
        self.coordinators[coordinator]
            .events
            .push(Event::Decided(decision));
    }

    pub(super) fn kill(&mut self, host: usize, time: Duration) {
        self.hosts[host].die();
        self.links[host].down_until = Some(self.now + time);
        for coordinator in self
            .coordinators
            .iter_mut()
            .filter(|coordinator| coordinator.host == host && coordinator.ended.is_none())
        {
            coordinator.is_dead = true;
        }
    }

    pub(super) fn start_job(&mut self, time: Duration) {
        let began = self.time();
        if let Some((writer, _)) = self
            .writer
            .filter(|_| !self.coordinators.iter().any(Coordinator::is_active))
        {
            self.hosts[writer]
                .job
                .get_or_insert((began, self.now + time));
        }
    }

    /// Like the real election, it goes by the nodes' candidacy.
    pub(super) fn elect(&mut self) {
        let former = self.writer.map(|(host, _)| host);
        let others =
            (0..self.hosts.len()).filter(|host| self.hosts[*host].is_up && Some(*host) != former);
        let ranked = Vec::from_iter(others.map(|host| (self.rank(host), host)));
        let ranked = (ranked.into_iter()).map(|(rank, host)| (rank, self.rng.random::<u8>(), host));
        let stays = former.is_some_and(|host| self.hosts[host].is_up);
        match ranked.max() {
            Some((rank, _, host)) if rank == Rank::Fit || !stays => self.appoint(host),
            None if !stays => self.writer = None,
            _ => {}
        }
    }

    fn rank(&self, host: usize) -> Rank {
        let standing = self.hosts[host].standing(self.duty());
        candidacy(&standing.conditions, standing.duty).rank
    }

    fn duty(&self) -> Duty {
        if self.is_app_on_writer {
            Duty::Site
        } else {
            Duty::Database
        }
    }

    /// The writer's term, once it accepts writes.
    pub(super) fn working_term(&self) -> Option<u64> {
        let writer = self.writer.filter(|(host, _)| self.is_writer(*host));
        writer.map(|_| self.term)
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        self.repair();
        let is_unfit = |host: &Host| !host.is_up || self.is_app_on_writer && host.is_withdrawn;
        if self
            .writer
            .is_none_or(|(host, _)| is_unfit(&self.hosts[host]))
        {
            self.elect();
        }
        self.replicate();
        for index in 0..self.hosts.len() {
            if self.hosts[index].is_up {
                self.deliver_file(index);
                self.run_host(index);
            }
        }
        if !(0..self.hosts.len()).any(|host| {
            self.serving(host)
                .is_some_and(|version| version != "errors")
        }) {
            self.outage += TICK;
        }
        for index in 0..self.coordinators.len() {
            if self.coordinators[index].is_active() {
                self.run_coordinator(index);
            }
        }
    }

    pub(super) fn serving(&self, host: usize) -> Option<&str> {
        self.hosts[host].serving(self.now)
    }

    fn repair(&mut self) {
        for (host, link) in self.hosts.iter_mut().zip(&mut self.links) {
            link.silent_until.take_if(|until| *until <= self.now);
            link.blind_until.take_if(|until| *until <= self.now);
            if link
                .down_until
                .take_if(|until| *until <= self.now)
                .is_some()
            {
                host.is_up = true;
                // A restarted agent ends its own deployments.
                for own in self.store.iter_mut().filter(|deployment| {
                    deployment.coordinator == host.name && deployment.state.is_active()
                }) {
                    own.state = DeploymentState::Interrupted;
                }
            }
        }
    }

    /// Each host's copy lags a little, and for longer if calls are being lost.
    fn replicate(&mut self) {
        let present = BTreeSet::from_iter(
            self.hosts
                .iter()
                .filter(|host| host.is_up)
                .map(|host| host.name.clone()),
        );
        for (host, link) in self.hosts.iter_mut().zip(&self.links) {
            if host.is_started && self.rng.random_bool(self.loss * 5.0) {
                continue;
            }
            let brief = |deployment: &Deployment| Deployment {
                id: deployment.id.clone(),
                version: deployment.version.clone(),
                coordinator: deployment.coordinator.clone(),
                state: deployment.state,
                ..Deployment::default()
            };
            host.history = self.store.iter().map(brief).collect();
            let is_seen = |node: &str| {
                node == host.name || present.contains(node) && link.blind_until.is_none()
            };
            mark_abandoned(&mut host.history, is_seen);
        }
    }

    fn run_host(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        // A request waits for its deployment's record.
        let has_arrived = |call: &mut InFlight| {
            call.host == index
                && call.arrival <= self.now
                && (call.request.deployment.is_empty()
                    || host
                        .history
                        .iter()
                        .any(|known| known.id == call.request.deployment))
        };
        let arrived = Vec::from_iter(self.in_flight.extract_if(.., has_arrived));
        host.requests
            .extend(arrived.into_iter().map(|call| (call.caller, call.request)));
        let runs_app = self.runs_app(index);
        let rest = Vec::from_iter((0..self.hosts.len()).filter(|other| *other != index));
        let others = Others {
            presences: rest
                .iter()
                .map(|other| self.hosts[*other].presence(self.runs_app(*other), self.now))
                .collect(),
            is_app_on_writer: self.is_app_on_writer,
            may_ask: self.rng.random_bool(0.5),
        };
        for effect in self.hosts[index].tick(runs_app, &others, self.now) {
            match effect {
                Effect::Left(cover) => {
                    let is_covered = rest
                        .iter()
                        .any(|other| self.hosts[*other].can_serve(self.runs_app(*other), self.now));
                    assert!(
                        is_covered || cover == Cover::Held,
                        "the last node that serves has stopped, and its visitors are not held"
                    );
                }
                Effect::Visits => self.appoint(index),
                Effect::Responded(caller, mut result) => {
                    if self.rng.random_bool(self.loss) {
                        result = Err("the response was lost".to_owned());
                    }
                    let event = Event::Returned(caller.call, result.map_err(CallError::of));
                    self.coordinators[caller.coordinator].events.push(event);
                }
                Effect::BeganMigration(code) => {
                    let running = self.hosts.iter().filter(|host| host.is_migrating());
                    assert_eq!(running.count(), 1, "two migrations run at once");
                    assert_eq!(
                        self.hosts[index].disk.as_ref(),
                        Some(&code),
                        "another version's migration runs"
                    );
                    assert!(
                        self.began_migration.insert(code.id),
                        "a migration runs twice"
                    );
                }
                Effect::Migrated(code) => drop(self.migrated.insert(code.id)),
                Effect::Launched(code) => {
                    let is_migrated =
                        self.migration == Migration::None || self.migrated.contains(&code.id);
                    assert!(is_migrated, "{code:?} starts before its migration");
                }
            }
        }
    }

    fn run_coordinator(&mut self, index: usize) {
        let view = self.view(index);
        let mut events = std::mem::take(&mut self.coordinators[index].events);
        events.push(Event::Observed(view));
        for event in events {
            let was_active = self.coordinators[index].machine.record().state.is_active();
            for action in self.coordinators[index].machine.step(event, self.now) {
                self.perform(index, action);
            }
            if was_active && self.coordinators[index].machine.deployment().is_some() {
                self.check_outcome(index);
            }
        }
        let coordinator = &mut self.coordinators[index];
        coordinator.ended = coordinator.machine.has_ended().then_some(self.now);
    }

    fn view(&mut self, index: usize) -> View {
        let mut view = View {
            asked: self.now,
            nodes: BTreeMap::new(),
            responses: BTreeMap::new(),
            named_writer: self.writer.map(|(host, _)| self.hosts[host].name.clone()),
            is_superseded: self.coordinators[index]
                .machine
                .deployment()
                .is_some_and(|id| id != self.store[0].id),
            term: self.working_term(),
        };
        for node in self.coordinators[index].nodes.clone() {
            let seen = match self.call(self.coordinators[index].host, node) {
                Response::Report(_) => Seen::Up(Box::new(self.hosts[node].report(
                    self.is_writer(node),
                    self.duty(),
                    self.now,
                ))),
                Response::Failed(_) => Seen::Silent,
                Response::Down | Response::Stopped => Seen::Down,
            };
            let version = self.serving(node);
            let responses = Responses {
                all: u64::from(version.is_some()),
                // Every version fails while the database has no writer.
                errors: u64::from(
                    version.is_some_and(|version| version == "errors" || view.term.is_none()),
                ),
            };
            view.nodes.insert(self.hosts[node].name.clone(), seen);
            view.responses
                .insert(self.hosts[node].name.clone(), responses);
        }
        view
    }

    fn perform(&mut self, index: usize, action: Action) {
        let fails = self.rng.random_bool(self.loss);
        let lost = || Err(CallError::of("the call was lost"));
        let record = self.coordinators[index].machine.record();
        let is_deployment = !record.id.is_empty();
        let is_advancing = is_deployment && record.error.is_none();
        let event = match action {
            Action::Store(_) if fails => Event::Stored(Err("the disk is full".to_owned())),
            Action::Store(record) => {
                let stored = self
                    .store
                    .iter_mut()
                    .find(|deployment| deployment.id == record.id)
                    .unwrap();
                *stored = *record;
                Event::Stored(Ok(()))
            }
            Action::HandOver(call, _) if fails => Event::Returned(call, lost()),
            Action::HandOver(call, node) => {
                let host = self.index(&node);
                assert!(
                    !self.hosts[host].is_withdrawn,
                    "{node} gets the role while it is being updated"
                );
                assert_ne!(self.rank(host), Rank::LastResort, "{node} gets the role");
                let has_job = self.hosts.iter().any(|host| host.job.is_some());
                assert!(!(has_job && is_advancing), "a handover interrupts a job");
                self.appoint(host);
                Event::Returned(call, Ok(()))
            }
            Action::Call(call, node, request) => {
                let host = self.index(&node);
                let changes_code = is_deployment && request.step == Step::Install;
                assert!(
                    !(changes_code && self.hosts[host].job.is_some()),
                    "an update changes a job's code"
                );
                // The caller may give up on a request that arrives all the same, and much later.
                let delay = if fails {
                    self.rng.random_range(0..120)
                } else {
                    0
                };
                let caller = Caller {
                    coordinator: index,
                    call,
                    is_settings: self.coordinators[index].is_settings,
                };
                self.in_flight.push(InFlight {
                    arrival: self.now + TICK * delay,
                    host,
                    caller,
                    request,
                });
                if !fails {
                    return;
                }
                Event::Returned(call, lost())
            }
        };
        self.coordinators[index].events.push(event);
    }

    /// At the moment at which a deployment ends, what it says is true of the disks.
    fn check_outcome(&self, index: usize) {
        let coordinator = &self.coordinators[index];
        let record = coordinator.machine.record();
        // A node that is out of contact may have given the coordinator up, and follows the outcome once it hears of it.
        let is_in_contact = |index: &&usize| {
            self.hosts[**index].is_up
                && self.links[**index].silent_until.is_none()
                && self.loss == 0.0
        };
        let hosts = coordinator
            .nodes
            .iter()
            .filter(is_in_contact)
            .map(|index| &self.hosts[*index]);
        for host in hosts {
            let has_it = host.disk.as_ref().is_some_and(|code| code.id == record.id);
            match record.state {
                DeploymentState::Succeeded => {
                    assert!(has_it, "{} lacks the version that is deployed", host.name);
                }
                DeploymentState::RolledBack => assert!(
                    !has_it,
                    "{} has the version that was rolled back",
                    host.name
                ),
                _ => {}
            }
        }
        let has_failed = !record.state.is_active() && record.state != DeploymentState::Succeeded;
        assert!(
            !has_failed || record.error.is_some(),
            "a failure has no cause"
        );
    }

    fn candidate(&mut self, from: usize, index: usize) -> Candidate {
        let mut response = self.call(from, index);
        if let Response::Report(fitness) = &mut response {
            fitness.is_busy |= self.coordinates(index);
        }
        Candidate {
            node: self.hosts[index].name.clone(),
            is_witness: false,
            standing: self.hosts[index].standing(self.duty()),
            is_serving: self.serving(index).is_some(),
            response,
        }
    }

    fn call(&mut self, from: usize, to: usize) -> Response {
        let is_silent = self.links[to].silent_until.is_some() && from != to;
        if !self.hosts[to].is_up {
            Response::Down
        } else if is_silent || self.rng.random_bool(self.loss * 5.0) {
            Response::Failed("timeout".to_owned())
        } else {
            Response::Report(Box::new(
                self.hosts[to]
                    .report(self.is_writer(to), self.duty(), self.now)
                    .fitness,
            ))
        }
    }

    /// The old writer's job ends with its role.
    fn appoint(&mut self, host: usize) {
        self.writer = Some((host, self.now + ELECTION_TIME));
        self.term += 1;
        self.hosts.iter_mut().for_each(|host| host.job = None);
    }

    fn coordinates(&self, host: usize) -> bool {
        self.coordinators.iter().any(|coordinator| {
            coordinator.host == host
                && coordinator.is_active()
                && coordinator.machine.deployment().is_some()
        })
    }

    pub(super) fn is_writer(&self, host: usize) -> bool {
        self.writer
            .is_some_and(|(writer, since)| writer == host && since <= self.now)
    }

    fn index(&self, node: &str) -> usize {
        self.hosts
            .iter()
            .position(|host| host.name == node)
            .unwrap()
    }

    fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + (self.now - self.origin)
    }
}
