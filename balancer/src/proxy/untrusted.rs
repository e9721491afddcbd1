//! Notices a load balancer in front of the proxy that is missing from the trusted networks.
//!
//! Any client can send `X-Forwarded-For`, and scanners do. So only an address of a private network counts.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Fewer requests may be somebody's experiment.
const REQUESTS_MIN: u32 = 20;
/// The count starts again after this long without such a request.
const MEMORY: Duration = Duration::from_secs(600);

/// The last client whose `X-Forwarded-For` a proxy has replaced. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct UntrustedForwarder(Arc<Mutex<Option<Seen>>>);

#[derive(Debug)]
struct Seen {
    address: IpAddr,
    requests: u32,
    last: Instant,
}

impl UntrustedForwarder {
    /// Its address, while such requests keep arriving.
    pub fn address(&self, now: Instant) -> Option<IpAddr> {
        let seen = self.0.lock();
        let seen = seen.as_ref()?;
        (seen.requests >= REQUESTS_MIN && now < seen.last + MEMORY).then_some(seen.address)
    }

    pub(super) fn note(&self, address: IpAddr, now: Instant) {
        if !is_private(address) {
            return;
        }
        let mut seen = self.0.lock();
        let recent = seen.take().filter(|it| now < it.last + MEMORY);
        *seen = Some(Seen {
            address,
            requests: recent.map_or(1, |it| it.requests.saturating_add(1)),
            last: now,
        });
    }
}

fn is_private(address: IpAddr) -> bool {
    address.is_loopback()
        || match address {
            // Some clouds' load balancers use the shared address space, 100.64.0.0/10.
            IpAddr::V4(it) => it.is_private() || matches!(it.octets(), [100, 64..128, ..]),
            IpAddr::V6(it) => it.is_unique_local(),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_address_that_keeps_forwarding_is_named() {
        let forwarder = UntrustedForwarder::default();
        let now = Instant::now();
        let balancer = IpAddr::from([10, 0, 0, 9]);
        for _ in 0..REQUESTS_MIN {
            assert_eq!(forwarder.address(now), None);
            forwarder.note(balancer, now);
            forwarder.note([203, 0, 113, 7].into(), now);
        }
        assert_eq!(forwarder.address(now), Some(balancer));
        assert_eq!(forwarder.address(now + MEMORY), None);
        forwarder.note(balancer, now + MEMORY);
        assert_eq!(forwarder.address(now + MEMORY), None);
    }
}
