//! Finds the node that takes a client's connection, and lets the client wait while there is none.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use basic_balancer::Stream;
use basic_membership::Member;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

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
    pub(super) async fn await_route(&self, from: IpAddr, to: SocketAddr) -> Route {
        let port = to.port();
        let client = Client {
            port,
            from,
            to: Some(to.ip().to_canonical()),
        };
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
                return connecting
                    .ok()
                    .and_then(Result::ok)
                    .map_or(Route::Nowhere, Route::WithoutApp);
            }
            sleep(RETRY_INTERVAL).await;
        }
        warn!(
            port,
            "closing a client's connection, because its service is up on no node"
        );
        Route::Nowhere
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

    /// The writer comes first. A web server answers the challenges for its certificates there.
    pub(super) fn nodes_for(&self, client: Client) -> Vec<Member> {
        let port = client.port;
        let is_passed = self.public.passthrough.contains(&port);
        if is_passed && !self.parts.supervisor.context.is_app_on_writer() {
            let mut nodes = self.balanced(port);
            nodes.sort_by_key(|member| !(member.is_self && self.stays_here(client)));
            return nodes;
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

    async fn connect_anywhere(&self, client: Client) -> Option<Route> {
        let port = client.port;
        for node in self.nodes_for(client) {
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
                Ok(server) => return Some(server),
                Err(error) => {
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
