//! Connections between agents. Each begins with a request and its response, framed as those of the database.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_database::TICK;
use basic_database::relay::clients::Relay as _;
use basic_database::relay::transport::{BUFFER_BYTES, forward, join};
use basic_database::state::status::{HEARTBEAT_INTERVAL, SILENCE_MAX};
use basic_database_types::Stream;
use basic_os::pace;
use basic_writer::Version;
use basic_writer::frame::{read, write};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::position::Position;
use super::profile::Profile;
use super::status::Status;
use super::view::{View, is_same_term};
use super::{Redis, server};

const RETRY_DELAY: Duration = Duration::from_millis(20);
const PROFILE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between the writer's statuses. Standbys notice its writes sooner, in the replication stream.
const WRITER_STATUS_DELAY: Duration = Duration::from_millis(5);

/// A peer's request. The response is whether the request is accepted.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// Statuses follow, as frames.
    Watch,
    /// The bytes of a connection to the server follow, for an app in that term, ...
    Client(Option<Version>),
    /// ... or for a replica. The server must still have the position that made it the source.
    Replicate(Version, Position),
    /// The writer's profile follows, as a frame.
    Profile,
}

impl Redis {
    /// Serves a connection that the named peer has opened.
    pub async fn serve(self, peer: String, stream: Box<dyn Stream>) {
        if let Err(error) = self.respond(&peer, stream).await {
            debug!(%error, peer, "a peer's Redis connection has ended");
        }
    }

    pub(super) async fn open(&self, node: &str, request: &Request) -> io::Result<Box<dyn Stream>> {
        let address = self.view().others.get(node).map(|member| member.address);
        let is_client = matches!(request, Request::Client(_));
        let connect = if is_client {
            &self.0.connect_client
        } else {
            &self.0.connect
        };
        let opening = async {
            let address = address.ok_or(io::ErrorKind::NotFound)?;
            let mut stream = connect(node.to_owned(), address).await?;
            write(&mut stream, request).await?;
            if read(&mut stream).await? {
                Ok(stream)
            } else {
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        };
        timeout(SILENCE_MAX, opening).await?
    }

    /// Tunnels the server's replication connection to its source. Without a source, the connection waits in the
    /// kernel's backlog. Never returns.
    pub(super) async fn tunnel(&self, listener: &TcpListener) {
        loop {
            let upstream = self.0.access.borrow().upstream.clone();
            let carrying = async {
                let Some((term, source)) = &upstream else {
                    return std::future::pending().await;
                };
                let position =
                    (self.view().status(source)).and_then(|status| status.position.clone());
                let request = Request::Replicate(*term, position.ok_or(io::ErrorKind::NotFound)?);
                let remote = self.open(source, &request).await?;
                let (local, _) = listener.accept().await?;
                local.set_nodelay(true)?;
                self.replicate(local, remote).await
            };
            tokio::select! {
                biased;
                () = self.until_access(|access| access.upstream != upstream) => {}
                outcome = carrying => {
                    debug!(?outcome, "a Redis replication connection has ended");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Observes the server after each part of the stream, because the writer waits for the result.
    async fn replicate(&self, mut local: TcpStream, remote: Box<dyn Stream>) -> io::Result<()> {
        let (acknowledgements, mut to_server) = local.split();
        let (mut stream, to_source) = tokio::io::split(remote);
        let receiving = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let length @ 1.. = stream.read(&mut buffer).await? {
                to_server.write_all(&buffer[..length]).await?;
                if self.view().own.is_streaming {
                    self.0.observation_wanted.notify_one();
                }
            }
            Ok(())
        };
        tokio::select! {
            outcome = receiving => outcome,
            outcome = forward(acknowledgements, to_source) => outcome,
        }
    }

    /// Fetches the writer's profile whenever it has changed. Never returns.
    pub(super) async fn fetch_profiles(&self) {
        loop {
            self.until(|view| view.profile_source().is_some()).await;
            let source = self.view().profile_source().cloned();
            if let Some(source) = source {
                let fetching = async {
                    let mut stream = self.open(&source, &Request::Profile).await?;
                    timeout(PROFILE_TIMEOUT, read::<Profile>(&mut stream)).await?
                };
                match fetching.await {
                    Ok(profile) => self.update(|view| {
                        if view.profile_source() == Some(&source) {
                            view.local.profile = Arc::new(profile);
                        }
                    }),
                    Err(error) => debug!(%error, source, "cannot fetch the settings of Redis"),
                }
                self.0.observation_wanted.notify_one();
            }
            sleep(TICK).await;
        }
    }

    /// Receives a peer's statuses.
    pub(super) async fn follow(self, peer: String) -> io::Result<()> {
        let stream = self.open(&peer, &Request::Watch).await?;
        let on_status = |view: &View| {
            if view.is_behind() {
                self.0.observation_wanted.notify_one();
            }
        };
        self.0.mesh.receive_statuses(&peer, stream, on_status).await
    }

    async fn send_statuses(&self, peer: &str, mut stream: Box<dyn Stream>) -> io::Result<()> {
        write(&mut stream, &true).await?;
        let next_is_due = |sent: Status, mut later: watch::Receiver<Status>| async move {
            // Replies wait only for what a standby reports to the writer.
            if sent.is_streaming && sent.source.as_deref() != Some(peer) {
                sleep(TICK / 2).await;
            } else if sent.is_leading {
                sleep(WRITER_STATUS_DELAY).await;
            }
            let _ = pace::until_tick(HEARTBEAT_INTERVAL, later.changed()).await;
        };
        self.0.mesh.send_statuses(&mut stream, next_is_due).await
    }

    async fn respond(&self, peer: &str, mut stream: Box<dyn Stream>) -> io::Result<()> {
        let request = timeout(SILENCE_MAX, read(&mut stream)).await??;
        let access = self.0.access.borrow().clone();
        let is_accepted = match &request {
            Request::Watch => return self.send_statuses(peer, stream).await,
            Request::Profile => {
                let profile = self.view().local.profile.clone();
                write(&mut stream, &true).await?;
                return timeout(PROFILE_TIMEOUT, write(&mut stream, &*profile)).await?;
            }
            Request::Client(term) => {
                is_same_term(*term, access.term)
                    && access.is_open
                    && access.writer.as_ref() == Some(&self.0.config.node)
            }
            Request::Replicate(term, position) => {
                let view = self.view();
                is_same_term(Some(*term), access.term)
                    && view.own.position.as_ref() >= Some(position)
                    && (view.local.observation.as_ref()).is_some_and(|seen| seen.is_master)
            }
        };
        if !is_accepted || !access.peers.contains(peer) {
            return write(&mut stream, &false).await;
        }
        let serving = async {
            let is_client = matches!(request, Request::Client(_));
            let place = is_client.then(|| self.0.remote_clients.try_acquire());
            let _place = place.transpose().map_err(io::Error::other)?;
            let server = server::open(&self.0.config).await?;
            write(&mut stream, &true).await?;
            if is_client {
                self.join_client(access.term, stream, server).await
            } else {
                join(stream, Box::new(server)).await
            }
        };
        // A lost node's blocked client would take an element from a list, and never receive it.
        tokio::select! {
            biased;
            () = self.until_access(|now| now.term != access.term || !now.peers.contains(peer)) => Ok(()),
            outcome = serving => outcome,
        }
    }
}
