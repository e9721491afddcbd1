//! Carries the clients of a relay on one connection to the writer's agent. Their queries then share TLS records and
//! system calls, and a new client needs no handshake.
//!
//! - `connection`: the frames, and the task that sends and receives them.
//! - `output`: their kinds, and the order in which they leave.
//! - `connection::stream`: one client's bytes, and their flow control.
//!
//! The HTTP tunnel uses HTTP/2 for the same purpose. A query is so small that an HTTP/2 frame costs as much as the
//! sharing saves.
//!
//! A connection begins as a call without arguments, so an agent that is still starting refuses it.

mod connection;
mod output;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use basic_database_types::{Connect, Stream};
use basic_writer::frame::{read, write};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{self, Handle};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::debug;

use self::connection::Connection;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Each thread has its own connection to a node and drives it, so a query never crosses threads.
type Key = (runtime::Id, String, SocketAddr);

/// Its lock is held while the connection is being opened.
type Slot = tokio::sync::Mutex<Option<Arc<Connection>>>;

struct Pool {
    shared: Connect,
    slots: Mutex<HashMap<Key, Arc<Slot>>>,
}

/// Opens streams on connections from `shared`, which must lead to [`serve`].
pub(crate) fn connect(shared: Connect) -> Connect {
    let pool = Arc::new(Pool {
        shared,
        slots: Mutex::default(),
    });
    Box::new(move |node, address| Arc::clone(&pool).open(node, address))
}

/// Serves each stream of a peer's connection in a task, until the connection ends.
pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
    mut socket: impl Stream,
    serve: impl Fn(Box<dyn Stream>) -> F,
) {
    let mut streams = JoinSet::new();
    let serving = async move {
        timeout(REQUEST_TIMEOUT, read::<()>(&mut socket)).await??;
        write(&mut socket, &Ok::<(), String>(())).await?;
        let accept = |stream| {
            while streams.try_join_next().is_some() {}
            streams.spawn(serve(Box::new(stream)));
        };
        Connection::new().run(socket, accept).await
    };
    let outcome = serving.await;
    debug!(?outcome, "the connection of a peer's clients has ended");
}

impl Pool {
    fn open(
        self: Arc<Self>,
        node: String,
        address: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let slot = self.slot((Handle::current().id(), node.clone(), address));
            let mut slot = slot.lock().await;
            let connection = match slot.take().filter(|connection| !connection.has_ended()) {
                Some(connection) => connection,
                None => self.negotiate(node, address).await?,
            };
            Ok(Box::new(slot.insert(connection).open()?) as Box<dyn Stream>)
        })
    }

    fn slot(&self, key: Key) -> Arc<Slot> {
        let is_open = |slot: &Slot| {
            slot.try_lock().is_ok_and(|slot| {
                slot.as_ref()
                    .is_some_and(|connection| !connection.has_ended())
            })
        };
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || is_open(slot));
        Arc::clone(slots.entry(key).or_default())
    }

    async fn negotiate(&self, node: String, address: SocketAddr) -> io::Result<Arc<Connection>> {
        let mut socket = (self.shared)(node, address).await?;
        write(&mut socket, &()).await?;
        read::<Result<(), String>>(&mut socket)
            .await?
            .map_err(io::Error::other)?;
        let connection = Connection::new();
        let running = Arc::clone(&connection).run(socket, drop);
        tokio::spawn(async move {
            let outcome = running.await;
            debug!(?outcome, %address, "the connection of this node's clients has ended");
        });
        Ok(connection)
    }
}
