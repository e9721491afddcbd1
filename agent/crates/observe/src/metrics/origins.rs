//! Replication lag by origin. Each run of each node's store is one origin.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use basic_sync::model::Origin;
use basic_sync::net::OriginLag;
use basic_sync::protocol::Status;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use crate::status::replication::names;
use basic_agent_cluster::instrumentation::Encoder;

/// Maximum number of origins with their own series.
pub(super) const ORIGINS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Origins {
    /// The number of origins with writes on this node.
    here: usize,
    /// The number of origins with writes that this node lacks.
    lacking: usize,
    /// The origins with the most missing writes.
    most: Vec<Lack>,
}

#[derive(Debug)]
struct Lack {
    origin: String,
    /// The origin's node; empty if unknown.
    node: String,
    lag: OriginLag,
}

impl Origins {
    pub(super) fn of(sources: &Sources) -> Self {
        let status = sources.replica.status().borrow().clone();
        let own_id = sources.cluster.identity().id.as_str();
        Self::new(&status, sources.replica.origin_lags(), own_id)
    }

    pub(super) fn new(status: &Status, lags: BTreeMap<Origin, OriginLag>, own_id: &str) -> Self {
        let lacking = lags.len();
        let mut most: Vec<_> = lags.into_iter().collect();
        most.sort_by_key(|(origin, lag)| (Reverse(lag.lacking), *origin));
        let names = names(status, own_id);
        let most = most.into_iter().take(ORIGINS_MAX);
        let most = most.map(|(origin, lag)| Lack {
            origin: origin.to_string(),
            node: names
                .get(&origin.replica)
                .copied()
                .unwrap_or_default()
                .to_owned(),
            lag,
        });
        Self {
            here: status.vector.iter().count(),
            lacking,
            most: most.collect(),
        }
    }

    /// One series for each of the origins with the most missing writes.
    fn each<V>(
        &self,
        read: impl Fn(&OriginLag) -> V,
    ) -> impl Iterator<Item = ([(&'static str, &str); 2], V)> {
        self.most.iter().map(move |lack| {
            let labels = [("origin", lack.origin.as_str()), ("node", &lack.node)];
            (labels, read(&lack.lag))
        })
    }
}

impl Collector for Origins {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        encoder.gauge(
            "origins",
            "Write origins known to this node; each run of each store is one origin.",
            self.here,
        )?;
        encoder.gauge(
            "origins_lacking",
            "Origins for which this node is behind a peer.",
            self.lacking,
        )?;
        encoder.gauges(
            "origin_lacking_writes",
            "Writes missing on this node, by origin. Limited to the 64 origins with the largest lag.",
            self.each(|lag| lag.lacking),
        )?;
        encoder.gauges(
            "origin_lacking_seconds",
            "Time since this node learned of an origin's oldest missing write.",
            self.each(|lag| lag.lacking_for.as_secs_f64()),
        )
    }
}
