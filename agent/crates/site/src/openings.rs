//! Finds the ways in which the cluster would admit clients that the one server kept out. No IO.
//!
//! The set-up closes or refuses each, and `status` reports those of a running cluster.

use std::collections::BTreeSet;

use basic_agent_config::Config;

use super::configuration::Configuration;
use super::firewall::{Family, Firewall};
use super::listeners::Listener;
use super::server::{HTTP, HTTPS};
use crate::front::address_of;
use crate::front::directives::Directive;

/// With this in `[app] dismiss`, the operator accepts whoever can reach the proxy's own port.
const PROXY_PORT: &str = "proxy-port";

#[derive(Debug)]
pub struct Opening {
    /// What dismisses it.
    pub subject: String,
    pub fact: String,
    pub remedy: String,
}

/// Whether the proxy's own port leads around the web server or the firewall.
pub fn of_proxy(
    settings: &Config,
    server: Option<&Configuration>,
    firewall: &Firewall,
) -> Option<Opening> {
    let listen = settings.proxy.listen;
    let port = listen.port();
    if listen.ip().is_loopback() || settings.dismiss.iter().any(|entry| entry == PROXY_PORT) {
        return None;
    }
    let public = &settings.public;
    let is_entry = |port: &u16| public.ports.contains(port) || [HTTP, HTTPS].contains(port);
    let limited = settings
        .public_ports()
        .into_iter()
        .filter(is_entry)
        .find(|port| firewall.limits(*port, Family::V4));
    let families = if listen.is_ipv6() {
        &[Family::V4, Family::V6][..]
    } else {
        &[Family::V4]
    };
    let is_open = families
        .iter()
        .any(|family| !firewall.limits(port, *family));
    let cause = if public.is_passthrough() {
        "without the passwords, the TLS or the rules about addresses that the site's own ports have"
            .to_owned()
    } else if let Some(limited) = limited.filter(|_| is_open) {
        format!("although the firewall limits port {limited}")
    } else {
        let rule = bypassed_rule(settings, server.filter(|_| is_open)?)?;
        format!("without passing `{}` in {}", rule.name, rule.file.display())
    };
    let closing = format!("`sudo basic-agent configure --set proxy.listen=127.0.0.1:{port}`");
    Some(Opening {
        subject: PROXY_PORT.to_owned(),
        fact: format!("other hosts reach the app at port {port}, {cause}"),
        remedy: if settings.is_public() {
            format!("close it with {closing}")
        } else {
            format!(
                "let visitors use the web server, with --public=passthrough. In a running cluster, {closing} closes the port"
            )
        },
    })
}

/// A rule that admits only some clients, of a site that passes its requests to the app's own address.
fn bypassed_rule<'a>(settings: &Config, server: &'a Configuration) -> Option<&'a Directive> {
    let app = address_of(&settings.app.url)?;
    let fronts = server.sites.iter().filter(|hosted| {
        hosted
            .site
            .upstreams
            .iter()
            .any(|upstream| upstream.overlaps(&app))
    });
    let files = BTreeSet::from_iter(fronts.map(|hosted| &hosted.file));
    let restricts = |rule: &&Directive| match &*rule.name {
        "auth_basic" | "auth_request" | "ssl_verify_client" | "sslverifyclient" | "allow"
        | "require" => !matches!(rule.word(0), "off" | "none" | "all"),
        name => matches!(
            name,
            "basicauth" | "basic_auth" | "forward_auth" | "client_auth"
        ),
    };
    server
        .directives()
        .into_iter()
        .filter(|rule| files.contains(&rule.file))
        .find(restricts)
}

/// The site's ports that a rule has limited, and that are open here. `elsewhere` are those that other hosts limit.
pub fn of_ports(
    settings: &Config,
    firewall: &Firewall,
    listeners: &[Listener],
    elsewhere: &BTreeSet<u16>,
    has_ipv6: bool,
) -> Vec<Opening> {
    let public = &settings.public;
    let of_port = |port: u16| {
        let target = listeners
            .iter()
            .find(|own| own.port() == port)
            .and_then(|own| own.target);
        let is_container = settings.compose.is_some() && settings.moved_ports().contains_key(&port);
        if firewall.limits(port, Family::V4) {
            let is_open =
                has_ipv6 && !public.ipv4_only.contains(&port) && !firewall.limits(port, Family::V6);
            is_open.then(|| Opening {
                subject: format!("ipv6:{port}"),
                fact: format!("the firewall limits port {port} only for IPv4, and the agent serves it to everybody by IPv6"),
                remedy: format!("add the same rule for IPv6, or run `sudo basic-agent configure --add public.ipv4_only={port}`"),
            })
        } else if is_container && firewall.limits_container(port, target.unwrap_or(port)) {
            Some(Opening {
                subject: format!("firewall:{port}"),
                fact: format!(
                    "the firewall limits port {port} on its way to the container, as in the chain DOCKER-USER. The other hosts lack that rule, and the agent applies it only with passthrough and as far as it understands it"
                ),
                remedy: format!(
                    "add the same rule to the chain INPUT on every host, as in `sudo iptables -I INPUT ! -i lo -p tcp --dport {port} -j DROP`, or publish the port on 127.0.0.1"
                ),
            })
        } else {
            (public.limited.contains(&port) || elsewhere.contains(&port)).then(|| Opening {
                subject: format!("firewall:{port}"),
                fact: format!("another host's firewall limits port {port} of the site, and this host's admits everybody"),
                remedy: format!("if the site is for everybody, open the port on that other host. Otherwise give this host the same rule; `sudo iptables -I INPUT ! -i lo -p tcp --dport {port} -j DROP` closes the port at once"),
            })
        }
    };
    let all = settings.public_ports().into_iter().filter_map(of_port);
    all.filter(|opening| !settings.dismiss.contains(&opening.subject))
        .collect()
}

#[cfg(test)]
mod tests {
    use basic_agent_config::{Config, Environment, Sources};

    use super::*;

    fn subjects(file: &str, rules: &str) -> Vec<String> {
        let copy = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(copy.path(), file).unwrap();
        let sources = Sources {
            file: Some(copy.path().into()),
            environment: Environment::default(),
            flags: Vec::new(),
        };
        let settings = Config::load(&sources).unwrap().config;
        let firewall = Firewall::with("ACCEPT", rules);
        let mut found = of_ports(&settings, &firewall, &[], &BTreeSet::new(), true);
        found.extend(of_proxy(&settings, None, &firewall));
        found.into_iter().map(|opening| opening.subject).collect()
    }

    #[test]
    fn a_limit_must_hold_for_both_families_on_every_host_and_at_the_proxys_port() {
        let open = "[proxy]\nlisten = '0.0.0.0:9402'\n[public]\nports = [80]\n";
        let rule = "-A INPUT -p tcp --dport 80 -j DROP";
        assert!(subjects(open, "").is_empty());
        assert_eq!(subjects(open, rule), ["ipv6:80", "proxy-port"]);
        assert!(subjects(&format!("{open}ipv4_only = [80]"), "-A INPUT -j DROP").is_empty());
        assert_eq!(
            subjects(&format!("{open}limited = [80]"), ""),
            ["firewall:80"]
        );
        assert_eq!(
            subjects(&format!("{open}passthrough = [443]"), ""),
            ["proxy-port"]
        );
        assert!(
            subjects(
                &format!("{open}[app]\ndismiss = ['ipv6:80', 'proxy-port']"),
                rule
            )
            .is_empty()
        );
    }
}
