//! Tells whether this host's firewall keeps some clients from a TCP port. It changes nothing.
//!
//! ufw, firewalld and Docker all end up as rules of `iptables` or `nftables`, whose listings are read into one model. The
//! model follows the first packet of a *stranger*: a client on the outward interface whose address no rule names. Where a
//! rule is not understood, both of its branches are followed, so a doubt counts as a limit.

mod banned;
mod ipsets;
mod iptables;
mod nftables;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::{fs, io};

use basic_os::paths;
use basic_os::process::is_executable;
use basic_os::program::Program;
use serde::{Deserialize, Serialize};

pub(crate) use self::banned::{family_of, is_private};
use super::address_set::AddressSet;

/// The agent's table of nftables. It is no part of the host's firewall.
pub(crate) const OWN_TABLE: &str = "basic_agent";
/// The beginnings of the names of interfaces on which no stranger arrives, for a host without a default route.
const INNER_INTERFACES: [&str; 9] = [
    "lo",
    "docker",
    "br-",
    "veth",
    "podman",
    "cni",
    "wg",
    "tun",
    "tailscale",
];

/// What the host's programs list.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Listings {
    nftables: Option<String>,
    iptables: Vec<(Family, String)>,
    /// `None` unless a rule of `iptables` names a set.
    ipsets: Option<ipsets::Sets>,
    /// The interfaces that have a default route.
    outward: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Family {
    V4,
    V6,
}

#[derive(Debug, Default)]
pub struct Firewall {
    tables: Vec<Table>,
    outward: Vec<String>,
    /// It has an ipset, or elements that expire. The kernel announces no change of those.
    pub(crate) changes_silently: bool,
}

#[derive(Debug, Default)]
struct Table {
    /// `None` for both.
    family: Option<Family>,
    chains: BTreeMap<String, Chain>,
}

#[derive(Debug, Default)]
struct Chain {
    /// `None` if only other chains lead to it.
    hook: Option<Hook>,
    drops_by_default: bool,
    rules: Vec<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Hook {
    /// To a program of the host.
    Input,
    /// Before the routing, as in the tables `raw` and `mangle`. Only its bans count, because VPNs and engines have rules there
    /// that concern no visitor.
    Early,
    /// To a port that a container publishes.
    Forward,
}

#[derive(Debug)]
struct Rule {
    tests: Vec<Test>,
    verdict: Verdict,
}

#[derive(Clone, Debug)]
enum Test {
    Fixed(bool),
    Unknown,
    Not(Box<Test>),
    Family(Family),
    Port(Vec<RangeInclusive<u16>>),
    /// The port before the engine's translation.
    PublishedPort(Vec<RangeInclusive<u16>>),
    /// A name may end with a wildcard.
    Interface(Vec<String>),
    /// The client is one that the rule names. `None` if the listing does not tell which those are.
    Client(Option<AddressSet>),
    /// The destination is one unicast address, which may or may not be the site's.
    OneDestination,
    /// The same in a ban. In the hook `input`, it can only be this host's.
    ToHost,
}

#[derive(Debug)]
enum Verdict {
    Accept,
    Drop,
    /// A program decides, such as one that detects intrusions.
    Queue,
    Return,
    Jump(String),
    Goto(String),
}

struct Packet<'a> {
    hook: Hook,
    family: Family,
    port: u16,
    published: u16,
    outward: &'a [String],
    client: Sender,
}

#[derive(Clone, Copy, PartialEq)]
enum Sender {
    At(Ipv6Addr),
    /// The same on any interface but `lo`, as with the client of a VPN.
    Nearby(Ipv6Addr),
    Stranger,
    /// Any client on the outward interface.
    Outsider,
    /// Any client on any interface but `lo`.
    Anybody,
}

/// What a chain may do with a packet.
#[derive(Clone, Copy, Default)]
struct Outcomes {
    accepts: bool,
    drops: bool,
    returns: bool,
}

impl Listings {
    /// Needs `CAP_NET_ADMIN`. A host without these programs has had nothing with which to set rules.
    pub fn read() -> io::Result<Self> {
        let list = |name: &str, arguments: &[&str]| {
            let listed = locate(name).map(|path| Program::new(path).args(arguments).run());
            listed
                .transpose()
                .map_err(|error| io::Error::other(format!("{name}: {error}")))
        };
        let mut listings = Self {
            nftables: list("nft", &["-j", "list", "ruleset"])?,
            ..Self::default()
        };
        for (family, prefix) in [(Family::V4, "ip"), (Family::V6, "ip6")] {
            // Listing a legacy table would create it.
            let legacy = paths::if_present(fs::read_to_string(format!(
                "/proc/net/{prefix}_tables_names"
            )))?;
            let has_legacy = legacy.is_some_and(|names| names.contains("filter"));
            for suffix in ["save"]
                .into_iter()
                .chain(has_legacy.then_some("legacy-save"))
            {
                listings.iptables.extend(
                    list(&format!("{prefix}tables-{suffix}"), &[])?.map(|text| (family, text)),
                );
            }
        }
        if (listings.iptables.iter()).any(|(_, text)| iptables::names_set(text)) {
            listings.ipsets = list("ipset", &["save"])?.map(|text| ipsets::parse(&text));
        }
        for route in fs::read_to_string("/proc/net/route")?.lines() {
            if let [interface, "00000000", ..] = Vec::from_iter(route.split_whitespace())[..] {
                listings.outward.push(interface.to_owned());
            }
        }
        Ok(listings)
    }
}

/// Root's `PATH` may lack the directories of the system's programs, as after `su`.
pub fn locate(program: &str) -> Option<String> {
    ["", "/usr/sbin/", "/sbin/"]
        .map(|directory| format!("{directory}{program}"))
        .into_iter()
        .find(|path| is_executable(path))
}

impl Firewall {
    pub fn of(listings: &Listings) -> io::Result<Self> {
        let sets = listings.ipsets.clone().unwrap_or_default();
        let of_iptables = |name| {
            let listed = listings.iptables.iter();
            Vec::from_iter(listed.map(|(family, text)| iptables::parse(text, name, *family, &sets)))
        };
        let mut tables = of_iptables("filter");
        let mut changes_silently = listings.ipsets.is_some();
        if let Some(json) = &listings.nftables {
            // nftables also lists the tables of `iptables`, without the meaning of their extensions.
            let is_known = |family| {
                tables.iter().any(|table| {
                    table.family == family
                        && table.chains.values().any(|chain| !chain.rules.is_empty())
                })
            };
            let document = serde_json::from_str(json)?;
            changes_silently |= nftables::has_expiring_element(&document);
            tables.extend(nftables::parse(&document, is_known));
        }
        tables.extend(["raw", "mangle"].into_iter().flat_map(of_iptables));
        Ok(Self {
            tables,
            outward: listings.outward.clone(),
            changes_silently,
        })
    }

    /// Whether a stranger may be kept from a program of this host.
    pub fn limits(&self, port: u16, family: Family) -> bool {
        self.may_drop(&Packet {
            hook: Hook::Input,
            family,
            port,
            published: port,
            client: Sender::Stranger,
            outward: &self.outward,
        })
    }

    /// Whether certainly no client of another host reaches the port by IPv4.
    pub(crate) fn closes(&self, port: u16) -> bool {
        self.certainly_drops(&Packet {
            hook: Hook::Input,
            family: Family::V4,
            port,
            published: port,
            client: Sender::Anybody,
            outward: &self.outward,
        })
    }

    /// Whether any client may be kept from a container's port `target`, which is `published`.
    pub fn limits_container(&self, published: u16, target: u16) -> bool {
        self.may_drop(&Packet {
            hook: Hook::Forward,
            family: Family::V4,
            port: target,
            // The other hosts lack a container's rule, so even a ban of one client counts.
            client: Sender::Outsider,
            published,
            outward: &self.outward,
        })
    }

    /// The chains that may drop the agent's connection to a port, which arrives on `lo` from a visitor's address.
    pub fn chains_against_loopback(&self, port: u16) -> Vec<String> {
        let packet = Packet {
            hook: Hook::Input,
            family: Family::V4,
            port,
            published: port,
            client: Sender::Stranger,
            outward: &["lo".to_owned()],
        };
        let dropping = self
            .outcomes(&packet)
            .filter(|(_, outcomes)| outcomes.drops);
        dropping.map(|(name, _)| name.to_owned()).collect()
    }

    fn may_drop(&self, packet: &Packet<'_>) -> bool {
        self.outcomes(packet).any(|(_, outcomes)| outcomes.drops)
    }

    fn certainly_drops(&self, packet: &Packet<'_>) -> bool {
        self.outcomes(packet).any(|(_, outcomes)| !outcomes.accepts)
    }

    /// What each chain of the packet's hook may do with it. The packet must pass all of them.
    fn outcomes(&self, packet: &Packet<'_>) -> impl Iterator<Item = (&str, Outcomes)> {
        let tables = self
            .tables
            .iter()
            .filter(|table| table.family.is_none_or(|family| family == packet.family));
        tables.flat_map(move |table| {
            let hooked = table
                .chains
                .iter()
                .filter(|(_, chain)| chain.hook == Some(packet.hook));
            hooked.map(move |(name, chain)| {
                let mut outcomes = table.follow(name, packet, &mut BTreeMap::new());
                outcomes.drops |= outcomes.returns && chain.drops_by_default;
                outcomes.accepts |= outcomes.returns && !chain.drops_by_default;
                (name.as_str(), outcomes)
            })
        })
    }
}

impl Table {
    /// A target that is no chain, such as `LOG`, lets the packet go on. `known` has the chains that were followed.
    fn follow<'a>(
        &'a self,
        name: &'a str,
        packet: &Packet<'_>,
        known: &mut BTreeMap<&'a str, Outcomes>,
    ) -> Outcomes {
        if let Some(outcomes) = known.get(name) {
            return *outcomes;
        }
        let mut all = Outcomes::default();
        known.insert(name, all);
        let mut reaches_end = true;
        for rule in self
            .chains
            .get(name)
            .into_iter()
            .flat_map(|chain| &chain.rules)
        {
            let has = |result| rule.tests.iter().any(|test| test.holds(packet) == result);
            if has(Some(false)) {
                continue;
            }
            let mut goes_on = has(None);
            match &rule.verdict {
                Verdict::Accept => all.accepts = true,
                Verdict::Drop => all.drops = true,
                Verdict::Queue => {
                    all.accepts = true;
                    all.drops = true;
                }
                Verdict::Return => all.returns = true,
                Verdict::Jump(chain) => {
                    let inner = self.follow(chain, packet, known);
                    all.drops |= inner.drops;
                    all.accepts |= inner.accepts;
                    goes_on |= inner.returns;
                }
                Verdict::Goto(chain) => {
                    let inner = self.follow(chain, packet, known);
                    all.drops |= inner.drops;
                    all.accepts |= inner.accepts;
                    all.returns |= inner.returns;
                }
            }
            if !goes_on {
                reaches_end = false;
                break;
            }
        }
        all.returns |= reaches_end;
        known.insert(name, all);
        all
    }
}

impl Rule {
    fn new(mut tests: Vec<Test>, verdict: Verdict) -> Self {
        let names_clients = tests.iter().any(|test| matches!(test, Test::Client(_)));
        if names_clients && matches!(verdict, Verdict::Drop) {
            for test in &mut tests {
                if matches!(test, Test::OneDestination) {
                    *test = Test::ToHost;
                }
            }
        }
        Self { tests, verdict }
    }
}

impl Test {
    /// `text` is an address or a network.
    fn of_destination(text: &str) -> Self {
        let address = text.trim_end_matches("/128");
        let address = address.parse().or(text
            .trim_end_matches("/32")
            .parse::<Ipv4Addr>()
            .map(IpAddr::from));
        match address {
            Ok(address) if !address.is_multicast() && address != Ipv4Addr::BROADCAST => {
                Self::OneDestination
            }
            _ => Self::Unknown,
        }
    }

    fn negated_if(self, is_negated: bool) -> Self {
        if is_negated {
            Self::Not(Box::new(self))
        } else {
            self
        }
    }

    /// `None` if it may or may not.
    fn holds(&self, packet: &Packet<'_>) -> Option<bool> {
        Some(match self {
            Self::Fixed(holds) => *holds,
            Self::ToHost if packet.hook == Hook::Input => true,
            Self::Unknown | Self::OneDestination | Self::ToHost => return None,
            Self::Not(test) => !test.holds(packet)?,
            Self::Family(family) => *family == packet.family,
            Self::Port(ranges) => ranges.iter().any(|range| range.contains(&packet.port)),
            Self::PublishedPort(ranges) => {
                ranges.iter().any(|range| range.contains(&packet.published))
            }
            Self::Interface(names)
                if matches!(packet.client, Sender::Anybody | Sender::Nearby(_)) =>
            {
                return names.iter().all(|name| name == "lo").then_some(false);
            }
            Self::Interface(names) => names.iter().any(|name| is_outward(name, packet.outward)),
            Self::Client(named) => match packet.client {
                Sender::At(client) | Sender::Nearby(client) => named.as_ref()?.contains(client),
                Sender::Stranger => false,
                Sender::Outsider | Sender::Anybody => return None,
            },
        })
    }
}

fn is_outward(name: &str, outward: &[String]) -> bool {
    if outward.is_empty() {
        return !INNER_INTERFACES.iter().any(|inner| name.starts_with(inner));
    }
    outward.iter().any(|own| {
        name.strip_suffix(['+', '*'])
            .map_or(own == name, |start| own.starts_with(start))
    })
}
