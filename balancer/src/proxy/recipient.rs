//! The client side of an exchange.
//!
//! The proxy writes the response to it and watches it for a disconnect while waiting.

use std::io;
use std::task::{Context, Poll};

use tokio::io::{AsyncWrite, ReadBuf};
use tokio::net::tcp::WriteHalf;

/// The write side of a client connection.
pub(super) trait Recipient: AsyncWrite + Unpin {
    /// Peeks at the waiting client without consuming input. Returns a positive count for a
    /// pipelined request, zero for a half-close, and an error for a disconnect.
    fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>>;
}

impl Recipient for WriteHalf<'_> {
    fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut byte = [0];
        self.as_ref().poll_peek(cx, &mut ReadBuf::new(&mut byte))
    }
}
