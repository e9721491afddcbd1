//! Whether this node's proxy can reach a member's app, independently of what gossip and that member report.

use std::time::SystemTime;

use basic_agent_types::members::Reachable;
use basic_agent_types::rfc3339;
use basic_balancer::EndpointSnapshot;

/// What is known of the endpoint with this id.
pub(super) fn reachable(id: &str, endpoints: &[EndpointSnapshot], now: SystemTime) -> Reachable {
    let mut endpoints = endpoints.iter();
    let Some(known) = endpoints.find(|known| known.endpoint.id.as_str() == id) else {
        return Reachable::default();
    };
    let since = known.failing_for.and_then(|age| now.checked_sub(age));
    Reachable {
        ok: match (known.failing, known.answered) {
            (0, 0) => None,
            (failing, _) => Some(failing == 0),
        },
        since: since.map(rfc3339),
        last_error: known.last_error.clone(),
        failures: known.failing,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use basic_balancer::{Admission, Endpoint, EndpointId};

    use super::*;

    fn endpoint(answered: u64, failing: u32) -> EndpointSnapshot {
        EndpointSnapshot {
            endpoint: Endpoint {
                id: EndpointId::new("n2"),
                target: SocketAddr::from(([10, 0, 0, 2], 8080)).into(),
                weight: 100,
                local: false,
                near: false,
                admission: Admission::Accepting,
            },
            in_flight: 0,
            idle: 0,
            picked: 9,
            answered,
            errors: 0,
            waited: Duration::ZERO,
            answers: Default::default(),
            latency: None,
            failures: 0,
            failures_by_kind: Default::default(),
            retries: 0,
            ejections: [0; 4],
            ejected_for: None,
            ejected_because: None,
            share: 100,
            failing,
            failing_for: (failing > 0).then_some(Duration::from_secs(3)),
            last_error: None,
        }
    }

    #[test]
    fn an_app_is_reachable_if_the_last_connection_to_it_succeeded() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10);
        let ok = |answered, failing| reachable("n2", &[endpoint(answered, failing)], now).ok;
        assert_eq!(ok(0, 0), None, "never tried");
        assert_eq!(ok(5, 0), Some(true));
        assert_eq!(ok(5, 1), Some(false));
        assert_eq!(reachable("n3", &[endpoint(5, 0)], now).ok, None);
        let failing = reachable("n2", &[endpoint(5, 2)], now);
        assert_eq!(failing.since.as_deref(), Some("1970-01-01T00:00:07.000Z"));
    }
}
