//! The proxy's load-balancing strategy and endpoint status.

use std::time::Instant;

use basic_agent_cluster::operations::{StrategyOrder, StrategyText};
use basic_agent_types::duration_ms;
use basic_agent_types::proxy::{Endpoint, Proxy, Route, StrategyOverride};
use basic_balancer::metrics::RouteCounters;
use basic_balancer::{Admission, EndpointSnapshot, Refusal, SpreadRule};
use basic_membership::{MemberState, Members};

use crate::monitor::Monitor;

impl Monitor {
    /// The proxy and its endpoints.
    pub fn proxy(&self) -> Proxy {
        let sources = self.sources();
        let endpoints = sources.balancer.snapshot(Instant::now());
        let members = sources.cluster.members();
        // A store that cannot be read is reported elsewhere.
        let mut decided = sources.strategies.decided().unwrap_or_default();
        let mut rules = sources.strategies.routes().rules();
        rules.sort_by(|a, b| a.path.cmp(&b.path));
        let slots = sources.strategies.routes().counters();
        let counted: Vec<_> = slots.iter().map(|slot| slot.of(&sources.proxy)).collect();
        let routes = rules.into_iter().map(|rule| {
            let decision = decided.paths.remove(&rule.path);
            route(rule, decision, &counted)
        });
        Proxy {
            listen: sources.proxy_address.to_string(),
            requests: sources.proxy.requests.value(),
            failed: sources.proxy.failed.value() + sources.proxy.no_endpoint.value(),
            retried: sources.proxy.retries.value(),
            strategy: sources.balancer.strategy().name().into(),
            hash: sources.strategies.routes().hash().to_string(),
            prefer: match sources.balancer.preferred_writer() {
                Some(_) => Proxy::PREFER_WRITER.into(),
                None => sources.balancer.preference().name().into(),
            },
            endpoints: endpoints
                .iter()
                .map(|known| endpoint(known, &members))
                .collect(),
            routes: routes.collect(),
            decision: decided.all.map(strategy_override),
        }
    }
}

fn route(rule: SpreadRule, decision: Option<StrategyOrder>, counted: &[&RouteCounters]) -> Route {
    let mut counted = counted.iter();
    let counted = counted.find(|counted| counted.rule.path == rule.path);
    Route {
        path: rule.path,
        strategy: rule.strategy.map(|strategy| strategy.name().into()),
        hash: rule.hash.map(|hash| hash.to_string()),
        decision: decision.map(strategy_override),
        answers: counted.map(|counted| counted.answers.count()),
        errors: counted.map(|counted| counted.answers.errors()),
    }
}

fn endpoint(known: &EndpointSnapshot, members: &Members) -> Endpoint {
    // A dead node's database falls behind too, which keeps it from being a last resort.
    let is_down = members.iter().any(|member| {
        member.id.as_str() == known.endpoint.id.as_str()
            && matches!(member.state, MemberState::Suspect | MemberState::Failed)
    });
    Endpoint {
        id: known.endpoint.id.as_str().to_owned(),
        target: known.endpoint.target.to_string(),
        admission: match known.endpoint.admission {
            Admission::Accepting => "accepting",
            Admission::Draining => "draining",
            Admission::Refusing(Refusal::Unhealthy) => "unhealthy",
            Admission::Refusing(Refusal::Unreachable) => "unreachable",
            Admission::Refusing(Refusal::CatchingUp) if is_down => "unreachable",
            Admission::Refusing(Refusal::CatchingUp) => "catching-up",
            Admission::Refusing(Refusal::Returning) => "returning",
            Admission::Refusing(Refusal::Administrative) => "taken-out",
        }
        .into(),
        weight: known.endpoint.weight,
        share_percent: known.share,
        in_flight: known.in_flight,
        requests: known.picked,
        failures: known.failures,
        errors: known.errors,
        latency_ms: known.latency.map(|latency| latency.as_secs_f64() * 1e3),
        ejected: known.ejected_for.is_some(),
        ejected_because: known.ejected_because.map(|reason| reason.to_string()),
        ejected_for_ms: known.ejected_for.map(duration_ms),
        last_error: known.last_error.clone(),
    }
}

fn strategy_override(decided: StrategyOrder) -> StrategyOverride {
    let text = StrategyText::from(decided.choice);
    StrategyOverride {
        strategy: text.strategy,
        hash: text.hash,
        prefer: text.prefer,
        order: decided.order,
    }
}
