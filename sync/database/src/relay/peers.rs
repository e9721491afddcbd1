//! Connections between agents. Each begins with a request and its response, as frames.
//! What follows depends on the request.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use basic_database_types::{Code, Error, Stream};
use basic_writer::frame::{read, write};
use basic_writer::{Version, accept_for};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::io::InspectReader;
use tracing::debug;

use super::replication;
use super::transport::{self, on_own_task};
use crate::data::history::Log;
use crate::state::status::SILENCE_MAX;
use crate::{Primary, Result, TICK};

/// Connections that one standby or copy may have to its source.
const TUNNELS_MAX: usize = 32;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Purpose {
    /// Statuses follow, as frames.
    Watch,
    /// The bytes of a connection to the server follow, for an app, ...
    Client,
    /// ... for a client at that address, ...
    OutsideClient(IpAddr),
    /// ... for a client of the Unix socket that has this account or none, ...
    AccountClient(Option<String>),
    /// ... for a standby, ...
    Replicate,
    /// ... or for a program that copies it.
    Copy,
    /// The output of the engine's snapshot program follows.
    Snapshot,
    /// A frame with a length follows, and then an exact copy of the server. 0.2.0 refuses it.
    ExactCopy,
    /// One frame follows, once the server has applied that much.
    Checksums(Log),
}

impl Purpose {
    pub(crate) fn is_client(&self) -> bool {
        matches!(
            self,
            Self::Client | Self::OutsideClient(_) | Self::AccountClient(_)
        )
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) term: Option<Version>,
    pub(crate) purpose: Purpose,
}

impl Primary {
    /// Connects to a peer, which must be in this node's term.
    pub(crate) async fn open(&self, node: &str, purpose: Purpose) -> Result<Box<dyn Stream>> {
        let term = self.view().term;
        self.open_in(term, node, purpose).await
    }

    pub(crate) async fn open_in(
        &self,
        term: Option<Version>,
        node: &str,
        purpose: Purpose,
    ) -> Result<Box<dyn Stream>> {
        let address = self
            .view()
            .membership
            .others
            .get(node)
            .map(|member| member.address);
        let is_client = purpose.is_client();
        let connect = if is_client {
            &self.0.connect_client
        } else {
            &self.0.connect
        };
        let opening = async {
            let mut stream =
                connect(node.to_owned(), address.ok_or(io::ErrorKind::NotFound)?).await?;
            write(&mut stream, &Request { term, purpose }).await?;
            let response: Result<()> = read(&mut stream).await?;
            Ok::<_, io::Error>(response.map(|()| stream))
        };
        let outcome = timeout(2 * SILENCE_MAX, opening)
            .await
            .unwrap_or_else(|late| Err(late.into()));
        outcome.map_err(|error| {
            Error::new(
                Code::Peer,
                format!("cannot reach the agent on {node}: {error}"),
            )
        })?
    }

    /// Leads the connections to `listener` to a peer's server. Dropping the future ends them.
    pub(crate) async fn tunnel(
        &self,
        listener: &TcpListener,
        node: &str,
        purpose: Purpose,
    ) -> Error {
        let term = self.view().term;
        let mut tunnels = FuturesUnordered::new();
        let engine = self.view().local.engine.clone();
        let engine = engine.filter(|_| matches!(purpose, Purpose::Replicate));
        let runtime = self.next_runtime();
        let carry = |local: TcpStream| {
            let this = self.clone();
            let node = node.to_owned();
            let purpose = purpose.clone();
            let engine = engine.clone();
            on_own_task("database tunnels", runtime.clone(), async move {
                local.set_nodelay(true)?;
                let remote = this
                    .open_in(term, &node, purpose)
                    .await
                    .map_err(io::Error::other)?;
                match engine {
                    Some(engine) => {
                        let remote =
                            InspectReader::new(remote, move |_: &[u8]| this.0.activity.note());
                        replication::join_source(local, Box::new(remote), engine).await
                    }
                    None => transport::join(Box::new(local), remote).await,
                }
            })
        };
        loop {
            tokio::select! {
                biased;
                Some(outcome) = tunnels.next() => {
                    debug!(?outcome, node, "a replication connection has ended");
                    // The source may have died. MySQL reconnects at once, and after a failure only a second later.
                    // So that attempt stays in the backlog, where the next source's tunnel finds it.
                    if engine.is_some() {
                        sleep(TICK).await;
                    }
                }
                accepted = accept_for(&runtime, listener.accept()), if tunnels.len() < TUNNELS_MAX => match accepted {
                    Ok((local, _)) => tunnels.push(carry(local)),
                    Err(error) => return Error::new(Code::Other, format!("cannot accept a local connection: {error}")),
                },
            }
        }
    }

    /// Receives a peer's statuses.
    pub(crate) async fn follow(self, peer: String) -> io::Result<()> {
        let stream = self.open(&peer, Purpose::Watch).await;
        let stream = stream.map_err(io::Error::other)?;
        self.0.mesh.receive_statuses(&peer, stream, |_| {}).await
    }
}

pub(crate) async fn connect_local(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The server takes the loopback address `source` for the client's.
pub(crate) async fn connect_local_from(source: Ipv4Addr, port: u16) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((source, 0).into())?;
    let stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
