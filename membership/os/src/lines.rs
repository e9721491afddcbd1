//! Splits a byte stream into lines.

/// The longest line that is stored whole. One more byte is kept until then, as the sign of truncation.
pub const LINE_BYTES_MAX: usize = 16 << 10;

/// Splits chunks into lines in bounded memory, skipping the end of an overlong line.
#[derive(Debug, Default)]
pub struct Lines {
    partial: Vec<u8>,
}

impl Lines {
    /// Passes each line that `chunk` completes to `emit`.
    pub fn push(&mut self, chunk: &[u8], mut emit: impl FnMut(&[u8])) {
        for (index, part) in chunk.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.finish(&mut emit);
            }
            let free = LINE_BYTES_MAX + 1 - self.partial.len();
            self.partial
                .extend_from_slice(&part[..part.len().min(free)]);
        }
    }

    /// Passes the last line to `emit` if it has no line break.
    pub fn finish(&mut self, emit: impl FnOnce(&[u8])) {
        if !self.partial.is_empty() {
            emit(&self.partial);
            self.partial.clear();
        }
    }
}
