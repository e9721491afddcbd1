//! The kernel's part of passthrough: one table of nftables, and for each family its routing rules and one route.
//!
//! `tproxy` gives a visitor's packets to the agent's listener without changing them, so the firewall still sees the site's
//! port. Without a listener, the visitor is refused. The agent then connects to the server from the visitor's address. The
//! responses to that address are marked, and the route brings them back to the agent.
//!
//! That second connection passes the host's other rules once more, on the interface `lo`, where they do not expect it. The
//! table keeps them from dropping it as forged, from changing its source, and from exempting it from connection tracking.
//!
//! The table makes the kernel track all connections, also on a host without a firewall. A small host has room for only a
//! few thousand, so the site's closed connections and those on `lo` are forgotten early.
//!
//! Everything here needs `CAP_NET_ADMIN`, and blocks.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use basic_agent_config::Config;
use basic_os::direct::TTL;
use basic_os::program::Program;
use serde::{Deserialize, Serialize};

use super::boot_rules;
use super::firewall::{OWN_TABLE as TABLE, locate};

/// The agent's listener on loopback, to which the kernel diverts the visitors.
pub const LISTENER_PORT: u16 = 9404;
/// The agent connects from ports below this one, which a visitor's own connections seldom have.
pub const SOURCE_PORTS_END: u16 = 32768;
const MARK: &str = "0x9400";
/// The mark of a response that arrives on another interface than `lo`, as a container's does.
const ARRIVED_MARK: &str = "0x9401";
const REFUSED_MARK: &str = "0x9402";
/// A connection has one mark, which other rules may overwrite, but many labels. This one is for a connection from a foreign address.
const PASSED_LABEL: u8 = 94;
/// The agent's own packets get this traffic class, in case a later rule changes their TTL. Diverting them would be a loop.
const DIRECT_CLASS: &str = "9400:1";
/// The chains that mark packets come after iptables' table `mangle`, whose rules could replace the mark.
const AFTER_MANGLE: i32 = -140;
const ROUTES: &str = "9400";
/// How long connection tracking keeps a closed connection. The kernel's default is 120.
const CLOSED_SECONDS: u32 = 10;
/// They come before the rules of a VPN or of a second interface, which would send the responses to the visitor. With
/// `src_valid_mark`, the kernel looks a response's source up with its mark, as if from `lo`, and drops it if that is local.
const ROUTING_RULES: [[&str; 8]; 3] = [
    [
        "priority",
        "7",
        "fwmark",
        ARRIVED_MARK,
        "lookup",
        "main",
        "iif",
        "lo",
    ],
    [
        "priority",
        "8",
        "fwmark",
        ARRIVED_MARK,
        "lookup",
        ROUTES,
        "from",
        "all",
    ],
    [
        "priority", "9", "fwmark", MARK, "lookup", ROUTES, "from", "all",
    ],
];
/// systemd-networkd deletes the rules and the routes of any other protocol whenever it configures an interface.
const KEPT: [&str; 2] = ["protocol", "kernel"];
/// The addresses of VPNs and of private networks, which a firewall may accept on one interface alone.
const PRIVATE_IPV4: &str = "{ 10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16 }";
const PRIVATE_IPV6: &str = "fc00::/7";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    ipv4: BTreeSet<u16>,
    ipv6: BTreeSet<u16>,
    /// The ports that are diverted on loopback too. The others are how the web server and the services reach the app.
    entrances: BTreeSet<u16>,
    /// HTTP/3 on these ports would reach a standby's stopped app, or pass by a held response.
    closed_udp: BTreeSet<u16>,
}

/// What happens to a visitor's new connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Admission {
    /// The agent gets it, if it listens.
    Diverted,
    /// It is refused, so that the visitor tries another address. Open connections are still diverted.
    Refused,
}

impl Rules {
    /// `None` unless this node passes ports through.
    pub fn of(settings: &Config) -> Option<Self> {
        let public = &settings.public;
        let ipv4 = settings.diverted_ports();
        let ipv6 = ipv4
            .iter()
            .copied()
            .filter(|port| !public.ipv4_only.contains(port))
            .collect();
        let of_app = settings.app.url.host_port().map(|url| url.port());
        let is_entrance = |port: &u16| {
            public.web_ports.contains(port) || public.server.is_none() && Some(*port) == of_app
        };
        let entrances = ipv4.iter().copied().filter(is_entrance).collect();
        let closed_udp = public.web_ports.iter().copied().collect();
        (public.is_passthrough() && !settings.node.is_witness()).then_some(Self {
            ipv4,
            ipv6,
            entrances,
            closed_udp,
        })
    }

    /// Has the kernel check them, and changes nothing.
    pub fn check(&self) -> io::Result<()> {
        run("nft", &["--check", &self.script(Admission::Diverted)])?;
        for family in families() {
            run("ip", &[family, "rule", "show"])?;
        }
        Ok(())
    }

    /// Puts back what is missing. `listing` is how the table was listed when it was last loaded with this admission.
    pub(super) fn ensure(
        &self,
        admission: Admission,
        listing: &mut Option<String>,
    ) -> io::Result<()> {
        for family in families() {
            for rule in ROUTING_RULES {
                let kept = [&rule[..], &KEPT].concat();
                if !has_rule(family, &kept)? {
                    run("ip", &[&[family, "rule", "add"], &kept[..]].concat())?;
                }
            }
            if !has_route(family)? {
                let route = ["local", "default", "dev", "lo", "table", ROUTES];
                run(
                    "ip",
                    &[&[family, "route", "replace"], &route[..], &KEPT].concat(),
                )?;
            }
        }
        let list = || run("nft", &["list", "table", "inet", TABLE]);
        // If the listing fails for another reason than a missing table, so does the load.
        if listing.is_none() || list().ok() != *listing {
            run("nft", &[&self.script(admission)])?;
            *listing = Some(list()?);
        }
        Ok(())
    }

    /// Has each boot load the table before the web server starts.
    pub(super) fn install_for_boot(&self) -> io::Result<()> {
        boot_rules::install(&path_of("nft")?, &self.script(Admission::Diverted))
    }

    /// One transaction, which replaces the table.
    fn script(&self, admission: Admission) -> String {
        let rule = |condition: &str, ports: &BTreeSet<u16>, action: &str| {
            let list = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
            if ports.is_empty() {
                String::new()
            } else {
                format!("{condition} {{ {list} }} {action}\n")
            }
        };
        let mut diversions = String::new();
        for (family, loopback, listener, ports) in [
            ("ip", "127.0.0.0/8", "127.0.0.1", &self.ipv4),
            ("ip6", "::1", "[::1]", &self.ipv6),
        ] {
            let entrances = ports & &self.entrances;
            for (relation, ports) in [("!=", ports), ("==", &entrances)] {
                let condition = format!("{family} daddr {relation} {loopback} tcp dport");
                let divert = format!("tproxy {family} to {listener}:{LISTENER_PORT} accept");
                let refuse = format!("tcp flags & (syn | ack) == syn meta mark set {REFUSED_MARK}");
                let actions = match admission {
                    Admission::Diverted => [divert, refuse],
                    Admission::Refused => [refuse, divert],
                };
                diversions.extend(actions.map(|action| rule(&condition, ports, &action)));
            }
        }
        let udp = rule("iif != lo udp dport", &self.closed_udp, "drop");
        // `notrack` leaves a packet alone that has been given a zone.
        let track = "ct zone set 0";
        let requests = rule(
            &format!("oif lo fib saddr type != local tcp sport < {SOURCE_PORTS_END} tcp dport"),
            &self.ipv4,
            track,
        );
        let responses = rule(
            &format!("fib daddr type != local tcp dport < {SOURCE_PORTS_END} tcp sport"),
            &self.ipv4,
            track,
        );
        let forget_early = r#"ct timeout set "brief""#;
        let visits = rule("ct state new tcp dport", &self.ipv4, forget_early);
        let inner = format!("iif lo ct label {PASSED_LABEL} ct direction original");
        format!(
            "table inet {TABLE}
            delete table inet {TABLE}
            table inet {TABLE} {{
                ct timeout brief {{
                    protocol tcp;
                    policy = {{ time_wait: {CLOSED_SECONDS} }};
                }}
                chain hide_private_source {{
                    type filter hook prerouting priority -500;
                    {inner} ct original ip saddr {PRIVATE_IPV4} ip saddr set ct original ip daddr
                    {inner} ct original ip6 saddr {PRIVATE_IPV6} ip6 saddr set ct original ip6 daddr
                }}
                chain visitors {{
                    type filter hook prerouting priority {AFTER_MANGLE};
                    iif lo ct label {PASSED_LABEL} ct direction reply meta mark set {MARK} accept
                    ct label {PASSED_LABEL} ct direction reply meta mark set {ARRIVED_MARK} accept
                    ct direction reply accept
                    iif lo meta priority {DIRECT_CLASS} accept
                    iif lo ip ttl {TTL} accept
                    iif lo ip6 hoplimit {TTL} accept
                    fib daddr type != local accept
                    {visits}
                    {diversions}
                    {udp}
                }}
                chain after_firewall {{
                    type filter hook input priority 2000000000;
                    meta mark {REFUSED_MARK} meta l4proto tcp reject with tcp reset
                    {inner} ct original ip saddr {PRIVATE_IPV4} ip saddr set ct original ip saddr
                    {inner} ct original ip6 saddr {PRIVATE_IPV6} ip6 saddr set ct original ip6 saddr
                }}
                chain keep_tracking {{
                    type filter hook output priority -500;
                    {requests}
                    {responses}
                }}
                chain classify_direct {{
                    type filter hook output priority -500;
                    oif lo ip ttl {TTL} meta priority set {DIRECT_CLASS}
                    oif lo ip6 hoplimit {TTL} meta priority set {DIRECT_CLASS}
                }}
                chain responses {{
                    type route hook output priority {AFTER_MANGLE};
                    oif lo ct state new meta l4proto tcp {forget_early}
                    ct state new tcp sport < {SOURCE_PORTS_END} fib saddr type != local ct label set {PASSED_LABEL}
                    ct label {PASSED_LABEL} ct direction reply meta mark set {MARK}
                }}
                chain keep_source {{
                    type nat hook postrouting priority 50;
                    ct label {PASSED_LABEL} snat ip to ip saddr
                    ct label {PASSED_LABEL} snat ip6 to ip6 saddr
                }}
            }}
            "
        )
    }
}

pub fn remove() -> io::Result<()> {
    boot_rules::remove()?;
    run(
        "nft",
        &[&format!("table inet {TABLE}; delete table inet {TABLE}")],
    )?;
    for family in families() {
        for rule in ROUTING_RULES {
            // Upgrade from 0.2.0: its rule has another protocol, and stays beside this release's until a boot.
            while has_rule(family, &rule)? {
                run("ip", &[&[family, "rule", "delete"], &rule[..]].concat())?;
            }
        }
        if has_route(family)? {
            run(
                "ip",
                &[
                    family, "route", "delete", "local", "default", "dev", "lo", "table", ROUTES,
                ],
            )?;
        }
    }
    Ok(())
}

/// The host's own routing rules that come before the agent's, as `ip rule` shows them.
pub fn earlier_routing_rules() -> io::Result<Vec<String>> {
    let priority = |text: &str| text.parse::<u32>().ok();
    let last = ROUTING_RULES
        .iter()
        .filter_map(|rule| priority(rule[1]))
        .max();
    let listed = run("ip", &["-4", "-details", "rule", "show"])?;
    let earlier = listed.lines().filter_map(|line| {
        let (number, rule) = line.split_once(':')?;
        let is_foreign = !rule.trim_end().ends_with("proto kernel");
        (is_foreign && Some(priority(number)?) <= last)
            .then(|| format!("{number}: {}", rule.trim()))
    });
    Ok(earlier.collect())
}

/// Whether the loopback interface has IPv6. A host without it gets no such visitors.
pub fn has_ipv6() -> bool {
    std::fs::read_to_string(Path::new("/proc/sys/net/ipv6/conf/lo/disable_ipv6"))
        .is_ok_and(|text| text.trim() == "0")
}

fn families() -> impl Iterator<Item = &'static str> {
    ["-4"].into_iter().chain(has_ipv6().then_some("-6"))
}

fn has_rule(family: &str, rule: &[&str]) -> io::Result<bool> {
    let listed = run("ip", &[&[family, "rule", "show"], rule].concat())?;
    Ok(!listed.trim().is_empty())
}

/// Listing a table that has never had a route is an error, so all are listed.
fn has_route(family: &str) -> io::Result<bool> {
    let listed = run(
        "ip",
        &[
            family, "-json", "route", "show", "table", "all", "type", "local",
        ],
    )?;
    let routes: Vec<serde_json::Value> = serde_json::from_str(&listed)?;
    Ok(routes.iter().any(|route| route["table"] == ROUTES))
}

pub fn program(name: &str) -> io::Result<Program> {
    path_of(name).map(Program::new)
}

fn path_of(name: &str) -> io::Result<String> {
    let package = if name == "ip" { "iproute2" } else { "nftables" };
    locate(name).ok_or_else(|| {
        io::Error::other(format!(
            "the program {name} is missing; install the package {package}"
        ))
    })
}

fn run(name: &str, arguments: &[&str]) -> io::Result<String> {
    program(name)?
        .args(arguments)
        .run()
        .map_err(|error| io::Error::other(format!("{name}: {error}")))
}
