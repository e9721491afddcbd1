//! The changes to Apache's files.

use std::fmt::{Display, Write as _};
use std::path::Path;

use super::{
    HEADER, LOOPBACK, SECOND_LOOPBACK, line_break, map_lines, moved_address, public_address,
};
use crate::site::server::Moved;

/// A virtual host without a name puts its own port in redirects and in `SERVER_PORT`. One with a name uses the scheme's.
const PLACEHOLDER: &str = "\tServerName unnamed.invalid";
/// Apache answers 503 for a minute after a backend has refused a connection, as the app does on a standby and while it
/// starts. Apache ignores the unit, which marks the parameter as the agent's.
const RETRY_AT_ONCE: &str = " retry=0ms";

pub(super) fn to_loopback(text: &str, moved: Moved) -> String {
    let mut rest = text;
    map_lines(text, |line| {
        rest = &rest[line.len()..];
        let changed = change_ports(line, moved.pairs(), |address| moved_address(address, moved));
        let changed = retrying(changed);
        let own = rest
            .lines()
            .map(keyword)
            .take_while(|it| it != "</virtualhost>");
        let is_new_host = keyword(line) == "<virtualhost" && changed != line;
        if is_new_host
            && own
                .into_iter()
                .all(|it| it != "servername" && !it.starts_with("include"))
        {
            format!("{changed}{PLACEHOLDER}{}", line_break(line))
        } else {
            changed
        }
    })
}

pub(super) fn to_public(text: &str, moved: Moved) -> String {
    // A bare port would also take IPv6, which then has a line of its own.
    let has_ipv6 = |local: u16| text.contains(&format!("{SECOND_LOOPBACK}:{local}"));
    let listen = |address: &str| {
        let public = public_address(address, moved)?;
        let is_ipv4 =
            !public.starts_with('[') && super::split_address(address).1.is_some_and(has_ipv6);
        Some(if is_ipv4 {
            format!("0.0.0.0:{public}")
        } else {
            public
        })
    };
    map_lines(text, |line| {
        if line.trim() == PLACEHOLDER.trim() {
            return String::new();
        }
        change_ports(
            &line.replace(RETRY_AT_ONCE, ""),
            moved.pairs().map(|(public, local)| (local, public)),
            listen,
        )
    })
}

/// The agent's own file. The server's modules are in `modules`.
pub fn drop_in(modules: &Path, trusted: &[impl Display], passes_on: bool) -> String {
    let load = |name: &str| {
        let file = modules.join(format!("mod_{name}.so"));
        format!(
            "<IfModule !{name}_module>\n\tLoadModule {name}_module {}\n</IfModule>\n",
            file.display()
        )
    };
    let mut text = format!(
        "{HEADER}\n# Logs and rules such as `Require local` get the client's address.\n{}RemoteIPHeader X-Forwarded-For\nRemoteIPInternalProxy {LOOPBACK}\n",
        load("remoteip")
    );
    for network in trusted {
        let _ = writeln!(text, "RemoteIPInternalProxy {network}");
    }
    text += "\n# The proxy may have a certificate for a site that has none here.\n\
        <IfModule setenvif_module>\n\tSetEnvIf X-Forwarded-Proto ^https$ HTTPS=on\n</IfModule>\n";
    if passes_on {
        text +=
            "\n# mod_proxy would append the same name again, and an app would take both for one.\n";
        text += &load("headers");
        text += "RequestHeader unset X-Forwarded-Host\n";
    }
    text
}

fn retrying(line: String) -> String {
    let content = line.trim_end();
    let has_worker = matches!(
        &*keyword(content),
        "proxypass" | "proxypassmatch" | "balancermember"
    ) && content.contains("://");
    // A balancer has no such parameter, and a line that goes on may have it later.
    if !has_worker
        || content.contains("retry=")
        || content.contains("balancer://")
        || content.ends_with('\\')
    {
        return line;
    }
    format!("{content}{RETRY_AT_ONCE}{}", &line[content.len()..])
}

fn keyword(line: &str) -> String {
    line.split_whitespace()
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase()
}

/// `ports` has each port of a virtual host with its new number, and `listen` gives the new address of a `Listen`.
fn change_ports(
    line: &str,
    ports: [(u16, u16); 2],
    listen: impl Fn(&str) -> Option<String>,
) -> String {
    let of_host = |address: &str| {
        let (host, port) = address.rsplit_once(':')?;
        let (_, new) = ports.iter().find(|(old, _)| port.parse() == Ok(*old))?;
        Some(format!("{host}:{new}"))
    };
    let keyword = keyword(line);
    let is_separator = |c: char| c.is_whitespace() || "\">".contains(c);
    let change = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let new = match &*keyword {
            // The keyword and the protocol would count as hosts without a port.
            "listen" if word.contains(|c: char| c.is_ascii_digit()) => listen(word),
            "<virtualhost" => of_host(word),
            _ => None,
        };
        new.unwrap_or_else(|| word.to_owned()) + &part[word.len()..]
    };
    line.split_inclusive(is_separator).map(change).collect()
}
