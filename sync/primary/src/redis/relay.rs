//! Leads every client to the writer's server, and holds the replies until a standby has the writes.
//!
//! It parses nothing. The server counts a write in its offset before it sends any reply that depends on
//! it, so an observation that begins after some bytes were read covers all that they reveal.

use std::io;
use std::sync::atomic::Ordering::SeqCst;

use basic_sql::Stream;
use basic_writer::Version;
use futures_util::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::peers::Request;
use super::view::Access;
use super::{Redis, server};
use crate::TICK;
use crate::relay::transport::{
    BIND_INTERVAL, BUFFER_BYTES, CLIENTS_MAX, ROUTE_TIMEOUT, join, listen,
};

enum Server {
    Local(UnixStream),
    Remote(Box<dyn Stream>),
}

impl Redis {
    pub(super) async fn relay(&self) {
        let config = &self.0.config;
        let mut accepted = loop {
            let outcome = listen(&config.host, config.port, config.socket.as_deref()).await;
            let outcome = outcome.map_err(|error| {
                error.next("stop and mask the system's Redis service, because the agent runs the server itself; or correct [redis] url or socket")
            });
            let state = Some(outcome.as_ref().map(drop).map_err(Clone::clone));
            let previous = self.update(|view| std::mem::replace(&mut view.listening, state));
            match outcome {
                Ok(accepted) => break accepted,
                Err(error) if previous.is_none() => {
                    warn!(%error, next = error.next, "the Redis relay cannot start");
                }
                Err(_) => {}
            }
            sleep(BIND_INTERVAL).await;
        };
        let mut clients = JoinSet::new();
        loop {
            tokio::select! {
                Some(outcome) = clients.join_next() => debug!(?outcome, "a Redis connection has ended"),
                Some(client) = accepted.next(), if clients.len() < CLIENTS_MAX => match client {
                    Ok(client) => drop(clients.spawn(self.clone().serve_client(client.stream))),
                    Err(error) => {
                        warn!(%error, "cannot accept a Redis connection");
                        sleep(TICK).await;
                    }
                },
            }
        }
    }

    /// Relays between a client and this node's server, for as long as that is the writer of `term`.
    pub(super) async fn join_client(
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
            let (mut buffer, mut released) = (vec![0; BUFFER_BYTES], self.0.released.subscribe());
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

    async fn serve_client(self, mut client: Box<dyn Stream>) -> io::Result<()> {
        match timeout(ROUTE_TIMEOUT, self.reach_writer()).await {
            Ok(Some((term, Server::Local(server)))) => self.join_client(term, client, server).await,
            Ok(Some((term, Server::Remote(server)))) => tokio::select! {
                outcome = join(client, server) => outcome,
                () = self.until_access(|access| access.term != term || access.writer.is_none()) => Ok(()),
            },
            _ => {
                let reply = self.view().refusal();
                (client.write_all(format!("-ERR basic-agent: {reply}\r\n").as_bytes())).await?;
                client.shutdown().await?;
                // Closing with unread commands would reset the connection, and discard the error.
                let mut sink = tokio::io::sink();
                timeout(BIND_INTERVAL, tokio::io::copy(&mut client, &mut sink))
                    .await?
                    .map(drop)
            }
        }
    }

    /// Waits out a handover or a failover. `None` if this node is cut off.
    async fn reach_writer(&self) -> Option<(Option<Version>, Server)> {
        loop {
            (self.until_access(|access| access.is_open || access.is_cut_off)).await;
            let access = self.0.access.borrow().clone();
            let server = match access.writer {
                _ if access.is_cut_off => return None,
                None => continue,
                Some(writer) if writer == self.0.config.node => {
                    (server::open(&self.0.config).await).map(Server::Local)
                }
                Some(writer) => {
                    (self.open(&writer, &Request::Client(access.term)).await).map(Server::Remote)
                }
            };
            match server {
                Ok(server) => return Some((access.term, server)),
                Err(_) => sleep(TICK / 2).await,
            }
        }
    }
}
