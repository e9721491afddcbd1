//! Turns observed load into a node count, without a clock or IO.
//!
//! The count rises at once. It falls only when fewer nodes would have headroom, and have had it for a while.
//!
//! The mean number of requests in flight is divided by `concurrency`, and growth above 10% is projected one
//! window ahead.

use std::collections::VecDeque;

use basic_agent_config::ScalingConfig;
use basic_agent_types::autopilot::ScalingAdvice;

/// Evaluations for which a higher count is held.
const COOLDOWN: usize = 5;
/// The highest utilization at which the node count is reduced.
const SHRINK_UTILIZATION: f64 = 0.8;
/// Below this utilization, more nodes would not make responses faster.
const BUSY_UTILIZATION: f64 = 0.5;

/// The cluster's load in one window.
pub(super) struct Load {
    pub(super) nodes: u16,
    /// Mean requests in flight.
    pub(super) concurrency: f64,
    /// Mean response time in seconds.
    pub(super) latency: f64,
}

pub(super) struct Policy {
    config: ScalingConfig,
    /// Requests in flight that one node should carry.
    target: f64,
    previous_concurrency: Option<f64>,
    needs: VecDeque<u16>,
}

impl Policy {
    pub(super) fn new(config: &ScalingConfig) -> Option<Self> {
        Some(Self {
            config: config.clone(),
            target: config.concurrency?,
            previous_concurrency: None,
            needs: VecDeque::new(),
        })
    }

    pub(super) fn advise(&mut self, load: &Load) -> ScalingAdvice {
        let Load {
            nodes,
            concurrency,
            latency,
        } = *load;
        let target = self.target;
        let mut reasons = vec![format!(
            "{concurrency:.1} requests are in flight, with a target of {target} per node"
        )];
        // A step in the load is not a trend, so the forecast is capped. Small changes are noise.
        let previous = self.previous_concurrency.replace(concurrency);
        let growth = (concurrency - previous.unwrap_or(concurrency)).min(concurrency / 2.0);
        let mut demand = concurrency;
        if growth > concurrency / 10.0 {
            demand += growth;
            reasons.push(format!(
                "the load is rising, to {demand:.1} in the next window"
            ));
        }
        if self.needs.is_empty() {
            self.needs.push_back(nodes);
        }
        let mut need = self.held().clamp(
            self.nodes_for(demand),
            self.nodes_for(demand / SHRINK_UTILIZATION),
        );
        if let Some(limit) = self.config.latency
            && latency > limit.as_secs_f64()
            && concurrency > BUSY_UTILIZATION * target * f64::from(nodes)
        {
            need = need.max(nodes.saturating_add(1));
            reasons.push(format!(
                "responses take {:.0}ms, above the target of {limit:?}",
                latency * 1000.0
            ));
        }
        self.needs.push_front(need);
        self.needs.truncate(COOLDOWN);
        let recommended = self
            .held()
            .max(self.config.nodes_min)
            .min(self.config.nodes_max);
        if recommended != self.held() {
            reasons.push(format!("[scaling] limits the count to {recommended}"));
        } else if recommended > need {
            reasons.push(format!(
                "{need} would do, once the load has been this low for {COOLDOWN} windows"
            ));
        }
        ScalingAdvice {
            nodes,
            recommended: Some(recommended),
            reasons,
        }
    }

    fn held(&self) -> u16 {
        self.needs.iter().copied().max().unwrap_or_default()
    }

    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn nodes_for(&self, demand: f64) -> u16 {
        (demand / self.target).ceil().max(1.0) as u16
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The node counts of an autoscaler that starts at three and follows every recommendation.
    fn replay(curve: impl IntoIterator<Item = f64>, latency: f64) -> Vec<u16> {
        let config = ScalingConfig {
            concurrency: Some(10.0),
            latency: Some(Duration::from_secs(1)),
            nodes_min: 2,
            nodes_max: 16,
            window: Duration::from_secs(60),
        };
        let (mut policy, mut nodes) = (Policy::new(&config).unwrap(), 3);
        let follow = |concurrency| {
            nodes = policy
                .advise(&Load {
                    nodes,
                    concurrency,
                    latency,
                })
                .recommended
                .unwrap();
            nodes
        };
        curve.into_iter().map(follow).collect()
    }

    #[test]
    fn the_node_count_follows_a_noisy_day_without_flapping() {
        let curve = (0..1440).map(|minute| {
            let noise = 0.95 + f64::from(minute * 7919 % 101) / 1000.0;
            (5.0 + 95.0 * (f64::from(minute) / 1440.0 * std::f64::consts::PI).sin()) * noise
        });
        let mut counts = replay(curve.clone(), 0.1);
        assert!(
            curve
                .zip(&counts)
                .all(|(load, nodes)| load <= f64::from(*nodes) * 10.0)
        );
        counts.dedup();
        assert_eq!(
            counts,
            [
                3, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2
            ]
        );
    }

    #[test]
    fn the_node_count_anticipates_a_ramp_and_ignores_a_dip() {
        assert_eq!(
            replay([20.0, 30.0, 40.0, 0.0, 0.0, 500.0], 0.1),
            [3, 4, 5, 5, 5, 16]
        );
    }

    #[test]
    fn slow_responses_add_nodes_only_while_they_are_busy() {
        assert_eq!(replay([24.0; 4], 2.0), [4, 5, 5, 5]);
    }
}
