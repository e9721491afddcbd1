//! The bounded queue of lines that await storage.
//!
//! The queue is process-wide, like the `tracing` subscriber, so it also holds the lines logged before the store opens.

use std::time::Duration;
use std::{io, mem};

use basic_os::lines::LINE_BYTES_MAX;
use parking_lot::{Condvar, Mutex};

const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The memory that a queued line takes besides its text.
const LINE_OVERHEAD: usize = 64;

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    lines: Vec::new(),
    bytes: 0,
    dropped: 0,
});
static NOT_EMPTY: Condvar = Condvar::new();

/// Queues a line for the store. It never waits: if the queue is full, the line is dropped and counted.
pub fn append(source: &str, line: &[u8]) {
    if QUEUE.lock().push(source, line) {
        NOT_EMPTY.notify_one();
    }
}

/// Receives the agent's own events, one per write.
pub(crate) struct OwnLines;

impl io::Write for OwnLines {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        append(super::AGENT, event.trim_ascii());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
pub struct Queue {
    /// Source and text.
    pub lines: Vec<(String, Vec<u8>)>,
    pub dropped: u64,
    bytes: usize,
}

impl Queue {
    /// Empties the queue, after waiting up to `limit` for a line.
    pub fn take(limit: Duration) -> Self {
        let mut queue = QUEUE.lock();
        NOT_EMPTY.wait_while_for(&mut queue, |queue| queue.lines.is_empty(), limit);
        mem::take(&mut queue)
    }

    /// Returns whether this is the first line.
    fn push(&mut self, source: &str, line: &[u8]) -> bool {
        let line = &line[..line.len().min(LINE_BYTES_MAX + 1)];
        let reserved = if source == super::AGENT {
            0
        } else {
            QUEUE_BYTES_MAX / 8
        };
        if self.bytes + reserved >= QUEUE_BYTES_MAX {
            self.dropped += 1;
        } else {
            self.bytes += line.len() + LINE_OVERHEAD;
            self.lines.push((source.to_owned(), line.to_vec()));
        }
        self.lines.len() == 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use basic_os::lines::Lines;

    #[test]
    fn a_flood_is_counted_and_leaves_space_for_the_agent() {
        let mut queue = Queue::default();
        for _ in 0..10_000 {
            queue.push("stdout", &[b'x'; 1000]);
        }
        assert!(queue.bytes <= QUEUE_BYTES_MAX);
        assert_eq!(queue.dropped + queue.lines.len() as u64, 10_000);
        queue.push("agent", b"kept");
        assert_eq!(queue.lines.last().unwrap().1, b"kept");
    }

    proptest! {
            #[test]
        fn lines_do_not_depend_on_chunk_boundaries(text in "[a行\n]{0,40}", size in 1..9_usize) {
            let (mut lines, mut seen) = (Lines::default(), Vec::new());
            for chunk in text.as_bytes().chunks(size) {
                lines.push(chunk, |line| seen.push(line.to_vec()));
            }
            lines.finish(|line| seen.push(line.to_vec()));
            prop_assert_eq!(seen, text.split_whitespace().map(str::as_bytes).collect::<Vec<_>>());
        }
    }
}
