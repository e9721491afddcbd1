//! The relay of Redis, which has two halves.
//!
//! - On the client's node, `connection` drives a `conversation`, which moves the client to the next writer with its `state`
//!   and `cursors`.
//! - On the writer, `held` withholds each reply for as long as its `ledger` and the table of `unconfirmed` keys say.
//!
//! Both split the streams with `resp`, and pair replies with commands in a `dialogue`. Plain RESP passes between them. A
//! connection that they cannot follow is opaque: all of its replies wait, and a handover closes it.

mod buffers;
mod connection;
mod conversation;
mod cursors;
mod dialogue;
mod held;
mod ledger;
mod resp;
mod state;
#[cfg(test)]
mod tests;
mod unconfirmed;

use std::io;

use basic_database::relay::clients::{Relay, Server, Upstream};
use basic_database::relay::socket::Socket;
use basic_database::relay::transport::{BIND_INTERVAL, BUFFER_BYTES, Listeners, forward, listen};
use basic_database_types::{Error, Stream};
use basic_writer::Version;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use self::connection::Connection;
use self::held::Held;
pub(super) use self::unconfirmed::Unconfirmed;
use super::peers::Request;
use super::view::Access;
use super::{Redis, server};
use crate::Result;

impl Relay for Redis {
    const NAME: &'static str = "Redis";
    type Local = UnixStream;

    async fn listen(&self) -> Result<Listeners> {
        let config = &self.0.config;
        let next = "stop and mask the system's Redis service, because the agent runs the server itself; or correct [redis] url, listen or socket";
        let socket = config.socket.as_deref().map(|path| {
            let this = self.clone();
            let report = move |problem| this.update(|view| view.socket_problem = problem);
            Socket::new(path, None, Box::new(report))
        });
        let outcome = listen(&config.host, config.port, &config.listen, socket).await;
        outcome.map_err(|error| error.next(next))
    }

    fn set_listening(&self, outcome: Result<()>) -> Option<Result<()>> {
        self.update(|view| view.listening.replace(outcome))
    }

    fn runtime(&self) -> Handle {
        self.next_runtime()
    }

    async fn connect(&self) -> Result<Option<Upstream<UnixStream>>> {
        let opened = self.until_access(|access| access.is_open);
        self.0.started.allow(opened).await;
        (self.until_access(|access| access.is_open || access.is_cut_off)).await;
        let access = self.0.access.borrow().clone();
        let term = access.term;
        let server = match access.writer {
            _ if access.is_cut_off => return Err(self.no_writer()),
            None => return Ok(None),
            Some(writer) if writer == self.0.config.node => {
                (server::open(&self.0.config).await).map(Server::Local)
            }
            Some(writer) => (self.open(&writer, &Request::Client(term)).await).map(Server::Remote),
        };
        Ok(server.ok().map(|server| Upstream { term, server }))
    }

    async fn connect_outside(&self, _: std::net::IpAddr) -> Result<Option<Upstream<Self::Local>>> {
        match self.0.admission.check(&self.0.config).await {
            Ok(()) => self.connect().await,
            Err(error) if error.code == basic_database_types::Code::Privilege => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn barrier(&self) -> Option<basic_database_types::Barrier> {
        self.0.barrier.clone()
    }

    fn no_writer(&self) -> Error {
        self.view().refusal()
    }

    async fn refuse(&self, mut client: Box<dyn Stream>, error: Error) -> io::Result<()> {
        let reply = format!("-ERR basic-agent: {error}\r\n");
        client.write_all(reply.as_bytes()).await?;
        client.shutdown().await?;
        // Closing with unread commands would reset the connection, and discard the error.
        let mut sink = tokio::io::sink();
        let draining = tokio::io::copy(&mut client, &mut sink);
        timeout(BIND_INTERVAL, draining).await?.map(drop)
    }

    async fn join_client(
        &self,
        term: Option<Version>,
        client: Box<dyn Stream>,
        server: UnixStream,
    ) -> io::Result<()> {
        let (mut commands, to_client) = tokio::io::split(client);
        let (replies, mut to_server) = tokio::io::split(Held::new(self, term, server));
        // A peer may not have stopped its clients yet when the writer closes. A command that waits here has not run.
        let admits = |access: &Access| access.is_open || access.stage.is_draining();
        let sending = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(length @ 1..) = commands.read(&mut buffer).await {
                if !admits(&self.0.access.borrow()) {
                    self.until_access(admits).await;
                }
                if to_server.write_all(&buffer[..length]).await.is_err()
                    || to_server.flush().await.is_err()
                {
                    break;
                }
            }
            let _ = to_server.shutdown().await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.until_access(|access| !access.is_led_by(&self.0.config.node, term)) => Ok(()),
            outcome = forward(replies, to_client) => outcome,
            never = sending => never,
        }
    }

    async fn carry(
        &self,
        client: Box<dyn Stream>,
        upstream: Upstream<UnixStream>,
        has_waited: bool,
    ) -> io::Result<()> {
        let mut connection = Connection::new(self.clone(), client);
        if has_waited {
            connection.read_held().await?;
        }
        connection.run(upstream).await
    }

    async fn until_deposed(&self, term: Option<Version>) {
        (self.until_access(|access| access.term != term || access.writer.is_none())).await;
    }
}
