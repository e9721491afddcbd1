//! Reports nodes that run different builds of the agent, as an unfinished upgrade leaves them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::nodes::NodeResources;
use basic_membership::{Cluster, Incarnation, Member, NodeId};
use tokio::sync::watch;
use tracing::debug;

use crate::{fan_out, nodes};

/// How often it looks for an agent that has started since.
const INTERVAL: Duration = Duration::from_secs(5);

/// The version of each agent that has been asked, until that agent restarts.
type Versions = BTreeMap<(NodeId, Incarnation), String>;

/// The builds of the other nodes. Each agent is asked once.
#[derive(Debug)]
pub struct Builds {
    cluster: Cluster,
    rpc: Rpc,
    versions: watch::Sender<Versions>,
}

impl Builds {
    pub fn new(cluster: Cluster, rpc: Rpc) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            rpc,
            versions: watch::Sender::default(),
        })
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let mut versions = Versions::new();
            let members = self.cluster.members();
            for member in members.iter().filter(|it| !it.is_self && it.is_present()) {
                if let Some(version) = self.version_of(member).await {
                    versions.insert(key(member), version);
                }
            }
            self.versions.send_replace(versions);
        }
    }

    async fn version_of(&self, member: &Member) -> Option<String> {
        let known = self.versions.borrow().get(&key(member)).cloned();
        if known.is_some() {
            return known;
        }
        let response = self
            .rpc
            .call::<NodeResources>(member, nodes::METHOD, &(), fan_out::TIMEOUT);
        match response.await {
            Ok(resources) => Some(resources.version),
            // A node that cannot be reached has a finding of its own, and is asked again.
            Err(error) => {
                debug!(node = %member.id, %error, "cannot ask for a node's version");
                None
            }
        }
    }
}

impl Monitored for Builds {
    fn findings(&self) -> Vec<Finding> {
        let (members, versions) = (self.cluster.members(), self.versions.borrow());
        let others = members.iter().filter_map(|member| {
            let version = versions.get(&key(member))?;
            Some((member.id.as_str(), version.as_str()))
        });
        let own_id = self.cluster.identity().id.as_str();
        let own = (own_id, basic_os::version::current());
        Vec::from_iter(finding(others.chain([own])))
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}

fn key(member: &Member) -> (NodeId, Incarnation) {
    (member.id.clone(), member.incarnation)
}

/// `nodes` has each node's id and version.
fn finding<'a>(nodes: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<Finding> {
    let mut builds: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (id, version) in BTreeMap::from_iter(nodes) {
        builds.entry(version).or_default().push(id);
    }
    if builds.len() < 2 {
        return None;
    }
    let groups = builds
        .iter()
        .map(|(version, ids)| format!("{version} on {}", ids.join(", ")));
    let fact = format!(
        "the nodes run different builds of the agent: {}",
        Vec::from_iter(groups).join("; ")
    );
    Some(
        Finding::warning(Kind::BuildsDiffer, fact)
            .cause("an upgrade is under way, or has not reached every node")
            .next("install the same package on every node, and restart the agents one at a time"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_build_is_named_with_its_nodes() {
        assert_eq!(finding([("n1", "0.2.0+ab"), ("n2", "0.2.0+ab")]), None);
        let nodes = [
            ("n4", "0.2.0+cd"),
            ("n3", "0.1.0"),
            ("n2", "0.2.0+ab"),
            ("n1", "0.1.0"),
        ];
        assert_eq!(
            finding(nodes).unwrap().fact,
            "the nodes run different builds of the agent: 0.1.0 on n1, n3; 0.2.0+ab on n2; 0.2.0+cd on n4"
        );
    }
}
