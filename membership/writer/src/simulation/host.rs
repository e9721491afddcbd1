//! One node: its disk, its jobs, and an agent that connects the parts as the real one does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use rand::RngExt;

use super::checker::Violation;
use super::store::{End, Running, Store};
use super::{Harm, STEPS_PER_TICK, World, index, seconds};
use crate::disk::STALL_MIN;
use crate::driver::JOINT_STOP_WINDOW;
use crate::record::Group;
use crate::register::SILENCE_MAX;
use crate::*;

/// How long a stopping agent waits for others to take its roles.
const RESIGN_MAX: Duration = Duration::from_secs(10);

pub(super) struct Host {
    pub(super) name: String,
    pub(super) disk: Disk,
    pub(super) store: Store,
    pub(super) agent: Option<Agent>,
    pub(super) membership: Membership,
    pub(super) is_frozen: bool,
    pub(super) is_drained: bool,
    /// The agent is an old release, without the newer fields of reports and `Hello`.
    pub(super) is_old: bool,
    /// When the jobs' processes are killed, unless the agent renews their lease.
    pub(super) jobs_until: Instant,
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) record: Option<Vec<u8>>,
    pub(super) is_full: bool,
    pub(super) delay: Duration,
    /// When the disk stopped completing syncs.
    pub(super) hung_since: Option<Instant>,
}

/// A node's state in gossip.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Membership {
    Expected,
    Left,
    Removed,
}

pub(super) struct Agent {
    pub(super) register: Register,
    /// The state that its voter last published, and its time.
    pub(super) quorum: Quorum,
    pub(super) progress: Option<(Group, u64)>,
    observed: Instant,
    /// When the voter began to wait for a sync, and the messages to send after it.
    pub(super) saving: Option<(Instant, Vec<(String, Message)>)>,
    pub(super) election: Election<End>,
    /// The first version of the record's term that it has seen.
    pub(super) term: Option<Version>,
    /// The last report of each node, and when it arrived.
    pub(super) reports: Reports<End>,
    heard: BTreeMap<usize, Instant>,
    pub(super) store: Running,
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
    pub(super) fn takes_writes(&self) -> bool {
        !self.is_full && self.hung_since.is_none()
    }
}

impl Host {
    pub(super) fn new(at: usize, now: Instant) -> Self {
        Self {
            name: format!("n{at}"),
            disk: Disk::default(),
            store: Store::empty(now),
            agent: None,
            membership: Membership::Expected,
            is_frozen: false,
            is_drained: false,
            is_old: false,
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

    pub(super) fn describe(&self, now: Instant) -> String {
        let flags = [
            (self.is_frozen, " frozen"),
            (self.is_old, " old"),
            (self.is_drained, " drained"),
            (self.disk.is_full, " full"),
            (self.disk.hung_since.is_some(), " hung"),
            (!self.disk.delay.is_zero(), " slow"),
            (self.store.is_down, " down"),
            (!self.store.is_intact, " incomplete"),
            (self.runs_jobs(now), " jobs"),
        ];
        let flags = String::from_iter(flags.iter().filter(|it| it.0).map(|it| it.1));
        let Some(agent) = &self.agent else {
            return format!("{}{flags}: stopped", self.name);
        };
        let name = |node: &Node| format!("{}.{:x}", node.name, node.id);
        let names = |nodes: &BTreeSet<Node>| Vec::from_iter(nodes.iter().map(name)).join(" ");
        let record = agent.quorum.record.as_ref().map(|record| {
            let phase = format!("{:?}", record.phase);
            let (term, writer) = (record.version.term, name(&record.writer));
            format!(
                "term {term} {phase:.4} {writer} [{}]",
                names(&record.standbys)
            )
        });
        format!(
            "{}{flags}: {}, voters [{}], {:?}, waits for {:?}, {:?}",
            name(&agent.quorum.node),
            record.unwrap_or_default(),
            names(&agent.quorum.voters),
            agent.election.goal(),
            agent.election.waiting_for(),
            agent.stop.map(|(stage, _)| stage),
        )
    }
}

impl World {
    pub(super) fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        self.next_id += 1 << 12;
        host.membership = Membership::Expected;
        host.agent.get_or_insert_with(|| {
            let saved = host.disk.record.as_deref();
            let register = Register::open(&host.name, false, saved, self.next_id).unwrap();
            let quorum = register.quorum();
            Agent {
                lease: Lease::new(self.now, &quorum),
                progress: register.progress(),
                register,
                quorum,
                observed: self.now,
                saving: None,
                election: Election::default(),
                term: None,
                reports: Reports::new(),
                heard: BTreeMap::new(),
                store: Running::default(),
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
        self.receive_reports(at, &mut agent);
        self.elect(at, &mut agent);
        self.step_store(at, &mut agent);
        self.place_jobs(at, &mut agent);
        match self.has_stopped(&mut agent) {
            true => self.hosts[at].membership = Membership::Left,
            false => self.hosts[at].agent = Some(agent),
        }
    }

    /// Delivers most messages, late and out of order, and loses a few.
    fn vote(&mut self, at: usize, agent: &mut Agent) {
        if agent.saving.is_none() {
            let arrives = |(_, to, _): &mut (_, usize, _)| *to == at && self.rng.random_bool(0.9);
            for (from, _, message) in self.in_flight.extract_if(.., arrives) {
                (agent.register).receive(&self.hosts[from].name, message, self.now);
            }
            let others = |wanted| {
                let hosts = self.hosts.iter().filter(|host| index(&host.name) != at);
                let hosts = hosts.filter(|host| host.membership == wanted);
                hosts.map(|host| host.name.clone()).collect()
            };
            agent.register.set_members(Members {
                expected: others(Membership::Expected),
                removed: others(Membership::Removed),
            });
            agent.register.propose(agent.election.proposal().cloned());
            if self.steps.is_multiple_of(STEPS_PER_TICK) {
                agent.register.tick(self.now);
            }
            let (disk, mut has_saved) = (&mut self.hosts[at].disk, false);
            let outgoing = agent.register.flush(|state| match disk.is_full {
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
        agent: &mut Agent,
        began: Instant,
        sent: Vec<(String, Message)>,
    ) {
        (agent.quorum, agent.progress) = (agent.register.quorum(), agent.register.progress());
        agent.observed = agent.register.heard(began).unwrap_or(agent.observed);
        for (name, message) in sent {
            let to = index(&name);
            if !self.cut.contains(&(at, to)) && self.rng.random_bool(0.99) {
                self.in_flight.push((at, to, message));
            }
        }
    }

    /// A report may be late. It outlives a silent connection for a while, and a closed one not at all.
    fn receive_reports(&mut self, at: usize, agent: &mut Agent) {
        for from in self.all().filter(|from| *from != at) {
            let (name, peer) = (&self.hosts[from].name, self.hosts[from].agent.as_ref());
            let report = peer.and_then(|peer| peer.reports.get(name));
            let is_silent =
                (agent.heard.get(&from)).is_some_and(|at| self.now >= *at + SILENCE_MAX);
            if let Some(report) = report.filter(|_| self.hears(at, from)) {
                if self.rng.random_bool(0.8) {
                    agent.reports.insert(name.clone(), report.clone());
                    agent.heard.insert(from, self.now);
                }
            } else if peer.is_none() && !self.cut.contains(&(from, at)) {
                agent.reports.remove(name);
                agent.register.disconnect(name);
            } else if is_silent {
                agent.reports.remove(name);
            }
        }
    }

    fn elect(&mut self, at: usize, agent: &mut Agent) {
        let host = &self.hosts[at];
        let is_stalled = (host.disk.hung_since).is_some_and(|since| self.now >= since + STALL_MIN);
        let watches_disk = !host.is_old && self.harm != Some(Harm::IgnoresHungDisk);
        agent.quorum.stall = (is_stalled && watches_disk).then(String::new);
        agent.quorum.is_paused = self.is_paused && !host.is_old;
        let record = agent.quorum.record.as_ref();
        let version = record.map(|record| record.version);
        if !(version.zip(agent.term)).is_some_and(|(version, term)| version.same_term(&term)) {
            agent.term = version;
        }
        let stage = agent.stop.map(|(stage, _)| stage);
        let mut report = Report {
            id: agent.quorum.id(),
            preferred: !host.is_drained && !host.disk.is_full,
            is_full: host.disk.is_full && !host.is_old,
            leaving: matches!(stage, Some(Stop::HandingOver | Stop::Resigning))
                && !agent.quorum.is_frozen,
            sees_writer: record.is_some_and(|record| {
                record.writer.name != host.name && agent.reports.contains_key(&record.writer.name)
            }),
            waiting: !agent.election.waiting_for().is_empty(),
            ..self.observe(at, agent)
        };
        report.has_backlog &= !host.is_old;
        match self.harm {
            Some(Harm::TrustsStaleRecord) => report.is_empty = true,
            Some(Harm::IgnoresFullDisk) => report.is_full = false,
            Some(Harm::WaitsForAbsentRequests) => report.busy = true,
            Some(Harm::AnyNodeVetoesFailover) => {
                let writer = record.map_or(at, |record| index(&record.writer.name));
                report.sees_writer = (self.all()).any(|at| at != writer && self.hears(at, writer));
                report.waiting &= at != writer;
            }
            _ => {}
        }
        agent.reports.insert(host.name.clone(), report);
        agent.election.step(self.now, &agent.quorum, &agent.reports);
    }

    fn place_jobs(&mut self, at: usize, agent: &mut Agent) {
        let (now, quorum, lease) = (self.now, &agent.quorum, &mut agent.lease);
        let age = match self.harm {
            Some(Harm::RenewsFromCachedQuorum) => Duration::ZERO,
            _ => now - agent.observed,
        };
        let is_stopping = agent
            .stop
            .is_some_and(|(stage, _)| stage != Stop::Announcing);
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
        let announces = !self.hosts[at].is_old && self.harm != Some(Harm::LeavesOneByOne);
        if let Some(agent) = self.hosts[at].agent.as_mut().filter(|it| it.stop.is_none()) {
            agent
                .register
                .set_stopping(announces && agent.quorum.voters.len() > 1);
            agent.stop = Some((Stop::Announcing, self.now));
        }
    }

    fn has_stopped(&mut self, agent: &mut Agent) -> bool {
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
            Stop::HandingOver if is_joint || !agent.election.is_needed() => {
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
    pub(super) fn stop(&mut self, at: usize) {
        self.terminate(at);
        if !self.run_until(seconds(9), |world| world.hosts[at].agent.is_none()) {
            self.checker.note(Violation::SlowStop);
        }
    }
}
