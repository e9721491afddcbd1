//! Copies the bytes of one forwarded connection, and ends it at a good moment when its service is about to stop.
//!
//! The protocol is unknown and may be encrypted, so the moment follows from who has spoken last. A client that has had a
//! response and is silent is between two requests. Its client then sees the close of an idle connection, which
//! browsers and libraries expect, and it connects again.

use std::io;
use std::pin::Pin;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use basic_agent_wiring::hold::Holds;
use basic_agent_wiring::relay::read_chunk;
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::proxies::DRAIN_MAX;

pub(super) const CHUNK: usize = 32 << 10;
const IDLE_MAX: Duration = Duration::from_secs(2 * 3600);
/// How long a client may go on sending after the service has closed its side.
const LINGER_MAX: Duration = Duration::from_secs(10);
/// While closing, a connection that has been silent this long after a response is ended ...
const QUIET: Duration = Duration::from_millis(500);
/// ... and after this time, a busy one is ended before its next request is passed on.
const BUSY_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The forwarded connections to this node's services.
/// A new connection notifies nobody, because all others wait for a drain.
#[derive(Debug, Default)]
pub(crate) struct Connections(watch::Sender<Counts>);

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    open: usize,
    drains: usize,
    /// How many drains have begun.
    generation: u64,
}

/// One connection, until it is dropped.
pub(super) struct Open {
    counts: watch::Sender<Counts>,
    generation: u64,
}

/// No connection is admitted until this is dropped.
pub(crate) struct Drained(watch::Sender<Counts>);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Turn {
    /// Nothing has been sent yet, or the last bytes were the service's.
    Client,
    /// The service has yet to respond.
    Service,
    /// A part of the response is on its way to the client.
    Delivery,
}

struct Progress {
    turn: Turn,
    since: Instant,
    closing_since: Option<Instant>,
}

/// Follows the last byte of a relayed response. Reading it fails if the relay has, so that a part is not taken for the whole.
#[derive(Clone, Default)]
pub(super) struct Ending(pub(super) Arc<Mutex<Option<io::Error>>>);

impl AsyncRead for Ending {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.lock().take().map_or(Ok(()), Err))
    }
}

impl Connections {
    /// `None` while they are drained.
    pub(super) fn admit(&self) -> Option<Open> {
        let mut open = None;
        self.0.send_if_modified(|counts| {
            if counts.drains == 0 {
                counts.open += 1;
                open = Some(Open {
                    counts: self.0.clone(),
                    generation: counts.generation,
                });
            }
            false
        });
        open
    }

    pub(super) fn count(&self) -> usize {
        self.0.borrow().open
    }

    /// Tells the present connections to end.
    pub(super) fn begin_drain(&self) -> Drained {
        self.0.send_modify(|counts| {
            counts.generation += u64::from(counts.drains == 0);
            counts.drains += 1;
        });
        Drained(self.0.clone())
    }

    /// Returns when a drain begins.
    pub(super) async fn next_drain(&self) {
        let generation = self.0.borrow().generation;
        let _ = self
            .0
            .subscribe()
            .wait_for(|counts| counts.generation > generation)
            .await;
    }

    /// Ends the connections, and waits for that as long as for the proxies' requests.
    pub(crate) async fn drain(&self) -> Drained {
        let drained = self.begin_drain();
        let mut counts = self.0.subscribe();
        let _ = timeout(DRAIN_MAX, counts.wait_for(|it| it.open == 0)).await;
        drained
    }
}

impl Open {
    /// Returns once a drain has begun.
    pub(super) async fn closing(&self) {
        let _ = self
            .counts
            .subscribe()
            .wait_for(|counts| counts.generation > self.generation)
            .await;
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.counts.send_if_modified(|counts| {
            counts.open -= 1;
            counts.open == 0
        });
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        self.0.send_modify(|counts| counts.drains -= 1);
    }
}

impl Progress {
    fn enter(&mut self, turn: Turn) {
        self.turn = turn;
        self.since = Instant::now();
    }

    fn is_between_requests(&self) -> bool {
        self.turn == Turn::Client && self.since.elapsed() >= QUIET
    }

    fn refuses_request(&self) -> bool {
        self.turn == Turn::Client
            && self
                .closing_since
                .is_some_and(|it| it.elapsed() >= BUSY_MAX)
    }
}

/// With `holds`, the service's bytes wait until the files and the commits before them are on the other nodes.
/// After an error, a response may be incomplete.
pub(super) async fn run(
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    closing: impl Future<Output = ()>,
    holds: Option<&Holds>,
) -> io::Result<()> {
    let progress = Mutex::new(Progress {
        turn: Turn::Client,
        since: Instant::now(),
        closing_since: None,
    });
    let (from_client, to_client) = split(client);
    let (from_server, to_server) = split(server);
    let copying = async {
        let mut requests = pin!(copy_requests(from_client, to_server, &progress));
        let mut responses = pin!(copy_responses(from_server, to_client, &progress, holds));
        tokio::select! {
            outcome = &mut requests => {
                outcome?;
                responses.await
            }
            outcome = &mut responses => {
                outcome?;
                // Closing a socket with unread bytes would reset it, and could discard the response.
                let _ = timeout(LINGER_MAX, requests).await;
                Ok(())
            }
        }
    };
    let idle = async {
        loop {
            let deadline = progress.lock().since + IDLE_MAX;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    };
    let drained = async {
        closing.await;
        progress.lock().closing_since = Some(Instant::now());
        while !progress.lock().is_between_requests() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        outcome = copying => outcome,
        () = idle => Ok(()),
        () = drained => Ok(()),
    }
}

async fn copy_requests(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    progress: &Mutex<Progress>,
) -> io::Result<()> {
    let mut is_writable = true;
    while let buffer = read_chunk::<CHUNK>(&mut client).await?
        && !buffer.is_empty()
    {
        {
            let mut progress = progress.lock();
            if progress.refuses_request() {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            progress.enter(Turn::Service);
        }
        // A service that has stopped reading may have responded already.
        is_writable = is_writable && pass(&mut server, &buffer).await.is_ok();
    }
    let _ = server.shutdown().await;
    Ok(())
}

async fn copy_responses(
    mut server: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
    progress: &Mutex<Progress>,
    holds: Option<&Holds>,
) -> io::Result<()> {
    let mut covered = std::time::Instant::now();
    while let buffer = read_chunk::<CHUNK>(&mut server).await?
        && !buffer.is_empty()
    {
        progress.lock().enter(Turn::Delivery);
        if let Some(holds) = holds {
            let since = std::mem::replace(&mut covered, std::time::Instant::now());
            holds.hold_unread(since).await.map_err(io::Error::other)?;
        }
        pass(&mut client, &buffer).await?;
        let mut progress = progress.lock();
        if progress.turn == Turn::Delivery {
            progress.enter(Turn::Client);
        }
    }
    client.shutdown().await
}

async fn pass(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// The client's end and the service's.
    fn connect(connections: &Connections) -> (DuplexStream, DuplexStream) {
        let (client, near) = duplex(64);
        let (far, service) = duplex(64);
        let open = connections.admit().unwrap();
        tokio::spawn(async move { run(near, far, open.closing(), None).await });
        (client, service)
    }

    async fn passes(from: &mut DuplexStream, to: &mut DuplexStream) -> bool {
        from.write_u8(7).await.is_ok() && to.read_u8().await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_waits_for_a_response_and_admits_nobody() {
        let connections = Arc::new(Connections::default());
        let (mut client, mut service) = connect(&connections);
        assert!(passes(&mut client, &mut service).await);
        let shared = connections.clone();
        let draining = tokio::spawn(async move { shared.drain().await });
        sleep(DRAIN_MAX / 2).await;
        assert!(!draining.is_finished() && connections.admit().is_none());
        assert!(passes(&mut service, &mut client).await);
        let responded = Instant::now();
        let drained = draining.await.unwrap();
        assert!(responded.elapsed() < 2 * QUIET);
        assert!(client.read_u8().await.is_err());
        drop(drained);
        assert!(connections.admit().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_connection_is_ended_before_a_request_reaches_the_service() {
        let connections = Arc::new(Connections::default());
        let (mut client, mut service) = connect(&connections);
        let shared = connections.clone();
        let draining = tokio::spawn(async move { shared.drain().await });
        let began = Instant::now();
        while passes(&mut client, &mut service).await {
            assert!(passes(&mut service, &mut client).await);
            sleep(QUIET / 5).await;
        }
        draining.await.unwrap();
        assert!((BUSY_MAX..DRAIN_MAX).contains(&began.elapsed()));
    }

    #[tokio::test]
    async fn a_client_that_has_closed_its_side_still_gets_the_response() {
        let (mut client, mut service) = connect(&Connections::default());
        client.shutdown().await.unwrap();
        assert!(service.read_u8().await.is_err());
        assert!(passes(&mut service, &mut client).await);
    }
}
