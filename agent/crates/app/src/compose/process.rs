//! The main process of a container, which can be watched and killed without the engine.

use std::io;

use basic_os::pidfd::Handle;
use rustix::process::{Pid, Signal};

/// A process that is not a child. Its id is never mistaken for a later process's.
#[derive(Debug)]
pub struct Process(Handle);

impl Process {
    pub fn open(pid: i32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?;
        Handle::open(pid).map(Self)
    }

    pub(super) fn terminate(&self) {
        self.0.signal(Signal::TERM);
    }

    pub fn kill(&self) {
        self.0.signal(Signal::KILL);
    }

    pub async fn exit(&self) {
        self.0.exit().await;
    }
}
