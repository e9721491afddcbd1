//! Each agent's version and its host's CPU and disk usage, measured on request.

use std::fs;
use std::time::Duration;

use basic_agent_cluster::os::resources::{DiskSpace, Usage};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_types::nodes::{NodeList, NodeResources};
use basic_agent_types::status::Disk;
use tokio::task::spawn_blocking;

use crate::fan_out;
use crate::monitor::Monitor;

pub(crate) const METHOD: &str = "nodes.resources";
/// The period over which CPU usage is measured. The kernel counts in ticks of 10 ms.
const CPU_WINDOW: Duration = Duration::from_millis(250);

/// The resources of all nodes.
#[derive(Clone, Debug)]
pub struct Nodes {
    rpc: Rpc,
}

/// The host's CPU time since boot, in ticks.
#[derive(Clone, Copy, Debug)]
struct CpuTimes {
    cpus: usize,
    total: u64,
    idle: u64,
}

impl Nodes {
    /// Serves this node's resources.
    pub fn new(monitor: Monitor, rpc: Rpc) -> Self {
        rpc.handle(METHOD, move |()| measure(monitor.clone()));
        Self { rpc }
    }

    /// Asks every node.
    pub async fn list(&self) -> NodeList {
        let (nodes, unreachable) =
            fan_out::split::<NodeResources>(self.rpc.call_all(METHOD, &(), fan_out::TIMEOUT).await);
        NodeList {
            nodes: nodes.into_iter().map(|(_, node)| node).collect(),
            unreachable,
        }
    }
}

async fn measure(monitor: Monitor) -> Result<NodeResources, String> {
    let before = CpuTimes::read();
    tokio::time::sleep(CPU_WINDOW).await;
    let after = CpuTimes::read();
    let sources = monitor.sources();
    let directory = sources.config.node.data_dir.clone();
    let disk = spawn_blocking(move || DiskSpace::at(&directory).ok())
        .await
        .map_err(|error| error.to_string())?;

    Ok(NodeResources {
        node: sources.cluster.identity().id.to_string(),
        version: basic_os::version::current().to_owned(),
        uptime_seconds: sources.began.elapsed().as_secs_f64(),
        cpus: after.map(|times| times.cpus),
        cpu_usage: after.and_then(|after| after.usage_since(before?)),
        agent_memory_bytes: Usage::of_this_process().ok().map(|usage| usage.resident),
        disk_nearly_full: disk.is_some_and(DiskSpace::is_nearly_full),
        disk: disk.map(|space| Disk {
            free_bytes: space.free,
            total_bytes: space.total,
        }),
    })
}

impl CpuTimes {
    fn read() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses proc_stat(5): the sum of all CPUs, then a line for each.
    fn parse(stat: &str) -> Option<Self> {
        let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
        // The later fields, for guests, are already included in the first two.
        let fields = lines.next()?.split_ascii_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = fields.map(str::parse).collect::<Result<_, _>>().ok()?;
        let (idle, iowait) = (ticks.get(3)?, ticks.get(4)?);
        Some(Self {
            cpus: lines.count(),
            total: ticks.iter().sum(),
            idle: idle + iowait,
        })
    }

    fn usage_since(self, before: Self) -> Option<f64> {
        let total = self.total.saturating_sub(before.total);
        // The kernel's iowait can decrease.
        let idle = self.idle.saturating_sub(before.idle).min(total);
        (total > 0).then(|| (total - idle) as f64 / total as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_usage_excludes_idle_time_and_iowait() {
        let times = |sum: &str| CpuTimes::parse(&format!("cpu  {sum}\ncpu0 1\ncpu1 1\nintr 5\n"));
        let before = times("100 0 100 500 50 0 0 0 70 0").unwrap();
        let after = times("120 0 105 560 65 0 0 0 90 0").unwrap();
        assert_eq!((after.cpus, after.usage_since(before)), (2, Some(0.25)));
        assert_eq!(after.usage_since(after), None);
        assert!(times("1 2 3").is_none());
    }
}
