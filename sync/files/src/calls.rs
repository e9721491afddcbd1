//! Questions to another node, multiplexed over one connection that stays open.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use bincode::{Decode, Encode};
use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, oneshot};

use crate::hold::Outcome;
use crate::{Directories, Stream, codec};

/// Questions that wait to be sent, and that are being served, on one connection.
pub(crate) const CALLS_MAX: usize = 16_384;

#[derive(Encode, Decode)]
pub(crate) enum Request {
    /// Holds the response to a request that was sent this long ago.
    Hold { age: Duration, is_write: bool },
    /// Returns once the caller has applied everything in these directories; `Pending` if they are behind themselves.
    CatchUp(Vec<String>),
}

pub(crate) type Call = (Request, oneshot::Sender<Outcome>);

/// Sends the queued calls and delivers their responses, until the connection fails.
pub(crate) async fn make(
    stream: Box<dyn Stream>,
    mut queue: mpsc::Receiver<Call>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let waiting = Mutex::new(HashMap::<u64, oneshot::Sender<Outcome>>::new());
    let sending = async {
        let (mut calls, mut number) = (Vec::new(), 0_u64);
        while queue.recv_many(&mut calls, 256).await > 0 {
            let mut bytes = Vec::new();
            for (request, reply) in calls.drain(..) {
                number += 1;
                bytes.extend(codec::frame(&(number, request)));
                waiting.lock().insert(number, reply);
            }
            if waiting.lock().len() > 2 * CALLS_MAX {
                break;
            }
            writer.write_all(&bytes).await?;
            writer.flush().await?;
        }
        Ok(())
    };
    let receiving = async {
        let mut reader = BufReader::new(reader);
        loop {
            let (number, outcome): (u64, Outcome) = codec::receive(&mut reader).await?;
            if let Some(reply) = waiting.lock().remove(&number) {
                let _ = reply.send(outcome);
            }
        }
    };
    tokio::select! {
        ended = sending => ended,
        ended = receiving => ended,
    }
}

pub(crate) async fn serve(
    own: &Directories,
    peer: &str,
    stream: Box<dyn Stream>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let requests = stream::unfold(BufReader::new(reader), |mut reader| async {
        let request = codec::receive::<(u64, Request)>(&mut reader).await.ok()?;
        Some((request, reader))
    });
    let mut requests = std::pin::pin!(requests);
    let mut running = FuturesUnordered::new();
    let mut bytes = Vec::new();
    loop {
        tokio::select! {
            // Responses that are ready together share one write.
            biased;
            Some(response) = running.next() => bytes.extend(codec::frame(&response)),
            next = requests.next(), if running.len() < CALLS_MAX && bytes.len() < 4096 => match next {
                Some((number, request)) => {
                    running.push(async move { (number, respond(own, peer, request).await) });
                }
                None => return Ok(()),
            },
            () = std::future::ready(()), if !bytes.is_empty() => {
                writer.write_all(&std::mem::take(&mut bytes)).await?;
                writer.flush().await?;
            }
        }
    }
}

async fn respond(own: &Directories, peer: &str, request: Request) -> Outcome {
    match request {
        Request::Hold { age, is_write } => {
            let now = Instant::now();
            let sent = now.checked_sub(age).unwrap_or(now);
            let times = (sent, crate::hold::earliest(sent));
            own.hold(times, is_write, (!is_write).then_some(0)).await
        }
        Request::CatchUp(names) => {
            let all = own.trees();
            let trees = || all.iter().filter(|tree| names.contains(&tree.name));
            let is_current = || trees().all(|tree| tree.is_current());
            let was_current = is_current();
            for tree in trees() {
                // A directory that cannot be read has nothing to offer.
                tokio::select! {
                    () = tree.await_follower(peer) => {}
                    () = tree.unavailable() => {}
                    () = tree.stop.cancelled() => {}
                }
            }
            match was_current && is_current() {
                true => Outcome::Replicated,
                false => Outcome::Pending,
            }
        }
    }
}
