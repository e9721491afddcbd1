//! Divides requests between two groups of endpoints, before the strategy selects one within the group.

use std::collections::BTreeSet;

use crate::endpoint::EndpointId;
use crate::strategy::mixed;

/// Two groups and their shares. An endpoint without a share is used only if none with a share is as healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Split {
    /// The group that receives the remaining requests.
    pub from: BTreeSet<EndpointId>,
    /// The group that receives `percent` of the requests.
    pub to: BTreeSet<EndpointId>,
    /// From 0 to 100.
    pub percent: u8,
}

impl Split {
    /// Whether the endpoint is in a group that receives requests.
    pub fn has_share(&self, id: &EndpointId) -> bool {
        (self.percent > 0 && self.to.contains(id)) || (self.percent < 100 && self.from.contains(id))
    }
}

/// Whether `key` is among `percent` of all keys. It stays among them when `percent` grows.
pub(crate) fn is_within(percent: u8, key: u64) -> bool {
    // The complement keeps this independent of the strategies, which mix the same number.
    mixed(!key) % 100 < u64::from(percent)
}
