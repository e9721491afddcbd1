//! A server's probe result, as the record that all agents use.
//!
//! Each server has one document, which its owner writes only when the verdict or the owner changes. The time of the
//! last health change is preserved across owners. Pure.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basic_balancer::probe::{AppHealth, AppState};
use basic_membership::NodeId;
use serde::{Deserialize, Serialize};

/// Consecutive failures after which a new owner overrules the previous owner's healthy verdict.
const OVERRULING_FAILURES: u32 = 2;
/// Maximum length of a reason, in characters. It may quote the server.
const REASON_MAX: usize = 120;

/// A verdict, as it is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// Whether the server is healthy.
    pub healthy: bool,
    /// When its health last changed, in milliseconds since the Unix epoch, by the clock of the
    /// owner at that time.
    pub since_ms: u64,
    /// Why it is unhealthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The agent that probed it.
    pub by: NodeId,
    /// The latency of the successful check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<f64>,
    /// The probed address, as registered. The verdict does not apply to any other address.
    pub address: String,
}

impl Verdict {
    /// The verdict that `by` must publish to replace `known`, given its probe's result for
    /// `address`. `None` if nothing has changed.
    pub fn after(
        known: Option<&Verdict>,
        found: &AppHealth,
        by: &NodeId,
        address: &str,
    ) -> Option<Verdict> {
        if found.state == AppState::Unknown {
            return None;
        }
        let healthy = found.is_healthy();
        let known = known.filter(|known| known.address == address);
        let same = known.filter(|known| known.healthy == healthy);
        if same.is_some_and(|known| known.by == *by) {
            return None;
        }
        let overrules = known.is_some_and(|known| known.healthy) && !healthy;
        if overrules && found.consecutive_failures < OVERRULING_FAILURES {
            return None;
        }
        let reason = found.last_error.as_deref().filter(|_| !healthy);
        Some(Verdict {
            healthy,
            since_ms: same.map_or_else(|| millis(found.since), |known| known.since_ms),
            reason: reason.map(|reason| reason.chars().take(REASON_MAX).collect()),
            by: by.clone(),
            latency_ms: found
                .latency
                .filter(|_| healthy)
                .map(|latency| latency.as_secs_f64() * 1e3),
            address: address.to_owned(),
        })
    }

    /// When the health last changed. An out-of-range time, which only a faulty agent writes, gives
    /// the Unix epoch.
    pub fn since(&self) -> SystemTime {
        UNIX_EPOCH
            .checked_add(Duration::from_millis(self.since_ms))
            .unwrap_or(UNIX_EPOCH)
    }
}

/// Milliseconds since 1970.
pub(super) fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "10.0.0.9:8080";

    fn node(id: &str) -> NodeId {
        id.parse().unwrap()
    }

    fn found(state: AppState, second: u64, failures: u32) -> AppHealth {
        AppHealth {
            state,
            since: UNIX_EPOCH + Duration::from_secs(second),
            consecutive_failures: failures,
            last_error: (failures > 0).then(|| "answered with status 503".to_owned()),
            latency: Some(Duration::from_millis(4)),
        }
    }

    fn healthy(by: &str, second: u64) -> Verdict {
        Verdict::after(
            None,
            &found(AppState::Healthy, second, 0),
            &node(by),
            ADDRESS,
        )
        .unwrap()
    }

    #[test]
    fn nothing_is_published_before_the_first_probe_verdict() {
        let unknown = found(AppState::Unknown, 1, 0);
        assert_eq!(Verdict::after(None, &unknown, &node("n1"), ADDRESS), None);
    }

    #[test]
    fn a_verdict_is_published_once() {
        let known = healthy("n1", 7);
        let again = found(AppState::Healthy, 7, 0);
        assert_eq!(
            Verdict::after(Some(&known), &again, &node("n1"), ADDRESS),
            None
        );
    }

    #[test]
    fn a_new_owner_with_the_same_verdict_keeps_its_time() {
        let known = healthy("n1", 7);
        let taken = Verdict::after(
            Some(&known),
            &found(AppState::Healthy, 99, 0),
            &node("n2"),
            ADDRESS,
        );
        let taken = taken.unwrap();
        assert_eq!((taken.by, taken.since_ms), (node("n2"), 7000));
    }

    #[test]
    fn a_new_owner_needs_two_failed_probes_to_overrule_a_healthy_verdict() {
        let known = healthy("n1", 7);
        let after = |failures| {
            let found = found(AppState::Unhealthy, 9, failures);
            Verdict::after(Some(&known), &found, &node("n2"), ADDRESS)
        };
        assert_eq!(after(1), None);
        let overruled = after(2).unwrap();
        assert!(!overruled.healthy);
        assert_eq!(overruled.since_ms, 9000);
        assert_eq!(
            overruled.reason.as_deref(),
            Some("answered with status 503")
        );
        assert_eq!(overruled.latency_ms, None);
    }

    #[test]
    fn a_verdict_on_another_address_does_not_count() {
        let known = healthy("n1", 7);
        let bad = found(AppState::Unhealthy, 9, 1);
        let moved = Verdict::after(Some(&known), &bad, &node("n1"), "10.0.0.8:80");
        assert_eq!(moved.map(|verdict| verdict.healthy), Some(false));
    }

    #[test]
    fn a_verdict_round_trips_through_storage() {
        let verdict = healthy("n1", 7);
        let stored = serde_json::to_string(&verdict).unwrap();
        assert_eq!(serde_json::from_str::<Verdict>(&stored).unwrap(), verdict);
        let odd = stored.replace("7000", &u64::MAX.to_string());
        let odd: Verdict = serde_json::from_str(&odd).unwrap();
        // Any value must convert without a panic.
        let _ = odd.since();
    }
}
