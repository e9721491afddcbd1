//! Sets of client addresses, as a firewall's rules name them. No IO.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The banned clients of each port.
pub(super) type Bans = BTreeMap<u16, AddressSet>;

/// Sorted ranges that do not overlap. IPv4 addresses are mapped into IPv6.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AddressSet(Vec<(Ipv6Addr, Ipv6Addr)>);

impl AddressSet {
    pub(super) fn contains(&self, address: Ipv6Addr) -> bool {
        let index = self.0.partition_point(|(_, last)| *last < address);
        self.0
            .get(index)
            .is_some_and(|(first, _)| *first <= address)
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = RangeInclusive<Ipv6Addr>> {
        self.0.iter().map(|(first, last)| *first..=*last)
    }
}

impl FromIterator<RangeInclusive<Ipv6Addr>> for AddressSet {
    fn from_iter<I: IntoIterator<Item = RangeInclusive<Ipv6Addr>>>(ranges: I) -> Self {
        let ranges = ranges.into_iter().filter(|range| !range.is_empty());
        let mut ranges = Vec::from_iter(ranges.map(RangeInclusive::into_inner));
        ranges.sort_unstable();
        ranges.dedup_by(|(first, last), (_, end)| {
            let overlaps = first <= end;
            if overlaps {
                *end = (*end).max(*last);
            }
            overlaps
        });
        Self(ranges)
    }
}

/// Reads an address, a network such as `192.0.2.0/24`, or a range such as `192.0.2.1-192.0.2.9`.
pub(super) fn parse_range(text: &str) -> Option<RangeInclusive<Ipv6Addr>> {
    if let Ok(network) = text.parse::<IpNet>() {
        return Some(mapped(network.network())..=mapped(network.broadcast()));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(mapped(first.parse().ok()?)..=mapped(last.parse().ok()?))
}

pub(super) fn mapped(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}
