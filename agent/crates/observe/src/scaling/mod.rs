//! Scaling advice. The agent never adds or removes a node itself.
//!
//! Every node evaluates the load of all proxies, so that any of them can be scraped. Only one records the event.

mod policy;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::owner;
use basic_agent_config::ScalingConfig;
use basic_agent_types::autopilot::ScalingAdvice;
use basic_agent_types::event_kind::Kind;
use basic_agent_types::finding::{self, Finding};
use basic_membership::{Cluster, NodeId};
use tokio::sync::watch;
use tokio::time::sleep;

use policy::{Load, Policy};

use crate::events::record::{Cause, CauseCode};
use crate::events::{Events, Fact};
use crate::series::{Sample, Series};

/// The latest advice.
#[derive(Debug)]
pub struct Advisor(watch::Receiver<ScalingAdvice>);

impl Advisor {
    /// Returns the handle and its task; `None` without `[scaling] concurrency`.
    pub fn new(
        config: &ScalingConfig,
        cluster: Cluster,
        series: Series,
        events: Events,
    ) -> Option<(Arc<Self>, impl Future<Output = ()> + use<>)> {
        let (mut policy, window) = (Policy::new(config)?, config.window);
        let (publisher, latest) = watch::channel(ScalingAdvice {
            nodes: nodes(&cluster),
            recommended: None,
            reasons: vec!["the first window has not ended yet".to_owned()],
        });
        let task = async move {
            loop {
                sleep(window).await;
                let samples = series.cluster_recent(window).await;
                let advice = policy.advise(&load(nodes(&cluster), &samples));
                let before = publisher
                    .send_replace(advice.clone())
                    .recommended
                    .unwrap_or(advice.nodes);
                if let Some(count) = advice.recommended.filter(|count| *count != before)
                    && owner::of("scaling", cluster.members().iter())
                        .is_some_and(|owner| owner.is_self)
                {
                    let cause = Cause::new(CauseCode::Load, advice.reasons.join("; "));
                    let message = format!("{count} nodes are recommended: {}", cause.text);
                    let node = cluster.identity().id.clone();
                    let mut fact = Fact::new(
                        SystemTime::now(),
                        Kind::ScalingAdvised,
                        node,
                        cause,
                        message,
                    );
                    fact.evidence.recommended_nodes = Some(count);
                    events.note(fact);
                }
            }
        };
        Some((Arc::new(Self(latest)), task))
    }

    /// The advice at the end of the latest window.
    pub fn advice(&self) -> ScalingAdvice {
        self.0.borrow().clone()
    }
}

impl Monitored for Advisor {
    fn findings(&self) -> Vec<Finding> {
        let ScalingAdvice {
            nodes,
            recommended,
            reasons,
        } = self.advice();
        let short = recommended.filter(|count| *count > nodes).map(|count| {
            Finding::warning(
                finding::Kind::TooFewNodes,
                format!("{count} nodes are recommended"),
            )
            .cause(reasons.join("; "))
            .evidence(format!("the cluster has {nodes}"))
            .next("add nodes, or adjust [scaling]")
        });
        short.into_iter().collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let count = self.0.borrow().recommended.map(u32::from);
        encoder.gauge_if_known(
            "scaling_recommended_nodes",
            "Nodes that the recent load calls for.",
            count,
        )
    }
}

fn nodes(cluster: &Cluster) -> u16 {
    let present = cluster
        .members()
        .iter()
        .filter(|member| member.is_present())
        .count();
    present.try_into().unwrap_or(u16::MAX)
}

fn load(nodes: u16, samples: &[(NodeId, Sample)]) -> Load {
    let sum =
        |value: fn(&Sample) -> f64| samples.iter().map(|(_, sample)| value(sample)).sum::<f64>();
    Load {
        nodes,
        concurrency: sum(|sample| sample.busy_seconds / sample.seconds.max(1.0)),
        latency: sum(|sample| sample.busy_seconds) / sum(|sample| sample.requests as f64).max(1.0),
    }
}
