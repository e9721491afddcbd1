//! The frames that wait for a connection's socket. The streams' windows bound their data.
//!
//! Small frames leave first, and large ones take turns. So a query waits behind one batch, however many large results
//! are being sent. The frames of one stream keep their order.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};

/// The most data in one frame. A batch takes no further large frame once it has this size.
pub(super) const FRAME_BYTES_MAX: usize = 32 << 10;
/// Less than the buffers that servers flush in the middle of a result.
const SMALL_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Open = 0,
    Data = 1,
    /// The reader has taken `length` bytes.
    Credit = 2,
    /// No more data follows in this direction.
    End = 3,
    /// The sender has dropped the stream. Its earlier data is still delivered.
    Close = 4,
}

#[derive(Default)]
pub(super) struct Output {
    /// The start of the next batch.
    next: Vec<u8>,
    /// The other frames, by stream. No queue is empty.
    waiting: BTreeMap<u64, VecDeque<Vec<u8>>>,
    /// The stream whose waiting frame was taken last.
    turn: u64,
    sender: Option<Waker>,
}

impl Output {
    pub(super) fn push(&mut self, id: u64, kind: Kind, length: usize, data: &[u8]) {
        let [.., high, middle, low] = length.to_be_bytes();
        let parts = [
            &id.to_be_bytes()[..],
            &[kind as u8, high, middle, low],
            data,
        ];
        // A credit is for the other direction, so it may overtake.
        let is_behind = self.waiting.contains_key(&id) && !matches!(kind, Kind::Credit);
        let is_busy = self.next.len() >= FRAME_BYTES_MAX || !self.waiting.is_empty();
        if is_behind || is_busy && data.len() > SMALL_BYTES_MAX {
            self.waiting
                .entry(id)
                .or_default()
                .push_back(parts.concat());
        } else {
            for part in parts {
                self.next.extend_from_slice(part);
            }
        }
        wake(&mut self.sender);
    }

    /// Fills the empty `batch`, once there is a frame.
    pub(super) fn poll_batch(&mut self, context: &Context<'_>, batch: &mut Vec<u8>) -> Poll<()> {
        std::mem::swap(batch, &mut self.next);
        // Every batch has a waiting frame, so that small ones cannot starve those.
        while let Some(frame) = self.take_turn() {
            batch.extend_from_slice(&frame);
            if batch.len() >= FRAME_BYTES_MAX {
                break;
            }
        }
        if batch.is_empty() {
            self.sender = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn take_turn(&mut self) -> Option<Vec<u8>> {
        let later = self.waiting.range(self.turn.saturating_add(1)..).next();
        self.turn = *later.or(self.waiting.first_key_value())?.0;
        let queue = self.waiting.get_mut(&self.turn)?;
        let frame = queue.pop_front();
        if queue.is_empty() {
            self.waiting.remove(&self.turn);
        }
        frame
    }
}

pub(super) fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
