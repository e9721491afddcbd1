//! Replica metrics: activity and causal stability.

use std::fmt;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use basic_sync::protocol::Status;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;
use basic_agent_cluster::scrub::Scrubbed;

#[derive(Debug)]
pub(super) struct Replica {
    status: Arc<Status>,
    /// Watches that are open.
    watches: usize,
    /// The result of the last scrub, if this node ran it.
    scrubbed: Option<Scrubbed>,
}

impl Replica {
    pub(super) fn of(sources: &Sources) -> Self {
        let status = sources.replica.status().borrow().clone();
        Self::new(status, sources.watches(), sources.scrub.last())
    }

    pub(super) fn new(status: Arc<Status>, watches: usize, scrubbed: Option<Scrubbed>) -> Self {
        Self {
            status,
            watches,
            scrubbed,
        }
    }
}

impl Collector for Replica {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        let status = &self.status;
        encoder.flag(
            "filling",
            "Whether a snapshot is being installed.",
            status.filling,
        )?;
        let fenced = |fenced| {
            let lines = status.roster.iter();
            lines.filter(|line| line.fenced == fenced).count()
        };
        encoder.gauges(
            "roster_replicas",
            "Known replicas, by whether they are fenced.",
            ["false", "true"].map(|word| ([("fenced", word)], fenced(word == "true"))),
        )?;
        let settled = Some(status.floor.millis()).filter(|millis| *millis > 0);
        #[allow(clippy::cast_precision_loss)] // 48 bits
        let settled = settled.map(|millis| millis as f64 / 1e3);
        encoder.gauge_if_known(
            "deletions_settled_timestamp_seconds",
            "Unix time up to which tombstones are garbage-collected; absent before the first collection.",
            settled,
        )?;
        encoder.gauge("watches", "Open document and event watches.", self.watches)?;
        if let Some(Scrubbed { at, differing }) = &self.scrubbed {
            encoder.gauge(
                "differing_documents",
                "Documents that differed between nodes in this node's last verification.",
                *differing,
            )?;
            let at = at.duration_since(UNIX_EPOCH).unwrap_or_default();
            encoder.gauge(
                "compared_timestamp_seconds",
                "Unix time of this node's last verification of all replicas.",
                at.as_secs_f64(),
            )?;
        }
        let feed = status.feed;
        encoder.gauge(
            "feed_head",
            "Position of the latest change in the feed of this node.",
            feed.head,
        )?;
        encoder.gauge(
            "feed_floor",
            "Position after which a watch can resume.",
            feed.floor,
        )?;
        encoder.gauge(
            "feed_past_bytes",
            "Bytes of superseded documents retained by the change feed.",
            feed.past_bytes,
        )?;
        for (name, help, value) in status.counters.list() {
            encoder.counter(&format!("replica_{name}"), help, value)?;
        }
        Ok(())
    }
}
