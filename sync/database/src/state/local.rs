//! The state of this node's own server.

use std::sync::Arc;

use basic_database_types::Error;
use basic_writer::{Confirmation, Version};

use crate::data::directory::Member;
use crate::data::history::Log;
use crate::engine::behavior::Behavior;
use crate::engine::connection_limit::ConnectionLimit;
use crate::engine::guard::Guard;
use crate::engine::{Contents, Engine, Observation};
use crate::state::backlog::Backlog;

/// One observation, with what was in force before it was made.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) stamp: Stamp,
    pub(crate) observation: Observation,
}

/// The settings that the reconciler has applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Stamp {
    /// Every change raises it, so a sample from before a change that was undone is still stale.
    pub(crate) generation: u64,
    /// The term that the reconciler has entered. No connection of an earlier term confirms a write.
    pub(crate) fence: Option<Version>,
    pub(crate) confirmation: Confirmation,
}

/// How far a writer has got with its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Service {
    #[default]
    Serving,
    /// The clients' connections are closed, and the successor is getting the rest of the log.
    Closing,
    Closed,
}

/// How far a server's handover has got with the processes that run only on the writer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Processes {
    #[default]
    Permitted,
    /// They must stop, and the server stays open so that they can finish their work.
    Stopping,
    /// The handover no longer waits for them.
    Dismissed,
}

/// The state of this node's server, as set by the reconciler and the probe.
#[derive(Default)]
pub(crate) struct Local {
    pub(crate) engine: Option<Arc<dyn Engine>>,
    pub(crate) has_snapshots: bool,
    pub(crate) contents: Option<Contents>,
    pub(crate) member: Option<Member>,
    /// An operator has given the data directory back to a plain server, so it may lack tables without having been wiped.
    pub(crate) was_uninstalled: bool,
    /// The server's private port, once it accepts connections.
    pub(crate) port: Option<u16>,
    pub(crate) stamp: Stamp,
    /// The last observation, or `None` while the server does not respond.
    pub(crate) sample: Option<Sample>,
    pub(crate) backlog: Backlog,
    /// The writer's log was reset, and its lineage does not say so yet.
    pub(crate) has_reset_log: bool,
    /// The relay's checks of the server's responses, once the server is the writer.
    pub(crate) guard: Option<Arc<Guard>>,
    /// The term in which the running server was made writable.
    pub(crate) promoted: Option<Version>,
    /// The standbys whose confirmations the relay passes on.
    pub(crate) confirmers: Confirmation,
    pub(crate) service: Service,
    pub(crate) processes: Processes,
    /// The standbys lack the rows of the writer's unlogged tables, so no handover may take place yet.
    pub(crate) keeps_role: bool,
    /// The last copy of those tables has failed.
    pub(crate) has_copy_failed: bool,
    /// Why the last handover was called off.
    pub(crate) refused_handover: Option<Error>,
    /// The number of requested restarts for which the server has been stopped.
    pub(crate) restarts: u64,
    pub(crate) is_copying: bool,
    pub(crate) is_full: bool,
    /// The running server's program has been replaced.
    pub(crate) is_outdated: bool,
    pub(crate) is_saturated: bool,
    pub(crate) connection_limit: ConnectionLimit,
    pub(crate) behavior: Option<Arc<Behavior>>,
    /// The last observation of the server timed out.
    pub(crate) is_silent: bool,
    /// Nothing used the server before the last observation, and nothing had changed.
    pub(crate) is_idle: bool,
    pub(crate) oldest: Log,
    pub(crate) failure: Option<Error>,
    /// Why the server does not follow its source, although it should.
    pub(crate) interruption: Option<Error>,
    /// Why the relay's socket does not work, although it did.
    pub(crate) socket_problem: Option<Error>,
    pub(crate) warnings: Vec<Error>,
    pub(crate) saved: Vec<String>,
}

impl Local {
    /// The last observation, if nothing has changed since it began.
    pub(crate) fn current(&self) -> Option<&Observation> {
        let sample = self
            .sample
            .as_ref()
            .filter(|sample| sample.stamp == self.stamp);
        sample.map(|sample| &sample.observation)
    }

    /// Resets all that belongs to one run of the server, which closes its clients' connections.
    pub(crate) fn forget_server(&mut self) {
        self.port = None;
        self.sample = None;
        self.promoted = None;
        self.backlog = Backlog::default();
        self.guard = None;
        self.behavior = None;
        self.has_reset_log = false;
        self.service = Service::Serving;
        self.processes = Processes::Permitted;
        self.keeps_role = false;
        self.has_copy_failed = false;
        self.refused_handover = None;
        self.confirmers = Confirmation::default();
        self.restamp(|stamp| stamp.confirmation = Confirmation::NotRequired);
    }

    pub(crate) fn restamp(&mut self, change: impl FnOnce(&mut Stamp)) {
        self.stamp.generation += 1;
        change(&mut self.stamp);
    }
}
