//! The last hour of each node's traffic, errors, latency and replication lag, sampled every 10 s and kept in memory.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_types::finding::Finding;
use basic_agent_types::millis;
use basic_agent_types::series::{ClusterSeries, TrafficSeries};
use basic_balancer::metrics::{DURATION_BOUNDS, Durations, ProxyMetrics};
use basic_balancer::{Balancer, EndpointId};
use basic_membership::{Cluster, NodeId};
use basic_rows::Database;
use basic_sync::net::Handle;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::fan_out;

/// How far back the series go.
pub const WINDOW_MAX: Duration = Duration::from_secs(3600);
const SAMPLE_SECONDS: u64 = 10;
/// The maximum number of points in a response, over all nodes.
const POINTS_MAX: u64 = 6000;
const METHOD: &str = "series.read";

/// The series of the cluster. Clones share them.
#[derive(Clone, Debug)]
pub struct Series {
    samples: Arc<Mutex<Samples>>,
    cluster: Cluster,
    rpc: Rpc,
}

/// By start time, in seconds since 1970.
type Samples = BTreeMap<u64, Sample>;

/// What one node's proxy saw in a period.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// The length of the period.
    pub seconds: f64,
    /// Requests received.
    pub requests: u64,
    /// 5xx responses.
    pub errors: u64,
    /// The sum of the response times.
    pub busy_seconds: f64,
    /// Responses in each bucket of [`DURATION_BOUNDS`].
    latency: [u64; DURATION_BOUNDS.len() + 1],
    lag: f64,
}

/// The proxy's counters at one moment.
#[derive(Default)]
struct Totals {
    requests: u64,
    failures: u64,
    responses: HashMap<EndpointId, [Durations; 5]>,
}

impl Series {
    /// Serves this node's series, which are empty until [`Series::record`] runs.
    pub fn new(cluster: Cluster, rpc: Rpc) -> Self {
        let samples = Arc::<Mutex<Samples>>::default();
        let served = Arc::clone(&samples);
        rpc.handle(METHOD, move |(start, step)| {
            std::future::ready(Ok(resample(&served.lock(), start, step)))
        });
        Self {
            samples,
            cluster,
            rpc,
        }
    }

    /// Takes samples for as long as the agent runs.
    pub async fn record(
        self,
        proxy: Arc<ProxyMetrics>,
        balancer: Balancer,
        replica: Handle,
        database: Option<Database>,
    ) {
        const PERIOD_MS: u64 = SAMPLE_SECONDS * 1000;
        let (mut before, mut database_lag) = (Totals::default(), Duration::ZERO);
        loop {
            // Aligned with the clock, so that all nodes' samples cover the same periods.
            let (began, now) = (Instant::now(), millis(SystemTime::now()));
            let period = (now + 1000) / PERIOD_MS;
            tokio::time::sleep(Duration::from_millis((period + 1) * PERIOD_MS - now)).await;
            let nodes = database
                .as_ref()
                .map(|database| database.report().nodes)
                .unwrap_or_default();
            let own = nodes
                .iter()
                .find(|node| node.node == self.cluster.identity().id.as_str());
            let behind = own.is_some_and(|own| !own.caught_up && !own.serving);
            database_lag = if behind {
                database_lag + began.elapsed()
            } else {
                Duration::ZERO
            };
            let lag = replica
                .lags()
                .iter()
                .filter_map(|peer| peer.behind_for)
                .fold(database_lag, Duration::max);
            let totals = Totals::read(&proxy, &balancer);
            let sample = Sample {
                lag: lag.as_secs_f64(),
                ..totals.since(&before, began.elapsed())
            };
            before = totals;
            let start = period * SAMPLE_SECONDS;
            let mut samples = self.samples.lock();
            samples.retain(|time, _| {
                (start.saturating_sub(WINDOW_MAX.as_secs())..start).contains(time)
            });
            samples.insert(start, sample);
        }
    }

    /// Every node's series. `window` and `step` are at most [`WINDOW_MAX`].
    pub async fn query(&self, window: Duration, step: Duration) -> ClusterSeries {
        let (step, points) = resolution(
            window.as_secs(),
            step.as_secs(),
            self.cluster.members().len() as u64,
        );
        // The latest sample that every node has had a second to take.
        let latest = (millis(SystemTime::now()) / 1000).saturating_sub(SAMPLE_SECONDS + 1);
        let start = (latest / step + 1).saturating_sub(points) * step;
        let (nodes, unreachable) = fan_out::split::<Samples>(
            self.rpc
                .call_all(METHOD, &(start, step), fan_out::TIMEOUT)
                .await,
        );
        let times = || (0..points).map(|point| start + point * step);
        let each = nodes
            .iter()
            .map(|node| (node.0.clone(), columns(std::slice::from_ref(node), times())));
        ClusterSeries {
            start,
            step,
            total: columns(&nodes, times()),
            nodes: each.collect(),
            unreachable,
        }
    }

    /// The last `window` of each node that responds.
    pub async fn cluster_recent(&self, window: Duration) -> Vec<(NodeId, Sample)> {
        let start =
            (millis(SystemTime::now()) / 1000).saturating_sub(window.as_secs() + SAMPLE_SECONDS);
        let results = self
            .rpc
            .call_all::<Samples>(METHOD, &(start, u64::MAX), fan_out::TIMEOUT)
            .await;
        results
            .into_iter()
            .filter_map(|(node, samples)| Some((node, Sample::sum(samples.ok()?.values()))))
            .collect()
    }
}

/// Exposes the last minute as gauges, on which alert rules can set thresholds.
impl Monitored for Series {
    fn findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let minute = Sample::sum(self.samples.lock().values().rev().take(6));
        let ratio =
            (minute.requests > 0).then(|| (minute.errors as f64 / minute.requests as f64).min(1.0));
        encoder.gauge_if_known(
            "traffic_error_ratio",
            "Share of the last minute's requests that got a 5xx response.",
            ratio,
        )?;
        encoder.gauge_if_known(
            "traffic_latency_p99_seconds",
            "99th percentile of the time to response headers in the last minute.",
            minute.quantile(0.99),
        )
    }
}

impl Sample {
    fn sum<'a>(samples: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        samples.into_iter().for_each(|sample| sum.add(sample));
        sum
    }

    fn add(&mut self, other: &Self) {
        self.seconds += other.seconds;
        self.requests += other.requests;
        self.errors += other.errors;
        self.busy_seconds += other.busy_seconds;
        self.latency = std::array::from_fn(|bucket| {
            self.latency[bucket].saturating_add(other.latency[bucket])
        });
        self.lag = self.lag.max(other.lag);
    }

    /// In seconds, interpolated within the bucket like Prometheus's `histogram_quantile`.
    fn quantile(&self, quantile: f64) -> Option<f64> {
        let counts = self.latency.map(|count| count as f64);
        let mut rank = Some(quantile * counts.iter().sum::<f64>()).filter(|rank| *rank > 0.0)?;
        let mut lower = 0.0;
        for (count, upper) in counts
            .into_iter()
            .zip(DURATION_BOUNDS.map(|bound| bound.as_secs_f64()))
        {
            if rank <= count {
                return Some(lower + (upper - lower) * rank / count);
            }
            (rank, lower) = (rank - count, upper);
        }
        Some(lower)
    }
}

impl Totals {
    fn read(proxy: &ProxyMetrics, balancer: &Balancer) -> Self {
        let endpoints = balancer.snapshot(Instant::now()).into_iter();
        Self {
            requests: proxy.requests.value(),
            failures: proxy.failed.value()
                + proxy.no_endpoint.value()
                + proxy.shed.value()
                + proxy.loops.value(),
            responses: endpoints
                .map(|known| (known.endpoint.id.clone(), known.answers))
                .collect(),
        }
    }

    fn since(&self, before: &Self, elapsed: Duration) -> Sample {
        let mut sample = Sample {
            seconds: elapsed.as_secs_f64(),
            requests: self.requests - before.requests,
            errors: self.failures - before.failures,
            ..Sample::default()
        };
        // By endpoint, because an endpoint that leaves takes its counts with it.
        for (endpoint, classes) in &self.responses {
            let earlier = before.responses.get(endpoint).copied().unwrap_or_default();
            sample.errors += classes[4].count().saturating_sub(earlier[4].count());
            for (now, then) in classes.iter().zip(earlier) {
                sample.busy_seconds += now.sum.saturating_sub(then.sum).as_secs_f64();
                for (bucket, count) in sample.latency.iter_mut().enumerate() {
                    *count += now.buckets[bucket].saturating_sub(then.buckets[bucket]);
                }
            }
        }
        sample
    }
}

/// The step in seconds and the number of points.
fn resolution(window: u64, step: u64, nodes: u64) -> (u64, u64) {
    let step = step
        .max((window * nodes).div_ceil(POINTS_MAX))
        .max(1)
        .next_multiple_of(SAMPLE_SECONDS);
    (step, (window / step).max(1))
}

/// Sums the samples from `start` on into one per `step`.
fn resample(samples: &Samples, start: u64, step: u64) -> Samples {
    let mut steps = Samples::new();
    for (time, sample) in samples.range(start..) {
        steps
            .entry(time - time % step.max(1))
            .or_default()
            .add(sample);
    }
    steps
}

/// The combined series of some nodes.
fn columns(nodes: &[(String, Samples)], times: impl Iterator<Item = u64>) -> TrafficSeries {
    let mut series = TrafficSeries::default();
    for time in times {
        let samples = || nodes.iter().filter_map(|(_, samples)| samples.get(&time));
        let point = |value: f64| samples().next().map(|_| (value * 1000.0).round() / 1000.0);
        let rate = |count: fn(&Sample) -> u64| {
            point(
                samples()
                    .map(|sample| count(sample) as f64 / sample.seconds)
                    .sum(),
            )
        };
        let sum = Sample::sum(samples());
        let latency = |quantile| point(sum.quantile(quantile)? * 1000.0);
        series.requests.push(rate(|sample| sample.requests));
        series.errors.push(rate(|sample| sample.errors));
        series.latency_p50_ms.push(latency(0.5));
        series.latency_p99_ms.push(latency(0.99));
        series.lag_seconds.push(point(sum.lag));
    }
    series
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_cluster_gets_fewer_points() {
        assert_eq!(resolution(3600, 25, 3), (30, 120));
        assert_eq!(resolution(3600, 10, 100), (60, 60));
    }

    #[test]
    fn rates_are_averaged_over_time_and_summed_over_nodes() {
        let sample = |requests| Sample {
            seconds: 10.0,
            requests,
            latency: [1; 14],
            ..Sample::default()
        };
        let samples = [(20, sample(90)), (30, sample(10)), (40, sample(30))].into();
        let node = (String::new(), resample(&samples, 30, 30));
        let series = columns(&[node.clone(), node], [30, 60].into_iter());
        assert_eq!(series.requests, [Some(4.0), None]);
        assert_eq!(series.latency_p50_ms, [Some(100.0), None]);
    }
}
