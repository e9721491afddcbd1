//! The proxy, and the endpoints that it sends requests to.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use basic_balancer::metrics::ProxyMetrics;
use basic_balancer::{EjectionReason, EndpointSnapshot};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::Api;
use basic_agent_control::monitor::Encoder;

/// Endpoints with series of their own.
pub(super) const ENDPOINTS_MAX: usize = 1024;

/// Of statuses, as they are usually written.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

#[derive(Debug)]
pub(super) struct Proxy {
    counted: Arc<ProxyMetrics>,
    endpoints: Vec<EndpointSnapshot>,
}

impl Proxy {
    pub(super) fn of(api: &Api) -> Self {
        Self {
            counted: api.proxy.clone(),
            endpoints: api.balancer.snapshot(Instant::now()),
        }
    }

    fn each<V>(
        &self,
        read: impl Fn(&EndpointSnapshot) -> V,
    ) -> impl Iterator<Item = ([(&'static str, &str); 1], V)> {
        let listed = self.endpoints.iter().take(ENDPOINTS_MAX);
        listed.map(move |known| ([("node", known.endpoint.id.as_str())], read(known)))
    }

    fn endpoints(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.gauge(
            "endpoints",
            "Apps that the proxy knows. Of more than 1024, the first have series of their own.",
            self.endpoints.len(),
        )?;
        encoder.gauges(
            "endpoint_in_rotation",
            "Whether the app of a node is given new requests in the ordinary course.",
            self.each(|known| u32::from(known.in_rotation())),
        )?;
        encoder.gauges(
            "endpoint_ejected",
            "Whether it is left alone for a while because it failed.",
            self.each(|known| u32::from(known.ejected_for.is_some())),
        )?;
        encoder.gauges(
            "endpoint_in_flight",
            "Requests with it now.",
            self.each(|known| known.in_flight),
        )?;
        encoder.gauges(
            "endpoint_idle_connections",
            "Connections to it that wait for a request, counted every second.",
            self.each(|known| known.idle),
        )?;
        encoder.counters(
            "endpoint_picked",
            "Times that it was picked, for first attempts and repeats alike.",
            self.each(|known| known.picked),
        )?;
        encoder.counters(
            "endpoint_answered",
            "Heads of responses that it sent, whatever their status.",
            self.each(|known| known.answered),
        )?;
        let listed = self.endpoints.iter().take(ENDPOINTS_MAX);
        let classes = listed.flat_map(|known| {
            let node = known.endpoint.id.as_str();
            let classes = CLASSES.into_iter().zip(known.answers);
            let seen = classes.filter(|(_, durations)| durations.count() > 0);
            seen.map(move |(class, durations)| ([("node", node), ("status", class)], durations))
        });
        encoder.durations(
            "endpoint_response_duration_seconds",
            "Until the head of a response came, connecting included, by the class of its status.",
            classes,
        )?;
        let listed = self.endpoints.iter().take(ENDPOINTS_MAX);
        let failures = listed.flat_map(|known| {
            let node = known.endpoint.id.as_str();
            let kinds = known.failures_by_kind.into_iter();
            kinds.map(move |(kind, count)| ([("node", node), ("kind", kind)], count))
        });
        encoder.counters(
            "endpoint_failures",
            "Its failures: connections not made or reset, answers late, malformed or cut short.",
            failures,
        )?;
        encoder.counters(
            "endpoint_retries",
            "Requests that were sent again, to it or to others, after it had failed them.",
            self.each(|known| known.retries),
        )?;
        let listed = self.endpoints.iter().take(ENDPOINTS_MAX);
        let ejections = listed.flat_map(|known| {
            let reasons = EjectionReason::ALL.map(|reason| reason.to_string());
            let counted = reasons.into_iter().zip(known.ejections);
            counted.map(|(reason, count)| {
                let node = known.endpoint.id.as_str().to_owned();
                ([("node", node), ("reason", reason)], count)
            })
        });
        encoder.counters(
            "endpoint_ejections",
            "Times that it was ejected, and why.",
            ejections,
        )
    }
}

impl Collector for Proxy {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        counted(&mut encoder, &self.counted)?;
        self.endpoints(&mut encoder)
    }
}

fn counted(encoder: &mut Encoder<'_>, counted: &ProxyMetrics) -> fmt::Result {
    let ProxyMetrics {
        connections,
        accepted,
        accept_failures,
        accept_pauses,
        clients_over_limit,
        in_flight,
        waiting,
        queued,
        requests,
        refused,
        handshakes_failed,
        heads_timed_out,
        loops,
        no_endpoint,
        shed,
        failed,
        retries,
        retries_over_budget,
        upstream_connects,
        upstream_reuses,
        responses_cut,
        log_lines_lost,
        routes,
    } = counted;
    let classes = routes.iter().flat_map(|route| {
        let classes = CLASSES.into_iter().zip(route.answers.by_class());
        let seen = classes.filter(|(_, durations)| durations.count() > 0);
        seen.map(|(class, durations)| {
            (
                [("route", route.rule.path.as_str()), ("status", class)],
                durations,
            )
        })
    });
    encoder.durations(
        "route_response_duration_seconds",
        "The same for the requests to a path that has rules of its own.",
        classes,
    )?;
    let under_way = routes.iter();
    encoder.gauges(
        "route_in_flight",
        "Requests to such a path being served now.",
        under_way.map(|route| {
            (
                [("route", route.rule.path.as_str())],
                route.in_flight.value(),
            )
        }),
    )?;
    let unanswered = routes.iter();
    encoder.counters(
        "route_failed",
        "Requests to such a path that no endpoint answered, so that this proxy did.",
        unanswered.map(|route| ([("route", route.rule.path.as_str())], route.failed.value())),
    )?;
    let repeats = routes.iter();
    encoder.counters(
        "route_retries",
        "Requests to such a path that were sent again after a failure.",
        repeats.map(|route| ([("route", route.rule.path.as_str())], route.retries.value())),
    )?;
    let reasons = refused.by_reason();
    encoder.counters(
        "proxy_refused",
        "Requests refused because they had no single meaning, were too large or did not go on.",
        reasons.map(|(reason, count)| ([("reason", reason.to_string())], count)),
    )?;
    encoder.gauge(
        "proxy_connections",
        "Connections of clients that are open now.",
        connections.value(),
    )?;
    encoder.gauge(
        "proxy_in_flight",
        "Requests being served now.",
        in_flight.value(),
    )?;
    encoder.gauge(
        "proxy_waiting",
        "Requests that wait now because every endpoint has as many as it may have.",
        waiting.value(),
    )?;
    for (name, help, counter) in [
        (
            "accepted",
            "Connections of clients that were accepted.",
            accepted,
        ),
        (
            "accept_failures",
            "Times that accepting failed, mostly for lack of file descriptors.",
            accept_failures,
        ),
        (
            "accept_pauses",
            "Times that accepting waited because as many connections as are allowed were open.",
            accept_pauses,
        ),
        (
            "clients_over_limit",
            "Connections closed at once because their client had as many as it may have.",
            clients_over_limit,
        ),
        ("requests", "Requests whose head was sound.", requests),
        (
            "queued",
            "Requests that waited because every endpoint had as many as it may have.",
            queued,
        ),
        (
            "handshakes_failed",
            "Clients with which no TLS came about.",
            handshakes_failed,
        ),
        (
            "heads_timed_out",
            "Connections closed because a request head took too long.",
            heads_timed_out,
        ),
        (
            "loops",
            "Requests refused because they had passed through here before.",
            loops,
        ),
        (
            "no_endpoint",
            "Requests for which no endpoint was left to try.",
            no_endpoint,
        ),
        (
            "shed",
            "Requests refused because as many as are allowed were in flight.",
            shed,
        ),
        (
            "failed",
            "Requests answered with an error of this proxy after an endpoint failed.",
            failed,
        ),
        (
            "retries",
            "Requests sent again after a failure, here or elsewhere.",
            retries,
        ),
        (
            "retries_over_budget",
            "Repeats that were allowed but for the budget.",
            retries_over_budget,
        ),
        (
            "upstream_connects",
            "Connections opened to endpoints.",
            upstream_connects,
        ),
        (
            "upstream_reuses",
            "Requests sent on a connection that was open already.",
            upstream_reuses,
        ),
        (
            "responses_cut",
            "Responses that broke off because those of endpoints did.",
            responses_cut,
        ),
        (
            "log_lines_lost",
            "Lines of the access log that were lost, because the disk is too slow or fails.",
            log_lines_lost,
        ),
    ] {
        encoder.counter(&format!("proxy_{name}"), help, counter.value())?;
    }
    Ok(())
}
