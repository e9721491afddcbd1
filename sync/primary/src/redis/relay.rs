//! The relay of Redis, which holds the replies until a standby has the writes.
//!
//! The relay parses nothing. The server counts a write in its offset before it sends any reply that depends on
//! it, so an observation that begins after some bytes were read covers all that they reveal.

use std::io;
use std::sync::atomic::Ordering::SeqCst;

use basic_sql::{Error, Stream};
use basic_writer::Version;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::peers::Request;
use super::view::Access;
use super::{Redis, server};
use crate::Result;
use crate::relay::clients::{Relay, Server, Upstream};
use crate::relay::transport::{BIND_INTERVAL, BUFFER_BYTES, Listeners, listen};

impl Relay for Redis {
    const NAME: &'static str = "Redis";
    type Local = UnixStream;

    async fn listen(&self) -> Result<Listeners> {
        let config = &self.0.config;
        let next = "stop and mask the system's Redis service, because the agent runs the server itself; or correct [redis] url, listen or socket";
        let outcome = listen(
            &config.host,
            config.port,
            &config.listen,
            config.socket.as_deref(),
        )
        .await;
        outcome.map_err(|error| error.next(next))
    }

    fn set_listening(&self, outcome: Result<()>) -> Option<Result<()>> {
        self.update(|view| view.listening.replace(outcome))
    }

    async fn connect(&self) -> Result<Option<Upstream<UnixStream>>> {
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
            Err(error) if error.code == basic_sql::Code::Privilege => Err(error),
            Err(_) => Ok(None),
        }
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
        let (mut commands, mut to_client) = tokio::io::split(client);
        let (mut replies, mut to_server) = server.into_split();
        let sending = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(length @ 1..) = commands.read(&mut buffer).await {
                // A command that a handover interrupts has then not run.
                if !self.0.access.borrow().is_open {
                    self.until_access(|access| access.is_open).await;
                }
                if to_server.write_all(&buffer[..length]).await.is_err() {
                    break;
                }
            }
            let _ = to_server.shutdown().await;
            std::future::pending().await
        };
        let replying = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            let mut released = self.0.released.subscribe();
            while let length @ 1.. = replies.read(&mut buffer).await? {
                let begun = self.0.observations.load(SeqCst);
                self.0.observation_wanted.notify_one();
                let outcome = released.wait_for(|released| *released > begun).await;
                outcome.map(drop).map_err(io::Error::other)?;
                to_client.write_all(&buffer[..length]).await?;
                to_client.flush().await?;
            }
            to_client.shutdown().await
        };
        let is_over = |access: &Access| {
            access.term != term || access.writer.as_ref() != Some(&self.0.config.node)
        };
        tokio::select! {
            biased;
            () = self.until_access(is_over) => Ok(()),
            outcome = replying => outcome,
            never = sending => never,
        }
    }

    async fn until_deposed(&self, term: Option<Version>) {
        (self.until_access(|access| access.term != term || access.writer.is_none())).await;
    }
}
