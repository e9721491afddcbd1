//! The end of a relayed response.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};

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
