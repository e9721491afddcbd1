//! Serves verification requests from this node's store, for peers and for this node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_os::causes::with_causes;
use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::super::Stream;
use super::super::driver::Command;
use super::super::incoming::{invalid, read_body, read_length, silent};
use crate::codec::{self, FRAME_BYTES_MAX};
use crate::model::Timestamp;
use crate::storage::repair::Mend;
use crate::storage::state;
use crate::storage::{self, Storage, StoreError};
use crate::verify::indexes::{FAULTS_MAX, Place};
use crate::verify::message::{RANGES_MAX, RangeDigest};
use crate::verify::{Answer, Request, indexes, survey};

/// The maximum number of peers' comparisons that this node serves concurrently.
const SERVED_MAX: usize = 2;
/// The number of table ranges checked per request.
const CHECKS: usize = 16;
/// The idle timeout of a connection.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The timeout for sending a response.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves verification requests. Clones share their state.
#[derive(Clone)]
pub(in crate::net) struct Responder {
    storage: Arc<dyn Storage>,
    commands: mpsc::Sender<Command>,
    served: Arc<Semaphore>,
}

impl Responder {
    pub(in crate::net) fn new(storage: Arc<dyn Storage>, commands: mpsc::Sender<Command>) -> Self {
        Self {
            storage,
            commands,
            served: Arc::new(Semaphore::new(SERVED_MAX)),
        }
    }

    /// This node's low watermark, up to which tombstones may have been garbage-collected. The error
    /// describes a failed read.
    pub(super) fn floor(&self) -> Result<Timestamp, String> {
        let settlement = storage::read(&*self.storage, storage::settlement);
        Ok(settlement.map_err(|error| with_causes(&error))?.floor)
    }

    /// Serves a peer's requests until it disconnects.
    pub(in crate::net) async fn serve(&self, stream: &mut Box<dyn Stream>) -> io::Result<()> {
        let place = self.served.try_acquire();
        loop {
            let asked = timeout(SILENCE_MAX, async {
                let Some(length) = read_length(stream, FRAME_BYTES_MAX).await? else {
                    return Ok(None);
                };
                read_body(stream, length).await.map(Some)
            });
            let Some(frame) = asked.await.map_err(|_| silent())?? else {
                return Ok(());
            };
            let request = codec::decode_request(&frame).map_err(invalid)?;
            drop(frame);
            let response = match &place {
                Ok(_) => self.respond(request).await,
                Err(_) => Answer::Busy,
            };
            let frame = codec::encode_answer(&response);
            let send = async {
                stream.write_all(&frame).await?;
                stream.flush().await
            };
            timeout(SEND_TIMEOUT, send).await.map_err(|_| silent())??;
            if place.is_err() {
                return Ok(());
            }
        }
    }

    /// Handles one request. Reads run on a blocking thread, in short transactions that do not delay
    /// commits for long.
    pub(super) async fn respond(&self, request: Request) -> Answer {
        if let Request::Mend { work } = request {
            return self.repair(work).await;
        }
        let storage = self.storage.clone();
        let read = tokio::task::spawn_blocking(move || read(&*storage, request));
        match read.await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => Answer::Failed(with_causes(&error)),
            Err(_) => Answer::Failed("the read task ended early".to_owned()),
        }
    }

    async fn repair(&self, work: Vec<Mend>) -> Answer {
        let (reply, replied) = oneshot::channel();
        let stopping = || Answer::Failed("the node is stopping".to_owned());
        let command = Command::Repair { work, reply };
        if self.commands.send(command).await.is_err() {
            return stopping();
        }
        match replied.await {
            Ok(Ok(outcomes)) => Answer::Mended(outcomes),
            Ok(Err(reason)) => Answer::Failed(reason),
            Err(_) => stopping(),
        }
    }

    /// Splits the keys starting at `from` into ranges of bounded size. Returns each range's end and
    /// digest, and whether the last range reaches the end of the keys.
    pub(super) async fn cut(&self, from: Bytes) -> Result<Cut, Answer> {
        let storage = self.storage.clone();
        let cut = tokio::task::spawn_blocking(move || cut(&*storage, from));
        match cut.await {
            Ok(Ok(cut)) => Ok(cut),
            Ok(Err(error)) => Err(Answer::Failed(with_causes(&error))),
            Err(_) => Err(Answer::Failed("the read task ended early".to_owned())),
        }
    }
}

/// Consecutive ranges of this node's keys.
#[derive(Default)]
pub(super) struct Cut {
    pub(super) bounds: Vec<Bytes>,
    pub(super) digests: Vec<RangeDigest>,
    pub(super) to_end: bool,
}

fn cut(storage: &dyn Storage, mut from: Bytes) -> Result<Cut, StoreError> {
    let mut cut = Cut::default();
    while cut.digests.len() < RANGES_MAX {
        let stretch = storage::read(storage, |reader| survey::stretch(reader, &from, None))?;
        cut.digests.push(stretch.digest);
        let Some(next) = stretch.next else {
            cut.to_end = true;
            break;
        };
        cut.bounds.push(next.clone());
        from = next;
    }
    Ok(cut)
}

fn read(storage: &dyn Storage, request: Request) -> Result<Answer, StoreError> {
    Ok(match request {
        Request::Digests {
            from,
            bounds,
            to_end,
        } => {
            let ends = bounds.iter().map(|end| Some(&**end));
            let ends = ends.chain(to_end.then_some(None));
            let mut digests = Vec::new();
            let mut begin: &[u8] = &from;
            for end in ends {
                digests.push(range(storage, begin, end)?);
                begin = end.unwrap_or_default();
            }
            Answer::Digests(digests)
        }
        Request::Items { from, to } => {
            let (items, more) = storage::read(storage, |reader| {
                survey::items(reader, &from, to.as_deref())
            })?;
            Answer::Items { items, more }
        }
        Request::Documents { keys } => storage::read(storage, |reader| {
            Ok(Answer::Documents {
                vector: state::vector(reader)?,
                held: survey::documents(reader, &keys)?,
            })
        })?,
        Request::Check { from } => check(storage, from)?,
        Request::Mend { .. } => Answer::Failed("not a read request".to_owned()),
    })
}

/// Checks several table ranges, each in its own read transaction.
fn check(storage: &dyn Storage, from: Place) -> Result<Answer, StoreError> {
    let (mut rows, mut faults, mut next) = (0, Vec::new(), Some(from));
    for _ in 0..CHECKS {
        let Some(from) = next.take() else { break };
        let checked = storage::read(storage, |reader| indexes::check(reader, &from))?;
        rows += checked.rows;
        faults.extend(checked.faults);
        next = checked.next;
        if faults.len() >= FAULTS_MAX {
            break;
        }
    }
    Ok(Answer::Checked { rows, faults, next })
}

/// The digest of a range of any length, computed in several bounded read transactions.
fn range(storage: &dyn Storage, from: &[u8], to: Option<&[u8]>) -> Result<RangeDigest, StoreError> {
    let mut digest = RangeDigest::default();
    let mut from = Bytes::copy_from_slice(from);
    loop {
        let stretch = storage::read(storage, |reader| survey::stretch(reader, &from, to))?;
        digest.sum.add(stretch.digest.sum);
        digest.count += stretch.digest.count;
        match stretch.next {
            Some(next) => from = next,
            None => return Ok(digest),
        }
    }
}
