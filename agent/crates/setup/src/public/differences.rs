//! The rules of nginx and Apache that would decide otherwise behind the proxy. No IO.
//!
//! No such list is complete. `visits` compares the responses themselves, and passthrough needs neither.

use basic_agent_config::{Settings, WebServerKind};

use super::configuration::Configuration;
use super::rewrite::{DROP_IN, is_loopback, split_address};
use super::server::{HTTP, HTTPS};
use crate::inspect::front::directives::Directive;

/// The directives that decide by a variable or a header.
pub(super) const CONDITIONS: [&str; 10] = [
    "if",
    "elseif",
    "map",
    "geo",
    "set",
    "rewritecond",
    "require",
    "setenvif",
    "setenvifnocase",
    "setenvifexpr",
];
/// These describe the proxy's connection then, and not the client's.
const OF_CONNECTION: [&str; 7] = [
    "realip_remote_addr",
    "conn_remote_addr",
    "ssl_protocol",
    "ssl_cipher",
    "server_protocol",
    "$http2",
    "$http3",
];
/// The proxy adds or removes these headers.
const OF_HEADERS: [&str; 5] = [
    "http_via",
    "http_forwarded",
    "x_request_id",
    "proxy_authorization",
    "x_real_ip",
];

/// Describes each difference.
pub(super) fn find(configuration: &Configuration, settings: &Settings) -> Vec<String> {
    let kind = configuration.server.kind;
    let own = configuration
        .directives()
        .into_iter()
        .filter(|directive| !directive.file.ends_with(DROP_IN));
    let describe = |directive: &Directive| {
        Some(format!(
            "{} {}",
            quote(directive),
            difference(directive, kind, !settings.proxy.trusted.is_empty())?
        ))
    };
    let mut found = Vec::from_iter(own.filter_map(describe));
    for (port, listen) in configuration.listens() {
        let is_other =
            ![HTTP, HTTPS].contains(&port) && !is_loopback(split_address(listen.word(0)).0);
        let is_moved = settings
            .public
            .server
            .iter()
            .any(|server| [server.http_port, server.https_port].contains(&Some(port)));
        let mut sites = configuration
            .sites
            .iter()
            .filter(|hosted| hosted.site.ports.contains(&port))
            .peekable();
        let has_app = sites.peek().is_none() || sites.any(|hosted| hosted.site.has_app());
        if is_other && has_app && !is_moved && !settings.dismiss.contains(&format!("port:{port}")) {
            found.push(format!("{} would work only while this host is the writer, because the proxy takes only ports 80 and 443", quote(listen)));
        }
    }
    found
}

pub(super) fn quote(directive: &Directive) -> String {
    format!(
        "`{} {}` in {}",
        directive.name,
        directive.words.join(" "),
        directive.file.display()
    )
}

fn difference(
    directive: &Directive,
    kind: WebServerKind,
    trusts_proxy: bool,
) -> Option<&'static str> {
    let name = directive.name.trim_start_matches('<');
    if kind == WebServerKind::Caddy {
        return (name == "servers" && !directive.words.is_empty())
            .then_some("names a port, which would change");
    }
    let text = directive
        .words
        .join(" ")
        .to_ascii_lowercase()
        .replace(['-', ':'], "_");
    let tests =
        |names: &[&str]| CONDITIONS.contains(&name) && names.iter().any(|name| text.contains(name));
    Some(match name {
        _ if tests(&OF_CONNECTION) => {
            "depends on the client's connection, and would see the proxy's"
        }
        _ if tests(&OF_HEADERS) || tests(&["x_forwarded_for"]) => {
            "depends on a header that the proxy adds or removes"
        }
        _ if tests(&["x_forwarded_"]) && !trusts_proxy => {
            "depends on a header that the proxy replaces, unless its sender is in [proxy] trusted"
        }
        "absolute_redirect" if text == "on" => {
            "would make redirects name the server's port on loopback"
        }
        "limit_req_status" | "limit_conn_status" | "try_files" if text.ends_with("444") => {
            "ends the connection, which the proxy takes for a failure"
        }
        _ if name.contains("_by_lua")
            || directive
                .words
                .iter()
                .any(|word| word.contains("$SERVER_PORT")) =>
        {
            "may read the server's port or address, which would be those on loopback"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::front::{apache, nginx};

    #[test]
    fn a_rule_about_the_connection_or_a_proxys_header_differs_and_a_mere_use_does_not() {
        let differs =
            |parsed: Vec<Directive>| difference(&parsed[0], WebServerKind::Nginx, false).is_some();
        for rule in [
            "geo $realip_remote_addr $edge {}",
            "if ($http_x_forwarded_proto = http) {}",
            "if ($http_via) {}",
            "try_files $uri =444;",
        ] {
            assert!(differs(nginx::parse(rule)), "{rule}");
        }
        assert!(differs(apache::parse("RewriteCond %{HTTP:Via} !^$")));
        for rule in [
            "proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;",
            "map $http_upgrade $connection {}",
        ] {
            assert!(!differs(nginx::parse(rule)), "{rule}");
        }
    }
}
