//! The verdict on this node's app and its checked services. The supervisor publishes it, and gossip announces it.

use std::time::{Duration, SystemTime};

use basic_agent_types::candidacy::AppCause;
use basic_balancer::probe::AppState;
use basic_membership::Hold;
use basic_membership::metadata::describe_app;

/// The health of this node's app and its checked services together.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalHealth {
    /// Whether the app is healthy.
    pub state: AppState,
    /// When `state` last changed.
    pub since: SystemTime,
    /// Why requests for the app must wait or go to another node, if they must.
    pub hold: Option<Hold>,
    /// What is behind the failure or the hold.
    pub cause: Option<AppCause>,
    /// Why the app is unhealthy or has a hold, for people only.
    pub reason: Option<String>,
    /// The app's failed checks since the last successful one.
    pub consecutive_failures: u32,
    /// The duration of the app's last successful check.
    pub latency: Option<Duration>,
}

impl LocalHealth {
    /// An app without a failure or a hold.
    pub fn new(state: AppState, since: SystemTime) -> Self {
        Self {
            state,
            since,
            hold: None,
            cause: None,
            reason: None,
            consecutive_failures: 0,
            latency: None,
        }
    }

    /// Whether the app is known to be healthy.
    pub fn is_healthy(&self) -> bool {
        self.state == AppState::Healthy
    }

    /// The hold and the reason in words.
    pub fn description(&self) -> Option<String> {
        Some(describe_app(self.hold, self.reason.as_ref()?))
    }
}
