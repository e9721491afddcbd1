//! Tunnels an upgraded connection, such as a WebSocket.
//!
//! Bytes are copied in both directions, starting with those already received, until both sides
//! close or one fails. Half-close is supported. An error ends the tunnel but counts against neither
//! side, because the proxy does not know their protocol.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::buffer::{Buffer, Buffers};
use super::exchange::After;
use super::timeouts::{Interrupt, Lane, Timers};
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
    let buffers = &worker.buffers;
    let up = copy_half(
        buffers,
        client_reads,
        &mut endpoint_writes,
        from_client,
        &moved,
    );
    let down = copy_half(
        buffers,
        &mut endpoint_reads,
        client_writes,
        from_endpoint,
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
    let limit = worker.timeouts().tunnel_idle;
    match timers.within(Lane::Response, limit, both).await {
        Ok(_) | Err(Interrupt::Overdue) => After::Close { lingers: false },
        Err(Interrupt::Lifecycle) => After::Cut,
    }
}

/// Copies one direction until EOF, then shuts down the writer.
async fn copy_half(
    buffers: &Rc<Buffers>,
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    first: Buffer,
    moved: &Cell<bool>,
) -> io::Result<()> {
    to.write_all(first.bytes()).await?;
    to.flush().await?;
    drop(first);
    let mut buffer = buffers.large();
    while poll_fn(|cx| buffer.poll_read(cx, from)).await? > 0 {
        to.write_all(buffer.bytes()).await?;
        to.flush().await?;
        moved.set(true);
        buffer.consume(buffer.len());
    }
    to.shutdown().await
}
