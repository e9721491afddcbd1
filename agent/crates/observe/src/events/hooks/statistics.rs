//! Hook delivery counters.

use std::time::SystemTime;

/// One hook's delivery statistics since the agent started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookStatus {
    /// `command` or `webhook`.
    pub hook: &'static str,
    /// The program, or the host and port; never a path or a query, which may hold a token.
    pub target: String,
    /// Events delivered.
    pub delivered: u64,
    /// Events whose delivery failed.
    pub failed: u64,
    /// Attempts beyond the first for each event.
    pub retried: u64,
    /// Events dropped because too many were waiting.
    pub dropped: u64,
    /// Events in the queue, excluding the one being delivered.
    pub waiting: usize,
    /// The error of the last failure.
    pub last_error: Option<String>,
    /// When a delivery last succeeded.
    pub last_delivered: Option<SystemTime>,
    /// When a delivery last failed.
    pub last_failed: Option<SystemTime>,
    /// When an event was last dropped.
    pub last_dropped: Option<SystemTime>,
}

/// The counters behind a [`HookStatus`].
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) delivered: u64,
    pub(super) failed: u64,
    pub(super) retried: u64,
    pub(super) dropped: u64,
    pub(super) last_error: Option<String>,
    pub(super) last_delivered: Option<SystemTime>,
    pub(super) last_failed: Option<SystemTime>,
    pub(super) last_dropped: Option<SystemTime>,
}
