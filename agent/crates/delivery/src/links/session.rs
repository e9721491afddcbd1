//! One connection of a link: heartbeats, roles and holds, and the tasks that move data.
//!
//! The reading task never writes, so two clusters with full buffers cannot block each other.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basic_agent_cluster::operations::Actor;
use basic_agent_types::duration_ms;
use basic_agent_types::links::LinkHealth;
use basic_membership::MemberState;
use basic_peer::PeerStream;
use basic_sync::model::{Collection, VersionVector};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::documents::Arrival;
use super::record::{Role, Stream};
use super::registry::{Carrier, Question};
use super::wire::{Frame, HEARTBEAT, Hello, Message, Reader, Status, Writer, malformed, printable};
use super::{LinkError, Links, Result, Session, now, unavailable};

/// How often the state is stored for the other nodes.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// With a greater offset, one cluster's writes would override the other's later ones.
const CLOCK_OFFSET_MAX_MS: u64 = 60_000;
pub(super) const ADDRESSES_MAX: usize = 16;
/// Batches that wait for the disk.
const BATCHES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Local {
    /// The last mark of each stream.
    pub(super) marks: [Option<u64>; 2],
    /// Why no data may flow.
    fault: Option<String>,
    /// Why rows or a switchover make no progress.
    pub(super) stalled: Option<String>,
    /// The other cluster has sent a heartbeat since the handshake, so it has checked this one.
    checked: bool,
    errors: usize,
}

impl Links {
    /// The part of the heartbeat that needs no session.
    pub(super) fn heartbeat(&self, carrier: &Carrier) -> Status {
        let (link, control) = (&carrier.opened().link, carrier.control());
        let members = self.parts.cluster.members();
        let nodes = members
            .iter()
            .filter(|member| !matches!(member.state, MemberState::Left | MemberState::Removed));
        let serving = nodes
            .clone()
            .filter(|member| member.state == MemberState::Active && member.metadata.app.healthy);
        let policies = self.parts.replica.policies();
        // A wildcard stands for the tenant.
        let names = policies.named.keys().flat_map(|name| {
            let expanded = link
                .grant
                .tenants
                .iter()
                .map(|tenant| name.replace('*', tenant));
            expanded.chain([name.clone()])
        });
        let rules = names
            .filter(|name| carrier.filter.includes(name))
            .filter_map(|name| {
                let merge = policies.of(&Collection::new(&name).ok()?).merge;
                Some((name, merge.to_string()))
            });
        let database = self.parts.database.as_ref().filter(|_| link.grant.database);
        Status {
            time: now(),
            role: control.role,
            paused: control
                .paused
                .1
                .then(|| format!("an operator of {} paused it", self.cluster())),
            health: LinkHealth {
                nodes: nodes.count(),
                serving: serving.count(),
                errors: 0,
            },
            addresses: self.addresses(&link.own_addresses),
            rules: rules.collect(),
            position: database.and_then(basic_rows::Database::position),
            received_until: None,
            spread_until: carrier.holding.lock().spread_until,
        }
    }

    /// Where this cluster is reached.
    pub(super) fn addresses(&self, configured: &[String]) -> Vec<String> {
        if !configured.is_empty() {
            return configured.to_vec();
        }
        let members = self.parts.cluster.members();
        let present = members.iter().filter(|member| member.is_present());
        present
            .map(|member| member.peer.to_string())
            .take(ADDRESSES_MAX)
            .collect()
    }
}

impl<'a> Session<'a> {
    pub(super) fn new(
        links: &'a Links,
        carrier: &'a Carrier,
        id: u64,
        writer: Writer<WriteHalf<PeerStream>>,
        hello: Hello,
    ) -> Self {
        Self {
            links,
            carrier,
            link: carrier.opened().link.clone(),
            id,
            writer: writer.into(),
            remote: watch::Sender::new(hello.status),
            learned: hello.vector.into(),
            importing: AtomicBool::new(false),
            local: Mutex::default(),
        }
    }

    /// Runs until the connection fails or is no longer needed. `announced` is the vector of this node's greeting.
    pub(super) async fn run(
        &self,
        mut reader: Reader<ReadHalf<PeerStream>>,
        announced: VersionVector,
        questions: &mut mpsc::Receiver<Question>,
    ) -> Result<()> {
        let first_status = self.remote.borrow().clone();
        self.receive_status(first_status).await?;
        let (arrived, arrivals) = mpsc::channel(BATCHES_MAX);
        // Each of these has one request in flight.
        let (delta, deltas) = mpsc::channel(1);
        let (applied, outcomes) = mpsc::channel(1);
        let (query, queries) = mpsc::channel(1);
        let (survey, surveys) = mpsc::channel(1);
        let reading = async {
            let (mut rows, unexpected) = (None, || malformed("it was not expected"));
            loop {
                let (frame, bytes) = reader.receive().await?;
                self.carrier.state.lock().received.0 += bytes;
                let arrival = match frame {
                    Frame::Documents(batch) => Arrival::Batch(batch),
                    Frame::Rows(bytes) => {
                        self.admit(Stream::Rows)?;
                        let database = self.database()?;
                        let rows = rows.get_or_insert_with(|| database.transfer());
                        rows.write(&bytes).map_err(unavailable)?;
                        continue;
                    }
                    Frame::Message(message) => match *message {
                        Message::Keys(keys) => Arrival::Keys(keys),
                        Message::Mark(stream, time) => Arrival::Mark(stream, time),
                        other => {
                            match other {
                                Message::Status(status) => {
                                    self.receive_status(status).await?;
                                    self.local.lock().checked = true;
                                }
                                Message::Have(vector) => drop(self.learned.lock().merge(&vector)),
                                Message::Delta(base) => {
                                    let rows = rows.take().ok_or_else(unexpected)?;
                                    delta.try_send((rows, base)).map_err(|_| unexpected())?;
                                }
                                Message::Applied(outcome) => {
                                    applied.try_send(outcome).map_err(|_| unexpected())?;
                                }
                                Message::Query(buckets) => {
                                    query.try_send(buckets).map_err(|_| unexpected())?;
                                }
                                Message::Survey(found) => {
                                    survey.try_send(found).map_err(|_| unexpected())?;
                                }
                                Message::Refused(cause) => {
                                    return Err(LinkError::Refused(printable(&cause)));
                                }
                                _ => return Err(unexpected()),
                            }
                            continue;
                        }
                    },
                };
                arrived.send(arrival).await.map_err(unavailable)?;
            }
        };
        tokio::select! {
            ended = reading => ended,
            ended = self.send_heartbeats(announced) => ended,
            ended = self.keep_state() => ended,
            ended = self.send_documents() => ended,
            ended = self.receive_documents(arrivals) => ended,
            ended = self.send_rows(outcomes), if self.link.grant.database => ended,
            ended = self.receive_rows(deltas) => ended,
            ended = self.hand_over() => ended,
            ended = self.ask(questions, surveys) => ended,
            ended = self.respond(queries) => ended,
        }
    }

    pub(super) async fn send(&self, frame: impl Into<Frame>) -> Result<()> {
        let bytes = self.writer.lock().await.send(frame).await?;
        self.carrier.state.lock().sent.0 += bytes;
        Ok(())
    }

    pub(super) fn role(&self) -> Role {
        self.carrier.control().role
    }

    pub(super) fn may_send(&self, stream: Stream) -> bool {
        let (control, remote, local) = (
            self.carrier.control(),
            self.remote.borrow(),
            self.local.lock(),
        );
        let is_paused = control.paused.1 || remote.paused.is_some() || local.fault.is_some();
        local.checked
            && !is_paused
            && remote.role.term == control.role.term
            && self.link.sends(stream, control.role)
    }

    /// Enforces the direction. Data that was in flight when an operator paused is accepted.
    pub(super) fn admit(&self, stream: Stream) -> Result<()> {
        if !self.link.receives(stream, self.role()) {
            return Err(unavailable(
                "the other cluster sent data against the link's direction",
            ));
        }
        self.local
            .lock()
            .fault
            .clone()
            .map_or(Ok(()), |fault| Err(unavailable(fault)))
    }

    async fn receive_status(&self, mut status: Status) -> Result<()> {
        if status.role > self.role() {
            if self.link.grant.no_promote {
                return Err(unavailable(
                    "the other cluster claims a role that the link does not grant",
                ));
            }
            self.adopt(status.role).await?;
        }
        self.local.lock().fault = self.fault(&status);
        status.addresses.truncate(ADDRESSES_MAX);
        status.addresses.retain(|address| address.len() < 300);
        status.paused = status.paused.as_deref().map(printable);
        let mut state = self.carrier.state.lock();
        (state.session, state.connected_at) = (Some(self.id), now());
        state.delivered_until = state
            .delivered_until
            .max(status.received_until.min(Some(now())));
        state.remote = Some(status.health);
        state.remote_addresses.clone_from(&status.addresses);
        drop(state);
        self.remote.send_replace(status);
        Ok(())
    }

    pub(super) async fn adopt(&self, role: Role) -> Result<()> {
        let links = self.links;
        links
            .decide(self.carrier, |control| {
                control.role = control.role.max(role);
            })
            .await?;
        let actor = Actor::new(self.link.remote.as_deref(), None, None).map_err(unavailable)?;
        let after = json!({"link": self.link.name, "primary": self.link.is_primary(role), "settled": role.settled});
        Ok(links.parts.audit.note("link-role", &actor, after).await?)
    }

    /// A delayed heartbeat only looks older, so each cluster checks whether the other's clock is ahead.
    fn fault(&self, status: &Status) -> Option<String> {
        let (own, other) = (
            self.links.cluster(),
            self.link.remote.as_deref().unwrap_or_default(),
        );
        let ahead = status.time.saturating_sub(now());
        if ahead > CLOCK_OFFSET_MAX_MS {
            let minutes = (ahead + 30_000) / 60_000;
            return Some(format!(
                "the clock of {other} is {minutes} min ahead of the clock of {own}"
            ));
        }
        let policies = self.links.parts.replica.policies();
        status.rules.iter().find_map(|(name, theirs)| {
            let ours = policies.of(&Collection::new(name).ok()?).merge.to_string();
            let theirs = Some(printable(theirs)).filter(|theirs| *theirs != ours)?;
            Some(format!(
                "the merge rule of {name} is {ours} in {own} and {theirs} in {other}"
            ))
        })
    }

    async fn send_heartbeats(&self, mut announced: VersionVector) -> Result<()> {
        let mut control = self.carrier.control.subscribe();
        let replica = self.links.parts.replica.status();
        for beat in 1_u64.. {
            let current = replica.borrow().vector.clone();
            if !current.covers(&announced) {
                return Err(unavailable("this node is installing a snapshot"));
            }
            if beat.is_multiple_of(25) {
                self.send(Message::Have(current.clone())).await?;
            }
            announced = current;
            let mut status = self.links.heartbeat(self.carrier);
            {
                let (local, mut state) = (self.local.lock(), self.carrier.state.lock());
                let streams = [Stream::Documents, Stream::Rows].into_iter();
                let streams = streams.filter(|stream| self.link.receives(*stream, status.role));
                status.received_until = streams
                    .map(|stream| local.marks[stream as usize])
                    .min()
                    .flatten();
                status.paused = local.fault.clone().or(status.paused);
                status.health.errors = local.errors;
                state.received_until = state.received_until.max(status.received_until);
            }
            self.send(Message::Status(status)).await?;
            let _ = timeout(HEARTBEAT, control.changed()).await;
        }
        Ok(())
    }

    /// Stores the state and advances the hold. Ends the session if another node should carry the link.
    async fn keep_state(&self) -> Result<()> {
        let (links, carrier) = (self.links, self.carrier);
        let (mut saved, mut saved_at) = (None, 0);
        let mut fit_at = now();
        loop {
            let remote = self.remote.borrow().clone();
            let problem = {
                let local = self.local.lock();
                local
                    .fault
                    .clone()
                    .or(remote.paused)
                    .or(local.stalled.clone())
            };
            let synced = {
                let mut state = carrier.state.lock();
                state.problem.clone_from(&problem);
                self.link.synced_until(self.role(), &state)
            };
            let summary = Some((problem, synced.is_some()));
            if summary != saved || now().abs_diff(saved_at) >= duration_ms(SAVE_INTERVAL) {
                (saved, saved_at) = (summary, now());
                links.save(carrier).await?;
                self.advance_hold(synced).await?;
                let errors = links.count_errors.get().map_or(0, |count| count());
                self.local.lock().errors = errors;
                let states = links.states(&carrier.id)?;
                if links
                    .sessions(&states)
                    .any(|(_, session)| session < self.id)
                {
                    return Ok(());
                }
            }
            if links.can_carry(&self.link) || self.importing.load(Ordering::Relaxed) {
                fit_at = now();
            } else if now().abs_diff(fit_at) > duration_ms(SAVE_INTERVAL) {
                return Err(unavailable(format!(
                    "{} can no longer carry it",
                    links.node()
                )));
            }
            if carrier.opened().link != self.link {
                return Err(unavailable(
                    "the invitation was used twice at the same time",
                ));
            }
            sleep(HEARTBEAT).await;
        }
    }
}
