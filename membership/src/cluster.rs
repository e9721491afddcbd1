//! The entry point: join, inspect, update and leave a cluster.
//!
//! [`Cluster`] is a cheaply cloneable handle to the gossip thread that [`Cluster::join`] starts.
//! Reads (members, events, diagnostics) never wait for that thread. Dropping the last handle stops
//! the thread without notifying peers, which see a crash. For a graceful shutdown, call
//! [`Cluster::leave`].

use std::fmt;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::thread;

use basic_os::meter;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::config::Config;
use crate::diagnostics::journal::Journal;
use crate::diagnostics::{Diagnostics, IdentityConflict};
use crate::directive::Directives;
use crate::error::{JoinError, LeaveError, MetadataError};
use crate::event::{EVENTS_BUFFERED, Event, EventStream};
use crate::gossip::{Command, Desired, Driver, DriverChannels, Shared};
use crate::heartbeat::HeartbeatTable;
use crate::identity::Identity;
use crate::leave::LeaveReport;
use crate::member::Members;
use crate::metadata::Metadata;
use crate::roster::RosterEntry;
use crate::seeds::Seeds;
use crate::transport::datagrams::{Datagrams, canonical};
use crate::transport::endpoint::{Endpoint, EndpointConfig};
use crate::transport::keyring::Keyring;
use crate::transport::large_frames::LargeFrameLink;

/// A handle to this node's membership in its cluster.
#[derive(Clone)]
pub struct Cluster {
    identity: Identity,
    keyring: Keyring,
    shared: Arc<Shared>,
    events: broadcast::WeakSender<Event>,
    desired: watch::Sender<Desired>,
    applied: watch::Receiver<u64>,
    commands: mpsc::Sender<Command>,
    ended: watch::Receiver<()>,
}

impl Cluster {
    /// Starts gossip on the already bound `socket` and announces `metadata`. Returns once this node
    /// is in its own member list; other nodes appear as they are discovered.
    ///
    /// `link` carries frames that are too large for a datagram. Without it, they are sent as
    /// datagrams that the network may fragment.
    ///
    /// # Errors
    /// [`JoinError`]. Nothing is left running.
    pub async fn join(
        config: Config,
        keyring: Keyring,
        socket: UdpSocket,
        metadata: Metadata,
        link: Option<LargeFrameLink>,
    ) -> Result<Cluster, JoinError> {
        let failed = |what| move |source| JoinError::Start { what, source };
        let (cluster, start, running) = Cluster::prepare(config, keyring, metadata, link)?;
        socket
            .set_nonblocking(true)
            .map_err(failed("making the socket non-blocking"))?;
        let gossip = GossipThread { start, socket };
        let (ready, started) = oneshot::channel();
        thread::Builder::new()
            .name("basic-gossip".to_owned())
            .spawn(move || {
                gossip.run(ready);
                // Dropped last: by then the socket is closed.
                drop(running);
            })
            .map_err(failed("starting the gossip thread"))?;
        match started.await {
            Ok(Ok(())) => Ok(cluster),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(JoinError::Protocol {
                reason: "the gossip thread ended".to_owned(),
            }),
        }
    }

    /// Joins on the test's runtime and clock instead of on a dedicated thread.
    #[cfg(test)]
    pub(crate) async fn join_here(
        config: Config,
        keyring: Keyring,
        datagrams: impl Datagrams,
        metadata: Metadata,
        link: Option<LargeFrameLink>,
    ) -> Result<Cluster, JoinError> {
        let (cluster, start, running) = Cluster::prepare(config, keyring, metadata, link)?;
        let driver = start.driver(datagrams).await?;
        tokio::spawn(async move {
            driver.run().await;
            drop(running);
        });
        Ok(cluster)
    }

    /// Validates the input and creates the handle and the gossip thread's state. Dropping the
    /// returned sender signals that gossip has stopped.
    fn prepare(
        config: Config,
        keyring: Keyring,
        metadata: Metadata,
        link: Option<LargeFrameLink>,
    ) -> Result<(Cluster, Start, watch::Sender<()>), JoinError> {
        let config = Config {
            advertise: canonical(config.advertise),
            ..config
        };
        config.check()?;
        metadata.check().map_err(JoinError::Metadata)?;
        let seeds = Seeds::parse(&config.seeds)?;
        let journal = Arc::new(Journal::default());
        let shared = Arc::new(Shared::new(Arc::clone(&journal)));
        let (events, _) = broadcast::channel(EVENTS_BUFFERED);
        let (desired, _) = watch::channel(Desired {
            metadata: Metadata {
                joined: config.identity.joined,
                keys: keyring.installed(),
                ..metadata
            },
            revision: 0,
            leaving: false,
        });
        let (applied, applied_changes) = watch::channel(0);
        let (commands, command_queue) = mpsc::channel(COMMANDS_BUFFERED);
        let (running, ended) = watch::channel(());

        let cluster = Cluster {
            identity: config.identity.clone(),
            keyring: keyring.clone(),
            shared: Arc::clone(&shared),
            events: events.downgrade(),
            desired: desired.clone(),
            applied: applied_changes,
            commands,
            ended,
        };
        let channels = DriverChannels {
            shared,
            events,
            desired,
            applied,
            commands: command_queue,
        };
        let endpoint = EndpointConfig {
            cluster: config.cluster.clone(),
            keyring,
            identity: config.identity.clone(),
            advertise: config.advertise,
            heartbeats: HeartbeatTable::new(config.initial_interval, config.max_interval),
            link,
            journal,
        };
        let start = Start {
            config,
            seeds,
            endpoint,
            channels,
        };
        Ok((cluster, start, running))
    }

    /// This node's identity, with the incarnation it joined with. Restarting the gossip protocol
    /// raises the incarnation; [`Cluster::members`] shows the current one.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The gossip keyring, for key rotation.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// The members as of the last tick, with current ages and phi values.
    pub fn members(&self) -> Arc<Members> {
        self.shared.members.load_full()
    }

    /// Watches the latest members. Changes to heartbeat ages and phi values alone do not notify.
    /// A change to the [roster](Self::roster) does.
    pub fn watch(&self) -> watch::Receiver<Arc<Members>> {
        self.shared.changes.subscribe()
    }

    /// Subscribes to future events.
    pub fn events(&self) -> EventStream {
        match self.events.upgrade() {
            Some(sender) => EventStream::new(sender.subscribe()),
            // Gossip has stopped, so return a closed stream.
            None => EventStream::new(broadcast::channel(1).1),
        }
    }

    /// Updates this node's metadata. Returns once the change is visible in the local
    /// [`Cluster::members`] and is being sent to peers. Only changed keys are gossiped.
    ///
    /// # Errors
    /// [`MetadataError`]. The announced metadata is unchanged.
    pub async fn set_metadata(
        &self,
        change: impl FnOnce(&mut Metadata),
    ) -> Result<(), MetadataError> {
        let mut outcome = Err(MetadataError::Stopped);
        self.desired.send_if_modified(|desired| {
            if desired.leaving {
                return false;
            }
            let mut next = desired.metadata.clone();
            change(&mut next);
            // The caller cannot override these two fields.
            next.joined = desired.metadata.joined;
            next.keys.clone_from(&desired.metadata.keys);
            let changed = next != desired.metadata;
            outcome = next.check().map(|()| desired.revision + u64::from(changed));
            if outcome.is_ok() && changed {
                desired.metadata = next;
                desired.revision += 1;
            }
            outcome.is_ok() && changed
        });
        let revision = outcome?;
        let mut applied = self.applied.clone();
        match applied.wait_for(|applied| *applied >= revision).await {
            Ok(_) => Ok(()),
            Err(_) => Err(MetadataError::Stopped),
        }
    }

    /// The metadata that this node announces.
    pub fn metadata(&self) -> Metadata {
        self.desired.borrow().metadata.clone()
    }

    /// A snapshot of the counters, rejections and detected problems.
    pub fn diagnostics(&self) -> Diagnostics {
        self.shared.journal.snapshot()
    }

    /// Completes when the probe with this number arrives at the gossip port.
    pub fn expect_probe(&self, number: u64) -> tokio::sync::oneshot::Receiver<()> {
        self.shared.journal.probes.expect(number)
    }

    /// Replaces the complete set of operator directives. Returns immediately; the members are
    /// updated within the same gossip round. An unchanged set has no effect. May be called at any
    /// time: a directive for an unknown node applies once that node appears.
    ///
    /// If a directive removes this node, [`Cluster::members`] shows it as
    /// [`MemberState::Removed`](crate::MemberState::Removed). The caller is responsible for leaving
    /// and stopping.
    pub fn set_directives(&self, directives: Directives) {
        self.shared.directives.send_if_modified(|before| {
            let changed = **before != directives;
            if changed {
                *before = Arc::new(directives);
            }
            changed
        });
    }

    /// The current operator directives.
    pub fn directives(&self) -> Arc<Directives> {
        Arc::clone(&self.shared.directives.borrow())
    }

    /// Waits until the directives include the removal of a node.
    pub async fn until_any_removed(&self) {
        let mut directives = self.shared.directives.subscribe();
        let _ = directives
            .wait_for(|all| all.iter().any(|(_, it)| it.removed.is_some()))
            .await;
    }

    /// Every member ever seen and not removed, ordered by id. Includes this node and members that
    /// gossip has forgotten.
    pub fn roster(&self) -> Vec<RosterEntry> {
        self.shared.roster().iter().cloned().collect()
    }

    /// Watches for another live process that uses this node's id. The value returns to `None` once
    /// that process has been silent for a while. Notifies when the conflicting process changes or
    /// disappears.
    pub fn identity_conflict(&self) -> watch::Receiver<Option<IdentityConflict>> {
        self.shared.conflict.subscribe()
    }

    /// Leaves the cluster gracefully and stops. Announces `leaving` and then `left` to all live
    /// peers. After each announcement, waits up to
    /// [`Config::leave_timeout`](crate::Config::leave_timeout) for all of them to confirm.
    ///
    /// # Errors
    /// [`LeaveError::Stopped`].
    pub async fn leave(&self) -> Result<LeaveReport, LeaveError> {
        let (reply, report) = oneshot::channel();
        let sent = self.commands.send(Command::Leave(reply)).await;
        sent.map_err(|_| LeaveError::Stopped)?;
        let report = report.await.map_err(|_| LeaveError::Stopped);
        self.stopped().await;
        report
    }

    /// Stops without notifying peers, which see a crash.
    pub async fn stop(&self) {
        // A closed queue means that it is stopping or has stopped.
        let _ = self.commands.send(Command::Stop).await;
        self.stopped().await;
    }

    /// Waits until gossip has stopped, for whatever reason, and its socket is
    /// closed.
    pub async fn stopped(&self) {
        let mut ended = self.ended.clone();
        while ended.changed().await.is_ok() {}
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("id", &self.identity.id)
            .field("members", &self.members().len())
            .finish_non_exhaustive()
    }
}

/// Capacity of the command queue. There are at most three callers.
const COMMANDS_BUFFERED: usize = 8;

/// Everything needed to start gossip, except the socket.
struct Start {
    config: Config,
    seeds: Seeds,
    endpoint: EndpointConfig,
    channels: DriverChannels,
}

impl Start {
    async fn driver(self, datagrams: impl Datagrams) -> Result<Driver, JoinError> {
        let keyring = self.endpoint.keyring.clone();
        let endpoint = Arc::new(Endpoint::new(datagrams, self.endpoint));
        Driver::start(self.config, self.seeds, endpoint, &keyring, self.channels)
            .await
            .map_err(|error| JoinError::Protocol {
                reason: format!("{error:#}"),
            })
    }
}

/// Everything that moves to the gossip thread.
struct GossipThread {
    start: Start,
    socket: UdpSocket,
}

impl GossipThread {
    fn run(self, ready: oneshot::Sender<Result<(), JoinError>>) {
        let failed = |what| move |source: io::Error| JoinError::Start { what, source };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed("starting the gossip runtime"));
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return drop(ready.send(Err(error))),
        };
        runtime.block_on(meter::named("gossip", async {
            match self.start().await {
                Ok(driver) => {
                    if ready.send(Ok(())).is_ok() {
                        driver.run().await;
                    }
                }
                Err(error) => drop(ready.send(Err(error))),
            }
        }));
        // A pending DNS lookup must not delay shutdown.
        runtime.shutdown_background();
    }

    async fn start(self) -> Result<Driver, JoinError> {
        let udp =
            tokio::net::UdpSocket::from_std(self.socket).map_err(|source| JoinError::Start {
                what: "handing the socket to the runtime",
                source,
            })?;
        self.start.driver(udp).await
    }
}

#[cfg(test)]
mod tests;
