//! A wide-area network on loopback: TCP relays that add a fixed delay and can be cut.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The delay in each direction.
pub(crate) const DELAY: Duration = Duration::from_millis(50);
const CHUNK_BYTES: usize = 64 << 10;
/// Chunks in flight in one direction. Beyond them, the sender gets backpressure.
const CHUNKS_MAX: usize = 256;

/// Dropping it closes all listeners and connections.
#[derive(Default)]
pub(crate) struct Relay {
    cut: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

impl Relay {
    /// Returns an address that leads to `target`.
    pub(crate) async fn expose(&mut self, target: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, cut) = (listener.local_addr()?, self.cut.subscribe());
        self.listeners.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let mut cut = cut.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = cut.wait_for(|cut| *cut) => {}
                        // The agents report a connection that fails.
                        _ = forward(client, target) => {}
                    }
                });
            }
        });
        Ok(address)
    }

    /// While it is cut, the relay closes every connection.
    pub(crate) fn set_cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::try_join!(delay(from_client, to_server), delay(from_server, to_client)).map(drop)
}

/// Reading continues while earlier chunks wait, so the delay does not add up.
async fn delay(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let length @ 1.. = from.read(&mut buffer).await? {
            let chunk = (Instant::now() + DELAY, buffer[..length].to_vec());
            sender.send(chunk).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        while let Some((due, chunk)) = chunks.recv().await {
            sleep_until(due).await;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
