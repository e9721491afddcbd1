//! Streams the rest of a request body to the endpoint.
//!
//! The body is not buffered, so memory use is constant and a slow server applies backpressure to
//! the client. Either side can fail ([`UploadError`]).

use std::rc::Rc;

use tokio::io::AsyncRead;

use super::buffer::{Buffer, Buffers};
use super::problem::Failure;
use super::request::Payload;
use super::timeouts::{Lane, Timers};
use super::transfer::{self, TransferError};
use super::transport::WriteHalf;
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
    }
}

/// Sends the rest of a body whose buffered part has been sent. Bytes after the body stay in `buffer`.
pub(super) async fn upload(
    timers: &Timers,
    timeouts: &Timeouts,
    buffers: &Rc<Buffers>,
    client: &mut (impl AsyncRead + Unpin),
    endpoint: &mut WriteHalf<'_>,
    payload: &mut Payload,
    buffer: &mut Buffer,
) -> Result<(), UploadError> {
    // The body is incomplete, so the old buffer holds no pipelined data.
    *buffer = buffers.large();
    while !payload.is_whole() {
        read_body(timers, timeouts, client, payload, buffer)
            .await
            .map_err(UploadError::Client)?;
        let limit = timeouts.response_head;
        let mut ready = payload.ready(buffer);
        match transfer::write(timers, Lane::Request, limit, endpoint, &mut ready).await {
            Ok(()) => payload.sent(buffer),
            Err(TransferError::Stopped) => return Err(UploadError::Client(Failure::Stopped)),
            Err(_) => return Err(UploadError::Endpoint),
        }
    }
    Ok(())
}
