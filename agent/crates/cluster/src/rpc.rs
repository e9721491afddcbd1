//! Requests from one agent to another over the peer port, for state that is not replicated.
//!
//! A connection carries one call as three frames, each a big-endian `u32` length and JSON: the method's name, the
//! request, and `{"Ok": response}` or `{"Err": message}`. An agent of a version without the method gives an error.
//! After the name of a streaming method, the connection is that method's own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use basic_membership::{Cluster, Member, MemberState, NodeId};
use basic_os::meter;
use basic_peer::framing::{read_frame, write_frame};
use basic_peer::{Connector, Incoming, PeerStream, Protocol};
use dashmap::DashMap;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The largest request or response, in bytes.
const FRAME_MAX: usize = 16 << 20;
/// Calls that are served at once, and that one fan-out makes at once.
const CALLS_MAX: usize = 64;
/// Connections that wait for a streaming method. A pool of database connections opens many at once.
const STREAMS_WAITING: usize = 1024;
/// How long a peer may take to send a request or to read a response.
const TRANSFER_MAX: Duration = Duration::from_secs(10);

type Outcome = Result<Box<RawValue>, String>;
type Handler = dyn Fn(&RawValue) -> BoxFuture<'static, Outcome> + Send + Sync;

/// Calls other agents and serves their calls. Clones share the handlers.
#[derive(Clone)]
pub struct Rpc {
    cluster: Cluster,
    connector: Connector,
    handlers: Arc<DashMap<&'static str, Arc<Handler>>>,
    streams: Arc<DashMap<&'static str, mpsc::Sender<Incoming>>>,
}

impl Rpc {
    /// Creates an endpoint with no handlers.
    pub fn new(cluster: Cluster, connector: Connector) -> Self {
        Self {
            cluster,
            connector,
            handlers: Arc::default(),
            streams: Arc::default(),
        }
    }

    /// Registers the handler of a method. It is cancelled when the caller disconnects.
    pub fn handle<Q, R, F>(
        &self,
        method: &'static str,
        handler: impl Fn(Q) -> F + Send + Sync + 'static,
    ) where
        Q: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, String>> + Send + 'static,
    {
        self.handlers.insert(
            method,
            Arc::new(move |request| {
                let response = serde_json::from_str(request.get()).map(&handler);
                Box::pin(async move {
                    let response = response.map_err(|error| error.to_string())?.await?;
                    to_raw_value(&response).map_err(|error| error.to_string())
                })
            }),
        );
    }

    /// Registers a streaming method, and returns the connections that peers open for it.
    pub fn accept(&self, method: &'static str) -> mpsc::Receiver<Incoming> {
        let (sender, receiver) = mpsc::channel(STREAMS_WAITING);
        self.streams.insert(method, sender);
        receiver
    }

    /// Connects to a node and sends the method name. A streaming method needs no further setup.
    pub async fn open(
        &self,
        node: &str,
        address: SocketAddr,
        method: &str,
    ) -> io::Result<PeerStream> {
        let connected = self.connector.connect(address, Protocol::Control).await;
        let (mut stream, name) = connected.map_err(io::Error::other)?;
        if name.as_str() != node {
            return Err(io::Error::other("another node has its address"));
        }
        write(&mut stream, &method).await?;
        Ok(stream)
    }

    /// Calls a method on one member, which may be this node.
    pub async fn call<R: DeserializeOwned>(
        &self,
        member: &Member,
        method: &str,
        request: &impl Serialize,
        limit: Duration,
    ) -> io::Result<R> {
        if !member.is_self && !member.is_present() {
            return Err(io::Error::other("the node is down"));
        }
        self.call_even_if_down(member, method, request, limit).await
    }

    /// Like [`Rpc::call`], without trusting gossip's verdict.
    pub(crate) async fn call_even_if_down<R: DeserializeOwned>(
        &self,
        member: &Member,
        method: &str,
        request: &impl Serialize,
        limit: Duration,
    ) -> io::Result<R> {
        let request = to_raw_value(request)?;
        let calling = async {
            if member.is_self {
                return Ok(self.dispatch(method, &request).await);
            }
            let mut stream = self.open(member.id.as_str(), member.peer, method).await?;
            write(&mut stream, &request).await?;
            read::<Outcome>(&mut stream).await
        };
        let response = timeout(limit, calling)
            .await??
            .map_err(|text| refusal(method, text))?;
        Ok(serde_json::from_str(response.get())?)
    }

    /// Calls a method on every member, including this node, in the order of their ids. A failed node gives an error.
    pub async fn call_all<R: DeserializeOwned>(
        &self,
        method: &str,
        request: &impl Serialize,
        limit: Duration,
    ) -> Vec<(NodeId, io::Result<R>)> {
        let members = self.cluster.members();
        let calls: Vec<_> = members
            .iter()
            .filter(|member| member.is_present() || member.state == MemberState::Failed)
            .map(|member| async move {
                (
                    member.id.clone(),
                    self.call(member, method, request, limit).await,
                )
            })
            .collect();
        stream::iter(calls).buffered(CALLS_MAX).collect().await
    }

    /// Whether a member has stopped. [`Rpc::call_all`] leaves those out.
    pub fn has_stopped_member(&self) -> bool {
        let members = self.cluster.members();
        members
            .iter()
            .any(|member| member.state == MemberState::Left)
    }

    /// Serves calls until the peer port closes.
    pub async fn serve(self, mut incoming: mpsc::Receiver<Incoming>) {
        let mut calls = JoinSet::new();
        while let Some(opened) = incoming.recv().await {
            if calls.len() >= CALLS_MAX {
                calls.join_next().await;
            }
            calls.spawn(meter::named(
                "calls from peers",
                self.clone().respond(opened),
            ));
        }
    }

    async fn respond(self, mut opened: Incoming) -> io::Result<()> {
        let method: String = timeout(TRANSFER_MAX, read(&mut opened.stream)).await??;
        if let Some(streams) = self.streams.get(method.as_str()) {
            return streams
                .try_send(opened)
                .map_err(|_| io::ErrorKind::WouldBlock.into());
        }
        let mut stream = opened.stream;
        let request: Box<RawValue> = timeout(TRANSFER_MAX, read(&mut stream)).await??;
        tokio::select! {
            outcome = self.dispatch(&method, &request) => timeout(TRANSFER_MAX, write(&mut stream, &outcome)).await?,
            _ = stream.read_u8() => Ok(()),
        }
    }

    async fn dispatch(&self, method: &str, request: &RawValue) -> Outcome {
        let handler = self.handlers.get(method).map(|found| Arc::clone(&found));
        handler.ok_or_else(|| not_served(method))?(request).await
    }
}

/// The wire format of the refusal of an unknown method. It must not change.
fn not_served(method: &str) -> String {
    format!("this agent does not serve {method}")
}

/// The wire has only a text. An unknown method becomes [`io::ErrorKind::Unsupported`], so that a caller can tell an
/// agent that lacks the feature, or is still starting, from a call that has failed.
fn refusal(method: &str, text: String) -> io::Error {
    if text == not_served(method) {
        io::Error::new(io::ErrorKind::Unsupported, text)
    } else {
        io::Error::other(text)
    }
}

impl fmt::Debug for Rpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rpc").finish_non_exhaustive()
    }
}

/// Calls a method of the agent at `address`, for a caller that is no member. There is no timeout.
pub async fn call_at<R: DeserializeOwned>(
    connector: &Connector,
    address: SocketAddr,
    method: &str,
    request: &impl Serialize,
) -> io::Result<R> {
    let connected = connector.connect(address, Protocol::Control).await;
    let (mut stream, _) = connected.map_err(io::Error::other)?;
    write(&mut stream, &method).await?;
    write(&mut stream, request).await?;
    read::<Result<R, String>>(&mut stream)
        .await?
        .map_err(|text| refusal(method, text))
}

async fn write(stream: &mut PeerStream, value: &impl Serialize) -> io::Result<()> {
    write_frame(stream, &serde_json::to_vec(value)?).await
}

async fn read<T: DeserializeOwned>(stream: &mut PeerStream) -> io::Result<T> {
    Ok(serde_json::from_slice(
        &read_frame(stream, FRAME_MAX).await?,
    )?)
}

/// A handler of calls holds a weak reference to its owner.
pub fn running<T>(owner: &std::sync::Weak<T>) -> Result<Arc<T>, String> {
    owner
        .upgrade()
        .ok_or_else(|| "the agent is stopping".to_owned())
}
