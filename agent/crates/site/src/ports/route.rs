//! Finds the node that takes a client's connection, and lets the client wait while there is none.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use basic_agent_cluster::routing::is_near;
use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::candidacy::NodeCondition;
use basic_balancer::{EndpointId, Stream};
use basic_membership::{Member, MemberState};
use rand::seq::SliceRandom as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::balancing::Choice;
use super::loads::Candidate;
use super::{BIND_GRACE, CONNECT_TIMEOUT, Client, Forwarder, Local, RETRY_INTERVAL};

/// A node that has lacked a majority for this long during a client's wait lets its own web server respond.
const NO_MAJORITY_WAIT: Duration = Duration::from_millis(500);
/// How long a client waits for a node on which the service is up. A request to the proxy waits as long.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a connection that waits for a slow node looks for another.
const RECONSIDER_INTERVAL: Duration = Duration::from_secs(1);

/// Where a client's connection leads.
pub(super) enum Route {
    Here(Local),
    Peer(Box<dyn Stream>),
    /// To this host's web server, which has only its static files, because no node may run the app.
    WithoutApp(TcpStream),
    /// The port is closed where the site runs.
    Nowhere,
}

impl Forwarder {
    /// Also returns the balancer's choice, if it has made that.
    pub(super) async fn await_route(
        &self,
        from: IpAddr,
        to: SocketAddr,
    ) -> (Route, Option<Choice>) {
        let port = to.port();
        let client = Client {
            port,
            from,
            to: Some(to.ip().to_canonical()),
        };
        if self.is_balanced(client) {
            self.balancing.loads.note_arrival();
        }
        let began = Instant::now();
        let mut had_majority = began;
        while began.elapsed() < WAIT_MAX {
            let connecting = timeout(
                WAIT_MAX.saturating_sub(began.elapsed()),
                self.connect_anywhere(client),
            );
            if let Ok(Some(route)) = connecting.await {
                return route;
            }
            if !self.public.passthrough.contains(&port) || !self.lacks_majority() {
                had_majority = Instant::now();
            } else if had_majority.elapsed() >= NO_MAJORITY_WAIT {
                let connecting = timeout(CONNECT_TIMEOUT, self.connect_unchecked(client)).await;
                let server = connecting.ok().and_then(Result::ok);
                return (server.map_or(Route::Nowhere, Route::WithoutApp), None);
            }
            sleep(RETRY_INTERVAL).await;
        }
        warn!(
            port,
            "closing a client's connection, because its service is up on no node"
        );
        (Route::Nowhere, None)
    }

    /// An agent that is starting has yet to reach the others.
    pub(super) fn lacks_majority(&self) -> bool {
        !self
            .parts
            .writer
            .status()
            .status
            .failover
            .waiting_for
            .is_empty()
            && self.began.elapsed() > BIND_GRACE
    }

    pub(super) fn writer(&self) -> Option<String> {
        match self.parts.writer.changes() {
            Some(writer) => writer.borrow().clone(),
            None => self.parts.writer.status().status.report.writer,
        }
    }

    /// Whether any node may serve the client.
    fn is_balanced(&self, client: Client) -> bool {
        self.public.passthrough.contains(&client.port)
            && !self.parts.supervisor.context.is_app_on_writer()
            && !self.public.writer_ports.contains(&client.port)
            && !self.stays_here(client)
    }

    /// The nodes of an app that runs on all of them.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let writer = self.writer();
        let members = self.parts.cluster.members();
        let is_usable = |member: &&Member| {
            member.live
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
                && !member.directive.failed
        };
        let candidate = |member: &Member| {
            let conditions = self.parts.supervisor.context.conditions.of(member);
            Candidate {
                member: member.clone(),
                is_fit: is_in_service(member)
                    && member.weight() > 0
                    && !conditions.iter().any(NodeCondition::impairs_requests),
                is_near: is_near(&member.metadata.labels, members.iter().as_slice()),
                is_writer: writer.as_deref() == Some(member.id.as_str()),
            }
        };
        members.iter().filter(is_usable).map(candidate).collect()
    }

    /// The order in which the nodes are tried, apart from the balancer's choices. The writer comes first for `writer_ports`,
    /// because a web server answers the challenges for its certificates there.
    fn nodes_for(&self, client: Client) -> Vec<Member> {
        let port = client.port;
        let is_passed = self.public.passthrough.contains(&port);
        if is_passed && !self.parts.supervisor.context.is_app_on_writer() {
            let is_first =
                |it: &Candidate| it.is_writer && self.public.writer_ports.contains(&port);
            let mut nodes = self.candidates();
            nodes.retain(|it| it.member.weight() > 0 || is_first(it));
            nodes.shuffle(&mut rand::rng());
            nodes.sort_by_key(|it| {
                let stays = it.member.is_self && self.stays_here(client);
                (
                    !stays,
                    !is_in_service(&it.member),
                    !is_first(it),
                    !it.is_fit,
                )
            });
            return nodes.into_iter().map(|it| it.member).collect();
        }
        let writer = self.writer();
        let is_writer = |member: &Member| writer.as_deref() == Some(member.id.as_str());
        let only_writer = is_passed
            || self
                .ports
                .iter()
                .any(|(own, service)| own.port == port && service.is_on_writer());
        let members = self.parts.cluster.members();
        let mut nodes = Vec::from_iter(
            members
                .iter()
                .filter(|member| member.live && (!only_writer || is_writer(member)))
                .cloned(),
        );
        nodes.sort_by_key(|member| (!is_writer(member), !member.is_self));
        nodes
    }

    async fn connect_anywhere(&self, client: Client) -> Option<(Route, Option<Choice>)> {
        let port = client.port;
        let is_balanced = self.is_balanced(client);
        if is_balanced {
            self.balancing.prepare(&self.candidates());
        }
        let mut nodes = self.nodes_for(client);
        let mut tried = Vec::new();
        while !nodes.is_empty() {
            let choice = is_balanced.then(|| self.balancing.choose(client.from, &tried));
            let chosen = choice.flatten().and_then(|choice| {
                let is_chosen = |node: &Member| node.id.as_str() == choice.node().as_str();
                Some((nodes.iter().position(is_chosen)?, choice))
            });
            let (index, choice) = chosen.unzip();
            let node = nodes.remove(index.unwrap_or(0));
            let connecting = async {
                if node.is_self {
                    Ok(self
                        .connect_client(client)
                        .await?
                        .map_or(Route::Nowhere, Route::Here))
                } else {
                    self.parts
                        .tunnels
                        .connect(&node, port, client.from)
                        .await
                        .map(Route::Peer)
                }
            };
            let outcome = tokio::select! {
                outcome = connecting => outcome,
                () = self.until_worth_leaving(&node, client) => Err(io::ErrorKind::TimedOut.into()),
            };
            match outcome {
                Ok(server) => {
                    choice.iter().for_each(Choice::note_accepted);
                    return Some((server, choice));
                }
                Err(error) => {
                    choice.iter().for_each(|it| it.note_failure(&error));
                    tried.push(EndpointId::new(node.id.as_str()));
                    debug!(%error, port, node = %node.id, "a node does not take a connection");
                }
            }
        }
        None
    }

    /// Returns when a connection should no longer wait for `node`. If no other node could take it, a new attempt would only
    /// add to that node's queue.
    async fn until_worth_leaving(&self, node: &Member, client: Client) {
        sleep(CONNECT_TIMEOUT).await;
        let is_only_choice = || matches!(&self.nodes_for(client)[..], [only] if only.id == node.id);
        while is_only_choice() && !self.lacks_majority() {
            sleep(RECONSIDER_INTERVAL).await;
        }
    }
}

fn is_in_service(member: &Member) -> bool {
    member.metadata.app.healthy && member.state == MemberState::Active && !member.directive.drain
}
