//! The round trip between this node and the writer with topology `primary`, and what it costs.

use std::time::Duration;

use basic_agent_config::{RunOn, WITNESS_LABEL};
use basic_agent_types::proxy::Proxy;
use basic_balancer::Strategy;
use basic_database_types::Topology;
use basic_os::causes::with_causes;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::report::Check;
use super::{CONNECT_MAX, Subject};

const NAME: &str = "round trip";
/// The queries of a typical page.
const QUERIES: u32 = 30;
/// From this round trip, a proxy that ignores it deserves a warning.
const COSTLY: Duration = Duration::from_millis(1);

/// Measures the round trip to the writer, or on the writer that to the most distant node.
pub(super) async fn examine(subject: &Subject, run_on: RunOn) -> Vec<Check> {
    let (Some(agent), Some(connector)) = (subject.own_agent(), &subject.connector) else {
        return Vec::new();
    };
    let database = agent.status.database.as_ref();
    let database = database.filter(|report| report.mode == Topology::Primary);
    let Some(writer) = database.and_then(|report| report.writer.as_deref()) else {
        return Vec::new();
    };
    let own = agent.status.own_id.as_str();
    let peers = agent.members.iter().filter(|member| {
        let is_candidate = member.live == Some(true) && !member.labels.contains_key(WITNESS_LABEL);
        member.id != own && (member.id == writer || own == writer && is_candidate)
    });
    let peers = peers
        .filter_map(|member| Some((&member.id, member.addresses.peer.as_ref()?.parse().ok()?)));
    let measured = join_all(peers.map(async |(id, address)| {
        let measuring = connector.round_trip(address, Duration::ZERO);
        match timeout(2 * CONNECT_MAX, measuring).await {
            Ok(Ok(round_trip)) => Ok((round_trip, id)),
            Ok(Err(error)) => Err(format!("{id}: {}", with_causes(&error))),
            Err(_) => Err(format!("{id} does not respond")),
        }
    }))
    .await;
    let errors = measured.iter().filter_map(|it| it.as_ref().err());
    let check = match measured.iter().flatten().max() {
        Some((round_trip, peer)) => {
            let far = if own == writer { peer } else { own };
            evaluate(*round_trip, far, writer, run_on, &agent.status.proxy)
        }
        None if measured.is_empty() => return Vec::new(),
        None => Check::unknown(NAME, "it cannot be measured"),
    };
    vec![errors.fold(check, Check::seen)]
}

fn evaluate(round_trip: Duration, far: &str, writer: &str, run_on: RunOn, proxy: &Proxy) -> Check {
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let fact = format!(
        "{:.2} ms between {far} and the writer {writer}",
        ms(round_trip)
    );
    if run_on == RunOn::Writer {
        let cost = format!("a request to the proxy of {far} takes that much longer");
        return Check::ok(NAME, format!("{fact}: {cost}"));
    }
    let page = ms(round_trip * QUERIES);
    let fact = format!("{fact}: that adds {page:.0} ms to a page of {QUERIES} queries on {far}");
    if proxy.prefer == Proxy::PREFER_WRITER {
        Check::ok(NAME, fact).seen("this proxy prefers the writer while it responds faster")
    } else if round_trip < COSTLY || proxy.strategy == Strategy::Latency.name() {
        Check::ok(NAME, fact)
    } else {
        let next = "to send requests to the writer first, remove [proxy] strategy, prefer and affinity, \
            run `basic-agent strategy default`, and finish any traffic split";
        Check::warning(NAME, fact, next).seen(format!(
            "this proxy balances by {}, and does not prefer the writer",
            proxy.strategy
        ))
    }
}
