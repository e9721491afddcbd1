//! A database server with a binary log, and the probe, the reconciler and the relay that stand between it and the view.
//!
//! Those tasks do IO, so the model repeats their updates of the view, in their order and with random delays. The view
//! makes every decision.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use basic_database_types::simulation::other_members;
use basic_writer::simulation::{Model, index, seconds};
use basic_writer::{Confirmation, Quorum, Version};

use crate::Config;
use crate::data::directory::Member;
use crate::data::history::{Lineage, Log};
use crate::engine::{Contents, Observation};
use crate::state::access::{Access, Route};
use crate::state::local::{Sample, Service};
use crate::state::replacement::{Decision, Obstacle, ServerFacts};
use crate::state::view::{Adoption, Goal, Pursuit, View};

pub(super) type World = basic_writer::simulation::World<Node>;
type Agent = basic_writer::simulation::Agent<Node>;

const CLIENTS: usize = 3;

#[derive(Default)]
pub(super) struct Node {
    /// The reconciler does not get to drop its pursuit.
    pub(super) is_late: bool,
    pursuit: Option<Pursuit>,
    stage: Stage,
    /// What the relay last learned from the view.
    access: Access,
    server: Option<Server>,
}

/// What the reconciler waits for.
#[derive(Clone, Default)]
enum Stage {
    #[default]
    Beginning,
    Founding,
    Copying(Lineage),
    /// With the position at which the standby is intact, once that is known.
    Streaming(Option<Log>),
    Promoting(Version),
    /// The server is about to adopt this confirmation, ...
    Requiring(Confirmation),
    /// ... and has adopted it.
    Leading,
    /// A handover waits until that time for the clients' transactions, ...
    Draining(Instant),
    /// ... and then for the successor to receive the log.
    Closing(Instant),
    Closed,
}

#[derive(Default)]
struct Server {
    is_writable: bool,
    is_streaming: bool,
    /// The length of the log that it has applied.
    applied: usize,
    /// An observation that the view has not received yet.
    observed: Option<Sample>,
    /// Commits wait for a standby's confirmation.
    waits: bool,
    /// The length of the log that a standby has confirmed.
    confirmed: usize,
    /// The term of its clients' connections.
    opened: Option<Version>,
    /// A commit waits for the sync of the binary log. It is in the server's position, but no standby can receive it.
    is_syncing: bool,
    /// The length of the log after each commit that waits for a standby, ...
    commits: VecDeque<usize>,
    /// ... and after each whose response is in the relay.
    responses: VecDeque<usize>,
}

impl Model for Node {
    type View = View;
    type Files = Option<Member>;

    fn view(quorum: Quorum, now: Instant) -> View {
        let url = "mysql://root@127.0.0.1/app".parse().unwrap();
        let config = Config::new(&quorum.node.name, Some(url), "/".into());
        let mut view = View::new(Arc::new(config), quorum, now);
        view.listening = Some(Ok(()));
        view
    }

    fn inform(world: &World, at: usize, agent: &mut Agent) {
        let host = &world.hosts[at];
        agent.view.leaving = agent.is_leaving();
        agent.view.membership.others = other_members(world, at);
        agent.view.membership.accepting = !host.is_drained;
        let local = &mut agent.view.local;
        local.is_full = host.disk.is_full;
        local.member.clone_from(&host.files);
        local.contents = Some((host.files.as_ref()).map_or(Contents::Empty, |_| Contents::Tables));
    }

    fn step(world: &mut World, at: usize, agent: &mut Agent) {
        agent.model.access = agent.view.access();
        let mut tasks = Tasks { world, at, agent };
        if tasks.world.hosts[at].store.is_down {
            tasks.stop_server();
            tasks.agent.model.pursuit = None;
        } else {
            tasks.serve_clients();
            tasks.reconcile();
            tasks.probe();
        }
        world.hosts[at].store.is_intact = agent.view.member().is_some_and(|member| member.intact);
    }
}

/// One step of one node.
struct Tasks<'a> {
    world: &'a mut World,
    at: usize,
    agent: &'a mut Agent,
}

impl Tasks<'_> {
    fn serve_clients(&mut self) {
        let Node { access, server, .. } = &mut self.agent.model;
        let Some(server) = server else {
            return;
        };
        let world = &mut *self.world;
        let at = self.at;
        let serving = access.serving.map(|(term, _)| term);
        let is_admitted = matches!(access.database_route, Route::Open(_)) && serving.is_some();
        if let Some(term) = serving.filter(|_| is_admitted && server.opened != serving) {
            world.checker.opened(term, at, &world.hosts[at].store.log);
            server.opened = serving;
        }
        let Some(term) = server.opened else {
            return;
        };
        // A statement that the relay has passed on may commit even after its connection was closed.
        let has_request = (is_admitted || serving != server.opened)
            && server.commits.len() + server.responses.len() < CLIENTS
            && world.chance(0.3);
        server.is_syncing |= has_request && server.is_writable && !world.hosts[at].disk.is_full;
        if server.is_syncing && world.sync(at) {
            let log = &mut world.hosts[at].store.log;
            log.push(world.checker.new_entry(term.term));
            server.commits.push_back(log.len());
            server.is_syncing = false;
        }
        while let Some(length) =
            (server.commits).pop_front_if(|length| !server.waits || *length <= server.confirmed)
        {
            server.responses.push_back(length);
        }
        if serving != server.opened {
            server.responses.clear();
        } else if !access.holding && world.chance(0.8) {
            for length in server.responses.drain(..) {
                (world.checker).acknowledged(term, &world.hosts[at].store.log[..length]);
            }
        }
    }

    fn probe(&mut self) {
        let view = &mut self.agent.view;
        let is_probed = view.local.service == Service::Serving;
        let Some(server) = self.agent.model.server.as_mut().filter(|_| is_probed) else {
            return;
        };
        let store = &self.world.hosts[self.at].store;
        if server.is_writable || self.world.now >= store.backlog_until {
            server.applied = store.log.len();
        }
        server.observed.get_or_insert_with(|| Sample {
            stamp: view.local.stamp.clone(),
            observation: Observation {
                received: Some(log_at(store.log.len() + usize::from(server.is_syncing))),
                applied: log_at(server.applied),
                writable: server.is_writable,
                streaming: server.is_streaming,
                waiting: (!server.commits.is_empty()).then_some(server.confirmed as u64),
                ..Observation::default()
            },
        });
        if self.world.chance(0.8) {
            view.observed(server.observed.take(), self.world.now);
        }
    }

    fn reconcile(&mut self) {
        let node = &self.agent.model;
        let is_outdated = (node.pursuit.as_ref()).is_none_or(|it| self.agent.view.is_outdated(it));
        if is_outdated && !node.is_late && self.world.chance(0.7) {
            self.begin(self.agent.view.pursuit());
        }
        let Some(pursuit) = self.agent.model.pursuit.clone() else {
            return;
        };
        match pursuit.goal {
            Goal::Found => self.found(pursuit.term),
            Goal::Follow { source, .. } => _ = self.follow(&source),
            Goal::Lead => _ = self.lead(),
            Goal::Wait if self.agent.view.member().is_some() => self.start_server(),
            Goal::Wait | Goal::Stop => self.stop_server(),
        }
    }

    /// Drops the last pursuit with its connections, which fences the node.
    fn begin(&mut self, pursuit: Pursuit) {
        let local = &mut self.agent.view.local;
        local.restamp(|stamp| stamp.fence = pursuit.term);
        local.is_copying &= matches!(pursuit.goal, Goal::Follow { .. });
        if local.promoted.is_some() {
            self.stop_server();
        }
        let node = &mut self.agent.model;
        if let Some(server) = &mut node.server {
            server.is_streaming = false;
        }
        node.pursuit = Some(pursuit);
        node.stage = Stage::Beginning;
    }

    fn start_server(&mut self) {
        let is_hung = self.world.hosts[self.at].disk.is_hung();
        if self.agent.model.server.is_none() && !is_hung && self.world.chance(0.3) {
            self.agent.model.server = Some(Server::default());
            self.agent.view.local.port = Some(3306);
        }
    }

    fn stop_server(&mut self) {
        if self.agent.model.server.take().is_some() {
            self.agent.view.local.forget_server();
            self.agent.settle(self.world.now);
        }
    }

    /// Returns `None`, and changes nothing, while the disk cannot store it.
    fn update_member(&mut self, change: impl FnOnce(&mut Member)) -> Option<()> {
        self.world.sync(self.at).then(|| {
            let stored = &mut self.world.hosts[self.at].files;
            change(stored.get_or_insert_default());
            self.agent.view.local.member.clone_from(stored);
        })
    }

    fn found(&mut self, previous: Option<Version>) {
        let view = &mut self.agent.view;
        let node = view.quorum.node.clone();
        let is_founded = view.term != previous && view.record().is_some_and(|it| it.writer == node);
        if view.local.sample.is_none() {
            self.start_server();
        } else if matches!(self.agent.model.stage, Stage::Beginning) {
            view.adoption = Some(Adoption::AsSource);
            view.found(self.world.now);
            self.agent.model.stage = Stage::Founding;
        } else if is_founded {
            let lineage = Lineage {
                cluster: self.world.random(),
                ..Lineage::default()
            };
            let mut founder = Member::new(node.id, lineage);
            founder.intact = true;
            founder.led = true;
            if self.update_member(|member| *member = founder).is_some() {
                self.agent.view.adoption = None;
                self.agent.model.pursuit = None;
            }
        }
    }

    /// Returns `None` where the reconciler waits.
    fn follow(&mut self, source: &str) -> Option<()> {
        match self.agent.model.stage.clone() {
            Stage::Streaming(target) => self.stream(source, target),
            Stage::Copying(lineage) => self.copy(source, lineage),
            _ => self.attach(source),
        }
    }

    /// Continues the source's log, or begins a copy.
    fn attach(&mut self, source: &str) -> Option<()> {
        let theirs = self.agent.view.peers.get(source)?;
        let is_writer = theirs.is_leading();
        let lineage = theirs.lineage.clone()?;
        let mut facts = ServerFacts {
            origin: self.agent.view.origin(&lineage),
            contents: self.agent.view.local.contents,
            replace: false,
            is_rewinding: false,
            obstacle: None,
        };
        if facts.decide() == Decision::Follow {
            self.start_server();
            let view = &self.agent.view;
            let log = view.local.current()?.received.as_ref()?;
            facts.obstacle = Obstacle::find(view.member()?, log, &lineage, is_writer);
        }
        match facts.decide() {
            Decision::Follow => {
                self.update_member(|member| {
                    member.lineage = lineage;
                    member.led = false;
                })?;
                self.agent.view.local.restamp(|_| {});
                self.agent.view.local.is_copying = false;
                self.agent.model.stage = Stage::Streaming(None);
            }
            Decision::Replace(_) => {
                self.stop_server();
                self.agent.view.local.is_copying = true;
                self.agent.model.stage = Stage::Copying(lineage);
            }
            decision => panic!("a node of the only cluster decides {decision:?} from {facts:?}"),
        }
        Some(())
    }

    /// Whether the source's agent accepts and carries a connection of the pursuit's term.
    fn is_served(&self, source: usize) -> bool {
        let term = self.agent.model.pursuit.as_ref().and_then(|it| it.term);
        let serves = |peer: &Agent| {
            let terms = term.zip(peer.model.access.term);
            peer.model.server.is_some() && terms.is_some_and(|(own, theirs)| own.same_term(&theirs))
        };
        self.world.hears(self.at, source)
            && self.world.hosts[source].agent.as_ref().is_some_and(serves)
    }

    fn copy(&mut self, source: &str, lineage: Lineage) -> Option<()> {
        let source = index(source);
        if self.is_served(source) && self.world.chance(0.2) {
            let copied = Member::new(self.agent.view.quorum.node.id, lineage);
            self.update_member(|member| *member = copied)?;
            self.world.hosts[self.at].store.log = self.world.hosts[source].store.log.clone();
            self.agent.model.pursuit = None;
        }
        Some(())
    }

    fn stream(&mut self, source: &str, target: Option<Log>) -> Option<()> {
        let from = index(source);
        let is_served = self.is_served(from);
        self.agent.model.server.as_mut()?.is_streaming = is_served;
        if is_served && self.world.chance(0.6) && self.world.sync(self.at) {
            self.world.replicate(self.at, from);
            let length = self.world.hosts[self.at].store.log.len();
            let Node { access, server, .. } = &mut self.world.agent(from).model;
            if access.may_confirm(&self.agent.view.config.node) {
                let server = server.as_mut()?;
                server.confirmed = server.confirmed.max(length);
            }
        }
        let view = &self.agent.view;
        let Some(target) = target else {
            if view.local.current()?.streaming && view.has_all_acknowledged(source) {
                self.agent.model.stage = Stage::Streaming(view.peers[source].log.clone());
            }
            return None;
        };
        if !view.member()?.intact && view.own.log.as_ref()?.covers(&target) {
            self.update_member(|member| member.intact = true)?;
        }
        Some(())
    }

    /// Returns `None` where the reconciler waits.
    fn lead(&mut self) -> Option<()> {
        self.start_server();
        let now = self.world.now;
        let view = &mut self.agent.view;
        let server = self.agent.model.server.as_mut()?;
        self.agent.model.stage = match self.agent.model.stage.clone() {
            Stage::Beginning => self.begin_epoch()?,
            Stage::Promoting(version) if now >= self.world.hosts[self.at].store.backlog_until => {
                server.is_writable = true;
                view.local.restamp(|_| {});
                view.election.prepared(version);
                require_standbys(view)
            }
            Stage::Requiring(confirmation) if self.world.chance(0.5) => {
                server.waits = confirmation != Confirmation::NotRequired;
                (view.local).restamp(|stamp| stamp.confirmation = confirmation);
                Stage::Leading
            }
            Stage::Leading | Stage::Draining(_) if wanted(view) != view.local.confirmers => {
                require_standbys(view)
            }
            Stage::Leading => view
                .successor()
                .map(|_| Stage::Draining(now + seconds(5)))?,
            Stage::Draining(_) if view.successor().is_none() => Stage::Leading,
            Stage::Draining(end)
                if now >= end || view.have_requests_ended() && server.commits.is_empty() =>
            {
                view.local.service = Service::Closing;
                Stage::Closing(now + seconds(2))
            }
            Stage::Closing(end) => {
                server.is_writable = false;
                let written = log_at(self.world.hosts[self.at].store.log.len());
                let successor = view.successor().and_then(|node| view.peers.get(node));
                let received = successor.and_then(|peer| peer.log.as_ref());
                if now < end && received.is_some_and(|log| !log.covers(&written)) {
                    return None;
                }
                view.local.service = Service::Closed;
                Stage::Closed
            }
            Stage::Closed if view.successor().is_none() => {
                self.agent.model.pursuit = None;
                Stage::Closed
            }
            _ => return None,
        };
        Some(())
    }

    fn begin_epoch(&mut self) -> Option<Stage> {
        let version = self.agent.view.election.preparing()?;
        let start = self.agent.view.local.current()?.received.clone()?;
        let id = self.world.random();
        self.update_member(|member| {
            member.lineage.begin(id, version.term, start);
            member.intact = true;
            member.led = true;
        })?;
        self.agent.view.local.promoted = self.agent.view.term;
        Some(Stage::Promoting(version))
    }
}

fn log_at(length: usize) -> Log {
    Log::at(length as u64)
}

fn wanted(view: &View) -> Confirmation {
    view.election.confirmation(view.record().unwrap())
}

fn require_standbys(view: &mut View) -> Stage {
    view.local.confirmers = wanted(view);
    (view.local).restamp(|stamp| stamp.confirmation = Confirmation::NotRequired);
    Stage::Requiring(view.local.confirmers.clone())
}
