//! The application's database, if one is configured.

use std::fmt;

use basic_database_types::{Failover, NodeReport, Report};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use basic_agent_cluster::instrumentation::Encoder;

#[derive(Debug)]
pub(super) struct Database(pub(super) Report, pub(super) Failover);

impl Collector for Database {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (mut encoder, report) = (Encoder::new(encoder), &self.0);
        let mut by_node = |name, help, value: &dyn Fn(&NodeReport) -> u64| {
            encoder.gauges(
                name,
                help,
                report
                    .nodes
                    .iter()
                    .map(|node| ([("node", node.node.as_str())], value(node))),
            )
        };
        by_node(
            "database_serving",
            "Whether the node's database is ready for requests.",
            &|node| node.serving.into(),
        )?;
        by_node(
            "database_caught_up",
            "Whether the database has every captured change.",
            &|node| node.caught_up.into(),
        )?;
        by_node(
            "database_problems",
            "Unresolved database problems.",
            &|node| node.problems.len() as u64,
        )?;
        by_node(
            "database_writer",
            "Whether the node is the preferred writer.",
            &|node| (report.writer.as_ref() == Some(&node.node)).into(),
        )?;
        let failover = &self.1;
        by_node(
            "database_standby",
            "Whether the node is an in-sync standby.",
            &|node| failover.standbys.contains(&node.node).into(),
        )?;
        encoder.gauge(
            "database_term",
            "The fenced writer's term; 0 if the writer is not fenced.",
            failover.term,
        )?;
        encoder.gauge(
            "database_tables",
            "Tables that are captured.",
            report.tables as u64,
        )?;
        encoder.gauge(
            "database_conflicts",
            "Rows that are withheld.",
            report.conflicts,
        )?;
        encoder.counter(
            "database_pending_responses",
            "Responses released before they were replicated.",
            report.pending_responses,
        )
    }
}
