//! What a store needs of the agent in order to reach its peers.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// Another node.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Its peer port.
    pub address: SocketAddr,
    /// Its agent is running, according to gossip.
    pub live: bool,
    /// It stopped gracefully, and does not count towards a majority.
    pub left: bool,
}

/// A private, authenticated connection to another agent.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Connects to the named node at an address, and fails within seconds if it cannot. The error is
/// [`io::ErrorKind::Unsupported`] if that node runs without a database.
pub type Connect = Box<
    dyn Fn(String, SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync,
>;

/// Returns what a write must wait for before another node may see it, or `None` if that is nothing.
pub type Barrier = Arc<dyn Fn() -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> + Send + Sync>;
