//! The result of the inspection of a Compose project.

use basic_agent_site::listeners::Listener;
use basic_agent_types::finding::Finding;
use basic_agent_types::inspection::InventoryEntry as Entry;

/// What is known about a node's project. Each finding has the subject that dismisses it.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// State that a takeover or the first failover would certainly lose, so that the set-up refuses it.
    pub obstacles: Vec<Finding>,
    /// The other open places.
    pub(crate) open: Vec<Finding>,
    /// The mounts that are not open.
    pub entries: Vec<Entry>,
    pub(crate) listeners: Vec<Listener>,
}

impl Report {
    pub(crate) fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.obstacles.iter().chain(&self.open)
    }
}
