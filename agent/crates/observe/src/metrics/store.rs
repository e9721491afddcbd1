//! The store and its disk.

use std::fmt;

use basic_sync::net::DiskStatus;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;
use basic_agent_cluster::os::resources::DiskSpace;

#[derive(Debug)]
pub(super) struct Store {
    pub(super) disk: DiskStatus,
    /// `None` if the system does not report it.
    pub(super) space: Option<DiskSpace>,
    /// Quarantined writes that await a decision; `None` if they cannot be read.
    pub(super) exported: Option<u64>,
}

impl Store {
    pub(super) fn of(sources: &Sources) -> Self {
        let disk = sources.replica.disk();
        // A disk that stalls on writes may stall on reads too, and a scrape must not wait for it.
        let answers = disk.stuck.is_none();
        Self {
            space: answers
                .then(|| DiskSpace::at(&sources.config.node.data_dir).ok())
                .flatten(),
            exported: answers
                .then(|| sources.replica.exported_count().ok())
                .flatten(),
            disk,
        }
    }
}

impl Collector for Store {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        let DiskStatus { stuck, failure } = &self.disk;
        encoder.flag(
            "store_stuck",
            "Whether the store's disk is stalled.",
            stuck.is_some(),
        )?;
        encoder.gauge_if_known(
            "store_stuck_seconds",
            "Duration of the current disk stall; absent if there is none.",
            stuck.map(|stuck| stuck.as_secs_f64()),
        )?;
        encoder.flag(
            "store_failing",
            "Whether the last disk write failed.",
            failure.is_some(),
        )?;
        encoder.flag(
            "store_full",
            "Whether the last disk write failed for lack of space.",
            failure.as_ref().is_some_and(|failure| failure.full),
        )?;
        encoder.gauge_if_known(
            "disk_free_bytes",
            "Free space on the file system of the data directory.",
            self.space.map(|space| space.free),
        )?;
        encoder.gauge_if_known(
            "disk_size_bytes",
            "Size of the file system of the data directory.",
            self.space.map(|space| space.total),
        )?;
        encoder.gauge_if_known(
            "exported_writes",
            "Quarantined writes that need a decision.",
            self.exported,
        )
    }
}
