//! Sizes the proxy's budgets of memory, descriptors and disk space, and reports on the first two.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};
use basic_balancer::{Resource, ResourceBudget, Spool};

use crate::instrumentation::{Encoder, Monitored};
use crate::os::resources::{DiskSpace, OpenFiles};

/// How long a budget is reported after it was last full.
const REPORTED_FOR: Duration = Duration::from_secs(30);

/// The budgets that the proxy and the relay share.
#[derive(Debug)]
pub struct ProxyBudget {
    node: String,
    resources: Arc<ResourceBudget>,
}

impl ProxyBudget {
    /// The budgets of the node with this id.
    pub fn new(node: &str, settings: &Config) -> Arc<Self> {
        let bytes_max = usize::try_from(settings.buffers.memory_max.as_u64());
        let bytes_max = bytes_max.unwrap_or(usize::MAX);
        Arc::new(Self {
            node: node.to_owned(),
            resources: Arc::new(ResourceBudget::new(bytes_max, OpenFiles::proxy_budget)),
        })
    }

    /// For the parts that claim from them.
    pub fn resources(&self) -> Arc<ResourceBudget> {
        Arc::clone(&self.resources)
    }

    fn finding(&self, resource: Resource) -> Option<Finding> {
        let usage = self.resources.usage(resource);
        usage.full_at.filter(|at| at.elapsed() < REPORTED_FOR)?;
        let node = &self.node;
        let warning = |name: &str| {
            let fact = format!("the proxy of {node} has reached its limit of {name}");
            Finding::warning(Kind::ProxyBudgetFull, fact).subject(format!("proxy {name}"))
        };
        let finding = match resource {
            Resource::Memory => warning("memory")
                .evidence(format!("{} of {} MiB are in use", usage.used >> 20, usage.max >> 20))
                .next("if the load is expected, raise [proxy] memory_max and restart the agent"),
            Resource::Descriptors => warning("file descriptors")
                .evidence(format!("{} of {} are in use", usage.used, usage.max))
                .next("if the load is expected, raise LimitNOFILE= in the systemd unit, or `ulimit -n`"),
        };
        let cause = "it has many clients, or clients that do not read. New ones wait, and idle ones are closed";
        Some(finding.cause(cause).about(node))
    }
}

impl Monitored for ProxyBudget {
    fn findings(&self) -> Vec<Finding> {
        let resources = [Resource::Memory, Resource::Descriptors].into_iter();
        resources
            .filter_map(|resource| self.finding(resource))
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        for (resource, name, what) in [
            (Resource::Memory, "memory_bytes", "Memory"),
            (Resource::Descriptors, "descriptors", "File descriptors"),
        ] {
            let usage = self.resources.usage(resource);
            let help = format!("{what} that the proxy has claimed for clients.");
            encoder.gauge(&format!("proxy_claimed_{name}"), &help, usage.used as f64)?;
            let help = format!("{what} that the proxy may claim for clients.");
            encoder.gauge(&format!("proxy_budget_{name}"), &help, usage.max as f64)?;
        }
        Ok(())
    }
}

/// The disk space for request bodies, if they are buffered. They never take the last of the store's disk.
pub fn spool(settings: &Config) -> Option<Spool> {
    let buffers = &settings.buffers;
    buffers.buffers_request_bodies.then(|| {
        Spool::new(
            settings.node.data_dir.clone(),
            buffers.disk_max.as_u64(),
            |directory| DiskSpace::at(directory).is_ok_and(has_room_for_bodies),
        )
    })
}

/// The free share of the disk does not matter: a large disk that counts as nearly full still has gigabytes left.
fn has_room_for_bodies(space: DiskSpace) -> bool {
    space.free >= DiskSpace::FREE_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_leave_the_same_reserve_on_a_disk_of_any_size() {
        for total in [1 << 30, 250 << 30, 4 << 40] {
            let has_room = |free| has_room_for_bodies(DiskSpace { free, total });
            assert!(has_room(256 << 20), "{total}");
            assert!(!has_room(255 << 20), "{total}");
        }
    }
}
