//! The client side of an exchange.
//!
//! The proxy writes the response to it and watches it for a disconnect while waiting.

use std::io;
use std::task::{Context, Poll};

use tokio::io::{AsyncWrite, ReadBuf};
use tokio::net::tcp::WriteHalf;

/// The side of a client's connection that takes responses.
pub(super) trait Recipient: AsyncWrite + Unpin {
    /// Hears of the client while it waits: one and more if it sends its next request, zero if it sends
    /// nothing more, an error if it is gone. Nothing of what it sends is taken.
    fn poll_heard(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>>;
}

impl Recipient for WriteHalf<'_> {
    fn poll_heard(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut byte = [0];
        self.as_ref().poll_peek(cx, &mut ReadBuf::new(&mut byte))
    }
}
