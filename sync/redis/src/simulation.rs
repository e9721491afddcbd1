//! The real view in the simulator of `basic-writer`, with a model of Redis, the reconciler and the relay.
//!
//! Those tasks do IO, so the model repeats their updates of the view, in their order and with random delays. The view
//! makes every decision. `WRITER_SEEDS` sets the number of seeds.

use std::collections::VecDeque;
use std::time::Instant;

use basic_database_types::simulation::other_members;
use basic_writer::simulation::{Entry, Model, RESUMPTION_MAX, index, seconds};
use basic_writer::{Quorum, TICK, Version};

use super::checkpoint::Checkpoint;
use super::position::{Mark, Position, Stored};
use super::view::handover::{Role, Stage};
use super::view::{Access, Goal, Local, Observation, View, is_same_term};

type World = basic_writer::simulation::World<Node>;
type Agent = basic_writer::simulation::Agent<Node>;

const CLIENTS: usize = 3;

#[derive(Default)]
struct Node {
    /// What the relay last learned from the view.
    access: Access,
    /// How many observations have begun.
    observations: u64,
    server: Option<Server>,
    /// The role of the clients' connections, and how many of their commands have run without a reply.
    role: Option<Role>,
    interrupted: usize,
    /// The data that was saved before a copy, because it may have acknowledged writes.
    saved: Vec<Entry>,
}

/// One run of the server. Its data is the host's log, and its append-only file has all of that.
#[derive(Default)]
struct Server {
    id: String,
    /// The length of the log at replication offset 0.
    base: usize,
    /// Where its last promotion ended the stream that it had followed. A replica can continue from up to there.
    previous: Option<Mark>,
    is_replica: bool,
    /// The upstream for which its replication connection was accepted.
    link: Option<(Version, String)>,
    /// An observation that the view has not received yet.
    observed: Option<Observation>,
    /// The reconciler waits for the disk to store this.
    storing: Option<Stored>,
    /// The term of its clients' connections.
    opened: Option<Version>,
    /// A command has passed the relay, and has not run yet.
    has_command: bool,
    replies: VecDeque<Reply>,
}

#[derive(Default)]
struct Files {
    stored: Stored,
    checkpoint: Option<Checkpoint>,
}

/// A reply that the relay holds.
struct Reply {
    /// The length of the log after its write.
    length: usize,
    /// How many observations had begun when the relay read it.
    begun: u64,
}

impl Server {
    fn mark(&self, length: usize) -> Mark {
        Mark {
            id: self.id.clone(),
            offset: (length - self.base) as u64,
        }
    }
}

impl Model for Node {
    type View = View;
    type Files = Files;

    fn view(quorum: Quorum, now: Instant) -> View {
        let mut view = View::new(quorum, now);
        view.listening = Some(Ok(()));
        view.knows_members = true;
        view
    }

    /// The views found the cluster on the node that is ready first.
    fn found(world: &mut World) {
        world.expect_writes(RESUMPTION_MAX);
        world.run(seconds(1));
        world.hand_over(0);
        assert!(world.run_until(seconds(5), |world| world.writer() == 0));
    }

    fn inform(world: &World, at: usize, agent: &mut Agent) {
        agent.view.is_leaving = agent.is_leaving();
        agent.view.is_drained = world.hosts[at].is_drained;
        agent.view.others = other_members(world, at);
        agent.view.local.is_full = world.hosts[at].disk.is_full;
        let is_sending = (agent.model.server.as_ref())
            .is_some_and(|server| server.has_command || !server.replies.is_empty());
        let role = is_sending.then_some(Role::Sending);
        agent
            .view
            .handover
            .change_role(std::mem::replace(&mut agent.model.role, role), role);
    }

    fn step(world: &mut World, at: usize, agent: &mut Agent) {
        agent.model.access = agent.view.access();
        let mut tasks = Tasks { world, at, agent };
        let host = &mut tasks.world.hosts[at];
        host.store.is_intact &= tasks.agent.model.server.is_some();
        if host.store.is_down {
            tasks.stop_server();
        } else if tasks.agent.model.server.is_none() {
            tasks.start_server();
        }
        tasks.excuse_several_restarts();
        tasks.serve_clients();
        tasks.replicate();
        tasks.reconcile();
    }
}

/// One step of one node. Each task returns `None` where it waits.
struct Tasks<'a> {
    world: &'a mut World,
    at: usize,
    agent: &'a mut Agent,
}

impl Tasks<'_> {
    fn start_server(&mut self) {
        if self.world.hosts[self.at].disk.is_hung() || !self.world.chance(0.3) {
            return;
        }
        let id = self.world.random().to_string();
        let host = &mut self.world.hosts[self.at];
        if host.files.stored.node != self.agent.view.quorum.node.id {
            host.files.stored = Stored::default();
        }
        let local = &mut self.agent.view.local;
        local.position = Position::restarted(&host.files.stored, host.store.log.len() as u64);
        if let Some(checkpoint) = host.files.checkpoint {
            checkpoint.apply(&mut local.position);
        }
        local.promoted = host.files.stored.promoted;
        self.agent.model.server = Some(Server {
            id,
            base: host.store.log.len(),
            ..Server::default()
        });
    }

    fn stop_server(&mut self) {
        self.agent.model.server = None;
        self.agent.view.local = Local::default();
    }

    /// Redis survives the loss of one host, and a restart of all. A restarted server does not know its offset. So if
    /// the writer and only some of its standbys restart or stay away, the others are preferred, although they may lack writes.
    /// If the writer stays away after a restart of all, the writes after the standbys' checkpoints may be missing too.
    fn excuse_several_restarts(&mut self) -> Option<()> {
        let record = self.agent.view.record()?;
        let has_restarted = |node: &basic_writer::Node| {
            let at = index(&node.name);
            let host = &self.world.hosts[at];
            !host.store.is_intact
                || at != self.at && host.agent.is_none()
                || self.agent.view.restarts.passed_over.contains(&node.name)
        };
        let restarted = record
            .standbys
            .iter()
            .filter(|standby| has_restarted(standby));
        let is_mixed = (1..record.standbys.len()).contains(&restarted.count());
        let lacks_writer = self
            .agent
            .view
            .restarts
            .passed_over
            .contains(&record.last_writer().name);
        if (is_mixed || lacks_writer)
            && has_restarted(record.last_writer())
            && self.agent.view.election.preparing().is_some()
        {
            (self.world.checker).forgive(&self.world.hosts[self.at].store.log);
        }
        Some(())
    }

    fn serve_clients(&mut self) -> Option<()> {
        let world = &mut *self.world;
        let at = self.at;
        let node = &mut self.agent.model;
        let server = node.server.as_mut()?;
        let is_writer = node.access.writer.as_ref() == Some(&world.hosts[at].name);
        let serving = node.access.term.filter(|_| is_writer);
        let is_open = is_writer && node.access.is_open;
        // A command that has passed the relay runs even if its connection has been closed since.
        if std::mem::take(&mut server.has_command) && !server.is_replica {
            let log = &mut world.hosts[at].store.log;
            log.push(world.checker.new_entry(server.opened?.term));
            server.replies.push_back(Reply {
                length: log.len(),
                begun: node.observations,
            });
        }
        if serving != server.opened {
            node.interrupted += server.replies.len();
            server.replies.clear();
            serving.filter(|_| is_open)?;
            (world.checker).opened(serving?, at, &world.hosts[at].store.log);
            server.opened = serving;
        }
        let released = self.agent.view.released();
        while let Some(reply) = server.replies.pop_front_if(|reply| released > reply.begun) {
            (world.checker).acknowledged(serving?, &world.hosts[at].store.log[..reply.length]);
        }
        server.has_command = is_open
            && node.access.stage == Stage::Open
            && server.replies.len() < CLIENTS
            && !world.hosts[at].disk.is_full
            && world.chance(0.3);
        Some(())
    }

    /// The tunnel to the source, and the engine's replication through it.
    fn replicate(&mut self) -> Option<()> {
        let world = &mut *self.world;
        let at = self.at;
        let server = self.agent.model.server.as_mut()?;
        let link = server.link.take();
        let upstream = &self.agent.model.access.upstream;
        let (term, name) = upstream.as_ref().filter(|_| server.is_replica)?;
        let from = index(name);
        let is_due = world.chance(0.6);
        let peer = world.hosts[from].agent.as_ref()?;
        let source = peer
            .model
            .server
            .as_ref()
            .filter(|server| !server.is_replica)?;
        let is_carried = world.hears(at, from)
            && is_same_term(Some(*term), peer.model.access.term)
            && peer.model.access.peers.contains(&world.hosts[at].name);
        if !is_carried {
            return None;
        }
        let has_all_acknowledged = peer.view.own.is_leading;
        if link != *upstream || server.id != source.id {
            let offered = self.agent.view.status(name)?.position.as_ref()?;
            let is_accepted = peer.view.own.position.as_ref() >= Some(offered)
                && peer.view.local.observation.as_ref()?.is_master;
            if !is_accepted || !is_due {
                return None;
            }
            let own = server.mark(world.hosts[at].store.log.len());
            let end = source.mark(world.hosts[from].store.log.len());
            let continues = source
                .previous
                .iter()
                .chain([&end])
                .any(|mark| mark.includes(&own));
            server.id.clone_from(&source.id);
            server.base = source.base;
            if !continues {
                server.previous = None;
                world.hosts[at].store.log = world.hosts[from].store.log.clone();
            }
        } else if is_due && world.sync(at) {
            world.replicate(at, from);
        }
        server.link.clone_from(upstream);
        let is_level = world.hosts[at].store.log == world.hosts[from].store.log;
        world.hosts[at].store.is_intact |= has_all_acknowledged && is_level;
        Some(())
    }

    /// Observes the server, and then brings it to the goal.
    fn reconcile(&mut self) -> Option<()> {
        let world = &mut *self.world;
        let at = self.at;
        let server = self.agent.model.server.as_mut()?;
        if server.storing.is_some() && world.hosts[at].disk.is_full {
            self.stop_server();
            return None;
        } else if server.storing.is_some() {
            world.sync(at).then_some(())?;
            world.hosts[at].files.stored = server.storing.take()?;
        }
        if server.observed.is_none() {
            self.agent.model.observations += 1;
            server.observed = Some(Observation {
                at: world.now,
                mark: server.mark(world.hosts[at].store.log.len()),
                is_master: !server.is_replica,
                is_linked: server.link.is_some(),
                is_written: world.chance(0.8),
            });
        }
        let seen = server.observed.take_if(|_| world.chance(0.8))?;
        let number = self.agent.model.observations;
        if !self.agent.view.confirm_again(number, &seen) {
            self.agent.view.add_observation(number, seen.clone());
            self.agent.settle(world.now);
        }
        self.pursue(&seen)
    }

    fn pursue(&mut self, seen: &Observation) -> Option<()> {
        let id = self.world.random();
        let host = &mut self.world.hosts[self.at];
        let view = &mut self.agent.view;
        let server = self.agent.model.server.as_mut()?;
        let mut stored = host.files.stored.clone();
        if view.own.is_streaming && id.is_multiple_of(4) {
            host.files.checkpoint = Checkpoint::of(&view.local.position);
        }
        view.local.is_profile_final |= view.access().stage == Stage::Quiet;
        match view.goal() {
            Goal::Follow(source) => {
                if view.may_have_lost_writes() && !server.is_replica {
                    self.agent.model.saved.clone_from(&host.store.log);
                }
                server.is_replica = true;
                view.local.upstream = view.term.map(|term| (term, source));
            }
            Goal::Offer | Goal::Promote(_) if !seen.is_master => {
                server.previous = Some(server.mark(host.store.log.len()));
                server.id = id.to_string();
                server.is_replica = false;
                server.link = None;
            }
            Goal::Promote(term) if stored.promoted != Some(term) => stored.promoted = Some(term),
            Goal::Promote(term) => {
                view.promote(term, seen.mark.offset);
                host.store.is_intact = true;
            }
            Goal::Offer | Goal::Lead | Goal::Wait => {}
        }
        server.storing =
            Some(view.to_store(&stored)).filter(|to_store| *to_store != host.files.stored);
        Some(())
    }
}

/// Runs the scenario on three nodes that are in sync, with each seed. It also gets a variant, from 0 to 2.
fn check(scenario: impl Fn(&mut World, usize)) {
    World::check_scenario(3, scenario);
}

#[test]
fn random_faults_violate_neither_safety_nor_liveness() {
    World::check_random_faults(16);
}

#[test]
fn the_loss_of_any_one_host_loses_nothing() {
    check(|world, victim| {
        world.lose_host(victim);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn writes_resume_after_any_one_disk_hangs() {
    check(|world, victim| {
        world.hang_disk(victim);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_server_that_restarts_without_its_last_writes_gets_them_back() {
    check(|world, victim| {
        world.kill(victim);
        let log = &mut world.hosts[victim].store.log;
        log.truncate(log.len() / 2);
        world.start(victim);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_writer_that_is_cut_off_releases_no_reply() {
    check(|world, _| {
        world.isolate(0);
        assert!(world.run_until(seconds(5), |world| world.writer() != 0));
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_successor_collects_what_only_the_other_standby_has_confirmed() {
    check(|world, _| {
        world.hosts[2].is_drained = true;
        world.hosts[1].disk.delay = 8 * TICK;
        world.run(seconds(2));
        world.lose_host(0);
        world.hosts[1].disk.delay = seconds(0);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn after_a_restart_of_all_servers_the_standbys_wait_for_the_writer() {
    check(|world, _| {
        world.hosts[1].disk.delay = 8 * TICK;
        world.run(seconds(1));
        world.all().for_each(|at| world.kill(at));
        (1..3).for_each(|at| world.start(at));
        assert!(!world.run(seconds(5)));
        assert!(world.agent(1).election().waiting_for().contains("n0"));
    });
}

#[test]
fn without_the_writer_the_standby_with_more_data_resumes_and_the_writers_data_is_saved() {
    check(|world, variant| {
        let slow = 1 + variant % 2;
        world.hang_disk(slow);
        world.run(seconds(1));
        let older = world.hosts[3 - slow].store.log.clone();
        world.run(seconds(2));
        let written = world.hosts[0].store.log.clone();
        world.all().for_each(|at| world.kill(at));
        world.heal();
        world.kill(0);
        world.expect_writes(2 * RESUMPTION_MAX);
        assert!(world.hosts[world.writer()].store.log.starts_with(&older));
        world.run(seconds(3));
        world.hand_over(3 - world.writer());
        world.run(seconds(5));
        world.recover();
        assert_eq!(world.agent(0).model.saved, written);
    });
}

#[test]
fn a_standby_that_was_left_out_does_not_outrank_a_restarted_writer() {
    check(|world, _| {
        world.isolate(2);
        assert!(world.run_until(seconds(5), |world| world.shape().1 == 1));
        assert!(world.run(seconds(1)));
        (0..2).for_each(|at| world.hosts[at].store.is_down = true);
        world.cut.clear();
        world.run(seconds(1));
        world.take_over(2);
        assert!(world.run_until(seconds(5), |world| world.writer() == 2));
        world.heal();
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_planned_handover_interrupts_no_command() {
    check(|world, _| {
        (1..3).for_each(|at| world.hosts[at].disk.delay = 4 * TICK);
        world.agent(0).model.interrupted = 0;
        world.hosts[0].is_drained = true;
        assert!(world.run_until(seconds(10), |world| world.writer() != 0));
        world.expect_writes(RESUMPTION_MAX);
        assert_eq!(world.agent(0).model.interrupted, 0);
    });
}

#[test]
fn after_a_restart_of_all_servers_the_writer_resumes_without_one_standby() {
    check(|world, variant| {
        world.all().for_each(|at| world.kill(at));
        world.start(0);
        world.start(1 + variant % 2);
        assert!(!world.run(seconds(5)));
        world.expect_writes(RESUMPTION_MAX);
    });
}

/// This is beyond the guarantees, so the checker accepts the loss of the writes that only those two had.
#[test]
fn what_only_a_restarted_writer_and_standby_have_is_saved() {
    check(|world, _| {
        world.hosts[1].disk.delay = 8 * TICK;
        world.run(seconds(2));
        let confirmed = world.hosts[2].store.log.clone();
        for at in [0, 2] {
            world.kill(at);
            world.start(at);
        }
        world.run(seconds(8));
        assert!(
            [0, 2]
                .into_iter()
                .any(|at| world.agent(at).model.saved.starts_with(&confirmed))
        );
    });
}

#[test]
fn a_successor_that_its_source_does_not_hear_is_replaced() {
    check(|world, _| {
        world.hosts[1].disk.delay = 8 * TICK;
        world.run(seconds(2));
        world.kill(0);
        world.hosts[1].disk.delay = seconds(0);
        world.run(TICK);
        world.cut.insert((0, 2));
        world.start(0);
        world.expect_writes(RESUMPTION_MAX);
    });
}
