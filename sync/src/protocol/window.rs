//! The snapshot flow-control window: chunks sent but not yet acknowledged.
//!
//! The window is bounded by count and by bytes. Many small chunks keep the receiver busy, but the
//! same number of chunks with large documents would exhaust its memory.

use std::collections::VecDeque;

/// The chunks in flight. An acknowledgement identifies no chunk, and applies to the oldest.
#[derive(Clone, Debug)]
pub(super) struct Window {
    /// The size of each chunk in bytes, oldest first.
    unanswered: VecDeque<usize>,
    chunks_max: usize,
    bytes_max: usize,
}

impl Window {
    /// A window for `chunks_max` chunks of the usual size, `chunk_bytes`.
    pub(super) fn new(chunks_max: usize, chunk_bytes: usize) -> Self {
        Self {
            unanswered: VecDeque::new(),
            chunks_max,
            bytes_max: chunks_max.saturating_mul(chunk_bytes),
        }
    }

    /// Whether another chunk of any size may be sent.
    pub(super) fn is_open(&self) -> bool {
        self.unanswered.len() < self.chunks_max
            && self.unanswered.iter().sum::<usize>() < self.bytes_max
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        self.unanswered.push_back(bytes);
    }

    /// Acknowledges the oldest chunk. A spurious acknowledgement adds no capacity.
    pub(super) fn acknowledge(&mut self) {
        self.unanswered.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many chunks of this size are sent before the window closes.
    fn fill(window: &mut Window, bytes: usize) -> usize {
        std::iter::from_fn(|| window.is_open().then(|| window.sent(bytes))).count()
    }

    #[test]
    fn larger_chunks_mean_fewer_in_flight_but_at_least_one() {
        for (bytes, expected) in [(0, 8), (100, 8), (300, 3), (10_000, 1)] {
            let mut window = Window::new(8, 100);
            window.acknowledge();
            assert_eq!(fill(&mut window, bytes), expected, "{bytes}");
            window.acknowledge();
            assert_eq!(fill(&mut window, bytes), 1, "{bytes}");
        }
    }
}
