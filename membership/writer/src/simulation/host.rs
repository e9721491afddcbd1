//! One node: its disk, its jobs, and an agent that connects the parts as the real one does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use rand::RngExt;

use super::checker::Violation;
use super::{Data, Harm, Model, World, index, seconds};
use crate::disk::{SLOW_MIN, STALL_MIN};
use crate::driver::JOINT_STOP_WINDOW;
use crate::record::Group;
use crate::*;

/// How long a stopping agent waits for others to take its roles.
const RESIGN_MAX: Duration = Duration::from_secs(10);

pub struct Host<M: Model> {
    pub name: String,
    pub disk: Disk,
    pub store: Data,
    pub files: M::Files,
    /// `None` while it is stopped, and during its own step.
    pub agent: Option<Agent<M>>,
    pub membership: Membership,
    /// The hosts that have joined again, and that this one still takes for removed.
    pub stale_removals: BTreeSet<usize>,
    pub is_frozen: bool,
    pub is_drained: bool,
    /// The agent is still catching up with the others, and is not preferred meanwhile.
    pub is_starting: bool,
    /// The agent does not notice when its disk hangs.
    pub(super) misses_hung_disk: bool,
    /// When the jobs' processes are killed, unless the agent renews their lease.
    pub(super) jobs_until: Instant,
}

#[derive(Default)]
pub struct Disk {
    pub record: Option<Vec<u8>>,
    pub is_full: bool,
    pub delay: Duration,
    /// When the disk stopped completing syncs.
    pub(super) hung_since: Option<Instant>,
}

/// A node's state in gossip.
#[derive(Clone, Copy, PartialEq)]
pub enum Membership {
    Expected,
    Left,
    Removed,
}

pub struct Agent<M: Model> {
    pub view: M::View,
    pub model: M,
    pub(super) register: Register,
    /// The state that its voter last published, and its time.
    pub(super) quorum: Quorum,
    pub(super) progress: Option<(Group, u64)>,
    observed: Instant,
    echoed: Instant,
    /// When the voter began to wait for a sync, and the messages to send after it.
    pub(super) saving: Option<(Instant, Vec<(String, Message)>)>,
    /// The change to the record that the view wants.
    proposal: Option<Record>,
    /// When the last status of each peer arrived.
    heard: BTreeMap<usize, Instant>,
    lease: Lease,
    /// The nodes that may still run jobs of a term before this one.
    clearances: Option<(Version, BTreeMap<usize, Clearance>)>,
    pub(super) stop: Option<(Stop, Instant)>,
}

/// The stages of a graceful stop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stop {
    Announcing,
    EndingJobs,
    HandingOver,
    Resigning,
}

impl Disk {
    pub fn is_hung(&self) -> bool {
        self.hung_since.is_some()
    }

    pub(super) fn takes_writes(&self) -> bool {
        !self.is_full && self.hung_since.is_none()
    }
}

impl<M: Model> Agent<M> {
    /// Runs the state machine, as [`Mesh::update`] does after each change of the view.
    pub fn settle(&mut self, now: Instant) {
        self.proposal = self.view.settle(now);
    }

    pub fn election(&mut self) -> &mut Election<<M::View as Store>::Position> {
        self.view.election().expect("every node takes part").0
    }

    /// Whether a graceful stop has reached the point at which the store gives up its roles.
    pub fn is_leaving(&self) -> bool {
        matches!(self.stop, Some((Stop::HandingOver | Stop::Resigning, _)))
            && !self.quorum.is_frozen
    }
}

impl<M: Model> Host<M> {
    pub(super) fn new(at: usize, now: Instant) -> Self {
        Self {
            name: format!("n{at}"),
            disk: Disk::default(),
            store: Data::empty(now),
            files: M::Files::default(),
            agent: None,
            membership: Membership::Expected,
            stale_removals: BTreeSet::new(),
            is_frozen: false,
            is_drained: false,
            is_starting: false,
            misses_hung_disk: false,
            jobs_until: now,
        }
    }

    pub(super) fn is_responsive(&self) -> bool {
        self.agent.is_some() && !self.is_frozen
    }

    pub(super) fn is_healthy(&self, now: Instant) -> bool {
        self.agent
            .as_ref()
            .is_some_and(|agent| agent.stop.is_none())
            && !self.is_frozen
            && self.disk.takes_writes()
            && self.disk.delay.is_zero()
            && !self.store.is_down
            && now >= self.store.backlog_until
    }

    pub(super) fn runs_jobs(&self, now: Instant) -> bool {
        now < self.jobs_until
    }

    pub(super) fn describe(&mut self, now: Instant) -> String {
        let flags = [
            (self.is_frozen, " frozen"),
            (self.is_drained, " drained"),
            (self.disk.is_full, " full"),
            (self.disk.hung_since.is_some(), " hung"),
            (!self.disk.delay.is_zero(), " slow"),
            (self.store.is_down, " down"),
            (!self.store.is_intact, " incomplete"),
            (self.runs_jobs(now), " jobs"),
        ];
        let flags = String::from_iter(flags.iter().filter(|it| it.0).map(|it| it.1));
        let Some(agent) = &mut self.agent else {
            return format!("{}{flags}: stopped", self.name);
        };
        let election = agent.election();
        let goal = format!(
            "{:?}, waits for {:?}",
            election.goal(),
            election.waiting_for()
        );
        let name = |node: &Node| format!("{}.{:x}", node.name, node.id);
        let names = |nodes: &BTreeSet<Node>| Vec::from_iter(nodes.iter().map(name)).join(" ");
        let record = agent.quorum.record.as_ref().map(|record| {
            let phase = format!("{:?}", record.phase);
            let term = record.version.term;
            let writer = name(&record.writer);
            format!(
                "term {term} {phase:.4} {writer} [{}]",
                names(&record.standbys)
            )
        });
        format!(
            "{}{flags}: {}, voters [{}], {goal}, {:?}",
            name(&agent.quorum.node),
            record.unwrap_or_default(),
            names(&agent.quorum.voters),
            agent.stop.map(|(stage, _)| stage),
        )
    }
}

impl<M: Model> World<M> {
    pub fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        self.next_id += 1 << 12;
        host.membership = Membership::Expected;
        host.agent.get_or_insert_with(|| {
            let saved = host.disk.record.as_deref();
            let register = Register::open(&host.name, false, saved, self.next_id).unwrap();
            let quorum = register.quorum();
            Agent {
                view: M::view(quorum.clone(), self.now),
                model: M::default(),
                lease: Lease::new(self.now, &quorum),
                progress: register.progress(),
                register,
                quorum,
                observed: self.now,
                echoed: self.now,
                saving: None,
                proposal: None,
                heard: BTreeMap::new(),
                clearances: None,
                stop: None,
            }
        });
    }

    pub(super) fn step(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let Some(mut agent) = host.agent.take_if(|_| !host.is_frozen) else {
            return self.in_flight.retain(|(_, to, _)| *to != at);
        };
        self.vote(at, &mut agent);
        self.receive_statuses(at, &mut agent);
        self.probe_disk(at, &mut agent);
        agent.quorum.is_paused = self.is_paused;
        agent.view.set_quorum(agent.quorum.clone());
        M::inform(self, at, &mut agent);
        agent.settle(self.now);
        M::step(self, at, &mut agent);
        self.place_jobs(at, &mut agent);
        if self.has_stopped(&mut agent) {
            self.hosts[at].membership = Membership::Left;
        } else {
            self.hosts[at].agent = Some(agent);
        }
    }

    /// Delivers most messages, late and out of order, and loses a few.
    fn vote(&mut self, at: usize, agent: &mut Agent<M>) {
        if agent.saving.is_none() {
            let arrives = |(_, to, _): &mut (_, usize, _)| *to == at && self.rng.random_bool(0.9);
            for (from, _, message) in self.in_flight.extract_if(.., arrives) {
                (agent.register).receive(&self.hosts[from].name, message, self.now);
            }
            let others = |wanted| {
                let hosts = self.hosts.iter().filter(|host| index(&host.name) != at);
                let seen = |host: &Host<M>| {
                    let is_stale = self.hosts[at].stale_removals.contains(&index(&host.name));
                    match is_stale {
                        true => Membership::Removed,
                        false => host.membership,
                    }
                };
                let hosts = hosts.filter(|host| seen(host) == wanted);
                hosts.map(|host| host.name.clone()).collect()
            };
            agent.register.set_members(Members {
                expected: others(Membership::Expected),
                removed: others(Membership::Removed),
            });
            agent.register.propose(agent.proposal.clone());
            agent.register.keep_time(self.now);
            let has_reserve = self.harm != Some(Harm::CannotVoteWhenFull);
            let (disk, mut has_saved) = (&mut self.hosts[at].disk, false);
            let outgoing = agent
                .register
                .flush(|state| match disk.is_full && !has_reserve {
                    true => Err(io::ErrorKind::StorageFull.into()),
                    false => {
                        (disk.record, has_saved) = (Some(state.to_vec()), true);
                        Ok(())
                    }
                });
            if !has_saved {
                return self.publish(at, agent, self.now, outgoing);
            }
            agent.saving = Some((self.now, outgoing));
        }
        let disk = &self.hosts[at].disk;
        let is_saved = |(since, _): &mut (Instant, _)| {
            disk.hung_since.is_none() && self.now >= *since + disk.delay
        };
        match agent.saving.take_if(is_saved) {
            Some((since, outgoing)) => self.publish(at, agent, since, outgoing),
            // The queue of a voter that hangs overflows.
            None if disk.hung_since.is_some() => self.in_flight.retain(|(_, to, _)| *to != at),
            None => {}
        }
    }

    fn publish(
        &mut self,
        at: usize,
        agent: &mut Agent<M>,
        began: Instant,
        sent: Vec<(String, Message)>,
    ) {
        (agent.quorum, agent.progress) = (agent.register.quorum(), agent.register.progress());
        agent.observed = agent.register.heard(began).unwrap_or(agent.observed);
        agent.echoed = agent.register.echoed(began).unwrap_or(agent.echoed);
        for (name, message) in sent {
            let to = index(&name);
            if !self.cut.contains(&(at, to)) && self.rng.random_bool(0.99) {
                self.in_flight.push((at, to, message));
            }
        }
    }

    /// A status may be late. It outlives a silent connection for a while, and a closed one not at all.
    fn receive_statuses(&mut self, at: usize, agent: &mut Agent<M>) {
        for from in self.all().filter(|from| *from != at) {
            let name = &self.hosts[from].name;
            let peer = self.hosts[from].agent.as_ref();
            let heard = agent.heard.get(&from);
            let is_silent = heard.is_some_and(|at| self.now >= *at + M::View::SILENCE_MAX);
            let statuses = agent.view.peers_mut();
            if let Some(peer) = peer.filter(|_| self.hears(at, from)) {
                if self.rng.random_bool(0.8) {
                    statuses.insert(name.clone(), peer.view.own_status().clone());
                    agent.heard.insert(from, self.now);
                }
            } else if peer.is_none() && !self.cut.contains(&(from, at)) {
                statuses.remove(name);
                agent.register.disconnect(name);
            } else if is_silent {
                statuses.remove(name);
            }
        }
    }

    fn probe_disk(&self, at: usize, agent: &mut Agent<M>) {
        let host = &self.hosts[at];
        let is_probed = !host.misses_hung_disk && self.harm != Some(Harm::IgnoresHungDisk);
        let since = host.disk.hung_since.filter(|_| is_probed);
        let delay = since.map_or(Duration::ZERO, |since| self.now - since);
        agent.quorum.stall = (delay >= STALL_MIN).then(String::new);
        agent.quorum.may_stall =
            (SLOW_MIN..STALL_MIN).contains(&delay) && self.harm != Some(Harm::IgnoresSlowSync);
    }

    fn place_jobs(&mut self, at: usize, agent: &mut Agent<M>) {
        let (now, quorum, lease) = (self.now, &agent.quorum, &mut agent.lease);
        let age = match self.harm {
            Some(Harm::RenewsFromCachedQuorum) => Duration::ZERO,
            _ => now - agent.observed,
        };
        let is_stopping = agent
            .stop
            .is_some_and(|(stage, _)| stage != Stop::Announcing);
        lease.limit(match self.harm {
            Some(Harm::RenewsFromCachedQuorum | Harm::RenewsWithoutEchoes) => now,
            _ => agent.echoed,
        });
        lease.renew(now, quorum, age);
        if lease.is_held() {
            let host = &mut self.hosts[at];
            let is_ending = is_stopping || !lease.is_valid(now, quorum);
            if !host.runs_jobs(now) || is_ending && self.rng.random_bool(0.1) {
                host.jobs_until = now;
                return lease.release(now);
            }
            return host.jobs_until = lease.renewed() + Lease::DURATION;
        }
        let wanted = lease.wanted(quorum);
        let Some(term) = wanted.filter(|_| now >= lease.idle_until() && !is_stopping) else {
            return agent.clearances = None;
        };
        agent
            .clearances
            .take_if(|(other, _)| !other.same_term(&term));
        let (term, clearances) = agent.clearances.get_or_insert_with(|| {
            let may_run = |other: &usize| self.hosts[*other].membership != Membership::Left;
            let others = self.all().filter(|other| *other != at).filter(may_run);
            (
                term,
                others.map(|other| (other, Clearance::new(now))).collect(),
            )
        });
        clearances.retain(|other, clearance| {
            if clearance.is_needless(&self.hosts[*other].name, quorum) {
                return false;
            }
            let is_delivered =
                self.hosts[*other].is_responsive() && !self.cut.contains(&(at, *other));
            let peer = self.hosts[*other].agent.as_mut().filter(|_| is_delivered);
            let response = peer.map(|peer| {
                (peer.lease).has_stopped(*term, clearance.has_heard(), now, &peer.quorum)
            });
            !clearance.is_granted(response.filter(|_| self.hears(at, *other)), now)
        });
        if clearances.is_empty() && lease.acquire(*term, now, quorum, age) {
            (self.hosts[at].jobs_until, agent.clearances) = (now + Lease::DURATION, None);
        }
    }

    /// Begins a graceful stop.
    pub(super) fn terminate(&mut self, at: usize) {
        let announces = self.harm != Some(Harm::LeavesOneByOne);
        if let Some(agent) = self.hosts[at].agent.as_mut().filter(|it| it.stop.is_none()) {
            agent
                .register
                .set_stopping(announces && agent.quorum.voters.len() > 1);
            agent.stop = Some((Stop::Announcing, self.now));
        }
    }

    fn has_stopped(&mut self, agent: &mut Agent<M>) -> bool {
        let is_needed = agent.election().is_needed();
        let Some((stage, since)) = &mut agent.stop else {
            return false;
        };
        let is_joint = agent.quorum.is_frozen;
        match stage {
            Stop::Announcing if is_joint || self.now >= *since + JOINT_STOP_WINDOW => {
                agent.register.set_stopping(false);
                *stage = Stop::EndingJobs;
            }
            Stop::EndingJobs
                if !agent.lease.is_held() && self.now >= agent.lease.unsure_until() =>
            {
                (*stage, *since) = (Stop::HandingOver, self.now);
            }
            Stop::HandingOver if is_joint || !is_needed => {
                agent.register.leave();
                *stage = Stop::Resigning;
            }
            Stop::Resigning if agent.quorum.has_left() => return true,
            Stop::HandingOver | Stop::Resigning => return self.now >= *since + RESIGN_MAX,
            _ => {}
        }
        false
    }

    /// Stops a node of a healthy cluster, which must not take long.
    pub fn stop(&mut self, at: usize) {
        self.terminate(at);
        if !self.run_until(seconds(9), |world| world.hosts[at].agent.is_none()) {
            self.checker.note(Violation::SlowStop);
        }
    }
}
