//! Per-address log rate limiting.
//!
//! Anyone can connect to the peer port a thousand times a second, and an agent with the wrong secret retries
//! forever. Each address is logged once per interval, with the number of suppressed messages. The table is bounded:
//! while it is full for the current interval, further addresses share one entry.

use std::net::IpAddr;
use std::time::Duration;

use dashmap::DashMap;

use tokio::time::Instant;

/// Minimum time between two log messages about one address.
const INTERVAL: Duration = Duration::from_secs(30);
const ADDRESSES_MAX: usize = 256;

/// Decides which messages are logged.
#[derive(Debug, Default)]
pub(super) struct Notices {
    addresses: DashMap<Option<IpAddr>, Entry>,
}

#[derive(Debug)]
struct Entry {
    logged: Instant,
    suppressed: u64,
}

impl Notices {
    /// If a message about this address may be logged now, returns the number suppressed since the
    /// last one.
    pub(super) fn admit(&self, address: IpAddr, now: Instant) -> Option<u64> {
        let addresses = &self.addresses;
        let mut key = Some(address);
        if !addresses.contains_key(&key) && addresses.len() >= ADDRESSES_MAX {
            addresses.retain(|_, entry| now.duration_since(entry.logged) < INTERVAL);
            if addresses.len() >= ADDRESSES_MAX {
                key = None;
            }
        }
        let Some(mut entry) = addresses.get_mut(&key) else {
            addresses.insert(
                key,
                Entry {
                    logged: now,
                    suppressed: 0,
                },
            );
            return Some(0);
        };
        if now.duration_since(entry.logged) < INTERVAL {
            entry.suppressed += 1;
            return None;
        }
        entry.logged = now;
        Some(std::mem::take(&mut entry.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_logged_once_per_interval_with_the_suppressed_count() {
        let notices = Notices::default();
        let [a, b] = [1, 2].map(|n| IpAddr::from([10, 0, 0, n]));
        let start = Instant::now();
        assert_eq!(notices.admit(a, start), Some(0));
        assert_eq!(notices.admit(a, start), None);
        assert_eq!(notices.admit(a, start + INTERVAL / 2), None);
        assert_eq!(notices.admit(b, start), Some(0));
        assert_eq!(notices.admit(a, start + INTERVAL), Some(2));
        assert_eq!(notices.admit(a, start + 2 * INTERVAL), Some(0));
    }

    #[test]
    fn the_table_is_bounded_and_evicts_old_entries() {
        let notices = Notices::default();
        let start = Instant::now();
        let logged = (0..4 * ADDRESSES_MAX)
            .filter(|&n| {
                let bits = u32::try_from(n).expect("small");
                notices
                    .admit(IpAddr::from(bits.to_be_bytes()), start)
                    .is_some()
            })
            .count();
        assert_eq!(
            logged,
            ADDRESSES_MAX + 1,
            "each up to the bound, then one for all others"
        );
        assert!(notices.addresses.len() <= ADDRESSES_MAX + 1);

        let later = start + INTERVAL;
        assert_eq!(notices.admit(IpAddr::from([192, 0, 2, 1]), later), Some(0));
        assert_eq!(notices.addresses.len(), 1);
    }
}
