//! This agent's Prometheus metrics.
//!
//! Values are read from existing state at scrape time; nothing is counted specially, and nothing runs between
//! scrapes. Each file covers one subject, with a struct of values and a collector that writes them to a metrics
//! encoder. Names start with `basic_agent_`, except for the standard `process` metrics and the
//! JobFirst-compatible ones (`jobfirst`).
//!
//! Unknown values are omitted rather than reported as zero. Labels contain node names, origins and fixed words,
//! never error text. High-cardinality families are capped, and a separate family reports the uncapped count.

mod accept;
mod background;
mod database;
mod events;
mod gossip;
mod jobfirst;
mod node;
mod origins;
mod peers;
mod process;
mod proxy;
mod replica;
mod store;
mod tasks;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text, text};
use prometheus_client::registry::Registry;

use crate::monitor::Monitor;
pub use accept::Format;

/// The prefix of the agent's own metric families.
const PREFIX: &str = "basic_agent";

impl Monitor {
    /// A snapshot of all metrics.
    pub fn metrics(&self) -> Registry {
        let sources = self.sources();
        let mut all = Registry::default();
        all.register_collector(Box::new(process::Process::now()));
        all.register_collector(Box::new(jobfirst::JobFirst::of(sources)));
        let own = all.sub_registry_with_prefix(PREFIX);
        own.register_collector(Box::new(node::Node::of(sources)));
        own.register_collector(Box::new(gossip::Gossip::of(sources)));
        own.register_collector(Box::new(peers::Peers::of(sources)));
        own.register_collector(Box::new(origins::Origins::of(sources)));
        own.register_collector(Box::new(replica::Replica::of(sources)));
        own.register_collector(Box::new(store::Store::of(sources)));
        own.register_collector(Box::new(tasks::Tasks::of(sources)));
        own.register_collector(Box::new(proxy::Proxy::of(sources)));
        own.register_collector(Box::new(events::Events::of(sources)));
        own.register_collector(Box::new(background::Background::now()));
        if let Some(configured) = &sources.database {
            own.register_collector(Box::new(database::Database(
                configured.report(),
                configured.failover(),
            )));
        }
        for feature in self.features() {
            own.register_collector(Box::new(Feature(feature)));
        }
        all
    }
}

#[derive(Debug)]
struct Feature(Arc<dyn Monitored>);

impl Collector for Feature {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.metrics(&mut Encoder::new(encoder))
    }
}

impl Format {
    /// Encodes a snapshot.
    pub fn write(self, all: &Registry) -> Result<String, fmt::Error> {
        let mut written = String::new();
        match self {
            Format::OpenMetrics => text::encode(&mut written, all)?,
            Format::Prometheus => prometheus_text::encode(&mut written, all)?,
        }
        Ok(written)
    }
}
