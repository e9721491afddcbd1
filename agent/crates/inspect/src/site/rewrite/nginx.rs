//! The changes to nginx's files.

use std::fmt::{Display, Write as _};

use super::{Change, HEADER, LOOPBACK, SECOND_LOOPBACK, apply, moved_address, public_address};
use crate::front::directives::{Directive, flatten};
use crate::front::nginx::parse;
use crate::site::packaged::SUFFIX;
use crate::site::server::Moved;

/// nginx's variables that describe the proxy's connection, and not the client's. The agent's file defines each again
/// with this prefix, because nginx's own cannot be set.
const VARIABLES: [&str; 3] = ["scheme", "https", "server_port"];
const PREFIX: &str = "agent_";
/// The proxy adds a `Via` header, for which nginx would otherwise stop compressing.
const COMPRESS_ALL: &str = "any ";
/// `return 444` closes the connection, which the proxy must take for a failure. The empty text marks the replacement.
const CLOSE: &str = "444";
const REFUSE: &str = "403 ''";

pub(super) fn to_loopback(text: &str, moved: Moved) -> String {
    let tree = parse(text);
    let mut changes = Vec::new();
    for directive in of_http(&tree) {
        match (&*directive.name, directive.body) {
            ("server", Some(body)) => {
                let has = |name| directive.block.iter().any(|it| it.name == name);
                // A server without the directive listens on port 80.
                if !has("listen") && !has("include") {
                    changes.push((body..body, format!(" listen {LOOPBACK}:{};", moved.http)));
                }
                changes.extend(listens(&directive.block, moved));
            }
            ("gzip_proxied", _) if !directive.words.iter().any(|it| it == "any" || it == "off") => {
                changes.extend(
                    directive
                        .spans
                        .first()
                        .map(|it| (it.start..it.start, COMPRESS_ALL.to_owned())),
                );
            }
            ("return", _) if directive.words == [CLOSE] => {
                changes.extend(
                    directive
                        .spans
                        .first()
                        .map(|it| (it.clone(), REFUSE.to_owned())),
                );
            }
            _ => changes.extend(renamed(text, directive, "", PREFIX)),
        }
    }
    // A file that a server includes has these at its top.
    changes.extend(listens(&tree, moved));
    apply(text, changes)
}

pub(super) fn to_public(text: &str, moved: Moved) -> String {
    let tree = parse(text);
    let mut changes = Vec::new();
    for directive in of_http(&tree) {
        match (&*directive.name, &directive.spans[..]) {
            ("include", [span]) if directive.word(0).ends_with(SUFFIX) => {
                changes.push((span.clone(), text[span.clone()].replace(SUFFIX, "")));
            }
            ("listen", [span, ..]) => {
                // A socket for both families has got the first loopback address.
                let is_ipv6 = directive
                    .words
                    .iter()
                    .any(|word| word.starts_with("ipv6only="));
                let address = if is_ipv6 {
                    directive.word(0).replace(LOOPBACK, SECOND_LOOPBACK)
                } else {
                    directive.word(0).to_owned()
                };
                changes
                    .extend(public_address(&address, moved).map(|public| (span.clone(), public)));
            }
            ("gzip_proxied", [first, second, ..])
                if text[first.start..second.start] == *COMPRESS_ALL =>
            {
                changes.push((first.start..second.start, String::new()));
            }
            ("return", [first, ..]) if text[first.start..].starts_with(REFUSE) => {
                changes.push((first.start..first.start + REFUSE.len(), CLOSE.to_owned()));
            }
            _ => changes.extend(renamed(text, directive, PREFIX, "")),
        }
    }
    apply(text, changes)
}

/// Makes the `include` directives for the files that have a copy name that.
pub(in crate::site) fn include_copies(text: &str, has_copy: impl Fn(&str) -> bool) -> String {
    let tree = parse(text);
    let includes = of_http(&tree)
        .into_iter()
        .filter(|directive| directive.name == "include" && has_copy(directive.word(0)));
    let change = |directive: &Directive| {
        let span = directive.spans.first()?;
        let name = directive.word(0);
        Some((
            span.clone(),
            text[span.clone()].replace(name, &format!("{name}{SUFFIX}")),
        ))
    };
    apply(text, includes.filter_map(change).collect())
}

/// The agent's own file. `has` tells whether the other files have a directive for all sites, which must not be repeated.
pub fn drop_in(moved: Moved, trusted: &[impl Display], has: impl Fn(&str) -> bool) -> String {
    let Moved { http, https } = moved;
    let mut text = format!(
        "{HEADER}\n# Logs and rules such as `allow` get the client's address.\nset_real_ip_from {LOOPBACK};\n"
    );
    for network in trusted {
        let _ = writeln!(text, "set_real_ip_from {network};");
    }
    text += "real_ip_header X-Forwarded-For;\n";
    if !trusted.is_empty() {
        text += "real_ip_recursive on;\n";
    }
    if !has("absolute_redirect") {
        text += "\n# nginx's own redirects must not name the port on loopback.\nabsolute_redirect off;\n";
    }
    if !has("gzip_proxied") {
        text += "\n# Every request has passed the proxy.\ngzip_proxied any;\n";
    }
    let _ = write!(
        text,
        "
# The scheme and the port that the client has used. The other files have these in place of nginx's own variables.
map $server_port:$http_x_forwarded_proto $agent_scheme {{
    default $scheme;
    {http}:https https;
}}
map $agent_scheme $agent_https {{
    default \"\";
    https on;
}}
map $server_port:$agent_scheme $agent_server_port {{
    default $server_port;
    {http}:http 80;
    {http}:https 443;
    {https}:https 443;
}}
"
    );
    text
}

fn of_http(tree: &[Directive]) -> Vec<&Directive> {
    flatten(tree, |it| matches!(&*it.name, "stream" | "mail"))
}

/// The changes to the `listen` directives of one server.
fn listens(block: &[Directive], moved: Moved) -> Vec<Change> {
    let listens = Vec::from_iter(block.iter().filter(|it| it.name == "listen"));
    let addresses = listens.iter().map(|it| moved_address(it.word(0), moved));
    let addresses = Vec::from_iter(
        addresses
            .zip(&listens)
            .map(|(new, it)| new.unwrap_or_else(|| it.word(0).to_owned())),
    );
    let change = |(directive, address): (&&Directive, &String)| {
        // The proxy must reach a server that has listened only on IPv6, as one with `ipv6only=off` does.
        let reachable = address.replace(SECOND_LOOPBACK, LOOPBACK);
        let address = if addresses.contains(&reachable) {
            address.clone()
        } else {
            reachable
        };
        moved_address(directive.word(0), moved)?;
        Some((directive.spans.first()?.clone(), address))
    };
    listens.iter().zip(&addresses).filter_map(change).collect()
}

/// Gives the [`VARIABLES`] in a directive's arguments the prefix `to` in place of `from`.
fn renamed(text: &str, directive: &Directive, from: &str, to: &str) -> Vec<Change> {
    let mut changes = Vec::new();
    for span in &directive.spans {
        for (offset, _) in text[span.clone()].match_indices('$') {
            let after = span.start + offset + 1;
            let start = after + usize::from(text[after..].starts_with('{'));
            let name = text[start..]
                .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .next();
            if name
                .and_then(|it| it.strip_prefix(from))
                .is_some_and(|it| VARIABLES.contains(&it))
            {
                changes.push((start..start + from.len(), to.to_owned()));
            }
        }
    }
    changes
}
