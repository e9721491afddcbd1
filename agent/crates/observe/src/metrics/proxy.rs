//! The proxy, and the endpoints that it sends requests to.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use basic_balancer::metrics::{ProxyMetrics, RouteSlot};
use basic_balancer::{EjectionReason, EndpointSnapshot};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;

/// Maximum number of endpoints with their own series.
pub(super) const ENDPOINTS_MAX: usize = 1024;

/// The HTTP status classes.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

#[derive(Debug)]
pub(super) struct Proxy {
    counted: Arc<ProxyMetrics>,
    routes: Vec<RouteSlot>,
    endpoints: Vec<EndpointSnapshot>,
}

impl Proxy {
    pub(super) fn of(sources: &Sources) -> Self {
        Self {
            counted: sources.proxy.clone(),
            routes: sources.strategies.routes().counters(),
            endpoints: sources.balancer.snapshot(Instant::now()),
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
            "Endpoints known to the proxy. Only the first 1024 have their own series.",
            self.endpoints.len(),
        )?;
        encoder.gauges(
            "endpoint_in_rotation",
            "Whether a node's app is in rotation for new requests.",
            self.each(|known| u32::from(known.in_rotation())),
        )?;
        encoder.gauges(
            "endpoint_ejected",
            "Whether an endpoint is temporarily ejected after failures.",
            self.each(|known| u32::from(known.ejected_for.is_some())),
        )?;
        encoder.gauges(
            "endpoint_in_flight",
            "Requests in flight to an endpoint.",
            self.each(|known| known.in_flight),
        )?;
        encoder.gauges(
            "endpoint_idle_connections",
            "Idle connections to an endpoint, sampled every second.",
            self.each(|known| known.idle),
        )?;
        encoder.counters(
            "endpoint_picked",
            "Times an endpoint was selected, including retries.",
            self.each(|known| known.picked),
        )?;
        encoder.counters(
            "endpoint_answered",
            "Responses received from an endpoint, with any status.",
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
            "Time to response headers, including connecting, by status class.",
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
            "Endpoint failures: failed or reset connections, and late, malformed or truncated responses.",
            failures,
        )?;
        encoder.counters(
            "endpoint_retries",
            "Requests retried, on any endpoint, after failing on this one.",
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
            "Ejections of an endpoint, by reason.",
            ejections,
        )
    }
}

impl Collector for Proxy {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        counted(&mut encoder, &self.counted, &self.routes)?;
        self.endpoints(&mut encoder)
    }
}

fn counted(encoder: &mut Encoder<'_>, counted: &ProxyMetrics, routes: &[RouteSlot]) -> fmt::Result {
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
        routes: _,
    } = counted;
    let routes: Vec<_> = routes.iter().map(|route| route.of(counted)).collect();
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
        "Time to response headers for a path with its own rules.",
        classes,
    )?;
    let under_way = routes.iter();
    encoder.gauges(
        "route_in_flight",
        "Requests in flight on a route.",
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
        "Requests on a route for which the proxy responded because no endpoint did.",
        unanswered.map(|route| ([("route", route.rule.path.as_str())], route.failed.value())),
    )?;
    let repeats = routes.iter();
    encoder.counters(
        "route_retries",
        "Requests on a route that were retried after a failure.",
        repeats.map(|route| ([("route", route.rule.path.as_str())], route.retries.value())),
    )?;
    let reasons = refused.by_reason();
    encoder.counters(
        "proxy_refused",
        "Requests rejected as ambiguous, too large or stalled.",
        reasons.map(|(reason, count)| ([("reason", reason.to_string())], count)),
    )?;
    encoder.gauge(
        "proxy_connections",
        "Open client connections.",
        connections.value(),
    )?;
    encoder.gauge("proxy_in_flight", "Requests in flight.", in_flight.value())?;
    encoder.gauge(
        "proxy_waiting",
        "Requests currently queued because every endpoint is at its concurrency limit.",
        waiting.value(),
    )?;
    for (name, help, counter) in [
        ("accepted", "Client connections accepted.", accepted),
        (
            "accept_failures",
            "Accept errors, usually from running out of file descriptors.",
            accept_failures,
        ),
        (
            "accept_pauses",
            "Times accepting was paused at the connection limit.",
            accept_pauses,
        ),
        (
            "clients_over_limit",
            "Connections closed because of the per-client connection limit.",
            clients_over_limit,
        ),
        ("requests", "Requests with valid headers.", requests),
        (
            "queued",
            "Requests that were queued because every endpoint was at its concurrency limit.",
            queued,
        ),
        (
            "handshakes_failed",
            "Failed client TLS handshakes.",
            handshakes_failed,
        ),
        (
            "heads_timed_out",
            "Connections closed after a request header timeout.",
            heads_timed_out,
        ),
        ("loops", "Requests rejected because of a proxy loop.", loops),
        (
            "no_endpoint",
            "Requests for which no endpoint was left to try.",
            no_endpoint,
        ),
        (
            "shed",
            "Requests rejected at the limit of requests in flight.",
            shed,
        ),
        (
            "failed",
            "Error responses generated by the proxy after an endpoint failed.",
            failed,
        ),
        (
            "retries",
            "Requests retried after a failure, on the same or another endpoint.",
            retries,
        ),
        (
            "retries_over_budget",
            "Retries denied by the retry budget.",
            retries_over_budget,
        ),
        (
            "upstream_connects",
            "Connections opened to endpoints.",
            upstream_connects,
        ),
        (
            "upstream_reuses",
            "Requests sent on a reused connection.",
            upstream_reuses,
        ),
        (
            "responses_cut",
            "Responses aborted because the endpoint's response was truncated.",
            responses_cut,
        ),
        (
            "log_lines_lost",
            "Access log lines dropped because the disk is slow or failing.",
            log_lines_lost,
        ),
    ] {
        encoder.counter(&format!("proxy_{name}"), help, counter.value())?;
    }
    Ok(())
}
