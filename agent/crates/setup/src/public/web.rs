//! The decisions for a web server on the host.

use std::collections::BTreeSet;
use std::path::Path;

use basic_agent_config::{Config, RunOn};
use basic_agent_site::configuration::leads_to_app;
use basic_agent_site::front::address_of;
use basic_agent_site::renewal::certbot;
use basic_os::host::files::PathFacts as _;
use basic_os::host::sockets::{self, Address};
use toml_edit::Array;

use super::configuration::{Configuration, HostedSite};
use super::decide::{Decided, Present};
use super::server::{CERTBOT_TIMERS, HTTP, HTTPS, WebServer};
use crate::Refusal;
use crate::error::{Result, about, refuse};
use crate::plan::{Client, health};
use crate::systemd::units;

/// The names in `[services]`.
pub(super) const CADDY_SERVICE: &str = "caddy";
pub(super) const CERTBOT_SERVICE: &str = "certbot";
/// The limit of `[public] names`.
const NAMES_MAX: usize = 50;

/// Records which server the site has, and its names.
pub(super) fn name_server(
    decided: &mut Decided,
    settings: &Config,
    configuration: &Configuration,
) -> Result<()> {
    let server = &configuration.server;
    decided.set(&["public", "server"], server.kind.key())?;
    decided.set(&["public", "server_unit"], &server.unit)?;
    decided.set(
        &["public", "server_configuration"],
        server.configuration.display().to_string(),
    )?;
    let names = names(configuration);
    if !names.is_empty() {
        decided.found(
            "site",
            names.join(" "),
            format!("{} serves it", server.name()),
        );
    }
    let given = settings
        .public
        .names
        .iter()
        .filter(|name| !names.contains(name));
    decided.set(
        &["public", "names"],
        Array::from_iter(names.iter().chain(given).take(NAMES_MAX)),
    )
}

/// The plain DNS names of the sites, those of the sites with an app first.
fn names(configuration: &Configuration) -> Vec<String> {
    let mut sites = Vec::from_iter(configuration.public_sites());
    sites.sort_by_key(|it| !it.site.has_app());
    let mut seen = BTreeSet::new();
    let is_name = |name: &&String| {
        name.contains('.')
            && !name.ends_with(".invalid")
            && basic_agent_config::HttpsConfig::parse_domain(name).is_ok()
    };
    let all = sites.iter().flat_map(|it| &it.site.names).filter(is_name);
    all.filter(|it| seen.insert(*it)).cloned().collect()
}

/// Every request goes to the writer's web server from now on, so what a site passes requests to must move with the writer.
pub(super) fn foreign_upstreams(
    configuration: &Configuration,
    present: &Present<'_>,
) -> Vec<Refusal> {
    let settings = present.settings;
    let listening = Vec::from_iter(sockets::streams().into_iter().filter(|it| it.is_listening));
    let carried = Vec::from_iter(
        present
            .addresses
            .iter()
            .cloned()
            .chain(address_of(&settings.app.url)),
    );
    // A server may pass requests to another of its own sites.
    let carried = Vec::from_iter(
        carried.into_iter().chain(
            configuration
                .server
                .addresses()
                .into_iter()
                .map(Address::Ip),
        ),
    );
    let proxy = Address::Ip(settings.proxy.listen);
    let mut seen = BTreeSet::new();
    let mut refusals = Vec::new();
    for hosted in configuration.public_sites() {
        let site = hosted.title();
        let is_dismissed = hosted
            .site
            .names
            .iter()
            .chain([&site])
            .any(|it| settings.dismiss.contains(it));
        for upstream in hosted.site.upstreams.iter().filter(|it| seen.insert(*it)) {
            if upstream.overlaps(&proxy) {
                let what = format!(
                    "the site {site} passes requests to the agent's proxy, which would pass them back"
                );
                refusals.push(Refusal::new(what, "point it to the app's own address"));
            } else if !is_dismissed
                && !carried.iter().any(|it| it.overlaps(upstream))
                && listening.iter().any(|it| it.is_at(upstream))
            {
                refusals.push(Refusal::new(
                    format!("the site {site} passes requests to {upstream}, which is neither the app nor one of its services, so it would fail whenever another host is the writer"),
                    format!("make that program one of the [services], with its data in [app] directories. `init` does so if it has a unit, and --app is the web server's address. Or move the site to another host. If that program runs on every host by itself, add {site} to [app] dismiss"),
                ));
            }
        }
    }
    refusals
}

/// The probes should take the visitors' way, so that they fail on a host that lacks the site.
pub(super) fn decide_health(
    decided: &mut Decided,
    settings: &Config,
    configuration: &Configuration,
    ports: &BTreeSet<u16>,
) -> Result<()> {
    let url = &settings.app.url;
    let port = url.host_port().map(|it| it.port());
    let has_front = matches!(port, Some(HTTP | HTTPS));
    let probed = decided
        .get(&["app", "probe_host"])
        .and_then(|it| it.as_str())
        .map(str::to_owned);
    let leads = |it: &&HostedSite| match &probed {
        Some(name) if has_front => it.site.names.contains(name) && it.site.has_app(),
        _ => leads_to_app(it, settings) || has_front && it.site.has_app(),
    };
    // Without a unit, the agent takes a server at the app's URL for a second copy of the app.
    let may_probe_front =
        has_front || settings.process.unit.is_some() || settings.launch.command.words().is_empty();
    let fronts = [HTTPS, HTTP]
        .into_iter()
        .filter(|front| may_probe_front && ports.contains(front));
    for front in fronts {
        let Some(hosted) = configuration.sites_on(front).find(leads) else {
            continue;
        };
        let name = probed
            .clone()
            .filter(|_| has_front)
            .or(hosted.site.names.first().cloned());
        let mut client = Client::of_url(&front_url(front), settings)?;
        client.set_host(name.as_deref());
        if port == Some(front) || health::passes(&client, &settings.app) {
            decided.set(&["app", "url"], front_url(front))?;
            return name.map_or(Ok(()), |it| decided.set(&["app", "probe_host"], it));
        }
    }
    if let Some(front @ (HTTP | HTTPS)) = port {
        return decided.set(&["app", "url"], front_url(front));
    } else if url.host_port().is_some_and(|it| !it.is_loopback()) {
        let what = format!(
            "other nodes would reach the app directly at {url}, and pass by {}",
            configuration.server.name()
        );
        return Err(refuse(what, "give the app's address on 127.0.0.1"));
    }
    decided.notes.push(format!("the health check goes to the app directly, at {url}, so it does not notice a fault of the web server"));
    Ok(())
}

/// The web server's URL for port 80 or 443.
fn front_url(port: u16) -> String {
    let scheme = if port == HTTPS { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{port}")
}

/// Replicates certbot's files, and runs its timer on the writer.
pub(super) fn supervise_certbot(decided: &mut Decided, settings: &Config) -> Result<()> {
    decided.replicate(
        settings,
        "letsencrypt",
        certbot::DIRECTORY.as_ref(),
        "it holds the site's certificates",
    )?;
    decided.add(&["app", "ignore"], ".certbot.lock")?;
    let Some(timer) = CERTBOT_TIMERS.into_iter().find(|it| units::exists(it)) else {
        decided.notes.push("certbot has no timer here. Renew the certificates on the writer only, for example with a job that runs `certbot renew`".to_owned());
        return Ok(());
    };
    if !settings.units().contains(&timer) {
        decided.set(&["services", CERTBOT_SERVICE, "unit"], timer)?;
        decided.found(
            "service",
            format!("certbot: {timer}, on the writer"),
            "it renews the certificates, and every node serves them",
        );
        decided.units.push(timer.to_owned());
    }
    Ok(())
}

/// Makes Caddy a service unless it is the app, and replicates its certificates.
pub(super) fn supervise_caddy(
    decided: &mut Decided,
    settings: &Config,
    server: &WebServer,
) -> Result<()> {
    if !settings.units().contains(&server.unit.as_str()) {
        decided.set(&["services", CADDY_SERVICE, "unit"], &server.unit)?;
        let place = if settings.run_on == RunOn::All {
            "on all nodes"
        } else {
            "on the writer"
        };
        decided.found(
            "service",
            format!("caddy: {}, {place}", server.unit),
            "it renews the certificates, so it runs only where it serves",
        );
        decided.units.push(server.unit.clone());
    }
    if decided.get(&["services", CADDY_SERVICE, "unit"]).is_some() && settings.run_on == RunOn::All
    {
        decided.set(&["services", CADDY_SERVICE, "run_on"], "all")?;
    }
    let user = units::property(&server.unit, "User");
    let account = basic_os::account::Account::find(if user.is_empty() { "root" } else { &user })
        .map_err(about(user.as_ref()))?;
    let store = account
        .map(|it| Path::new(&it.home).join(".local/share/caddy"))
        .filter(|store| store.is_directory());
    match store {
        Some(store) => decided.replicate(settings, "caddy", &store, "it holds the site's certificates")?,
        None => decided.notes.push("Caddy's certificates were not found, so a new writer orders its own. Add their directory to [app] directories".to_owned()),
    }
    Ok(())
}
