//! The gossip thread: one task owns the state of membership.
//!
//! [`Driver`] runs on a dedicated thread and runtime, alongside chitchat's task, so the agent
//! cannot delay a heartbeat. One `select!` handles all its inputs: ticks, chitchat updates, failure
//! deadlines, local metadata changes, operator directives, key changes, resolved seeds, commands
//! and chitchat's exit. The driver reads chitchat's state, passes it to [`View`] and publishes the
//! result. If chitchat panics, which no message should cause, the driver logs it and restarts
//! chitchat under a new incarnation. Members keep their state until they are heard from again or
//! time out.

use std::collections::HashSet;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use basic_os::meter;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};
use tracing::{debug, info, warn};

use crate::config::Config;
use crate::diagnostics::IdentityConflict;
use crate::diagnostics::journal::{Journal, Observed};
use crate::directive::Directives;
use crate::event::{Event, EventKind};
use crate::heartbeat::Moment;
use crate::leave::{Confirmations, LeaveReport};
use crate::member::Members;
use crate::metadata::{AnnouncedState, Metadata};
use crate::name::NodeId;
use crate::roster::Roster;
use crate::seeds::{self, Seeds};
use crate::stall::StallGuard;
use crate::transport::endpoint::Endpoint;
use crate::transport::keyring::{KeyId, Keyring};
use crate::view::{FailureThresholds, Observation, Settings, View};

mod connectivity;
mod memory;
mod protocol;
mod restart;

use connectivity::Connectivity;
use memory::Memory;
use protocol::Protocol;

/// What this node wants to announce. Each change raises the revision.
#[derive(Debug, Clone)]
pub(crate) struct Desired {
    pub(crate) metadata: Metadata,
    pub(crate) revision: u64,
    /// Set once, when a leave starts. From then on, the driver controls the announced state.
    pub(crate) leaving: bool,
}

/// A command from a handle to the driver.
#[derive(Debug)]
pub(crate) enum Command {
    /// Leave gracefully, then stop.
    Leave(oneshot::Sender<LeaveReport>),
    /// Stop without notifying peers.
    Stop,
}

/// State shared with the handles: the driver's published results and the handles' directives.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) members: ArcSwap<Members>,
    pub(crate) changes: watch::Sender<Arc<Members>>,
    pub(crate) conflict: watch::Sender<Option<IdentityConflict>>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) directives: watch::Sender<Arc<Directives>>,
    roster: Mutex<Roster>,
}

impl Shared {
    pub(crate) fn new(journal: Arc<Journal>) -> Shared {
        Shared {
            members: ArcSwap::default(),
            changes: watch::channel(Arc::default()).0,
            conflict: watch::channel(None).0,
            journal,
            directives: watch::channel(Arc::default()).0,
            roster: Mutex::default(),
        }
    }

    /// The lock is held briefly and never across an await.
    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.lock()
    }
}

/// The driver's ends of the channels.
pub(crate) struct DriverChannels {
    pub(crate) shared: Arc<Shared>,
    pub(crate) events: broadcast::Sender<Event>,
    pub(crate) desired: watch::Sender<Desired>,
    pub(crate) applied: watch::Sender<u64>,
    pub(crate) commands: mpsc::Receiver<Command>,
}

/// The task that owns the membership state.
pub(crate) struct Driver {
    config: Config,
    seeds: Seeds,
    endpoint: Arc<Endpoint>,
    protocol: Protocol,
    view: View,
    stall: StallGuard,
    relearn_until: Instant,
    connectivity: Connectivity,
    memory: Memory,
    abandoned_at: Option<Instant>,
    /// The next failure deadline, at which silent members are re-evaluated unless a tick comes first.
    next_deadline: Option<Instant>,

    shared: Arc<Shared>,
    events: broadcast::Sender<Event>,
    desired: watch::Sender<Desired>,
    desired_changes: watch::Receiver<Desired>,
    applied: watch::Sender<u64>,
    commands: mpsc::Receiver<Command>,
    directives: watch::Receiver<Arc<Directives>>,
    keys: watch::Receiver<Vec<KeyId>>,
    resolved: mpsc::Receiver<Vec<SocketAddr>>,
}

/// Why the driver's loop ended.
enum End {
    Leave(oneshot::Sender<LeaveReport>),
    Stop,
}

impl Driver {
    /// Starts chitchat and seed resolution, and loads the roster.
    pub(crate) async fn start(
        config: Config,
        seeds: Seeds,
        endpoint: Arc<Endpoint>,
        keyring: &Keyring,
        channels: DriverChannels,
    ) -> anyhow::Result<Driver> {
        let now = Instant::now();
        let desired_changes = channels.desired.subscribe();
        let metadata = desired_changes.borrow().metadata.clone();
        let protocol = Protocol::start(
            &config,
            seeds.addresses.clone(),
            &metadata,
            Arc::clone(&endpoint),
            Arc::clone(&channels.shared.journal),
        );
        let protocol = protocol.await?;
        let connectivity = Connectivity::new(now);
        let (found, resolved) = mpsc::channel(4);
        for name in &seeds.names {
            tokio::spawn(meter::named(
                "seed lookups",
                seeds::resolve(
                    name.clone(),
                    Arc::clone(&channels.shared.journal),
                    connectivity.alone(),
                    found.clone(),
                ),
            ));
        }
        let memory = Memory::open(
            config.roster.clone(),
            config.cluster.clone(),
            Arc::clone(&channels.shared),
        );
        let mut keys = keyring.watch();
        // Also announce keys that were installed after the metadata was created.
        keys.mark_changed();
        let thresholds = FailureThresholds {
            phi_threshold: config.phi_threshold,
            silence_min: config.gossip_interval * SILENT_ROUNDS_MIN,
        };
        let mut driver = Driver {
            view: View::new(Settings {
                thresholds,
                introduce_after: config.max_interval,
                forget_after: config.dead_node_grace,
            }),
            stall: StallGuard::new(
                config.gossip_interval,
                config.stall_threshold.min(thresholds.silence_min / 2),
                config.stall_hold,
                Instant::now(),
            ),
            config,
            seeds,
            endpoint,
            protocol,
            relearn_until: now,
            connectivity,
            memory,
            abandoned_at: None,
            next_deadline: None,
            directives: channels.shared.directives.subscribe(),
            keys,
            shared: channels.shared,
            events: channels.events,
            desired: channels.desired,
            desired_changes,
            applied: channels.applied,
            commands: channels.commands,
            resolved,
        };
        driver.observe().await;
        Ok(driver)
    }

    /// Runs until a leave or stop command arrives, or all handles are dropped.
    pub(crate) async fn run(mut self) {
        let end = self.serve().await;
        let report = match &end {
            End::Leave(_) => Some(self.leave().await),
            End::Stop => None,
        };
        if let Err(error) = self.protocol.shut_down().await {
            debug!(
                error = format!("{error:#}"),
                "gossip had failed before it was stopped"
            );
        }
        self.memory.finish(Instant::now()).await;
        if let (End::Leave(reply), Some(report)) = (end, report) {
            // The caller may have stopped waiting; the leave is complete regardless.
            let _ = reply.send(report);
        }
    }

    async fn serve(&mut self) -> End {
        // A changed key and a silent node do not wait for a tick: one is an event, and the other has a deadline.
        let mut tick = interval(self.config.gossip_interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let key_changes = self.protocol.key_changes();
            tokio::select! {
                due = tick.tick() => {
                    read_first(due).await;
                    self.record_tick();
                    self.observe().await;
                    self.remember().await;
                    if let Some(reason) = self.reason_to_abandon().await
                        && self.abandon_incarnation(reason).await.is_none()
                    {
                        return End::Stop;
                    }
                }
                () = key_changes.notified() => self.observe().await,
                due = at(self.next_deadline) => {
                    read_first(due).await;
                    self.observe().await;
                }
                Ok(()) = self.desired_changes.changed() => {
                    self.announce().await;
                }
                Ok(()) = self.directives.changed() => self.observe().await,
                Ok(()) = self.keys.changed() => self.announce_keys(),
                Some(addresses) = self.resolved.recv() => self.greet(&addresses),
                command = self.commands.recv() => match command {
                    Some(Command::Leave(reply)) => return End::Leave(reply),
                    Some(Command::Stop) | None => return End::Stop,
                },
                () = self.protocol.ended() => {
                    if self.restart(None).await.is_none() {
                        return End::Stop;
                    }
                }
            }
        }
    }

    fn record_tick(&mut self) {
        if let Some(delay) = self.stall.tick(Instant::now()) {
            let hold = self.config.stall_hold;
            warn!(
                ?delay,
                ?hold,
                "this process stalled; failure detection is deferred"
            );
        }
    }

    /// Reads chitchat's state, updates the view and publishes the result.
    async fn observe(&mut self) {
        let now = Moment::now();
        let mut observations = self.protocol.observe(now.instant).await;
        self.next_deadline = self.view.detect_failures(&mut observations, now.instant);
        self.record_connectivity(&observations, now);
        let held = self.stall.holds(now.instant) || now.instant < self.relearn_until;
        let directives = Arc::clone(&self.directives.borrow_and_update());
        let outcome = self.view.observe(observations, &directives, held, now);
        let members = Arc::new(self.view.members());
        let has_new_roster = self.memory.record(&members, &directives, now);
        self.shared.members.store(Arc::clone(&members));
        if outcome.changed || has_new_roster {
            self.shared.changes.send_replace(members);
        }
        for event in outcome.events {
            self.publish(event);
        }
    }

    /// Updates the diagnostics that do not affect any member's state.
    fn record_connectivity(&mut self, observations: &[Observation], now: Moment) {
        let seeds = &self.seeds.addresses;
        let observed = self
            .connectivity
            .observe(observations, seeds, &self.endpoint, now);
        if let Some(conflict) = self.connectivity.new_conflict(&observed) {
            self.publish(self.own_event(EventKind::IdentityConflict {
                other: conflict.incarnation,
                address: conflict.address,
            }));
        }
        let duplicate = |conflict: &Option<IdentityConflict>| {
            conflict
                .as_ref()
                .map(|duplicate| (duplicate.incarnation, duplicate.address))
        };
        self.shared.conflict.send_if_modified(|before| {
            let changed = duplicate(before) != duplicate(&observed.identity_conflict);
            before.clone_from(&observed.identity_conflict);
            changed
        });
        let (tick_delay, tick_delay_max) = self.stall.delays();
        self.shared.journal.set_observed(Observed {
            tick_delay,
            tick_delay_max,
            removals_held: self.stall.holds(now.instant),
            roster_problem: self.memory.problem(),
            ..observed
        });
    }

    /// Contacts missing roster nodes and persists the roster.
    async fn remember(&mut self) {
        let now = Instant::now();
        let members = self.shared.members.load_full();
        if let Some(address) = self.memory.call(&members, now) {
            self.protocol.greet(address);
        }
        self.memory.keep(now).await;
    }

    /// Announces which keys are installed here.
    fn announce_keys(&mut self) {
        let keys = self.keys.borrow_and_update().clone();
        self.desired.send_if_modified(|desired| {
            let changed = !desired.leaving && desired.metadata.keys != keys;
            if changed {
                desired.metadata.keys = keys;
                desired.revision += 1;
            }
            changed
        });
    }

    /// Writes the desired metadata, pushes it to live peers and publishes it locally. Returns the
    /// version that a peer must hold to have the update.
    async fn announce(&mut self) -> u64 {
        let Desired {
            metadata, revision, ..
        } = self.desired_changes.borrow_and_update().clone();
        let version = match self.protocol.announce(&metadata).await {
            Ok(version) => version,
            Err(error) => unreachable!("checked before it became the desired state: {error}"),
        };
        for (_, peer) in self.live_peers() {
            self.protocol.greet(peer);
        }
        self.observe().await;
        self.applied.send_replace(revision);
        version
    }

    /// Contacts those addresses of a seed that are not live members yet.
    fn greet(&self, addresses: &[SocketAddr]) {
        let known: HashSet<SocketAddr> = self.live_peers().map(|(_, peer)| peer).collect();
        for address in addresses {
            if *address != self.config.advertise && !known.contains(address) {
                self.protocol.greet(*address);
            }
        }
    }

    fn live_peers(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> + use<> {
        let members = self.shared.members.load_full();
        let peers: Vec<_> = members
            .iter()
            .filter(|member| !member.is_self && member.is_present())
            .map(|member| (member.id.clone(), member.peer))
            .collect();
        peers.into_iter()
    }

    /// Announces `leaving` and then `left`, each until all live peers confirm or the timeout expires.
    async fn leave(&mut self) -> LeaveReport {
        let started = Instant::now();
        self.spread(AnnouncedState::Leaving).await;
        let report = self
            .spread(AnnouncedState::Left)
            .await
            .report(started.elapsed());
        info!(
            informed = report.informed.len(),
            unconfirmed = ?report.unconfirmed,
            took = ?report.took,
            "left the cluster"
        );
        report
    }

    async fn spread(&mut self, announced: AnnouncedState) -> Confirmations {
        let deadline = Instant::now() + self.config.leave_timeout;
        let mut confirmations = Confirmations::new(self.live_peers());
        self.desired.send_modify(|desired| {
            desired.metadata.announced = announced;
            desired.revision += 1;
            desired.leaving = true;
        });
        let version = self.announce().await;
        loop {
            {
                let validator = self.endpoint.validator();
                confirmations.confirm(|peer| validator.confirmed(peer) >= version);
            }
            if confirmations.is_complete() || Instant::now() >= deadline {
                return confirmations;
            }
            sleep(confirmations.backoff()).await;
            for peer in confirmations.waiting() {
                self.protocol.greet(peer);
            }
            self.record_tick();
            self.observe().await;
        }
    }

    fn own_event(&self, kind: EventKind) -> Event {
        Event {
            at: SystemTime::now(),
            id: self.config.identity.id.clone(),
            incarnation: self.config.identity.incarnation,
            kind,
        }
    }

    fn publish(&self, event: Event) {
        // The agent logs the events that it reads from the stream.
        debug!(?event, "membership changed");
        // Fails only if there are no subscribers.
        let _ = self.events.send(event);
    }
}

/// Gossip rounds of silence before a node can be marked failed. At the default interval this is 1.2
/// s, which exceeds a 0.7 s stall plus one round before and after it.
const SILENT_ROUNDS_MIN: u32 = 6;

/// Sleeps until `moment` and returns it. Never completes for `None`.
async fn at(moment: Option<Instant>) -> Instant {
    match moment {
        Some(moment) => {
            sleep_until(moment).await;
            moment
        }
        None => pending().await,
    }
}

/// After a stall too short to trigger a hold, lets chitchat read the queued datagrams before
/// failure detection runs.
async fn read_first(due: Instant) {
    if due.elapsed() >= LATE_MIN {
        sleep(READING_TIME).await;
    }
}

const LATE_MIN: Duration = Duration::from_millis(20);
/// Long enough to drain a full socket buffer.
const READING_TIME: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests;
