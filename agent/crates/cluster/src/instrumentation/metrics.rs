//! The metrics encoder: one call per metric family.
//!
//! The library handles names, escaping and types. This wrapper omits empty families with their descriptions, and
//! declares the unit that a name ends in.

use std::fmt;
use std::time::Duration;

use basic_balancer::metrics::{DURATION_BOUNDS, Durations};
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, MetricEncoder,
    NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

/// No label.
const NONE: [(&str, &str); 0] = [];

/// Writes metric families.
///
/// Names exclude the prefix and the `_total` and `_info` suffixes. A help text is one line of plain
/// text.
pub struct Encoder<'a>(DescriptorEncoder<'a>);

impl<'a> Encoder<'a> {
    /// Wraps the library's encoder.
    pub fn new(encoder: DescriptorEncoder<'a>) -> Self {
        Self(encoder)
    }

    /// Writes a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.gauges(name, help, [(NONE, value)])
    }

    /// Writes a gauge, unless its value is unknown.
    pub fn gauge_if_known(
        &mut self,
        name: &str,
        help: &str,
        value: Option<impl EncodeGaugeValue>,
    ) -> fmt::Result {
        self.gauges(name, help, value.map(|value| (NONE, value)))
    }

    /// Writes a boolean as a gauge of 1 or 0.
    pub fn flag(&mut self, name: &str, help: &str, holds: bool) -> fmt::Result {
        self.gauge(name, help, u32::from(holds))
    }

    /// Writes a gauge with one series per label set.
    pub fn gauges<L: EncodeLabelSet, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        self.family(name, help, MetricType::Gauge, series, |metric, value| {
            metric.encode_gauge(value)
        })
    }

    /// Writes one series per possible state: 1 for the current state, 0 for the others.
    pub fn states<'w>(
        &mut self,
        name: &str,
        help: &str,
        words: impl IntoIterator<Item = &'w str>,
        present: &str,
    ) -> fmt::Result {
        let words = words.into_iter();
        let series = words.map(|word| ([("state", word)], u32::from(word == present)));
        self.gauges(name, help, series)
    }

    /// Writes a counter.
    pub fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeCounterValue,
    ) -> fmt::Result {
        self.counters(name, help, [(NONE, value)])
    }

    /// Writes a counter with one series per label set.
    pub fn counters<L: EncodeLabelSet, V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        self.family(name, help, MetricType::Counter, series, |metric, value| {
            metric.encode_counter::<NoLabelSet, _, u64>(value, None)
        })
    }

    /// Writes a metric without a type. Use it for a gauge whose name ends in `_total`, which
    /// linters would otherwise expect to be a counter.
    pub fn untyped(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.family(
            name,
            help,
            MetricType::Unknown,
            [(NONE, value)],
            |metric, value| metric.encode_gauge(value),
        )
    }

    /// Writes a histogram of durations with one series per label set.
    pub fn durations<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, Durations)>,
    ) -> fmt::Result {
        self.family(
            name,
            help,
            MetricType::Histogram,
            series,
            |metric, durations| {
                let bounds = DURATION_BOUNDS.iter().map(Duration::as_secs_f64);
                let bounds = bounds.chain([f64::INFINITY]);
                let buckets: Vec<_> = bounds.zip(durations.buckets).collect();
                let sum = durations.sum.as_secs_f64();
                metric.encode_histogram::<NoLabelSet>(sum, durations.count(), &buckets, None)
            },
        )
    }

    /// Writes an info metric: constant values as labels.
    pub fn info(&mut self, name: &str, help: &str, labels: &[(&str, &str)]) -> fmt::Result {
        let mut metric = self
            .0
            .encode_descriptor(name, help, None, MetricType::Info)?;
        metric.encode_info(&labels)
    }

    fn family<L: EncodeLabelSet, V>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        series: impl IntoIterator<Item = (L, V)>,
        write: impl Fn(&mut MetricEncoder<'_>, &V) -> fmt::Result,
    ) -> fmt::Result {
        let mut series = series.into_iter().peekable();
        if series.peek().is_none() {
            return Ok(());
        }
        let (name, unit) = without_unit(name);
        let mut family = self.0.encode_descriptor(name, help, unit, kind)?;
        for (labels, value) in series {
            write(&mut family.encode_family(&labels)?, &value)?;
        }
        Ok(())
    }
}

/// Splits the unit suffix off a metric name.
fn without_unit(name: &str) -> (&str, Option<&'static Unit>) {
    static SECONDS: Unit = Unit::Seconds;
    static BYTES: Unit = Unit::Bytes;
    let ends = [("_seconds", &SECONDS), ("_bytes", &BYTES)];
    let mut stems = ends
        .into_iter()
        .filter_map(|(end, unit)| Some((name.strip_suffix(end)?, Some(unit))));
    stems.next().unwrap_or((name, None))
}
