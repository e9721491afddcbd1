//! Keeps a set-up from admitting new clients, or from shutting the present ones out.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use basic_agent_config::Config;
use basic_os::host::sockets::has_ipv6;

use super::configuration::Configuration;
use super::decide::{Decided, Present};
use super::firewall::{Family, Firewall};
use super::server::WebServer;
use super::{openings, server};
use crate::Refusal;
use crate::error::{Error, Result};

/// For the host on which the ports are decided.
pub(super) fn decide(
    decided: &mut Decided,
    present: &Present<'_>,
    configuration: Option<&Configuration>,
) -> Result<()> {
    let firewall = read_firewall(&mut decided.notes);
    let planned = decided.planned()?;
    let known = present.settings.public_ports();
    for port in planned.public_ports() {
        let own = Vec::from_iter(
            present
                .listeners
                .iter()
                .filter(|listener| listener.port() == port),
        );
        let is_limited = firewall.limits(port, Family::V4);
        decided.include(&["public", "limited"], port, is_limited)?;
        if known.contains(&port) {
            if configuration.is_some_and(|server| server.listens_on_ipv6(port)) {
                decided.include(&["public", "ipv4_only"], port, false)?;
            }
            continue;
        }
        let mut addresses = server::addresses_on(port);
        addresses.extend(own.iter().map(|listener| listener.address));
        let is_dual = addresses.iter().any(SocketAddr::is_ipv6)
            || addresses.is_empty()
                && configuration.is_none_or(|server| {
                    planned.public.is_passthrough() || server.listens_on_ipv6(port)
                });
        decided.include(&["public", "ipv4_only"], port, !is_dual)?;
        if is_dual && is_limited && !firewall.limits(port, Family::V6) {
            decided.notes.push(format!("the firewall limits port {port} only for IPv4. It is open to everybody by IPv6, now as before"));
            decided.add(&["app", "dismiss"], format!("ipv6:{port}"))?;
        }
        let passes_by = own
            .iter()
            .filter_map(|listener| listener.target)
            .any(|target| !firewall.limits_container(port, target));
        if is_limited && passes_by && !planned.dismiss.contains(&format!("firewall:{port}")) {
            decided.obstacles.extend(vec![Refusal::new(
                format!("the container engine lets clients of port {port} pass by the firewall, which would shut them out once the agent has that port"),
                format!("open it on every host, as with `sudo ufw allow {port}/tcp`. If the firewall admits all who should get in, add firewall:{port} to [app] dismiss"),
            )]);
        }
    }
    let planned = decided.planned()?;
    if let Some(opening) = openings::of_proxy(&planned, configuration, &firewall) {
        let (listen, note) = closed_proxy(&planned, &opening);
        decided.set(&["proxy", "listen"], listen)?;
        decided.notes.push(note);
    }
    let open = openings::of_ports(
        &planned,
        &firewall,
        &present.listeners,
        &BTreeSet::new(),
        has_ipv6(),
    );
    decided
        .obstacles
        .extend(open.into_iter().map(refusal).collect());
    Ok(())
}

/// For a host that takes another's decisions, or has no `--public`. Returns the proxy's address if that must change.
pub(crate) fn check(settings: &Config, notes: &mut Vec<String>) -> Result<Option<String>> {
    // Without `--public`, a web server that the agent could not manage is no reason to refuse.
    let server = WebServer::on_public_ports()
        .ok()
        .flatten()
        .map(|(server, _)| Configuration::read(&server));
    if !settings.is_public()
        && openings::of_proxy(settings, server.as_ref(), &Firewall::default()).is_none()
    {
        return Ok(None);
    }
    let firewall = read_firewall(notes);
    let mut open = openings::of_ports(settings, &firewall, &[], &BTreeSet::new(), has_ipv6());
    let mut of_proxy = openings::of_proxy(settings, server.as_ref(), &firewall);
    // That port is then the only one that works on every node, so closing it is the operator's decision.
    open.extend(of_proxy.take_if(|_| !settings.is_public()));
    if !open.is_empty() {
        return Err(Error::from_refusals(
            open.into_iter().map(refusal).collect(),
        ));
    }
    let shut = settings.public_ports().into_iter().filter(|port| {
        firewall.limits(*port, Family::V4) && !settings.public.limited.contains(port)
    });
    notes.extend(shut.map(|port| format!("this host's firewall limits port {port}. Open it to the site's visitors, as on the other hosts")));
    let (listen, note) = of_proxy
        .map(|opening| closed_proxy(settings, &opening))
        .unzip();
    notes.extend(note);
    Ok(listen)
}

/// The proxy's address on loopback, and the plan's note.
fn closed_proxy(settings: &Config, opening: &openings::Opening) -> (String, String) {
    let listen = format!("127.0.0.1:{}", settings.proxy.listen.port());
    let note = format!(
        "the proxy listens on {listen} only. Otherwise {}. To open it all the same, add {} to [app] dismiss",
        opening.fact, opening.subject
    );
    (listen, note)
}

/// In some containers not even root can read the rules, and then it cannot have set any either.
fn read_firewall(notes: &mut Vec<String>) -> Firewall {
    super::helper::firewall().unwrap_or_else(|error| {
        notes.push(format!("the firewall cannot be read ({error}), so check yourself that it treats the site's ports alike on every host"));
        Firewall::default()
    })
}

fn refusal(opening: openings::Opening) -> Refusal {
    Refusal::new(
        opening.fact,
        format!(
            "{}. If that is intended, add {} to [app] dismiss",
            opening.remedy, opening.subject
        ),
    )
}
