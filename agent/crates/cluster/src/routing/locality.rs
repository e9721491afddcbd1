//! Makes the proxy prefer the writer's node, where queries do not cross the network.
//!
//! It does so only if the user has chosen no strategy and the hosts are measurably apart. The
//! balancer then decides by response times.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::{Affinity, Loaded, Origin, WITNESS_LABEL};
use basic_balancer::metrics::ProxyMetrics;
use basic_balancer::{Balancer, EndpointId};
use basic_membership::Cluster;
use basic_os::pace;
use basic_peer::Connector;
use basic_writer::Voter;
use tokio::sync::watch;
use tracing::info;

use crate::operations::Strategies;
use crate::records::{Records, System};

/// Hosts with a shorter round trip share the load evenly.
const DISTANT: Duration = Duration::from_micros(300);
/// Distant hosts count as near again only below this, so that the preference does not flap.
const NEAR: Duration = Duration::from_micros(200);
/// The interval between measurements while the proxy has traffic.
const MEASURE_INTERVAL: Duration = Duration::from_secs(3);

/// The running parts that decide the preference.
#[derive(Debug)]
pub struct Locality {
    cluster: Cluster,
    connector: Connector,
    balancer: Balancer,
    metrics: Arc<ProxyMetrics>,
}

impl Locality {
    /// For the proxy with this balancer and these metrics.
    pub fn new(
        cluster: Cluster,
        connector: Connector,
        balancer: Balancer,
        metrics: Arc<ProxyMetrics>,
    ) -> Self {
        Self {
            cluster,
            connector,
            balancer,
            metrics,
        }
    }

    /// Follows the writer, the settings, the operators' overrides and the round trips. Never returns.
    pub async fn run(
        self,
        voter: Voter,
        mut settings: watch::Receiver<Loaded>,
        strategies: Strategies,
        records: Records,
    ) {
        let (measured, mut is_distant) = watch::channel(false);
        let (mut quorum, mut overrides) = (voter.quorum(), records.changes(System::Proxy));
        let following = async {
            let mut preferred = None;
            loop {
                let is_default =
                    settings.borrow().origins.of("proxy", "strategy") == Some(&Origin::Default);
                // Sessions that began at light load would all stay on the writer at a peak.
                let is_sticky = settings.borrow().config.proxy.affinity != Affinity::None;
                let applies = *is_distant.borrow()
                    && is_default
                    && !is_sticky
                    && strategies
                        .decided()
                        .is_ok_and(|decided| decided.all.is_none());
                let writer = (quorum.borrow().record_in_use())
                    .filter(|_| applies)
                    .map(|record| EndpointId::new(record.writer.name.as_str()));
                if writer != preferred {
                    info!(?writer, "the proxy's preference for the writer changed");
                    self.balancer.set_preferred_writer(writer.clone());
                    preferred = writer;
                }
                tokio::select! {
                    Ok(()) = quorum.changed() => {}
                    Ok(()) = settings.changed() => {}
                    Ok(()) = is_distant.changed() => {}
                    () = overrides.changed() => {}
                }
            }
        };
        tokio::select! {
            () = following => {}
            () = self.keep_measuring(&measured) => {}
        }
    }

    /// An idle proxy measures only when the members change.
    async fn keep_measuring(&self, is_distant: &watch::Sender<bool>) {
        let mut last = None;
        loop {
            let (peers, requests) = (self.peers(), self.metrics.requests.value());
            let seen = Some((peers.clone(), requests));
            if seen != last {
                let limit = if *is_distant.borrow() { NEAR } else { DISTANT };
                if let Some(measured) = self.is_any_beyond(limit, &peers).await {
                    is_distant.send_replace(measured);
                    last = seen;
                }
            }
            pace::tick(MEASURE_INTERVAL).await;
        }
    }

    /// The other nodes that have an app.
    fn peers(&self) -> Vec<SocketAddr> {
        let members = self.cluster.members();
        let others = members.iter().filter(|member| {
            !member.is_self
                && member.is_present()
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        });
        others.map(|member| member.peer).collect()
    }

    /// Any peer counts, not only the writer: a node beside the writer must avoid a distant one too.
    /// `None` if that depends on a peer that does not respond.
    async fn is_any_beyond(&self, limit: Duration, peers: &[SocketAddr]) -> Option<bool> {
        let mut outcome = Some(false);
        for peer in peers {
            match self.connector.round_trip(*peer, limit).await {
                Ok(round_trip) if round_trip >= limit => return Some(true),
                Ok(_) => {}
                Err(_) => outcome = None,
            }
        }
        outcome
    }
}
