//! A handle of a process that need not be a child. Unlike its id, it never comes to mean another process.

use std::io;
use std::os::fd::OwnedFd;

use rustix::process::{Pid, Signal};
use tokio::io::unix::AsyncFd;

#[derive(Debug)]
pub struct Handle(AsyncFd<OwnedFd>);

impl Handle {
    pub async fn exit(&self) {
        let _ = self.0.readable().await;
    }
}

#[cfg(target_os = "linux")]
impl Handle {
    /// It needs Linux 5.3.
    #[allow(
        deprecated,
        reason = "its successor is unsafe for descriptors that can change, which an owned one cannot"
    )]
    pub fn open(pid: Pid) -> io::Result<Self> {
        let descriptor = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty())?;
        AsyncFd::with_interest(descriptor, tokio::io::Interest::READABLE).map(Self)
    }

    /// The process may have exited.
    pub fn signal(&self, signal: Signal) {
        let _ = rustix::process::pidfd_send_signal(&self.0, signal);
    }
}

#[cfg(not(target_os = "linux"))]
impl Handle {
    pub fn open(_: Pid) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn signal(&self, _: Signal) {}
}
