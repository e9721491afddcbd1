//! Unix signals.

use std::io;
use std::sync::Arc;

use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::settings::reload::Reloader;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that stop the agent.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a termination signal and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Catches SIGHUP from now on. One that arrives during startup is kept for [`reload_on`].
pub(super) fn hangups() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}

pub(super) async fn reload_on(mut hangups: Signal, reloader: Arc<Reloader>) {
    let actor = Actor::new(Some("SIGHUP"), None, None).expect("the name is short");
    while hangups.recv().await.is_some() {
        // A failure is logged and becomes a finding.
        let _ = Arc::clone(&reloader).reload(actor.clone()).await;
    }
}
