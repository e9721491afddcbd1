//! The time that a transaction has spent on deletions from tables without a key.

use std::collections::BTreeMap;
use std::time::Duration;

/// By table id, what the deletions of one transaction have cost.
#[derive(Default)]
pub(super) struct Deletions(pub(super) BTreeMap<u64, Cost>);

#[derive(Default)]
pub(super) struct Cost {
    pub(super) spent: Duration,
    pub(super) budget: Option<Duration>,
}
