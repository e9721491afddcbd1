//! Asks all nodes where the site's ports and the stores respond. The settings only say where they should.
//!
//! A node reads the kernel's table of sockets, because a server such as SSH's counts a probe as a failed login.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::public::{AddressList, StoreStatus};
use basic_membership::{Member, MemberState};
use basic_os::host::sockets::tcp_listeners;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{Forwarder, local_address};

/// Takes the ports in question, and returns a [`Report`].
pub(super) const METHOD: &str = "ports.survey.1";
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// It is shorter, so that a silent store does not hide a node's other results.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// What responds on one node. Agents of different releases exchange this.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The ports at which a program or the agent accepts clients of other hosts.
    accepting: BTreeSet<u16>,
    /// The ports whose program runs on this node.
    serving: BTreeSet<u16>,
    /// The stores that the node reaches.
    stores: BTreeSet<String>,
}

/// Each node's report. That of a node which is down is empty.
struct Reports(Vec<(String, Report)>);

impl Forwarder {
    /// Adds the stores to the list, and names the nodes on which a port does not respond.
    pub async fn survey(&self, mut list: AddressList) -> AddressList {
        let everywhere = list.items.iter().filter(|item| item.on_every_node);
        let ports = Vec::from_iter(everywhere.map(|item| item.port));
        if ports.is_empty() && self.stores.is_empty() {
            return list;
        }
        let reports = self.ask_all(&ports).await;
        for item in list.items.iter_mut().filter(|item| item.on_every_node) {
            item.silent_on = reports.without_port(item.port);
            item.on_every_node = item.silent_on.is_empty();
        }
        for (name, store) in &self.stores {
            list.stores.push(StoreStatus {
                name: name.clone(),
                node: store.node.clone(),
                addresses: store.addresses.iter().map(ToString::to_string).collect(),
                silent_on: reports.nodes(|report| !report.stores.contains(name)),
            });
        }
        list
    }

    async fn ask_all(&self, ports: &[u16]) -> Reports {
        let members = self.parts.cluster.members();
        let has_app = |member: &&Member| {
            member.state != MemberState::Removed
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        };
        let calls = members.iter().filter(has_app).map(|member| async move {
            let rpc = &self.parts.rpc;
            let report = rpc.call(member, METHOD, &ports, CALL_TIMEOUT).await;
            (member.id.to_string(), report.unwrap_or_default())
        });
        Reports(join_all(Vec::from_iter(calls)).await)
    }

    pub(super) async fn report(&self, ports: Vec<u16>) -> io::Result<Report> {
        let listeners = spawn_blocking(listeners).await?;
        let mut report = Report::default();
        for port in ports {
            let own = Vec::from_iter(listeners.iter().filter(|own| own.port() == port));
            let is_open = own.iter().any(|own| !own.ip().is_loopback());
            let is_diverted = self.public.passthrough.contains(&port);
            if (is_open || is_diverted) && !self.closed.lock().contains_key(&port) {
                report.accepting.insert(port);
            }
            let is_served = match self.ports.iter().find(|(own, _)| own.port == port) {
                Some((own, service)) => {
                    let local = local_address(*own).port();
                    service.is_up() && listeners.iter().any(|own| own.port() == local)
                }
                None => !own.is_empty(),
            };
            report.serving.extend(is_served.then_some(port));
        }
        let probes = self.stores.iter().map(|(name, store)| async move {
            let outcome = timeout(PROBE_TIMEOUT, self.probe(store)).await;
            matches!(outcome, Ok(Ok(()))).then(|| name.clone())
        });
        let reached = join_all(Vec::from_iter(probes)).await;
        report.stores.extend(reached.into_iter().flatten());
        Ok(report)
    }
}

impl Reports {
    /// An agent accepts a forwarded port's clients even if its program runs nowhere, and that is no response.
    fn without_port(&self, port: u16) -> Vec<String> {
        let may_be_served = self
            .0
            .iter()
            .any(|(_, report)| report.serving.contains(&port));
        self.nodes(|report| !may_be_served || !report.accepting.contains(&port))
    }

    fn nodes(&self, is_wanted: impl Fn(&Report) -> bool) -> Vec<String> {
        let all = self.0.iter();
        let wanted = all.filter(|(_, report)| is_wanted(report));
        wanted.map(|(node, _)| node.clone()).collect()
    }
}

/// The addresses at which this host accepts TCP connections. It blocks.
fn listeners() -> Vec<SocketAddr> {
    tcp_listeners().map(|(address, _)| address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORT: u16 = 2222;

    fn report(is_accepting: bool, is_serving: bool) -> Report {
        Report {
            accepting: BTreeSet::from_iter(is_accepting.then_some(PORT)),
            serving: BTreeSet::from_iter(is_serving.then_some(PORT)),
            ..Report::default()
        }
    }

    fn silent(first: Report, second: Report) -> Vec<String> {
        let reports = vec![("n1".to_owned(), first), ("n2".to_owned(), second)];
        Reports(reports).without_port(PORT)
    }

    #[test]
    fn a_port_responds_where_it_is_accepted_if_some_node_serves_it() {
        assert!(silent(report(true, true), report(true, false)).is_empty());
        assert_eq!(silent(report(true, true), report(false, false)), ["n2"]);
        assert_eq!(
            silent(report(true, false), report(true, false)),
            ["n1", "n2"]
        );
    }
}
