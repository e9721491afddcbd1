//! Streams the rest of a request body to the endpoint.
//!
//! What `spool.rs` has received ahead goes first. Memory use is constant, and a slow server applies
//! backpressure to the client. Either side can fail ([`UploadError`]).

use tokio::io::AsyncRead;

use super::buffer::Buffer;
use super::problem::Failure;
use super::request::Payload;
use super::spool::Spooled;
use super::timeouts::{Lane, Timers};
use super::transfer::{self, Backlog, TransferError};
use super::transport::WriteHalf;
use super::worker::Worker;
use crate::config::Timeouts;

/// Why an upload did not complete.
pub(super) enum UploadError {
    /// The client failed, so no response is awaited.
    Client(Failure),
    /// The endpoint stopped reading. It may have responded already.
    Endpoint,
}

/// Reads the next bytes of a body into `buffer`.
pub(super) async fn read_body(
    timers: &Timers,
    timeouts: &Timeouts,
    client: &mut (impl AsyncRead + Unpin),
    payload: &mut Payload,
    buffer: &mut Buffer,
) -> Result<(), Failure> {
    let limit = timeouts.body_idle;
    let left = payload.timers(timers.now(), limit);
    match transfer::read(timers, Lane::Request, left, client, buffer).await {
        Ok(1..) => Ok(payload.take(buffer)?),
        Ok(0)
        | Err(TransferError::Io(_) | TransferError::ClientLeft | TransferError::Abandoned) => {
            Err(Failure::ClientLeft)
        }
        Err(TransferError::Overdue) => Err(Failure::BodyStalled(limit)),
        Err(TransferError::Stopped) => Err(Failure::Stopped),
        Err(TransferError::Exhausted) => Err(Failure::Exhausted),
    }
}

/// Sends the rest of a body whose buffered part has been sent. Bytes after the body stay in `buffer`.
pub(super) async fn upload(
    worker: &Worker,
    timers: &Timers,
    spooled: Option<Box<Spooled>>,
    client: &mut (impl AsyncRead + Unpin),
    endpoint: &mut WriteHalf<'_>,
    payload: &mut Payload,
    buffer: &mut Buffer,
) -> Result<(), UploadError> {
    let timeouts = &worker.timeouts();
    let backlog = Backlog::to_endpoint(&worker.resources);
    let mut send = async |mut bytes: &[u8]| {
        backlog.record_read(bytes.len());
        let limit = timeouts.response_head;
        let sending =
            transfer::write_body(timers, Lane::Request, limit, endpoint, &mut bytes, &backlog);
        sending.await.map_err(|error| match error {
            TransferError::Stopped => UploadError::Client(Failure::Stopped),
            TransferError::Exhausted => UploadError::Client(Failure::Exhausted),
            _ => UploadError::Endpoint,
        })
    };
    // The body is incomplete, so the old buffer holds no pipelined data.
    *buffer = worker.buffers.large();
    if let Some(mut spooled) = spooled {
        loop {
            let reading = Box::pin(spooled.read());
            let read = timers.within(Lane::Request, timeouts.body_idle, reading);
            let Ok(Ok(piece)) = read.await else {
                return Err(UploadError::Client(Failure::BodyLost));
            };
            if piece.is_empty() {
                break;
            }
            send(&piece).await?;
        }
        std::mem::swap(payload, &mut spooled.payload);
        std::mem::swap(buffer, &mut spooled.buffer);
    }
    loop {
        send(payload.ready(buffer)).await?;
        payload.sent(buffer);
        if payload.is_whole() {
            return Ok(());
        }
        read_body(timers, timeouts, client, payload, buffer)
            .await
            .map_err(UploadError::Client)?;
    }
}
