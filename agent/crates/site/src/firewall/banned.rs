//! Finds the clients that the firewall bans. No IO.
//!
//! The addresses that its rules name divide all addresses into ranges, whose clients are treated alike. So one packet is
//! followed for each range. A doubt counts as no ban here, because a wrong ban would shut visitors out.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::sync::LazyLock;

use super::{Family, Firewall, Hook, Packet, Sender, Test};
use crate::address_set::{AddressSet, Bans, parse_range};

/// Each range costs a walk through all rules. A ban of one client makes two.
const RANGES_MAX: usize = 10_000;
/// These differ from host to host. A rule against forged addresses on one could cover the load balancer of another.
const PRIVATE_NETWORKS: [&str; 9] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1",
    "fc00::/7",
    "fe80::/10",
];

impl Firewall {
    /// The clients that are certainly kept from each port, although a stranger may reach it.
    pub(crate) fn bans(&self, ports: impl IntoIterator<Item = u16>) -> Bans {
        self.kept_out(ports, false)
    }

    /// The clients that are certainly kept from each port, as a stranger is. Such a port admits only listed clients.
    pub(crate) fn unlisted(&self, ports: impl IntoIterator<Item = u16>) -> Bans {
        self.kept_out(ports, true)
    }

    /// Whether the client is certainly kept from a container's port `target`, which is `published`.
    pub(crate) fn keeps_from_container(
        &self,
        client: Ipv6Addr,
        published: u16,
        target: u16,
    ) -> bool {
        let packet = Packet {
            hook: Hook::Forward,
            family: family_of(client),
            port: target,
            published,
            outward: &self.outward,
            client: Sender::At(client),
        };
        self.certainly_drops(&packet)
    }

    fn kept_out(&self, ports: impl IntoIterator<Item = u16>, like_stranger: bool) -> Bans {
        let private = private_networks();
        let chains = self.tables.iter().flat_map(|table| table.chains.values());
        let tests = chains
            .flat_map(|chain| &chain.rules)
            .flat_map(|rule| &rule.tests);
        let named = tests.filter_map(Test::clients).chain([&private]);
        let named = named
            .flat_map(AddressSet::ranges)
            .chain(["0.0.0.0/0", "::/0"].into_iter().flat_map(parse_range));
        let starts = BTreeSet::from_iter(named.flat_map(|range| {
            [
                range.start().to_bits(),
                range.end().to_bits().saturating_add(1),
            ]
        }));
        if starts.len() > RANGES_MAX {
            tracing::warn!(
                limit = RANGES_MAX / 2,
                "the firewall names too many clients, so some of its bans hold only on this host"
            );
        }
        let ranges = (starts.iter().zip(starts.iter().skip(1)))
            .map(|(start, next)| Ipv6Addr::from(*start)..=Ipv6Addr::from(next - 1))
            .filter(|range| {
                like_stranger || range.start() == range.end() || !private.contains(*range.start())
            })
            .take(RANGES_MAX);
        let banned = |port| {
            ranges
                .clone()
                .filter(move |range| self.is_kept_out(*range.start(), port, like_stranger))
        };
        Bans::from_iter(ports.into_iter().map(|port| (port, banned(port).collect())))
    }

    fn is_kept_out(&self, client: Ipv6Addr, port: u16, like_stranger: bool) -> bool {
        let is_dropped = |hook, sender| {
            self.certainly_drops(&Packet {
                hook,
                family: family_of(client),
                port,
                published: port,
                outward: &self.outward,
                client: sender,
            })
        };
        let sender = match like_stranger && is_private(client) {
            true => Sender::Nearby(client),
            false => Sender::At(client),
        };
        let holds_at =
            |hook| is_dropped(hook, sender) && is_dropped(hook, Sender::Stranger) == like_stranger;
        // The rules against forged private addresses are early ones.
        holds_at(Hook::Input) || !like_stranger && !is_private(client) && holds_at(Hook::Early)
    }
}

/// Whether an address is one of those that differ from host to host.
pub(crate) fn is_private(client: Ipv6Addr) -> bool {
    static NETWORKS: LazyLock<AddressSet> = LazyLock::new(private_networks);
    NETWORKS.contains(client)
}

fn private_networks() -> AddressSet {
    PRIVATE_NETWORKS.into_iter().flat_map(parse_range).collect()
}

pub(crate) fn family_of(client: Ipv6Addr) -> Family {
    client.to_ipv4_mapped().map_or(Family::V6, |_| Family::V4)
}

impl Test {
    fn clients(&self) -> Option<&AddressSet> {
        match self {
            Self::Client(clients) => clients.as_ref(),
            Self::Not(test) => test.clients(),
            _ => None,
        }
    }
}
