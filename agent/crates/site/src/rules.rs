//! The kernel's part of passthrough: one table of nftables, and for each family one routing rule and one route.
//!
//! `tproxy` gives a visitor's packets to the agent's listener without changing them, so the firewall still sees the site's
//! port. Without a listener it does nothing, and the server responds itself. The agent then connects to the server from
//! the visitor's address. The responses to that address are marked, and the route brings them back to the agent.
//!
//! Everything here needs `CAP_NET_ADMIN`, and blocks.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use basic_agent_config::Config;
use basic_os::program::Program;
use serde::{Deserialize, Serialize};

use super::firewall::locate;

/// The agent's listener on loopback, to which the kernel diverts the visitors.
pub const LISTENER_PORT: u16 = 9404;
/// The agent connects from ports below this one, and the host's own clients from those above. That tells them apart.
pub const SOURCE_PORTS_END: u16 = 32768;
const TABLE: &str = "basic_agent";
const MARK: &str = "0x9400";
const ROUTES: &str = "9400";
/// Before the rules of a VPN or of a second interface, which would send the responses to the visitor.
const PRIORITY: &str = "9";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    ipv4: BTreeSet<u16>,
    ipv6: BTreeSet<u16>,
    /// HTTP/3 on these ports would reach a standby's stopped app, or pass by a held response.
    closed_udp: BTreeSet<u16>,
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
        let closed_udp = public.web_ports.iter().copied().collect();
        (public.is_passthrough() && !settings.node.is_witness()).then_some(Self {
            ipv4,
            ipv6,
            closed_udp,
        })
    }

    /// Has the kernel check them, and changes nothing.
    pub fn check(&self) -> io::Result<()> {
        run("nft", &["--check", &self.script()])?;
        for family in families() {
            run("ip", &[family, "rule", "show"])?;
        }
        Ok(())
    }

    /// Puts back what is missing. `listing` is how the table was listed when it was last loaded.
    pub(super) fn ensure(&self, listing: &mut Option<String>) -> io::Result<()> {
        for family in families() {
            if !has_rule(family)? {
                run(
                    "ip",
                    &[
                        family, "rule", "add", "priority", PRIORITY, "fwmark", MARK, "lookup",
                        ROUTES,
                    ],
                )?;
            }
            if !has_route(family)? {
                run(
                    "ip",
                    &[
                        family, "route", "replace", "local", "default", "dev", "lo", "table",
                        ROUTES,
                    ],
                )?;
            }
        }
        let list = || run("nft", &["list", "table", "inet", TABLE]);
        // If the listing fails for another reason than a missing table, so does the load.
        if listing.is_none() || list().ok() != *listing {
            run("nft", &[&self.script()])?;
            *listing = Some(list()?);
        }
        Ok(())
    }

    /// One transaction, which replaces the table.
    fn script(&self) -> String {
        let rule = |protocol: &str, ports: &BTreeSet<u16>, action: &str| {
            let list = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
            if ports.is_empty() {
                String::new()
            } else {
                format!("{protocol} dport {{ {list} }} {action}")
            }
        };
        let ipv4 = rule(
            "ip daddr != 127.0.0.0/8 tcp",
            &self.ipv4,
            &format!("tproxy ip to 127.0.0.1:{LISTENER_PORT}"),
        );
        let ipv6 = rule(
            "ip6 daddr != ::1 tcp",
            &self.ipv6,
            &format!("tproxy ip6 to [::1]:{LISTENER_PORT}"),
        );
        let udp = rule("iif != lo udp", &self.closed_udp, "drop");
        format!(
            "table inet {TABLE}
            delete table inet {TABLE}
            table inet {TABLE} {{
                chain visitors {{
                    type filter hook prerouting priority -150;
                    ct mark {MARK} ct direction reply meta mark set {MARK} accept
                    ct direction reply accept
                    iif lo tcp sport < {SOURCE_PORTS_END} accept
                    fib daddr type != local accept
                    {ipv4}
                    {ipv6}
                    {udp}
                }}
                chain responses {{
                    type route hook output priority -150;
                    ct state new tcp sport < {SOURCE_PORTS_END} fib saddr type != local ct mark set {MARK}
                    ct mark {MARK} ct direction reply meta mark set {MARK}
                }}
            }}
            "
        )
    }
}

pub fn remove() -> io::Result<()> {
    run(
        "nft",
        &[&format!("table inet {TABLE}; delete table inet {TABLE}")],
    )?;
    for family in families() {
        if has_rule(family)? {
            run(
                "ip",
                &[family, "rule", "delete", "fwmark", MARK, "lookup", ROUTES],
            )?;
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

/// Whether the loopback interface has IPv6. A host without it gets no such visitors.
pub fn has_ipv6() -> bool {
    std::fs::read_to_string(Path::new("/proc/sys/net/ipv6/conf/lo/disable_ipv6"))
        .is_ok_and(|text| text.trim() == "0")
}

fn families() -> impl Iterator<Item = &'static str> {
    ["-4"].into_iter().chain(has_ipv6().then_some("-6"))
}

fn has_rule(family: &str) -> io::Result<bool> {
    Ok(!run(
        "ip",
        &[family, "rule", "show", "fwmark", MARK, "lookup", ROUTES],
    )?
    .trim()
    .is_empty())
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
    let package = if name == "ip" { "iproute2" } else { "nftables" };
    let path = locate(name).ok_or_else(|| {
        io::Error::other(format!(
            "the program {name} is missing; install the package {package}"
        ))
    })?;
    Ok(Program::new(path))
}

fn run(name: &str, arguments: &[&str]) -> io::Result<String> {
    program(name)?
        .args(arguments)
        .run()
        .map_err(|error| io::Error::other(format!("{name}: {error}")))
}
