//! Unix signals.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tracing::warn;

/// The signals that end the agent, and SIGHUP: many send it to a server for it to read its configuration again, and
/// unheeded it would end the process where it stands.
pub(super) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for one that ends the agent.
    pub(super) async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => warn!(
                    "SIGHUP ignored: restart the agent to apply a new configuration; certificates are \
                     reloaded automatically"
                ),
            }
        }
    }
}
