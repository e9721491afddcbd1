//! The watcher's connection to the agent, and the socket pair that shows whether a response needs a flush.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::inventory::barrier::Signals;
use crate::inventory::protocol::{Flush, Report, Scope, send};

/// The watcher's side of the [`Signals`].
pub(super) struct Line {
    agent: BufReader<UnixStream>,
    own_end: BufReader<UnixStream>,
    /// The agent has this end too, and only looks whether there is a byte.
    agents_end: UnixStream,
    is_raised: bool,
    /// A file has been held or a change reported since the last flush, or that flush has left one that may yet be renamed.
    pub(super) has_news: bool,
}

impl Line {
    /// Shares the line and the kernel's `queues` of events with the agent.
    pub(super) fn new(agent: UnixStream, queues: &[BorrowedFd<'_>]) -> io::Result<Self> {
        let (own_end, agents_end) = UnixStream::pair()?;
        Signals::send(&agent, &[&[agents_end.as_fd()], queues].concat())?;
        Ok(Self {
            agent: BufReader::new(agent),
            own_end: BufReader::new(own_end),
            agents_end,
            is_raised: false,
            has_news: false,
        })
    }

    pub(super) fn set(&mut self, is_raised: bool) -> io::Result<()> {
        match (std::mem::replace(&mut self.is_raised, is_raised), is_raised) {
            (false, true) => self.own_end.get_ref().write_all(&[0]),
            (true, false) => self.agents_end.read_exact(&mut [0]),
            _ => Ok(()),
        }
    }

    /// Waits until there is a scope, a flush or an event in the `queues`, and returns which of them there are.
    pub(super) fn wait(&self, queues: &[BorrowedFd<'_>], limit: Duration) -> io::Result<[bool; 3]> {
        if !self.agent.buffer().is_empty() {
            return Ok([true, false, false]);
        }
        let sockets = [&self.agent, &self.own_end].map(|it| it.get_ref().as_fd());
        let sources = sockets.iter().chain(queues);
        let mut sources = Vec::from_iter(sources.map(|it| PollFd::new(*it, PollFlags::POLLIN)));
        let limit = PollTimeout::try_from(limit + Duration::from_millis(1));
        match poll(&mut sources, limit.map_err(io::Error::other)?) {
            Ok(_) | Err(Errno::EINTR) => {
                let is_readable = |source: &PollFd<'_>| source.any() == Some(true);
                Ok([&sources[..1], &sources[1..2], &sources[2..]]
                    .map(|it| it.iter().any(is_readable)))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// `None` once the agent has closed the socket.
    pub(super) fn receive_scope(&mut self) -> io::Result<Option<Scope>> {
        let mut text = String::new();
        if self.agent.read_line(&mut text)? == 0 {
            return Ok(None);
        }
        Ok(Some(serde_json::from_str(&text)?))
    }

    /// The agent asks for one flush at a time.
    pub(super) fn receive_flush(&mut self) -> io::Result<Flush> {
        let mut text = String::new();
        self.own_end.read_line(&mut text)?;
        Ok(serde_json::from_str(&text)?)
    }

    pub(super) fn send(&self, report: &Report) -> io::Result<()> {
        send(self.agent.get_ref(), report)
    }
}
