//! Connects to an app by host name: tries every address and follows DNS changes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use basic_balancer::{Connect, Connecting, HttpVersion, Stream};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use basic_agent_config::HostPort;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Head start of one address over the next (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The latest known addresses of a host.
pub(crate) struct Addresses(ArcSwap<Vec<SocketAddr>>);

/// IPv4 first, as most servers listen there.
pub(crate) async fn look_up(host: &HostPort) -> io::Result<Vec<SocketAddr>> {
    let mut found: Vec<_> = lookup_host((host.host(), host.port())).await?.collect();
    found.sort_by_key(SocketAddr::is_ipv6);
    found.dedup();
    Ok(found)
}

impl Addresses {
    pub(crate) fn fixed(found: Vec<SocketAddr>) -> Arc<Self> {
        Arc::new(Self(ArcSwap::from_pointee(found)))
    }

    /// Refreshes `found` in the background until dropped, so that a slow resolver delays no request.
    pub(crate) fn following(host: HostPort, found: Vec<SocketAddr>) -> Arc<Self> {
        let addresses = Self::fixed(found);
        let weak = Arc::downgrade(&addresses);
        tokio::spawn(async move {
            loop {
                sleep(REFRESH_INTERVAL).await;
                let Some(addresses) = weak.upgrade() else {
                    return;
                };
                match look_up(&host).await {
                    Ok(found) => addresses.0.store(Arc::new(found)),
                    Err(error) => tracing::debug!(%host, %error, "keeping the app's addresses"),
                }
            }
        });
        addresses
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.0
            .load()
            .first()
            .is_some_and(|address| address.ip().is_loopback())
    }

    pub(crate) async fn open(&self) -> io::Result<TcpStream> {
        let mut attempts = FuturesUnordered::new();
        let mut failure = None;
        for address in self.0.load_full().iter() {
            attempts.push(basic_os::direct::connect(*address));
            match timeout(ATTEMPT_DELAY, attempts.next()).await {
                Ok(Some(Ok(stream))) => return Ok(stream),
                Ok(Some(Err(error))) => failure = failure.or(Some(error)),
                Ok(None) | Err(_) => {}
            }
        }
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
    }
}

impl Connect for Addresses {
    fn connect(&self, _: HttpVersion) -> Connecting<'_> {
        Box::pin(async move {
            let stream = self.open().await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn every_address_is_tried_and_an_outdated_one_is_replaced() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (live, dead) = (listener.local_addr().unwrap(), closed.local_addr().unwrap());
        let stream = Addresses::fixed(vec![dead, live]).open().await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), live);

        let host = format!("localhost:{}", live.port()).parse().unwrap();
        let moved = Addresses::following(host, vec![dead]);
        let found = async {
            while moved.open().await.is_err() {
                sleep(ATTEMPT_DELAY).await;
            }
        };
        timeout(Duration::from_secs(60), found).await.unwrap();
    }
}
