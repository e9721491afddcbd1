//! The decisions for a web server on the host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_config::{ForwardedPort, RunOn, Settings, WebServerKind};
use toml_edit::Array;

use super::configuration::{CertificateFiles, Configuration, HostedSite};
use super::decide::{Decided, Present};
use super::differences::{self, CONDITIONS, quote};
use super::listeners::{Owner, address_of};
use super::rewrite::{self, DROP_IN, certbot};
use super::server::WebServer;
use super::server::{self, CERTBOT_TIMERS, HTTP, HTTPS, Moved};
use super::site::{SiteFiles, leads_to_app};
use super::visits::DIFFERENCES;
use crate::Refusal;
use crate::error::{Result, about, refuse};
use crate::inspect::front::directives::Directive;
use crate::inspect::front::text::Text;
use crate::inspect::roots::entries;
use crate::inspect::sockets::{self, Address};
use crate::plan::{Client, health};
use crate::systemd::units;

/// The names in `[services]`.
pub(super) const CADDY_SERVICE: &str = "caddy";
pub(super) const CERTBOT_SERVICE: &str = "certbot";
/// The limit of `[public] names`.
const NAMES_MAX: usize = 50;

pub(super) fn decide(
    decided: &mut Decided,
    present: &Present<'_>,
    configuration: &Configuration,
) -> Result<()> {
    let settings = present.settings;
    let server = &configuration.server;
    if server.kind == WebServerKind::Haproxy {
        return Err(refuse(
            "the agent cannot move the ports of HAProxy",
            "use --public=passthrough",
        ));
    }
    let moved = Moved::of(settings).unwrap_or_else(|| Moved {
        http: decided.local_port(HTTP),
        https: decided.local_port(HTTPS),
    });
    let mut refusals = unmovable(configuration, settings);
    refusals.extend(refused_differences(decided, configuration, settings));
    refusals.extend(foreign_upstreams(configuration, present, moved));
    decided.obstacles.extend(refusals);

    let mut pairs = Vec::from(moved.pairs());
    let is_caddy = server.kind == WebServerKind::Caddy;
    let is_used = |(port, local): &(u16, u16)| {
        let is_served = configuration
            .sites_on(*port, moved)
            .any(|it| *port == HTTP || is_caddy || it.certificate.is_some());
        // Caddy redirects on port 80 by itself, and Apache has a site on every port that it listens on.
        is_served || !server::listening(&[*port, *local]).is_empty() && (is_caddy || *port == HTTP)
    };
    pairs.retain(is_used);
    for (port, local) in &pairs {
        decided.set(
            &[
                "public",
                if *port == HTTP {
                    "http_port"
                } else {
                    "https_port"
                },
            ],
            i64::from(*local),
        )?;
    }
    let ports = Vec::from_iter(pairs.iter().map(|(port, _)| port.to_string())).join(" and ");
    let locals = Vec::from_iter(pairs.iter().map(|(_, local)| local.to_string())).join(" and ");
    let why = format!("{} moves to {locals} on loopback", server.name());
    decided.found("port", format!("{ports} on every node"), why);
    name_server(decided, settings, configuration, moved)?;
    if is_caddy {
        forward_to_caddy(decided, settings, configuration, &pairs)?;
    } else {
        terminate(decided, settings, configuration, moved, &pairs)?;
    }
    let site = SiteFiles::gather(configuration, &decided.planned()?, Some(moved));
    let mut site = site.map_err(|error| refuse(error.to_string(), "correct that"))?;
    crate::inspect::site::packaged::use_copies(&mut site, configuration);
    decided.site = Some(site);
    Ok(())
}

/// Records which server the site has, and its names.
pub(super) fn name_server(
    decided: &mut Decided,
    settings: &Settings,
    configuration: &Configuration,
    moved: Moved,
) -> Result<()> {
    let server = &configuration.server;
    decided.set(&["public", "server"], server.kind.key())?;
    decided.set(&["public", "server_unit"], &server.unit)?;
    decided.set(
        &["public", "server_configuration"],
        server.configuration.display().to_string(),
    )?;
    let names = names(configuration, moved);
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

/// A cluster that has the proxy already, or whose operator accepts them, gets notes instead.
fn refused_differences(
    decided: &mut Decided,
    configuration: &Configuration,
    settings: &Settings,
) -> Vec<Refusal> {
    let found = differences::find(configuration, settings);
    if settings.public.server.is_some() || settings.dismiss.iter().any(|entry| entry == DIFFERENCES)
    {
        decided.notes.extend(found);
        return Vec::new();
    }
    let next = format!(
        "use --public=passthrough, which changes no request. If the difference is harmless, add {DIFFERENCES} to [app] dismiss"
    );
    found
        .into_iter()
        .map(|what| Refusal::new(what, next.clone()))
        .collect()
}

/// The plain DNS names of the sites, those of the sites with an app first.
fn names(configuration: &Configuration, moved: Moved) -> Vec<String> {
    let mut sites = Vec::from_iter(configuration.public_sites(moved));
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

/// What would break, or would admit new clients, once another program has the ports.
fn unmovable(configuration: &Configuration, settings: &Settings) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    let of_http = configuration.directives();
    for (port, listen) in configuration.public_listens() {
        if !rewrite::is_wildcard(rewrite::split_address(listen.word(0)).0) {
            refusals.push(Refusal::new(
                format!("{} has port {port} on one address only, and the proxy would have it on all", quote(listen)),
                "if everybody may use that site, remove the address from that line; otherwise give the site another port",
            ));
        } else if listen.words.iter().any(|it| it == "proxy_protocol")
            || !of_http.iter().any(|it| std::ptr::eq(*it, listen))
        {
            refusals.push(Refusal::new(
                format!(
                    "{} does not take plain HTTP or HTTPS, which is what the proxy passes on",
                    quote(listen)
                ),
                "use --public=passthrough",
            ));
        }
    }
    for directive in of_http.into_iter().filter(|it| !it.file.ends_with(DROP_IN)) {
        let value = directive.word(0).to_ascii_lowercase();
        let (what, next) = match &*directive.name {
            "ssl_verify_client" | "sslverifyclient" if value != "off" && value != "none" => (
                "asks clients for certificates, which the proxy does not",
                "move that site to another host",
            ),
            "ssl_certificate" if value.contains('$') => (
                "chooses the certificate by a variable, so the proxy cannot serve it",
                "give each site its certificate's path",
            ),
            "ssl_password_file" => (
                "says that a key has a passphrase, so the proxy cannot use it",
                "remove the passphrase with `openssl pkey`",
            ),
            "set_real_ip_from" | "real_ip_header" | "remoteipheader" | "remoteipproxyprotocol" => (
                "takes the client's address from another proxy, which would no longer connect to this server",
                "remove those lines, and put that proxy's networks in [proxy] trusted, as with --set proxy.trusted=NETWORK,NETWORK (in a running cluster, in a `configure` of its own). The agent passes the address on",
            ),
            "http_port" | "https_port" | "default_bind" | "bind"
                if settings.public.server.is_none() =>
            {
                (
                    "chooses where Caddy listens, which the agent must do",
                    "remove it",
                )
            }
            _ if configuration.server.kind == WebServerKind::Caddy
                && is_address_rule(directive, settings) =>
            {
                (
                    "is a rule about the client's address. Caddy would see this host's address for every client, so the rule could admit everybody",
                    "replace it, for example with basic_auth. If that is harmless, add client-addresses to [app] dismiss",
                )
            }
            _ if tests_own_address(directive) && !super::project::accepts_gateway(settings) => (
                "depends on the server's own address, which would be 127.0.0.1 for every client, so a rule could admit everybody",
                "test the client's address instead. If that is harmless, add client-addresses to [app] dismiss",
            ),
            _ => continue,
        };
        refusals.push(Refusal::new(
            format!("{} {what}", quote(directive)),
            format!("use --public=passthrough, or {next}"),
        ));
    }
    let lacks_listen = |it: &&Directive| {
        let has = |name: &str| it.inner().iter().any(|it| it.name == name);
        it.body.is_some() && !has("listen") && it.block.iter().any(|it| it.name == "include")
    };
    for server in configuration.named(&["server"]).filter(lacks_listen) {
        let what = format!(
            "a server in {} has no `listen` directive",
            server.file.display()
        );
        refusals.push(Refusal::new(what, "add `listen 80;` to it"));
    }
    refusals
}

/// Whether a condition of nginx's or Apache's uses the address at which a connection has arrived.
fn tests_own_address(directive: &Directive) -> bool {
    let names_it = |word: &String| word.to_ascii_lowercase().contains("server_addr");
    CONDITIONS.contains(&directive.name.trim_start_matches('<'))
        && directive.words.iter().any(names_it)
}

fn is_address_rule(directive: &Directive, settings: &Settings) -> bool {
    let mut words = [&directive.name].into_iter().chain(&directive.words);
    let is_expression = words
        .clone()
        .any(|word| word == "expression" || word.starts_with('`'));
    !super::project::accepts_gateway(settings)
        && words.any(|word| {
            super::project::is_address_rule(word)
                || is_expression
                    && ["remote", "client_ip"]
                        .iter()
                        .any(|name| word.contains(name))
        })
}

/// Every request goes to the writer's web server from now on, so what a site passes requests to must move with the writer.
pub(super) fn foreign_upstreams(
    configuration: &Configuration,
    present: &Present<'_>,
    moved: Moved,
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
                .map(Address::Ip)
                .filter(|_| moved == Moved::NOT),
        ),
    );
    let proxy = Address::Ip(settings.proxy.listen);
    let mut seen = BTreeSet::new();
    let mut refusals = Vec::new();
    for hosted in configuration.public_sites(moved) {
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

/// nginx and Apache: the proxy ends the clients' TLS with the server's own certificates.
fn terminate(
    decided: &mut Decided,
    settings: &Settings,
    configuration: &Configuration,
    moved: Moved,
    pairs: &[(u16, u16)],
) -> Result<()> {
    for (port, _) in pairs {
        decided.add(&["public", "ports"], i64::from(*port))?;
    }
    // The server has its own limits, which may be longer than the proxy's default.
    for key in ["response_timeout", "body_timeout"] {
        if decided.get(&["proxy", key]).is_none() {
            decided.set(&["proxy", key], "1h")?;
        }
    }
    if configuration
        .public_listens()
        .iter()
        .any(|(_, it)| it.words.iter().any(|it| it == "quic"))
    {
        decided
            .notes
            .push("the proxy has no HTTP/3, so browsers will use HTTP/2".to_owned());
    }
    decide_health(decided, settings, configuration, moved, pairs)?;
    if settings.public.server.is_some() {
        decided
            .notes
            .extend(missing_redirects(configuration, moved));
    }
    let certificates = configuration
        .sites_on(HTTPS, moved)
        .filter_map(|it| it.certificate.as_ref());
    let leaves = BTreeSet::from_iter(certificates.map(|it| &it.chain[0]));
    let (of_certbot, others): (Vec<&PathBuf>, Vec<_>) = leaves
        .into_iter()
        .partition(|it| it.starts_with(certbot::DIRECTORY));
    let renewed = super::acme_sh::decide(decided, settings, configuration)?;
    for leaf in others.into_iter().filter(|leaf| !renewed.contains(*leaf)) {
        decided.notes.push(format!(
            "the certificate {} is copied to the other hosts, but no program is known that renews it. After you replace it on the writer, run `sudo basic-agent configure --public=proxy` there",
            leaf.display()
        ));
    }
    if of_certbot.is_empty() {
        return Ok(());
    }
    decide_certbot(decided, settings)
}

/// The probes should take the visitors' way, so that they fail on a host that lacks the site.
pub(super) fn decide_health(
    decided: &mut Decided,
    settings: &Settings,
    configuration: &Configuration,
    moved: Moved,
    pairs: &[(u16, u16)],
) -> Result<()> {
    let url = &settings.app.url;
    let port = url.host_port().map(|it| it.port());
    let has_front = moved
        .pairs()
        .iter()
        .any(|(public, local)| [Some(*public), Some(*local)].contains(&port));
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
    for (public, local) in pairs.iter().rev().filter(|_| may_probe_front) {
        let Some(hosted) = configuration.sites_on(*public, moved).find(leads) else {
            continue;
        };
        let name = probed
            .clone()
            .filter(|_| has_front)
            .or(hosted.site.names.first().cloned());
        let scheme = if *public == HTTPS { "https" } else { "http" };
        let now = if server::listening(&[*local]).is_empty() {
            public
        } else {
            local
        };
        let mut client = Client::of_url(&format!("{scheme}://127.0.0.1:{now}"), settings)?;
        client.set_host(name.as_deref());
        if port == Some(*now) || health::passes(&client, &settings.app) {
            decided.set(&["app", "url"], format!("{scheme}://127.0.0.1:{local}"))?;
            return name.map_or(Ok(()), |it| decided.set(&["app", "probe_host"], it));
        }
    }
    if let Some((public, local)) = moved
        .pairs()
        .into_iter()
        .find(|(public, _)| Some(*public) == port)
    {
        let scheme = if public == HTTPS { "https" } else { "http" };
        return decided.set(&["app", "url"], format!("{scheme}://127.0.0.1:{local}"));
    } else if url.host_port().is_some_and(|it| !it.is_loopback()) {
        let what = format!(
            "other nodes would reach the app directly at {url}, and pass by {}",
            configuration.server.name()
        );
        return Err(refuse(what, "give the app's address on 127.0.0.1"));
    } else if !has_front {
        decided.notes.push(format!("the health check goes to the app directly, at {url}, so it does not notice a fault of the web server"));
    }
    Ok(())
}

/// certbot's plugin for nginx adds a redirect only to a site on port 80, whatever its options say, and reports no error.
fn missing_redirects(configuration: &Configuration, moved: Moved) -> Vec<String> {
    let lacks_redirect = |it: &&HostedSite| {
        let of_certbot = |files: &CertificateFiles| files.key.starts_with(certbot::DIRECTORY);
        let file = configuration.read.files.get(&it.file);
        configuration.server.kind == WebServerKind::Nginx
            && it.site.ports.contains(&moved.http)
            && it.certificate.as_ref().is_some_and(of_certbot)
            && file.is_some_and(|file| !file.text.contains("https://$"))
    };
    let note = |it: &HostedSite| {
        format!(
            "{} is served over plain HTTP too, because certbot cannot add its redirect in a cluster. To redirect, add `if ($scheme = http) {{ return 301 https://$host$request_uri; }}` to its server in {}, and repeat this command",
            it.title(),
            it.file.display()
        )
    };
    let sites = configuration.sites_on(HTTPS, moved);
    sites.filter(lacks_redirect).map(note).collect()
}

/// certbot goes on renewing the certificates, on the writer, to which the proxies send its challenges.
fn decide_certbot(decided: &mut Decided, settings: &Settings) -> Result<()> {
    let directory = Path::new(certbot::DIRECTORY);
    for file in entries(&directory.join(certbot::RENEWALS))
        .iter()
        .filter(|it| it.extension().is_some_and(|it| it == "conf"))
    {
        if certbot::authenticator(&Text::read(file).map_err(about(file))?.text)
            == Some("standalone")
        {
            decided.obstacles.extend(vec![Refusal::new(
                format!("{} renews a certificate with certbot's own server, which needs port 80", file.display()),
                "use --public=passthrough, or renew it once with `certbot certonly --force-renewal --cert-name NAME` and --nginx, --apache or --webroot",
            )]);
        }
    }
    supervise_certbot(decided, settings)
}

/// Replicates certbot's files, and runs its timer on the writer.
pub(super) fn supervise_certbot(decided: &mut Decided, settings: &Settings) -> Result<()> {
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

/// Caddy obtains its certificates itself, so it keeps the clients' TLS, and runs only on the writer.
fn forward_to_caddy(
    decided: &mut Decided,
    settings: &Settings,
    configuration: &Configuration,
    pairs: &[(u16, u16)],
) -> Result<()> {
    let server = &configuration.server;
    if settings.public.server.is_some() {
        return Ok(());
    }
    let others = configuration
        .sites
        .iter()
        .find(|it| it.site.ports.iter().any(|it| ![HTTP, HTTPS].contains(it)));
    if let Some(site) = others {
        let what = format!(
            "Caddy serves {} on another port than 80 and 443, which would move to loopback too",
            site.title()
        );
        return Err(refuse(
            what,
            "use --public=passthrough, or give that site a name on port 443",
        ));
    }
    let owner = supervise_caddy(decided, settings, server, RunOn::Writer)?;
    for (port, local) in pairs {
        let mut forwarded = ForwardedPort::new(*port);
        forwarded.local = Some(*local);
        decided.forward(&owner, forwarded)?;
    }
    decided.notes.push("Caddy keeps the clients' TLS, so it and the app see the writer's own address for every client, and the proxy's routes, limits and metrics do not apply to them. --public=passthrough keeps the clients' addresses".to_owned());
    if settings.run_on == RunOn::All {
        decided
            .notes
            .push("all visitors are served by the writer's Caddy and app".to_owned());
    }
    Ok(())
}

/// Makes Caddy a service unless it is the app, and replicates its certificates.
pub(super) fn supervise_caddy(
    decided: &mut Decided,
    settings: &Settings,
    server: &WebServer,
    run_on: RunOn,
) -> Result<Owner> {
    let is_app = settings.process.unit.as_ref() == Some(&server.unit);
    if !settings.units().contains(&server.unit.as_str()) {
        decided.set(&["services", CADDY_SERVICE, "unit"], &server.unit)?;
        let place = if run_on == RunOn::All {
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
        decided.set(
            &["services", CADDY_SERVICE, "run_on"],
            if run_on == RunOn::All {
                "all"
            } else {
                "writer"
            },
        )?;
    }
    let user = units::property(&server.unit, "User");
    let account = basic_os::account::Account::find(if user.is_empty() { "root" } else { &user })
        .map_err(about(user.as_ref()))?;
    let store = account
        .map(|it| Path::new(&it.home).join(".local/share/caddy"))
        .filter(|it| it.is_dir());
    match store {
        Some(store) => decided.replicate(settings, "caddy", &store, "it holds the site's certificates")?,
        None => decided.notes.push("Caddy's certificates were not found, so a new writer orders its own. Add their directory to [app] directories".to_owned()),
    }
    Ok(if is_app {
        Owner::App
    } else {
        Owner::Service(CADDY_SERVICE.to_owned())
    })
}
