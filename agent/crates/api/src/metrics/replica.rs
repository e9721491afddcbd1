//! The replica: what it has done, and what it knows to be settled.

use std::fmt;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use basic_sync::protocol::Status;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::Api;
use basic_agent_control::monitor::Encoder;
use basic_agent_control::scrub::Scrubbed;

#[derive(Debug)]
pub(super) struct Replica {
    status: Arc<Status>,
    /// Watches that are open.
    watches: usize,
    /// The last comparison of all nodes' data, if this one made it.
    scrubbed: Option<Scrubbed>,
}

impl Replica {
    pub(super) fn of(api: &Api) -> Self {
        let status = api.replica.status().borrow().clone();
        Self::new(status, api.watches().count(), api.scrub.last())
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
            "Whether a snapshot is being taken over.",
            status.filling,
        )?;
        let fenced = |fenced| {
            let lines = status.roster.iter();
            lines.filter(|line| line.fenced == fenced).count()
        };
        encoder.gauges(
            "roster_replicas",
            "Replicas that this one knows of, by whether they were given up.",
            ["false", "true"].map(|word| ([("fenced", word)], fenced(word == "true"))),
        )?;
        let settled = Some(status.floor.millis()).filter(|millis| *millis > 0);
        #[allow(clippy::cast_precision_loss)] // 48 bits
        let settled = settled.map(|millis| millis as f64 / 1e3);
        encoder.gauge_if_known(
            "deletions_settled_timestamp_seconds",
            "Deletions dated up to here, since 1970, are let go of; left out before the first.",
            settled,
        )?;
        encoder.gauge(
            "watches",
            "Watches that are open, of documents and of events.",
            self.watches,
        )?;
        if let Some(Scrubbed { at, differing }) = &self.scrubbed {
            encoder.gauge(
                "differing_documents",
                "Documents that were not the same on all nodes when this one last compared them.",
                *differing,
            )?;
            let at = at.duration_since(UNIX_EPOCH).unwrap_or_default();
            encoder.gauge(
                "compared_timestamp_seconds",
                "When this node last compared what all hold, since 1970.",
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
            "Bytes that the feed keeps of documents which were superseded since.",
            feed.past_bytes,
        )?;
        for (name, help, value) in status.counters.list() {
            encoder.counter(&format!("replica_{name}"), help, value)?;
        }
        Ok(())
    }
}
