//! Copies the bytes of one forwarded connection, and ends it at a good moment when its service is about to stop.
//!
//! The protocol is unknown and may be encrypted, so the moment follows from who has spoken last. A client that has had a
//! response and is silent is between two requests. Its client then sees the close of an idle connection, which
//! browsers and libraries expect, and it connects again.

use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use basic_balancer::Stream;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::stores::hold::Holds;
use crate::tunnel::relay::read_chunk;
use crate::tunnel::transfers::{Direction, Run, Transfers};
use crate::tunnel::unanswered::Unanswered;

/// The most bytes that are copied at once.
pub const CHUNK: usize = 32 << 10;
const IDLE_MAX: Duration = Duration::from_secs(2 * 3600);
/// How long a client may go on sending after the service has closed its side.
const LINGER_MAX: Duration = Duration::from_secs(10);
/// While closing, a connection that has been silent this long after a response is ended ...
pub const QUIET: Duration = Duration::from_millis(500);
/// ... and usually after this time, a busy one is ended before its next request is passed on.
pub const BUSY_MAX: Duration = Duration::from_secs(2);
/// A response after this long counts as slow. It is half of the default timeout of a probe.
const SLOW: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    /// From this time on, no further request is passed on.
    deadline: Option<Instant>,
    unanswered: Unanswered,
    run: Run,
}

/// When a service last began a response for which its client had waited long. An app that is only busy goes on sending those.
#[derive(Debug, Default)]
pub struct SlowResponses(Mutex<Option<Instant>>);

/// What concerns a connection to a service of this node.
#[derive(Clone, Copy)]
pub struct Serving<'a> {
    /// The service's bytes wait there until the files and the commits before them are on the other nodes.
    pub holds: Option<&'a Holds>,
    pub slow_responses: &'a SlowResponses,
}

impl SlowResponses {
    pub fn has_one_within(&self, time: Duration) -> bool {
        self.0.lock().is_some_and(|last| last.elapsed() < time)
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
                .deadline
                .is_some_and(|deadline| deadline <= Instant::now())
    }
}

/// After an error, a response may be incomplete. `closing` returns how long a busy connection may still pass requests on.
///
/// A future is compiled in the crate that polls it, unless it is boxed. Its callers are built for size, and this crate
/// for speed.
#[inline(never)]
pub fn run<'a>(
    client: &'a mut dyn Stream,
    server: &'a mut dyn Stream,
    closing: Pin<&'a mut (dyn Future<Output = Duration> + Send + 'a)>,
    serving: Option<Serving<'a>>,
    transfers: &'a Transfers,
) -> BoxFuture<'a, io::Result<()>> {
    Box::pin(relay(client, server, closing, serving, transfers))
}

async fn relay(
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    closing: impl Future<Output = Duration>,
    serving: Option<Serving<'_>>,
    transfers: &Transfers,
) -> io::Result<()> {
    let progress = Mutex::new(Progress {
        turn: Turn::Client,
        since: Instant::now(),
        deadline: None,
        unanswered: Unanswered::new(std::time::Instant::now()),
        run: Run::new(Direction::ToService, Instant::now()),
    });
    let (from_client, to_client) = split(client);
    let (from_server, to_server) = split(server);
    let copying = async {
        let mut requests = pin!(copy_requests(from_client, to_server, &progress, transfers));
        let mut responses = pin!(copy_responses(
            from_server,
            to_client,
            &progress,
            serving,
            transfers
        ));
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
        let grace = closing.await;
        progress.lock().deadline = Some(Instant::now() + grace);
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
    transfers: &Transfers,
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
            let follows_response = progress.turn == Turn::Client;
            progress.enter(Turn::Service);
            let now = progress.since;
            if (progress.unanswered).note_request(&buffer, follows_response, now.into_std()) {
                progress.run = Run::new(Direction::ToService, now);
            }
            (progress.run).note(Direction::ToService, buffer.len(), transfers, now);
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
    serving: Option<Serving<'_>>,
    transfers: &Transfers,
) -> io::Result<()> {
    while let buffer = read_chunk::<CHUNK>(&mut server).await?
        && !buffer.is_empty()
    {
        let answered = {
            let mut progress = progress.lock();
            let (turn, asked) = (progress.turn, progress.since);
            progress.enter(Turn::Delivery);
            if let Some(serving) = serving
                && turn == Turn::Service
                && progress.since - asked >= SLOW
            {
                *serving.slow_responses.0.lock() = Some(progress.since);
            }
            let now = progress.since;
            (progress.run).note(Direction::ToClient, buffer.len(), transfers, now);
            (progress.unanswered).note_response(buffer.len(), now.into_std())
        };
        if let Some(holds) = serving.and_then(|serving| serving.holds) {
            let held = holds.hold_unread(answered.since, answered.received);
            held.await.map_err(io::Error::other)?;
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
