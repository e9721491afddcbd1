//! The socket pair that shows the agent whether a response needs a flush.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

/// The watcher's side of the line in [`Signals`](super::Signals).
pub(super) struct Line {
    pub(super) own_end: UnixStream,
    /// The agent has this end too, and only looks whether there is a byte.
    pub(super) agents_end: UnixStream,
    is_raised: bool,
    /// A file has been held or a change reported since the last flush, or that flush has left one that may yet be renamed.
    pub(super) has_news: bool,
}

impl Line {
    pub(super) fn new() -> io::Result<Self> {
        let (own_end, agents_end) = UnixStream::pair()?;
        Ok(Self {
            own_end,
            agents_end,
            is_raised: false,
            has_news: false,
        })
    }

    pub(super) fn set(&mut self, is_raised: bool) -> io::Result<()> {
        match (std::mem::replace(&mut self.is_raised, is_raised), is_raised) {
            (false, true) => self.own_end.write_all(&[0]),
            (true, false) => self.agents_end.read_exact(&mut [0]),
            _ => Ok(()),
        }
    }
}
