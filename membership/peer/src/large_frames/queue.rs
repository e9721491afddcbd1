//! The send queue for one peer.
//!
//! Gossip resends the latest state every round, so a full queue drops its oldest frame.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A bounded queue with many writers and one reader.
#[derive(Debug)]
pub(super) struct FrameQueue {
    frames: Mutex<VecDeque<Bytes>>,
    waiting_max: usize,
    filled: Notify,
}

impl FrameQueue {
    pub(super) fn new(waiting_max: usize) -> FrameQueue {
        FrameQueue {
            frames: Mutex::default(),
            waiting_max,
            filled: Notify::new(),
        }
    }

    /// Appends a frame and returns how many had to be dropped for it.
    pub(super) fn push(&self, frame: Bytes) -> u64 {
        let mut frames = self.frames.lock();
        let mut dropped = 0;
        while frames.len() >= self.waiting_max && frames.pop_front().is_some() {
            dropped += 1;
        }
        frames.push_back(frame);
        self.filled.notify_one();
        dropped
    }

    /// Waits for the oldest frame. Cancel-safe.
    pub(super) async fn pop(&self) -> Bytes {
        loop {
            let filled = self.filled.notified();
            if let Some(frame) = self.frames.lock().pop_front() {
                return frame;
            }
            filled.await;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.lock().is_empty()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.frames.lock().len()
    }

    /// Empties the queue and returns the number of frames dropped.
    pub(super) fn clear(&self) -> u64 {
        let count = std::mem::take(&mut *self.frames.lock()).len();
        u64::try_from(count).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_queue_drops_the_oldest_frame_and_reports_it() {
        let queue = FrameQueue::new(2);
        let dropped: Vec<u64> = ["a", "b", "c", "d"]
            .into_iter()
            .map(|frame| queue.push(frame.into()))
            .collect();
        assert_eq!(dropped, [0, 0, 1, 1]);
        assert_eq!(queue.pop().await, "c");
        assert_eq!(queue.pop().await, "d");
        assert!(queue.is_empty());
    }

    #[tokio::test]
    async fn a_reader_that_waits_is_woken_by_a_frame() {
        let queue = FrameQueue::new(2);
        let (frame, ()) = tokio::join!(queue.pop(), async {
            tokio::task::yield_now().await;
            queue.push("late".into());
        });
        assert_eq!(frame, "late");
    }
}
