//! The rule that keeps the site up: a node that serves stops only while another serves, or while its visitors are held.
//! No IO.
//!
//! A node first declares itself [`Presence::Stopping`], and then asks the others. Of two that do so at once, at least one
//! sees the other, so neither is the other's cover. One that must wait takes its declaration back, and tries again later.

use basic_agent_app::turn::Cover;
use serde::{Deserialize, Serialize};

/// Whether a node could take over another's visitors.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Presence {
    /// It takes requests. With the app on the writer, it may also be a standby that can have that role.
    Serving,
    /// It was serving, and has its turn to stop or is asking for that.
    Stopping,
    /// It is expected to serve again without an operator.
    Returning,
    /// It is down, drained or failing.
    #[serde(other)]
    Absent,
}

/// `None` means that the node waits. One that does not serve, or has waited long enough, has no reason to.
pub(crate) fn decide(others: &[Presence], may_wait: bool) -> Option<Cover> {
    let has = |presence| others.contains(&presence);
    if may_wait && has(Presence::Stopping) {
        None
    } else if has(Presence::Serving) {
        Some(Cover::Another)
    } else if may_wait && has(Presence::Returning) {
        None
    } else {
        Some(Cover::Held)
    }
}
