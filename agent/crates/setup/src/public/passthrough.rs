//! The decisions for passthrough, in which every program keeps its files and its ports.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use basic_agent_cluster::os::addresses;
use basic_agent_config::{Config, ForwardedPort, RunOn, WebServerKind};
use basic_agent_site::front::directives::Directive;
use basic_agent_site::renewal::certbot;

use super::configuration::{Configuration, split_address};
use super::decide::{Decided, Present};
use super::listeners::Owner;
use super::rules::Rules;
use super::server::{HTTP, HTTPS};
use super::site::SiteFiles;
use super::{helper, web};
use crate::Refusal;
use crate::error::{Result, refuse};

const PORTS: [&str; 2] = ["public", "passthrough"];
pub(super) const WEB_PORTS: [&str; 2] = ["public", "web_ports"];
const WRITER_PORTS: [&str; 2] = ["public", "writer_ports"];

/// Refuses a host that cannot pass the ports of these settings through.
pub(crate) fn check_host(settings: &Config) -> Result<()> {
    Rules::of(settings).map_or(Ok(()), helper::check).map_err(|error| {
        refuse(format!("this host cannot pass ports through: {error}"), "that needs nftables with tproxy, and routing rules. Without them, leave out --public, and send the visitors to the proxy's port")
    })
}

/// Turns the forwarded ports, and those of the proxy in `[public] ports`, into ports of passthrough.
pub(super) fn enter(decided: &mut Decided, settings: &Config) -> Result<()> {
    if !settings.https.domains.is_empty() {
        decided.obstacles.extend(vec![Refusal::new("the agent obtains certificates for [proxy] domains, for which it needs ports 80 and 443 itself", "let the web server have those certificates, and remove that setting")]);
    }
    decided.unset(&["public", "ports"])?;
    let services = settings
        .services
        .iter()
        .map(|(name, service)| (Owner::Service(name.clone()), &service.ports));
    for (owner, ports) in services.chain([(Owner::App, &settings.ports)]) {
        let is_container = owner.container(settings).is_some();
        let is_web = is_container && ports.iter().any(|own| own.port == HTTPS);
        for port in ports.iter().filter(|own| !own.is_loopback) {
            decided.pass_through(settings, &owner, port.port)?;
            if is_web && [HTTP, HTTPS].contains(&port.port) {
                decided.include(&WEB_PORTS, port.port, true)?;
            }
        }
        let kept = Vec::from_iter(
            ports
                .iter()
                .filter(|own| is_container || own.is_loopback)
                .map(|own| own.to_value()),
        );
        if kept.len() < ports.len() {
            decided.set(
                &[&owner.table()[..], &["ports"]].concat(),
                toml_edit::Array::from_iter(kept),
            )?;
        }
    }
    // The proxy has served the port of a container, which stays on loopback.
    if let Some(port) = settings.public.ports.first() {
        let mut forwarded = ForwardedPort::new(*port);
        forwarded.local = settings.moved_ports().get(port).copied();
        decided.forward(&Owner::App, forwarded)?;
        decided.pass_through(settings, &Owner::App, *port)?;
        decided.include(&WEB_PORTS, *port, true)?;
    }
    Ok(())
}

/// For a web server on the host.
pub(super) fn decide_server(
    decided: &mut Decided,
    present: &Present<'_>,
    configuration: &Configuration,
) -> Result<()> {
    let settings = present.settings;
    let server = &configuration.server;
    decided.obstacles.extend(own_addresses(configuration));
    decided
        .obstacles
        .extend(web::foreign_upstreams(configuration, present));
    let open = server
        .addresses()
        .into_iter()
        .filter(|address| address.ip().is_unspecified());
    let mut ports = BTreeSet::from_iter(open.map(|address| address.port()));
    // The operator may have added a site, and expects this command to make it work.
    ports.extend(
        configuration
            .site_ports()
            .filter(|_| settings.public.is_passthrough()),
    );
    ports.retain(|port| !settings.dismiss.contains(&format!("port:{port}")));
    if ports.is_empty() {
        return Err(refuse(
            format!(
                "{} listens on no port for all of this host's addresses",
                server.name()
            ),
            "start it, and remove the address from its `listen` lines",
        ));
    }
    for port in &ports {
        decided.include(&PORTS, *port, true)?;
        decided.include(&WEB_PORTS, *port, configuration.is_web_port(*port))?;
    }
    let listed = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
    decided.found(
        "port",
        format!("{listed} on every node"),
        format!(
            "{} keeps them, and sees each client's own address",
            server.name()
        ),
    );
    web::name_server(decided, settings, configuration)?;
    if server.kind == WebServerKind::Caddy {
        web::supervise_caddy(decided, settings, server)?;
    } else {
        if !settings.is_public() {
            web::decide_health(decided, settings, configuration, &ports)?;
        }
        decide_certificates(decided, settings, configuration)?;
    }
    if server.kind == WebServerKind::Caddy
        || configuration
            .listens()
            .iter()
            .any(|(_, listen)| listen.words.iter().any(|word| word.contains("quic")))
    {
        decided.notes.push(
            "HTTP/3 is blocked, because it would pass by the agent. Browsers use HTTP/2 instead"
                .to_owned(),
        );
    }
    let site = SiteFiles::gather(configuration, &decided.planned()?)
        .map_err(|error| refuse(error.to_string(), "correct that"))?;
    decided.site = Some(site);
    Ok(())
}

fn decide_certificates(
    decided: &mut Decided,
    settings: &Config,
    configuration: &Configuration,
) -> Result<()> {
    let renewals = Path::new(certbot::DIRECTORY).join(certbot::RENEWALS);
    let has_certbot = configuration
        .secrets()
        .iter()
        .any(|path| path.starts_with(certbot::DIRECTORY))
        || !basic_os::host::listing::entries(&renewals).is_empty();
    let certificates = configuration
        .sites
        .iter()
        .filter_map(|hosted| hosted.certificate.as_ref());
    let renewed = super::acme_sh::decide(decided, settings, configuration)?;
    for leaf in BTreeSet::from_iter(certificates.map(|files| &files.chain[0])) {
        if !leaf.starts_with(certbot::DIRECTORY) && !renewed.contains(leaf) {
            decided.notes.push(format!("the certificate {} is copied to the other hosts. After it is replaced on the writer, run `sudo basic-agent configure --public` there", leaf.display()));
        }
    }
    if !has_certbot && renewed.is_empty() {
        return Ok(());
    }
    // Its challenges must reach the writer, also where only its own server ever listens on that port.
    decided.include(&PORTS, HTTP, true)?;
    decided.include(&WRITER_PORTS, HTTP, settings.run_on == RunOn::All)?;
    if has_certbot {
        web::supervise_certbot(decided, settings)?;
    }
    Ok(())
}

/// Another host can neither bind this host's address, nor gets connections to it.
fn own_addresses(configuration: &Configuration) -> Vec<Refusal> {
    let is_own = |word: &String| {
        let address = split_address(word)
            .0
            .trim_matches(['[', ']'])
            .parse::<IpAddr>();
        address.is_ok_and(|address| {
            !address.is_loopback() && !address.is_unspecified() && addresses::is_own(address)
        })
    };
    let naming = configuration.all().into_iter().filter(|directive| {
        matches!(
            &*directive.name,
            "listen" | "virtualhost" | "bind" | "default_bind"
        ) && directive.words.iter().any(is_own)
    });
    naming.map(|directive| Refusal::new(format!("{} names an address that only this host has, so it would work on no other", quote(directive)), "remove the address from that line. If it keeps clients out, do that by a rule about their addresses, or in the firewall")).collect()
}

fn quote(directive: &Directive) -> String {
    format!(
        "`{} {}` in {}",
        directive.name,
        directive.words.join(" "),
        directive.file.display()
    )
}

impl Decided {
    /// Adds a port of the app or of a service.
    pub(super) fn pass_through(
        &mut self,
        settings: &Config,
        owner: &Owner,
        port: u16,
    ) -> Result<()> {
        self.include(&PORTS, port, true)?;
        self.include(
            &WRITER_PORTS,
            port,
            settings.run_on == RunOn::All && !owner.runs_on_all(settings),
        )
    }
}
