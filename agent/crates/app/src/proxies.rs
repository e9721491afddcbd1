//! How the proxies of all nodes use one node's app.
//!
//! Proxies may connect straight to another node's app, so only all of them together know when it is idle or busy.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::{Duration, Instant};

use basic_agent_cluster::routing::health;
use basic_agent_cluster::rpc::Rpc;
use basic_balancer::{Admission, Balancer, EndpointId, EndpointSnapshot};
use basic_membership::Cluster;
use basic_rows::Database;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::CALL_TIMEOUT;
use crate::responses::Responses;

/// How long an app on the writer may finish its requests before it is stopped. All new ones wait meanwhile, and a
/// WebSocket never finishes.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(5);
const TRAFFIC: &str = "app.traffic";
const ACTIVITY: &str = "app.activity";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(1);

/// The proxies of the cluster.
#[derive(Debug, Clone)]
pub struct Proxies(Rpc);

/// This node's proxy.
#[derive(Debug, Clone)]
pub(crate) struct LocalProxy {
    pub(crate) cluster: Cluster,
    pub(crate) balancer: Balancer,
    pub(crate) database: Option<Database>,
    /// The responses of this node's app that have passed by all proxies.
    pub(crate) sampled: tokio::sync::watch::Receiver<Responses>,
}

/// One proxy's use of one app.
#[derive(Serialize, Deserialize)]
pub struct Traffic {
    /// The app is healthy, its node has caught up, and it gets requests.
    pub serving: bool,
    /// It has no requests and will get none.
    pub(crate) idle: bool,
    /// The same, if being the writer brings it no requests.
    #[serde(default)]
    pub(crate) unused: bool,
    #[serde(default)]
    pub(crate) in_flight: u64,
    /// Requests that are pinned to it are sent at once.
    #[serde(default)]
    pub(crate) is_open: bool,
    #[serde(default)]
    responses: Responses,
}

/// The signs that an app is working on requests.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Activity {
    pub(crate) in_flight: u64,
    /// The age of the oldest request whose upload or download has moved since the last call, or zero.
    pub(crate) transfer_age: Duration,
}

/// Turns the proxies' counts of responses into increments.
///
/// Each proxy's counts are followed separately. A sum would jump whenever a proxy misses a call or restarts, and its
/// old errors would pass for new ones.
#[derive(Default)]
pub struct Tally(BTreeMap<(String, String), Responses>);

impl Tally {
    /// What the app of each node has responded since the previous call.
    pub async fn advance(
        &mut self,
        proxies: &Proxies,
        nodes: &[String],
    ) -> BTreeMap<String, Responses> {
        let asking = nodes.iter().map(|node| {
            proxies
                .0
                .call_all::<Traffic>(TRAFFIC, node, ACTIVITY_TIMEOUT)
        });
        let mut increments = BTreeMap::new();
        for (node, views) in nodes.iter().zip(join_all(asking).await) {
            let mut sum = Responses::default();
            for (proxy, view) in views {
                // A proxy that has missed this call reports its responses with the next.
                if let Ok(Traffic { responses, .. }) = view
                    && let Some(before) =
                        self.0.insert((node.clone(), proxy.to_string()), responses)
                {
                    sum = sum.plus(responses.since(before));
                }
            }
            increments.insert(node.clone(), sum);
        }
        increments
    }

    /// All responses since the proxies started.
    pub fn total(&self) -> Responses {
        self.0
            .values()
            .copied()
            .fold(Responses::default(), Responses::plus)
    }
}

impl Proxies {
    /// Also begins to serve other agents' calls.
    pub(crate) fn new(rpc: Rpc, local: &LocalProxy) -> Self {
        let proxy = local.clone();
        rpc.handle(TRAFFIC, move |node: String| ready(Ok(proxy.traffic(&node))));
        let proxy = local.clone();
        rpc.handle(ACTIVITY, move |node: String| {
            ready(Ok(Activity {
                in_flight: proxy.traffic(&node).in_flight,
                transfer_age: proxy.balancer.take_transfer_age(&EndpointId::new(node)),
            }))
        });
        Self(rpc)
    }

    /// Whether all reachable proxies met the condition in time.
    pub async fn await_all(
        &self,
        node: &str,
        limit: Duration,
        condition: fn(&Traffic) -> bool,
    ) -> bool {
        let polling = async {
            loop {
                let views = self.0.call_all(TRAFFIC, &node, CALL_TIMEOUT).await;
                // A proxy that is too busy to respond may well have requests. One that is down has none.
                let is_down = |error: &std::io::Error| error.kind() != std::io::ErrorKind::TimedOut;
                if views
                    .iter()
                    .all(|(_, view)| view.as_ref().map_or_else(is_down, condition))
                {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, polling).await.is_ok()
    }

    /// The activity on all reachable proxies together.
    pub(crate) async fn activity(&self, node: &str) -> Activity {
        let views = self
            .0
            .call_all::<Activity>(ACTIVITY, &node, ACTIVITY_TIMEOUT)
            .await;
        let mut all = Activity::default();
        for view in views.into_iter().filter_map(|(_, view)| view.ok()) {
            all.in_flight = all.in_flight.saturating_add(view.in_flight);
            all.transfer_age = all.transfer_age.max(view.transfer_age);
        }
        all
    }
}

impl LocalProxy {
    pub(crate) fn traffic(&self, node: &str) -> Traffic {
        let accepts = |known: &EndpointSnapshot| known.endpoint.admission == Admission::Accepting;
        let writer = self
            .database
            .as_ref()
            .and_then(|database| database.report().writer);
        let endpoints = self.balancer.snapshot(Instant::now());
        let app = endpoints
            .iter()
            .find(|known| known.endpoint.id.as_str() == node);
        let handover_due = writer.as_deref() == Some(node) && endpoints.iter().any(accepts);
        let unused = app.is_none_or(|app| !accepts(app) && app.in_flight == 0);
        let is_own = node == self.cluster.identity().id.as_str();
        let sampled = if is_own {
            *self.sampled.borrow()
        } else {
            Responses::default()
        };
        let is_open = health::delay(&self.cluster, node).is_none();
        Traffic {
            serving: is_open && app.is_some_and(EndpointSnapshot::in_rotation),
            idle: !handover_due && unused,
            unused,
            in_flight: app.map_or(0, |app| app.in_flight),
            is_open,
            responses: app.map(Responses::of).unwrap_or_default().plus(sampled),
        }
    }
}
