//! Moves a web server's ports 80 and 443 to loopback in the text of its files, and back. No IO.
//!
//! Each change can be told from the text alone, so it is taken back even after the operator or certbot has edited the
//! file, and on a host that has only ever had a copy. Both directions change nothing if they are repeated.

pub mod apache;
mod caddy;
pub mod certbot;
pub mod nginx;

use std::ops::Range;

use basic_agent_config::WebServerKind;

use super::server::Moved;

/// The name of the agent's own file among those of nginx or Apache.
pub const DROP_IN: &str = "basic-agent.conf";
const HEADER: &str = "# Written by basic-agent, whose proxy has ports 80 and 443 and passes the requests on.\n\
    # `basic-agent configure --public=proxy` replaces this file, and `basic-agent uninstall` deletes it.\n";
/// It replaces the wildcard address of IPv4, and the proxy connects to it.
const LOOPBACK: &str = "127.0.0.1";
/// It replaces that of IPv6. A server refuses the same address twice, and a host may lack `::1`.
const SECOND_LOOPBACK: &str = "127.0.0.2";

/// A replacement for a part of a text.
type Change = (Range<usize>, String);

/// Whether the agent has written this whole file, so that it goes when the server gets its ports back.
pub fn is_agents(path: &std::path::Path) -> bool {
    path.ends_with(DROP_IN) || super::packaged::original_of(path).is_some()
}

/// `is_main` holds for the server's main file.
pub fn to_loopback(kind: WebServerKind, text: &str, is_main: bool, moved: Moved) -> String {
    match kind {
        WebServerKind::Nginx => nginx::to_loopback(text, moved),
        WebServerKind::Apache => apache::to_loopback(text, moved),
        WebServerKind::Caddy => caddy::to_loopback(text, is_main, moved),
        WebServerKind::Haproxy => unreachable!("the settings allow it only with passthrough"),
    }
}

/// Another way to write a wildcard address, such as `*:80`, comes back as the bare port.
pub fn to_public(kind: WebServerKind, text: &str, moved: Moved) -> String {
    match kind {
        WebServerKind::Nginx => nginx::to_public(text, moved),
        WebServerKind::Apache => apache::to_public(text, moved),
        WebServerKind::Caddy => caddy::to_public(text, moved),
        WebServerKind::Haproxy => text.to_owned(),
    }
}

/// The host and the port of a `listen` directive. nginx takes a host alone for port 80.
pub fn split_address(address: &str) -> (&str, Option<u16>) {
    match address.rsplit_once(':') {
        _ if address.starts_with("unix:") => (address, None),
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()),
        _ => address
            .parse()
            .map_or((address, Some(80)), |port| ("", Some(port))),
    }
}

pub fn is_loopback(host: &str) -> bool {
    host.starts_with("127.") || matches!(host, "[::1]" | "localhost")
}

pub fn is_wildcard(host: &str) -> bool {
    matches!(host, "" | "*" | "0.0.0.0" | "[::]")
}

/// The address on loopback for one that is public.
fn moved_address(address: &str, moved: Moved) -> Option<String> {
    let (host, port) = split_address(address);
    let (_, local) = moved
        .pairs()
        .into_iter()
        .find(|(public, _)| Some(*public) == port)?;
    let loopback = if host == "[::]" {
        SECOND_LOOPBACK
    } else {
        LOOPBACK
    };
    is_wildcard(host).then(|| format!("{loopback}:{local}"))
}

/// The reverse of [`moved_address`].
fn public_address(address: &str, moved: Moved) -> Option<String> {
    let (host, port) = split_address(address);
    let (public, _) = moved
        .pairs()
        .into_iter()
        .find(|(_, local)| Some(*local) == port)?;
    match host {
        // certbot writes a new site's port without an address.
        LOOPBACK | "" => Some(public.to_string()),
        SECOND_LOOPBACK | "[::]" => Some(format!("[::]:{public}")),
        _ => None,
    }
}

/// The changes must not overlap.
fn apply(text: &str, mut changes: Vec<Change>) -> String {
    changes.sort_by_key(|(range, _)| std::cmp::Reverse(range.start));
    let mut text = text.to_owned();
    for (range, new) in changes {
        text.replace_range(range, &new);
    }
    text
}

/// Changes each line, which is given with its line break.
fn map_lines(text: &str, change: impl FnMut(&str) -> String) -> String {
    text.split_inclusive('\n').map(change).collect()
}

/// The line break that a text uses.
fn line_break(text: &str) -> &'static str {
    if text.contains("\r\n") { "\r\n" } else { "\n" }
}
