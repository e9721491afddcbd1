//! Tunnels an upgraded connection, such as a WebSocket.
//!
//! Bytes are copied in both directions, starting with those already received, until both sides
//! close or one fails. Half-close is supported. An error ends the tunnel but counts against neither
//! side, because the proxy does not know their protocol.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::buffer::Buffer;
use super::exchange::After;
use super::timeouts::{Interrupt, Lane, Timers};
use super::transfer::{self, Backlog, CONNECTOR_BYTES, TransferError};
use super::upstream::Upstream;
use super::worker::Worker;

/// Copies bytes in both directions until both have ended.
pub(super) async fn tunnel(
    worker: &Worker,
    timers: &Timers,
    (client_reads, client_writes): (
        &mut (impl AsyncRead + Unpin),
        &mut (impl AsyncWrite + Unpin),
    ),
    from_client: Buffer,
    mut upstream: Upstream,
    from_endpoint: Buffer,
) -> After {
    let moved = Cell::new(false);
    let (mut endpoint_reads, mut endpoint_writes) = upstream.transport.split();
    let limit = worker.timeouts().tunnel_idle;
    let to_client = Backlog::to_client(&worker.resources);
    if endpoint_reads.buffers_input() {
        to_client.set_behind(CONNECTOR_BYTES);
    }
    let to_endpoint = Backlog::to_endpoint(&worker.resources);
    let up = copy_half(
        worker,
        client_reads,
        &mut endpoint_writes,
        from_client,
        &to_endpoint,
        &moved,
    );
    let down = copy_half(
        worker,
        &mut endpoint_reads,
        client_writes,
        from_endpoint,
        &to_client,
        &moved,
    );
    let mut both = pin!(async { tokio::try_join!(up, down) });
    let both = poll_fn(|cx| {
        let polled = both.as_mut().poll(cx);
        if moved.take() {
            timers.restart(Lane::Response);
        }
        polled
    });
    match timers.within(Lane::Response, limit, both).await {
        Ok(Err(TransferError::Stopped)) | Err(Interrupt::Lifecycle) => After::Cut,
        Ok(_) | Err(Interrupt::Overdue) => After::Close { lingers: false },
    }
}

/// Copies one direction until EOF, then shuts down the writer.
async fn copy_half(
    worker: &Worker,
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut buffer: Buffer,
    backlog: &Backlog<'_>,
    moved: &Cell<bool>,
) -> Result<(), TransferError> {
    let timers = worker.sweep.timers();
    loop {
        // The tunnel's own timeout ends a stalled write, since the other direction may still move.
        let limit = Duration::from_secs(u32::MAX.into());
        let mut bytes = buffer.bytes();
        transfer::write_body(&timers, Lane::Response, limit, to, &mut bytes, backlog).await?;
        to.flush().await?;
        buffer = worker.buffers.large();
        let read = poll_fn(|cx| {
            let polled = buffer.poll_read(cx, from);
            if polled.is_pending() {
                buffer.rest();
                backlog.record_read(0);
            }
            polled
        });
        if read.await? == 0 {
            return Ok(to.shutdown().await?);
        }
        moved.set(true);
    }
}
