//! Connections to and from other agents.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::hold::Flushes;
use super::view::Status;
use super::wire::{Connection, Request, broken};
use super::{Database, Stream};
use crate::error::{Code, Error, Result};
use crate::replica::Delta;
use crate::spool;
use crate::vector::Vector;

const HEARTBEAT: Duration = Duration::from_millis(250);
/// With topology `primary` and no sinks, the status says nothing about any data.
const HEARTBEAT_UNUSED: Duration = Duration::from_millis(750);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_CONNECTIONS_MAX: usize = 8;

/// The state of requests to one peer. It lives as long as the peer's status stream.
#[derive(Default)]
pub(super) struct Client {
    idle: Mutex<Vec<Connection>>,
    pub(super) flushes: Flushes,
}

impl Database {
    /// Serves a connection that another agent has opened, until it closes.
    pub async fn serve(self, stream: Box<dyn Stream>) {
        let mut connection = Connection::new(stream);
        while self.serve_request(&mut connection).await.is_ok() {}
    }

    async fn serve_request(&self, connection: &mut Connection) -> Result<()> {
        let response = match connection.receive().await {
            Ok(Request::Watch) => {
                let mut changes = self.0.status.subscribe();
                loop {
                    let status = changes.borrow_and_update().clone();
                    connection.send(&status).await?;
                    let interval = match self.captures_nothing() {
                        true => HEARTBEAT_UNUSED,
                        false => HEARTBEAT,
                    };
                    let _ = timeout(interval, changes.changed()).await;
                }
            }
            Ok(Request::Pull(base)) => match self.export(base).await {
                Ok(delta) => return connection.send_file(delta).await,
                Err(error) => Err(Error::new(
                    Code::Peer,
                    format!("{} cannot send its changes: {error}", self.0.config.node),
                )),
            },
            Ok(request) => self.respond(request).await,
            Err(error) if error.code == Code::Peer => return Err(error),
            Err(unknown) => Err(unknown),
        };
        connection.send(&response).await
    }

    /// Keeps one status stream open to every member, and lets the view's deadlines pass.
    pub(super) async fn follow_peers(&self) {
        let expected = || {
            self.update(|view| {
                let others = view.membership.others.iter();
                let expected = others.filter(|(_, member)| !member.left);
                expected.map(|(node, _)| node.clone()).collect()
            })
        };
        let follow = |node: String| {
            let this = self.clone();
            async move {
                if let Err(error) = this.follow(&node).await {
                    tracing::debug!(%error, node, "no database status from a peer");
                }
                let was_connected = this.0.clients.lock().remove(&node).is_some();
                this.update(|view| view.peers.remove(&node));
                was_connected && !this.0.config.shared
            }
        };
        match self.0.config.shared {
            // Its view has no deadlines.
            true => basic_writer::follow_peers_on(&self.0.members_changed, expected, follow).await,
            false => basic_writer::follow_peers(expected, follow).await,
        }
    }

    async fn follow(&self, node: &str) -> Result<()> {
        let mut connection = self.connect(node).await?;
        connection.send(&Request::Watch).await?;
        self.0
            .clients
            .lock()
            .insert(node.to_owned(), Arc::default());
        while self.view().membership.others.contains_key(node) {
            let status: Status = timeout(HEARTBEAT_TIMEOUT, connection.receive())
                .await
                .map_err(|_| unreachable(node))??;
            let ahead = self.update(|view| {
                let ahead = !view.own.vector.covers(&status.vector)
                    || view
                        .peers
                        .get(node)
                        .is_none_or(|known| known.term != status.term);
                view.peers.insert(node.to_owned(), status);
                ahead
            });
            if ahead {
                self.wake_worker();
            }
        }
        Ok(())
    }

    pub(super) fn client(&self, node: &str) -> Result<Arc<Client>> {
        self.0
            .clients
            .lock()
            .get(node)
            .cloned()
            .ok_or_else(|| unreachable(node))
    }

    /// Sends a request to any node, this one included.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        node: &str,
        request: Request,
    ) -> Result<T> {
        let response = match node == self.0.config.node {
            true => self.respond(request).await?,
            false => self.exchange(node, request, None).await?,
        };
        Ok(serde_json::from_value(response)?)
    }

    pub(super) async fn pull(&self, node: &str, base: Vector) -> Result<Delta> {
        let mut file = spool::file(&self.0.config.directory);
        self.exchange(node, Request::Pull(base), Some(&mut file))
            .await?;
        Delta::open(file, self.0.config.url.dialect)
    }

    /// A request may take any time, as long as the peer's heartbeats arrive and its database responds.
    async fn exchange(
        &self,
        node: &str,
        request: Request,
        file: Option<&mut tempfile::SpooledTempFile>,
    ) -> Result<serde_json::Value> {
        let client = self.client(node)?;
        let idle = client.idle.lock().pop();
        let exchange = async {
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect(node).await?,
            };
            connection.send(&request).await?;
            let response = connection.receive::<Result<serde_json::Value>>().await??;
            if let Some(file) = file {
                connection
                    .receive_file(response.as_u64().unwrap_or(0), file)
                    .await?;
            }
            let mut idle = client.idle.lock();
            idle.push(connection);
            idle.truncate(IDLE_CONNECTIONS_MAX);
            Ok(response)
        };
        tokio::select! {
            biased;
            () = self.until(|view| view.peers.get(node).is_none_or(|peer| peer.stalled)) => Err(unreachable(node)),
            response = exchange => response,
        }
    }

    async fn connect(&self, node: &str) -> Result<Connection> {
        let address = self
            .view()
            .membership
            .others
            .get(node)
            .ok_or_else(|| unreachable(node))?
            .address;
        let stream = (self.0.connect)(node.to_owned(), address).await;
        let is_unconfigured = stream
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Unsupported);
        self.update(|view| match is_unconfigured {
            true => view.unconfigured.insert(node.to_owned()),
            false => view.unconfigured.remove(node),
        });
        Ok(Connection::new(stream.map_err(broken)?))
    }
}

pub(super) fn unreachable(node: &str) -> Error {
    Error::new(
        Code::Peer,
        format!("{node} is unreachable, unknown, or has no [database] configured"),
    )
}
