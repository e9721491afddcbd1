//! Which node carries a link, and the handshake that begins a session.
//!
//! Any node may dial and any may accept. While a link has no session, the nodes dial in rendezvous order, a few
//! seconds apart, and the inviting cluster last. A session stays where it is until it fails.

use std::cmp::Reverse;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_agent_cluster::owner;
use basic_agent_cluster::records::Batch;
use basic_agent_cluster::servers::address::judge_ip;
use basic_agent_types::rfc3339_of_ms;
use basic_database_types::State;
use basic_membership::MemberState;
use basic_peer::link::{LinkKey, LinkStream};
use basic_sync::link::Hold;
use basic_sync::protocol::Condition;
use rand::seq::SliceRandom as _;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::record::{HOLDS, LINKS, Link, StoredHold};
use super::registry::Carrier;
use super::wire::{Frame, Hello, Message, Reader, Writer, malformed, printable};
use super::{LinkError, Links, Result, Session, now, unavailable};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(100), Duration::from_secs(2));
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time between the first attempts of consecutive nodes.
const TURN: Duration = Duration::from_secs(2);
/// The turns that the inviting cluster waits, unless it has explicit dial addresses.
const INVITER_TURNS: usize = 5;

impl Links {
    /// Dials whenever it is this node's turn, until the link is removed.
    pub(super) async fn dial(self: Arc<Self>, carrier: Arc<Carrier>) {
        let dialling = async {
            // This clears the session of an earlier run. If it fails, that session expires.
            if carrier.state.lock().connected_at > 0 {
                let _ = self.save(&carrier).await;
            }
            let (mut vacant_since, mut failures) = (Instant::now(), 0);
            loop {
                let link = &carrier.opened().link;
                let is_vacant =
                    carrier.state.lock().session.is_none() && self.carrier_node(&carrier).is_none();
                if !is_vacant {
                    (vacant_since, failures) = (Instant::now(), 0);
                }
                let is_backup = link.inviter && link.dial_addresses.is_empty();
                let turn = self.turn(&carrier) + if is_backup { INVITER_TURNS } else { 0 };
                let is_open = link.established || (!is_backup && now() < link.expires);
                let is_due = vacant_since.elapsed().as_secs() / TURN.as_secs() >= turn as u64;
                if !(is_vacant && is_due && is_open && self.can_carry(link)) {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                let began = Instant::now();
                match self.connect(&carrier).await {
                    Ok(stream) => self.carry(&carrier, stream).await,
                    Err(_) if is_backup => {}
                    Err(error) => self.note_failure(&carrier, &error).await,
                }
                if carrier.state.lock().connected_at.abs_diff(now()) < 1000
                    && began.elapsed() > TURN
                {
                    (vacant_since, failures) = (Instant::now(), 0);
                }
                failures += 1;
                sleep(BACKOFF.backoff(failures)).await;
            }
        };
        tokio::select! {
            () = dialling => {}
            () = carrier.until_removed() => {}
        }
    }

    pub(super) async fn accept(self: Arc<Self>, stream: LinkStream) {
        let mut carriers = self.carriers().into_iter();
        let has_key = |carrier: &Arc<Carrier>| {
            carrier
                .opened()
                .accepted()
                .any(|key| key.id() == stream.key)
        };
        if let Some(carrier) = carriers.find(has_key)
            && self.can_carry(&carrier.opened().link)
        {
            tokio::select! {
                () = self.carry(&carrier, stream) => {}
                () = carrier.until_removed() => {}
            }
        }
    }

    /// A node whose database is down leaves the link to another. If all are down, documents and roles still flow.
    pub(super) fn can_carry(&self, link: &Link) -> bool {
        let members = self.parts.cluster.members();
        let is_current = members.iter().any(|member| {
            member.is_self && matches!(member.state, MemberState::Active | MemberState::Draining)
        });
        let has_rows = self.parts.database.as_ref().is_some_and(|database| {
            let mut others = database.report().nodes.into_iter();
            database.position().is_some()
                || !others.any(|other| {
                    other.node != self.node() && other.state == State::Ready && other.serving
                })
        });
        is_current && (has_rows || !link.grant.database)
    }

    fn turn(&self, carrier: &Carrier) -> usize {
        let score = |node: &str| Reverse(owner::score(&["link", &carrier.id, node]));
        let members = self.parts.cluster.members();
        let present = members.iter().filter(|member| member.is_present());
        present
            .filter(|member| score(member.id.as_str()) < score(self.node()))
            .count()
    }

    async fn connect(&self, carrier: &Carrier) -> Result<LinkStream> {
        let opened = carrier.opened();
        let key = match opened.link.established {
            true => &opened.key,
            false => &opened.invitation,
        };
        let key = key
            .as_ref()
            .ok_or_else(|| unavailable("no installed key decrypts the link's secret"))?;
        let states = self
            .states(&carrier.id)?
            .into_iter()
            .map(|(_, state)| state);
        let latest = states.max_by_key(|state| state.connected_at);
        let mut learned = latest.unwrap_or_default().remote_addresses;
        let mut addresses = opened.link.dial_addresses.clone();
        learned.retain(|address| !addresses.contains(address));
        addresses.shuffle(&mut rand::rng());
        learned.shuffle(&mut rand::rng());
        let mut failures = Vec::new();
        for address in addresses.iter().chain(&learned) {
            let connected = timeout(CONNECT_TIMEOUT, connect(key, address)).await;
            match connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
                Ok(stream) => return Ok(stream),
                Err(error) => failures.push((
                    error.kind() != ErrorKind::PermissionDenied,
                    address,
                    error.to_string(),
                )),
            }
        }
        Err(unavailable(match failures.into_iter().min() {
            Some((false, address, _)) => {
                format!("the agent at {address} does not know this link: was it removed there?")
            }
            Some((true, address, cause)) => format!("cannot connect to {address}: {cause}"),
            None => "no address of the other cluster is known".to_owned(),
        }))
    }

    async fn carry(&self, carrier: &Carrier, stream: LinkStream) {
        let LinkStream {
            stream,
            key,
            cluster,
        } = stream;
        let carrying = async {
            let (reader, writer) = tokio::io::split(stream);
            let mut reader = Reader::new(reader)?;
            let mut writer = Writer::new(writer, carrier.opened().link.grant.bandwidth)?;
            let invited = carrier
                .opened()
                .key
                .as_ref()
                .is_none_or(|own| own.id() != key);
            let own = self.hello(carrier, invited)?;
            // The inviter reveals nothing before it has checked the caller.
            let inviter = carrier.opened().link.inviter;
            if !inviter {
                writer.send(Message::Hello(own.clone())).await?;
            }
            let theirs = match reader.receive().await?.0 {
                Frame::Message(message) => match *message {
                    Message::Hello(hello) => hello,
                    Message::Refused(cause) => return Err(LinkError::Refused(printable(&cause))),
                    _ => return Err(malformed("it is not a greeting")),
                },
                _ => return Err(malformed("it is not a greeting")),
            };
            if let Err(error) = self
                .establish(carrier, &own, &theirs, &cluster, invited)
                .await
            {
                if let LinkError::Refused(cause) = &error {
                    writer.send(Message::Refused(cause.clone())).await?;
                }
                return Err(error);
            }
            let Ok(mut questions) = carrier.questions.try_lock() else {
                return Ok(());
            };
            let id = if inviter { theirs.session } else { own.session };
            if inviter {
                writer.send(Message::Hello(own.clone())).await?;
            }
            info!(
                link = carrier.opened().link.name,
                cluster, "the link is connected"
            );
            carrier.state.lock().failure = None;
            let session = Session::new(self, carrier, id, writer, theirs);
            let ended = session.run(reader, own.vector, &mut questions).await;
            carrier.state.lock().session = None;
            self.save(carrier).await.and(ended)
        };
        if let Err(error) = carrying.await {
            self.note_failure(carrier, &error).await;
        }
    }

    fn hello(&self, carrier: &Carrier, invited: bool) -> Result<Hello> {
        let link = &carrier.opened().link;
        let secret = link.secret.as_ref().filter(|_| invited && !link.inviter);
        let database = self.parts.database.as_ref().filter(|_| link.grant.database);
        Ok(Hello {
            session: now() << 16 | u64::from(rand::random::<u16>()),
            grant: link.grant.clone(),
            engine: database.and_then(|database| database.report().engine),
            secret: secret
                .map(|secret| self.decrypt(secret, &carrier.id))
                .transpose()?,
            vector: self.parts.replica.status().borrow().vector.clone(),
            status: self.heartbeat(carrier),
        })
    }

    /// Checks the other cluster, and uses up the invitation on the first connection.
    async fn establish(
        &self,
        carrier: &Carrier,
        own: &Hello,
        theirs: &Hello,
        cluster: &str,
        invited: bool,
    ) -> Result<()> {
        let refuse = |cause: &str| Err(LinkError::Refused(cause.to_owned()));
        let found = self.parts.records.find::<Link>(LINKS, &carrier.id)?;
        let Some((mut link, revision)) = found else {
            return refuse("the link was removed");
        };
        let known = link
            .secret
            .as_ref()
            .map(|secret| self.decrypt(secret, &carrier.id));
        let hash = |secret: &Option<String>| {
            secret
                .as_ref()
                .map(|secret| blake3::hash(secret.as_bytes()))
        };
        if link.inviter
            && invited
            && link.established
            && hash(&known.transpose()?) != hash(&theirs.secret)
        {
            return refuse("the invitation has already been used; create another");
        }
        if link.inviter && !link.established && now() > link.expires {
            return refuse(&format!(
                "the invitation expired at {}",
                rfc3339_of_ms(link.expires)
            ));
        }
        if cluster == self.cluster() || link.remote.as_ref().is_some_and(|name| name != cluster) {
            return refuse(&format!(
                "the link cannot lead to a cluster named {cluster}"
            ));
        }
        if theirs.grant != own.grant {
            return refuse("the clusters disagree about what the link carries");
        }
        if theirs.engine != own.engine {
            let engines =
                [&own.engine, &theirs.engine].map(|name| name.as_deref().unwrap_or("none"));
            return refuse(&format!(
                "the clusters use different database engines: {}",
                engines.join(" and ")
            ));
        }
        if link.established {
            return Ok(());
        }
        if link.inviter {
            let secret = theirs.secret.as_ref().filter(|secret| secret.len() == 64);
            let secret = secret.ok_or_else(|| malformed("it lacks the link's secret"))?;
            link.secret = Some(self.encrypt(secret, &carrier.id).await?);
        }
        (link.established, link.remote) = (true, Some(cluster.to_owned()));
        let batch = Batch::default().put_if(LINKS, &carrier.id, &link, Condition::Is(revision))?;
        let hold = StoredHold {
            documents: Hold::new(carrier.filter.clone()),
            ..StoredHold::default()
        };
        self.parts
            .records
            .write(batch.put(HOLDS, &carrier.id, &hold)?)
            .await?;
        self.refresh()
    }

    /// Records a failure, unless it repeats the last one.
    async fn note_failure(&self, carrier: &Carrier, error: &LinkError) {
        let (cause, refused) = (error.to_string(), matches!(error, LinkError::Refused(_)));
        let failure = (now(), cause.clone(), refused);
        let before = carrier.state.lock().failure.replace(failure);
        if before.is_none_or(|(_, known, _)| known != cause) {
            warn!(link = carrier.opened().link.name, %error, "a connection of the link failed");
            // A failing store is reported by its own findings.
            let _ = self.save(carrier).await;
        }
    }
}

async fn connect(key: &LinkKey, address: &str) -> std::io::Result<LinkStream> {
    let mut last = ErrorKind::NotFound.into();
    for address in lookup_host(address).await? {
        judge_ip(address.ip().to_canonical()).map_err(std::io::Error::other)?;
        match key.connect(address).await {
            Err(error) => last = error,
            connected => return connected,
        }
    }
    Err(last)
}
