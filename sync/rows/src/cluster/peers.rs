//! Connections to and from other agents.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use basic_database_types::{Code, Error, Stream};
use basic_os::pace;
use basic_writer::{Version, frame};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};

use super::Database;
use super::view::{Status, View};
use super::wire::{Connection, Request, broken};
use crate::engine::HasDialect;
use crate::error::Result;
use crate::replica::Delta;
use crate::spool;
use crate::vector::Vector;

const HEARTBEAT: Duration = Duration::from_millis(250);
/// With topology `primary` and no sinks, the status says nothing about any data.
const HEARTBEAT_UNUSED: Duration = Duration::from_millis(750);
const IDLE_CONNECTIONS_MAX: usize = 8;

/// The state of requests to one peer. It lives as long as the peer's status stream.
#[derive(Default)]
pub(super) struct Client {
    idle: Mutex<Vec<Connection>>,
    pub(super) flushes: Flushes,
}

/// Lets responses share flush requests: one that starts after a response has arrived covers it.
pub(super) struct Flushes {
    pub(super) slots: Semaphore,
    pub(super) requested: AtomicU64,
    /// The last ticket that was replicated, and under which record.
    pub(super) completed: Mutex<(u64, Option<Version>)>,
}

impl Default for Flushes {
    fn default() -> Self {
        Self {
            slots: Semaphore::new(6),
            requested: AtomicU64::new(0),
            completed: Mutex::default(),
        }
    }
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
                let next_is_due = |_, mut changes: watch::Receiver<Status>| async move {
                    let interval = match self.captures_nothing() {
                        true => HEARTBEAT_UNUSED,
                        false => HEARTBEAT,
                    };
                    let _ = pace::until_tick(interval, changes.changed()).await;
                };
                let sending = self.0.mesh.send_statuses(&mut connection.0, next_is_due);
                return sending.await.map_err(broken);
            }
            Ok(Request::Pull(base)) => match self.export(base).await {
                Ok(delta) => {
                    self.pass_barrier().await;
                    return connection.send_file(delta).await;
                }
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

    /// Receives a peer's statuses, and wakes the worker when there may be something to pull.
    pub(super) async fn follow(self, node: String) -> io::Result<()> {
        let mut stream = self.connect(&node).await.map_err(io::Error::other)?.0;
        frame::write(&mut stream, &Request::Watch).await?;
        self.0.clients.lock().insert(node.clone(), Arc::default());
        let mut term = None;
        let on_status = |view: &View| {
            if let Some(peer) = view.peers.get(&node)
                && (term.replace(peer.term) != Some(peer.term)
                    || !view.own.vector.covers(&peer.vector))
            {
                self.wake_worker();
            }
        };
        let outcome = self.0.mesh.receive_statuses(&node, stream, on_status).await;
        self.0.clients.lock().remove(&node);
        outcome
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
        Delta::open(file, self.0.config.url.dialect())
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
        let is_lost = |view: &View| {
            let has_reconnected = !self.client(node).is_ok_and(|it| Arc::ptr_eq(&it, &client));
            has_reconnected || view.peers.get(node).is_none_or(|peer| peer.stalled)
        };
        tokio::select! {
            biased;
            () = self.until(is_lost) => Err(unreachable(node)),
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
