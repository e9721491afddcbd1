//! JobFirst-compatible metrics: `cluster_nodes_total`, `cluster_nodes_active`, `cluster_requests_total`,
//! `cluster_request_duration_seconds`, `sync_tasks_total`, `sync_tasks_failed`.
//!
//! Nodes are counted as in `/api/v1/cluster/status`. Two names suggest the wrong type (`cluster_nodes_total` can
//! decrease, `sync_tasks_failed` only increases), so they are untyped, which both formats and their linters accept.

use std::fmt;
use std::time::Instant;

use basic_balancer::EndpointSnapshot;
use basic_balancer::metrics::Durations;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::proxy::ENDPOINTS_MAX;
use crate::monitor::Sources;
use crate::status::jobfirst::{NodeCounts, node_counts};
use basic_agent_cluster::instrumentation::Encoder;

#[derive(Debug)]
pub(super) struct JobFirst {
    pub(super) nodes: NodeCounts,
    /// The number of valid requests.
    pub(super) requests: u64,
    pub(super) endpoints: Vec<EndpointSnapshot>,
    pub(super) tasks: u64,
    pub(super) tasks_failed: u64,
}

impl JobFirst {
    pub(super) fn of(sources: &Sources) -> Self {
        let statistics = sources.sync_tasks.statistics();
        let endpoints = sources.balancer.snapshot(Instant::now());
        Self {
            nodes: node_counts(sources, &endpoints),
            requests: sources.proxy.requests.value(),
            endpoints,
            tasks: statistics.total_sync_tasks,
            tasks_failed: statistics.failed_sync_tasks,
        }
    }
}

impl Collector for JobFirst {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        encoder.untyped(
            "cluster_nodes_total",
            "Nodes in the cluster, excluding those that left or were removed.",
            self.nodes.total,
        )?;
        encoder.gauge(
            "cluster_nodes_active",
            "Nodes that accept requests.",
            self.nodes.active,
        )?;
        encoder.counter(
            "cluster_requests",
            "Requests to this agent's proxy with valid headers.",
            self.requests,
        )?;
        let endpoints = self.endpoints.iter().take(ENDPOINTS_MAX);
        encoder.durations(
            "cluster_request_duration_seconds",
            "Time to response headers from a node's app, measured by this agent's proxy.",
            endpoints.map(|known| ([("node", known.endpoint.id.as_str())], all(&known.answers))),
        )?;
        encoder.counter(
            "sync_tasks",
            "Sync tasks accepted by this agent or recovered at startup.",
            self.tasks,
        )?;
        encoder.untyped(
            "sync_tasks_failed",
            "Sync tasks that have failed since startup.",
            self.tasks_failed,
        )
    }
}

fn all(classes: &[Durations]) -> Durations {
    let mut all = Durations::default();
    for class in classes {
        all.sum += class.sum;
        let buckets = all.buckets.iter_mut().zip(class.buckets);
        buckets.for_each(|(all, count)| *all += count);
    }
    all
}
