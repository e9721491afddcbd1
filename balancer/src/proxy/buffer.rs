//! Buffers for data in transit between sockets.
//!
//! A [`Buffer`] has headroom, so a rewritten head and the body after it can be sent in one write.
//! Memory is borrowed from the worker's [`Buffers`] pool when data arrives and returned when empty,
//! so waiting connections hold none. A buffer grows up to the limit that its reader sets.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// Headroom before the data, larger than what the proxy adds to most heads.
const HEADROOM: usize = 1024;

/// Space reserved after the data for a chunk's line ending.
const TAILROOM: usize = 2;

/// The size of a buffer for heads, which are usually short.
const SMALL: usize = 8 * 1024;

/// The size of a buffer for bodies.
pub(super) const LARGE: usize = 64 * 1024 + HEADROOM + TAILROOM;

/// Maximum number of pooled buffers of each size.
const SPARE_MAX: usize = 64;

/// A pool of buffer memory.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    small: RefCell<Vec<Box<[u8]>>>,
    large: RefCell<Vec<Box<[u8]>>>,
}

impl Buffers {
    /// A buffer for a head.
    pub(super) fn small(self: &Rc<Self>) -> Buffer {
        Buffer::new(self, SMALL)
    }

    /// A buffer for a body.
    pub(super) fn large(self: &Rc<Self>) -> Buffer {
        Buffer::new(self, LARGE)
    }

    fn spare(&self, size: usize) -> Option<&RefCell<Vec<Box<[u8]>>>> {
        match size {
            SMALL => Some(&self.small),
            LARGE => Some(&self.large),
            _ => None,
        }
    }

    fn lend(&self, size: usize) -> Box<[u8]> {
        let spare = self.spare(size).and_then(|spare| spare.borrow_mut().pop());
        spare.unwrap_or_else(|| vec![0; size].into_boxed_slice())
    }

    fn take_back(&self, memory: Box<[u8]>) {
        if let Some(spare) = self.spare(memory.len()) {
            let mut spare = spare.borrow_mut();
            if spare.len() < SPARE_MAX {
                spare.push(memory);
            }
        }
    }
}

/// A byte buffer with headroom and tailroom.
#[derive(Debug)]
pub(super) struct Buffer {
    pool: Rc<Buffers>,
    size: usize,
    /// Empty until it is first needed.
    memory: Box<[u8]>,
    start: usize,
    end: usize,
}

impl Buffer {
    fn new(pool: &Rc<Buffers>, size: usize) -> Self {
        Self {
            pool: Rc::clone(pool),
            size,
            memory: Box::default(),
            start: 0,
            end: 0,
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..self.end]
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.end]
    }

    pub(super) fn len(&self) -> usize {
        self.end - self.start
    }

    /// The memory that it holds.
    pub(super) fn capacity(&self) -> usize {
        self.memory.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Drops bytes from the front.
    pub(super) fn consume(&mut self, count: usize) {
        self.start = (self.start + count).min(self.end);
    }

    /// Keeps only the first `length` bytes.
    pub(super) fn truncate(&mut self, length: usize) {
        self.end = self.end.min(self.start + length);
    }

    /// Adds bytes at the end.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.reserve(0, bytes.len());
        self.memory[self.end..self.end + bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    /// Inserts `bytes` at offset `place`.
    pub(super) fn insert(&mut self, place: usize, bytes: &[u8]) {
        self.push(bytes);
        self.bytes_mut()[place..].rotate_right(bytes.len());
    }

    /// Replaces the first `count` bytes with `front`.
    pub(super) fn replace_front(&mut self, count: usize, front: &[u8]) {
        self.start = (self.start + count).min(self.end);
        self.reserve(front.len(), 0);
        self.start -= front.len();
        self.memory[self.start..self.start + front.len()].copy_from_slice(front);
    }

    /// Reads once from `stream` and returns the byte count, zero at EOF. A full buffer grows first,
    /// so the caller must enforce a size limit.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<usize>> {
        if self.is_empty() {
            self.begin();
        } else if self.end + TAILROOM >= self.memory.len() {
            self.reserve(0, self.memory.len());
        }
        let behind = self.memory.len() - TAILROOM;
        let mut free = ReadBuf::new(&mut self.memory[self.end..behind]);
        ready!(Pin::new(stream).poll_read(cx, &mut free))?;
        let read = free.filled().len();
        self.end += read;
        Poll::Ready(Ok(read))
    }

    /// Returns an empty buffer's memory to the pool, before a long wait.
    pub(super) fn rest(&mut self) {
        if self.is_empty() {
            self.release();
        }
    }

    /// Resets an empty buffer to its full capacity, borrowing memory if necessary.
    fn begin(&mut self) {
        if self.memory.is_empty() {
            self.memory = self.pool.lend(self.size);
        }
        (self.start, self.end) = (HEADROOM, HEADROOM);
    }

    fn release(&mut self) {
        (self.start, self.end) = (0, 0);
        self.pool.take_back(std::mem::take(&mut self.memory));
    }

    /// Reserves `before` bytes of headroom and `behind` bytes after the data.
    fn reserve(&mut self, before: usize, behind: usize) {
        if self.is_empty() {
            self.begin();
        }
        if self.start >= before && self.end + behind <= self.memory.len() {
            return;
        }
        let start = before + HEADROOM;
        let mut memory = vec![0; start + self.len() + behind + TAILROOM].into_boxed_slice();
        memory[start..start + self.len()].copy_from_slice(self.bytes());
        self.end = start + self.len();
        self.start = start;
        self.pool
            .take_back(std::mem::replace(&mut self.memory, memory));
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::prelude::*;
    use tokio::io::AsyncWrite;

    use super::*;

    fn read(buffer: &mut Buffer, mut bytes: &[u8]) -> usize {
        let mut cx = Context::from_waker(Waker::noop());
        match buffer.poll_read(&mut cx, &mut bytes) {
            Poll::Ready(read) => read.unwrap(),
            Poll::Pending => unreachable!("a slice is always ready"),
        }
    }

    #[test]
    fn buffers_are_used_again_unless_they_grew() {
        let buffers = Rc::new(Buffers::default());
        for mut buffer in [buffers.small(), buffers.large()] {
            buffer.push(b"x");
        }
        assert_eq!(
            (buffers.small.borrow().len(), buffers.large.borrow().len()),
            (1, 1)
        );
        let mut grown = buffers.small();
        grown.push(&[1; SMALL]);
        drop(grown);
        assert_eq!(
            buffers.small.borrow().len(),
            1,
            "the room that it grew out of"
        );
        let mut many: Vec<Buffer> = (0..2 * SPARE_MAX).map(|_| buffers.small()).collect();
        many.iter_mut().for_each(|buffer| buffer.push(b"x"));
        drop(many);
        assert_eq!(buffers.small.borrow().len(), SPARE_MAX);
    }

    #[test]
    fn an_idle_buffer_holds_no_memory() {
        let buffers = Rc::new(Buffers::default());
        let (mut other_end, mut stream) = tokio::io::duplex(16);
        let mut buffer = buffers.small();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(buffer.poll_read(&mut cx, &mut stream).is_pending());
        buffer.rest();
        assert!(buffer.memory.is_empty());
        assert_eq!(buffers.small.borrow().len(), 1);
        assert!(
            Pin::new(&mut other_end)
                .poll_write(&mut cx, b"abc")
                .is_ready()
        );
        assert!(buffer.poll_read(&mut cx, &mut stream).is_ready());
        assert_eq!(buffer.bytes(), b"abc");
        buffer.rest();
        assert_eq!(buffer.bytes(), b"abc");
    }

    #[test]
    fn a_full_buffer_grows_when_it_is_read_into() {
        let buffers = Rc::new(Buffers::default());
        let mut buffer = buffers.small();
        let sent: Vec<u8> = (0..100_000u32).map(|index| (index % 251) as u8).collect();
        let mut rest = &sent[..];
        while !rest.is_empty() {
            let count = read(&mut buffer, rest);
            assert!(count > 0);
            rest = &rest[count..];
        }
        assert_eq!(buffer.bytes(), sent);
    }

    proptest! {
        /// Uses a plain vector as the model.
        #[test]
        fn it_holds_what_was_put_into_it(
            steps in prop::collection::vec((0u8..6, 0usize..3_000), 0..40),
        ) {
            let buffers = Rc::new(Buffers::default());
            let mut buffer = buffers.small();
            let mut model: Vec<u8> = Vec::new();
            for (index, (step, count)) in steps.into_iter().enumerate() {
                let bytes = vec![u8::try_from(index).unwrap(); count];
                match step {
                    0 => {
                        buffer.push(&bytes);
                        model.extend_from_slice(&bytes);
                    }
                    1 => {
                        buffer.consume(count);
                        model.drain(..count.min(model.len()));
                    }
                    2 => {
                        buffer.truncate(count);
                        model.truncate(count);
                    }
                    3 => {
                        let replaced = (count / 2).min(model.len());
                        buffer.replace_front(count / 2, &bytes);
                        model.splice(..replaced, bytes);
                    }
                    4 => {
                        let place = (count / 2).min(model.len());
                        buffer.insert(place, &bytes);
                        model.splice(place..place, bytes);
                    }
                    _ => {
                        let read = read(&mut buffer, &bytes);
                        model.extend_from_slice(&bytes[..read]);
                    }
                }
                prop_assert_eq!(buffer.bytes(), &model[..]);
                prop_assert_eq!((buffer.len(), buffer.is_empty()), (model.len(), model.is_empty()));
            }
        }
    }
}
