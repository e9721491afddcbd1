//! Checks whether an operator has removed this node, which prevents its agent from starting.
//!
//! The check reads the local event journal, so it needs neither the store nor a peer. A node removed while it was
//! down finds out on its next start, and stops.

use std::path::Path;
use std::time::{Duration, SystemTime};

use basic_membership::Identity;
use humantime::format_rfc3339_seconds;

use super::report::Check;
use basic_agent_observe::events::record::Decision;
use basic_agent_observe::events::{self, Removal};

/// `None` if the node was not removed, or has rejoined since. Blocks while the disk is read.
pub(super) fn examine(directory: &Path) -> Option<Check> {
    // A problem with the identity is reported by the node id check.
    let (id, joined) = Identity::persisted(directory).ok()??;
    let removal = events::removal(directory, &id)?;
    let joined = SystemTime::UNIX_EPOCH + Duration::from_millis(joined.0);
    (joined <= removal.learned).then(|| evaluate(id.as_str(), &removal))
}

fn evaluate(node: &str, removal: &Removal) -> Check {
    let evidence = match &removal.decided {
        Some((at, Decision { by, on, why, .. })) => {
            let why = why.as_ref();
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            let at = format_rfc3339_seconds(*at);
            format!("decided by {by} on {on} at {at}{why}")
        }
        None => {
            let learned = format_rfc3339_seconds(removal.learned);
            format!("this node learned of it at {learned}")
        }
    };
    Check::failure(
        "removal",
        format!("an operator removed {node} from the cluster: its agent cannot start until it rejoins"),
        "to bring it back, ask for a token on one of the other nodes (`basic-agent token`) and join here: `basic-agent join -`",
    )
    .seen(evidence)
}
