//! Where the cluster records a restore that has begun and has not finished.

use serde::de::IgnoredAny;

use crate::records::{Records, Table};

pub const TABLE: Table = Table::new("agent.state.restores");
/// The last restore that has begun.
pub const KEY: &str = "unfinished";

/// A store that cannot be read has a finding of its own, and must not keep a failing writer in its role.
pub(crate) fn is_unfinished(records: &Records) -> bool {
    matches!(records.get::<IgnoredAny>(TABLE, KEY), Ok(Some(_)))
}
