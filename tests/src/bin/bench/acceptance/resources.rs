//! Periodic samples of everything that must stay flat, and of the open connections.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::Context;
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::NodeLayout;
use basic_tests::harness::process::ProcessId;

use super::report::Report;
use super::users::Traffic;
use super::{SURVIVOR, connect};
use crate::documents::MEBIBYTE;

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Samples(Vec<Sample>);

struct Sample {
    mebibytes: f64,
    descriptors: f64,
    outbox: f64,
    backlog: f64,
    users: f64,
}

impl Samples {
    /// Samples until it is cancelled or the survivor fails.
    pub(super) async fn collect(&mut self, traffic: &Traffic) -> anyhow::Result<!> {
        let url = format!("http://{}/v1/status", traffic.nodes[SURVIVOR].api());
        let status = Client::default().get(&url).await?.json();
        let agent = ProcessId::of(serde_json::from_value(status["process"]["pid"].clone())?);
        loop {
            tokio::time::sleep(INTERVAL).await;
            let usage = agent.and_then(ProcessId::usage);
            let usage = usage.context("the agent that is never killed has exited")?;
            let mut outbox = 0.0;
            for (index, node) in traffic.nodes.iter().enumerate() {
                if traffic.lock().down != Some(index) {
                    match outbox_rows(node).await {
                        Ok(rows) => outbox += rows,
                        Err(_) if traffic.lock().down == Some(index) => {}
                        Err(error) => return Err(error.context("cannot read an outbox")),
                    }
                }
            }
            let backlog = traffic.lock().backlog() as f64;
            let sample = Sample {
                mebibytes: usage.anonymous as f64 / MEBIBYTE,
                descriptors: usage.open_files as f64,
                outbox,
                backlog,
                // One connection belongs to the visibility probe.
                users: connections(&traffic.nodes)? as f64 - 1.0,
            };
            traffic.lock().resources = format!(
                "{:.1} MiB, {} descriptors, outbox {outbox}, sink backlog {backlog}",
                sample.mebibytes, sample.descriptors
            );
            self.0.push(sample);
        }
    }

    /// Compares the second fifth of the run with the last. The first fifth is the warm-up.
    pub(super) fn report(&self, report: &mut Report) {
        let (all, fifth) = (&self.0, self.0.len() / 5);
        if fifth == 0 {
            return;
        }
        report.add("users", median(all, |sample| sample.users));
        let windows = [&all[fifth..2 * fifth], &all[all.len() - fifth..]];
        let medians = |value: fn(&Sample) -> f64| windows.map(|window| median(window, value));
        let [early, late] = medians(|sample| sample.mebibytes);
        report.add("memory_mib", late);
        report.add("memory_growth_percent", (late / early - 1.0) * 100.0);
        for (key, growth, [early, late]) in [
            (
                "descriptors",
                "descriptor_growth",
                medians(|s| s.descriptors),
            ),
            ("outbox", "outbox_growth", medians(|s| s.outbox)),
            ("backlog", "backlog_growth", medians(|s| s.backlog)),
        ] {
            report.add(key, late);
            report.add(growth, late - early);
        }
    }
}

fn median(samples: &[Sample], value: fn(&Sample) -> f64) -> f64 {
    let mut values: Vec<_> = samples.iter().map(value).collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn outbox_rows(node: &NodeLayout) -> anyhow::Result<f64> {
    let query = "SELECT COUNT(*) FROM _basic_agent_outbox";
    let rows = connect(node).await?.query(query, &[]).await?;
    Ok(rows.concat().concat().parse()?)
}

/// The established connections to the proxies, according to the kernel.
fn connections(nodes: &[NodeLayout]) -> anyhow::Result<usize> {
    const ESTABLISHED: &str = "01";
    let port = |node: &NodeLayout| format!(":{:04X}", node.proxy().port());
    let ports: Vec<_> = nodes.iter().map(port).collect();
    let table = std::fs::read_to_string("/proc/net/tcp")?;
    let sockets = table.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (local, remote, state) = (fields.next()?, fields.next()?, fields.next()?);
        (state == ESTABLISHED && ports.iter().any(|port| local.ends_with(port)))
            .then_some((local, remote))
    });
    // The table can repeat a socket if it changes during the read.
    Ok(sockets.collect::<HashSet<_>>().len())
}
