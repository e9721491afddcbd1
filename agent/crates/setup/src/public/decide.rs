//! Decides the settings with which a host's addresses work on every node. It changes nothing.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use basic_agent_config::{Config, ForwardedPort, Installation};
use basic_agent_mirror::coverage::Inspector;
use basic_agent_mirror::inspect::app::Hidden;
use basic_os::host::sockets::Address;
use toml_edit::{Array, DocumentMut, Value};

use super::configuration::Configuration;
use super::listeners::{self, Listener, Owner};
use super::server::{self, HTTP, HTTPS, WebServer};
use super::site::SiteFiles;
use super::{access, passthrough, project, visits};
use crate::configure::edits::{self, Edit};
use crate::error::{Obstacles, Result};
use crate::node::NewNode;

/// A container's port other than 80 and 443 gets its replacement from here on.
const LOCAL_PORTS_FIRST: u16 = 9500;

/// The result, and the work in progress.
pub(crate) struct Decided {
    pub(crate) settings: DocumentMut,
    /// The plan's lines: a topic, what was decided, and why.
    pub(crate) found: Vec<(&'static str, String, String)>,
    pub(crate) notes: Vec<String>,
    pub(crate) site: Option<SiteFiles>,
    /// How the site responds now, if this run introduces passthrough.
    pub(crate) visits: Vec<visits::Visit>,
    /// The units that the agent runs from now on.
    pub(crate) units: Vec<String>,
    pub(super) obstacles: Obstacles,
    /// Why the app could not be examined.
    pub(super) hidden: Option<Hidden>,
    /// The loopback ports that have been given out.
    local_ports: BTreeSet<u16>,
}

/// What the host has now.
pub(super) struct Present<'a> {
    pub(super) settings: &'a Config,
    pub(super) listeners: Vec<Listener>,
    /// The addresses at which the app and its services accept connections, with their sockets in the file system.
    pub(super) addresses: Vec<Address>,
}

/// `file` is the configuration file of `settings`.
pub(crate) fn decide(
    settings: &Config,
    installation: &Installation,
    file: DocumentMut,
) -> Result<Decided> {
    let mut decided = Decided {
        settings: file,
        found: Vec::new(),
        notes: Vec::new(),
        site: None,
        visits: Vec::new(),
        units: Vec::new(),
        obstacles: Obstacles::default(),
        hidden: None,
        local_ports: settings.moved_ports().into_values().collect(),
    };
    let mut inspector = Inspector::with(settings.clone(), installation.clone());
    if let Err(hidden) = inspector.sample() {
        decided.notes.push(format!(
            "the app's other ports are unknown, because {hidden}. Name them in [app] ports"
        ));
        decided.hidden = Some(hidden);
    }
    let present = Present {
        settings,
        listeners: inspector.listeners(),
        addresses: inspector.addresses(),
    };
    let is_first = !settings.public.is_passthrough();
    if is_first {
        passthrough::enter(&mut decided, settings)?;
    }
    let server = match WebServer::of(settings) {
        Some(known) => Some(known),
        None => WebServer::in_front_of(settings)?,
    };
    let configuration = server.as_ref().map(Configuration::read);
    let is_container = |it: &Listener| it.target.is_some();
    if present.listeners.iter().any(is_container) {
        project::decide(&mut decided, &present)?;
    }
    let upstreams = Vec::from_iter(
        configuration
            .iter()
            .flat_map(|it| &it.sites)
            .flat_map(|it| &it.site.upstreams),
    );
    for listener in present.listeners.iter().filter(|it| !is_container(it)) {
        // The web server's clients are served through that.
        if listener.address.ip().is_unspecified()
            || !upstreams
                .iter()
                .any(|it| it.overlaps(&Address::Ip(listener.address)))
        {
            decided.forward_in_place(settings, listener)?;
        }
    }
    if let Some(configuration) = &configuration {
        decided.note_other_sites(settings, installation, configuration);
        passthrough::decide_server(&mut decided, &present, configuration)?;
    }
    decided.check_other_holders(&present, server.as_ref());
    access::decide(&mut decided, &present, configuration.as_ref())?;
    std::mem::take(&mut decided.obstacles).check()?;
    // A later run applies the operator's edits, which are meant to change the responses.
    if is_first {
        decided.visits = visits::survey(&decided.planned()?)?;
    }
    if decided.found.is_empty() && !settings.is_public() {
        decided.notes.push(format!(
            "neither a web server nor the app has a port that needs --public, so visitors use the proxy, at port {}",
            settings.proxy.listen.port()
        ));
    }
    Ok(decided)
}

/// The address at which `init --public` examines the app, if that is not the `given` one.
///
/// A site with a certificate usually only redirects on port 80, which says nothing about its app.
pub(crate) fn first_address(given: Option<u16>) -> Result<Option<String>> {
    use basic_agent_config::WebServerKind::{Caddy, Haproxy};
    if given.is_some_and(|it| it != HTTP && it != HTTPS) {
        return Ok(None);
    }
    let is_open = |port: u16| !server::listening(&[port]).is_empty();
    let (plain, secure) = (
        format!("http://127.0.0.1:{HTTP}"),
        format!("https://127.0.0.1:{HTTPS}"),
    );
    let Some((server, _)) = WebServer::front_on_public_ports()? else {
        let first = [(HTTP, plain), (HTTPS, secure)]
            .into_iter()
            .find(|(port, _)| is_open(*port));
        return Ok(first.map(|(_, url)| url).filter(|_| given.is_none()));
    };
    let configuration = Configuration::read(&server);
    let with_app = |port| configuration.sites_on(port).find(|it| it.site.has_app());
    if matches!(server.kind, Caddy | Haproxy) {
        // Caddy runs only on the writer from now on, as a service beside the app. HAProxy has no part of the app.
        let upstream = with_app(HTTPS)
            .or(with_app(HTTP))
            .and_then(|it| it.site.upstreams.first());
        return Ok(upstream.map(|it| match it {
            Address::Unix(path) => format!("unix:{}", path.display()),
            address => format!("http://{address}"),
        }));
    }
    Ok(Some(
        if is_open(HTTPS) && (with_app(HTTPS).is_some() || !is_open(HTTP)) {
            secure
        } else {
            plain
        },
    ))
}

/// For a plan without `--public`: the ports that stop working on this host when the writer moves, in words.
pub(crate) fn left_behind(settings: &Config, listeners: &[Listener]) -> Option<String> {
    let server = WebServer::on_public_ports().ok().flatten();
    let configuration = server.map(|(server, _)| Configuration::read(&server));
    let all = listeners::addresses(settings, listeners, configuration.as_ref()).into_iter();
    let local = all.map(|it| it.status).filter(|it| !it.on_every_node);
    let named = Vec::from_iter(local.map(|it| format!("port {} ({})", it.port, it.owner)));
    (!named.is_empty()).then(|| named.join(", "))
}

impl Decided {
    pub(super) fn found(&mut self, topic: &'static str, what: impl Display, why: impl Display) {
        self.found.push((topic, what.to_string(), why.to_string()));
    }

    pub(super) fn set(&mut self, key: &[&str], value: impl Into<Value>) -> Result<()> {
        let key = key.iter().map(|it| (*it).to_owned()).collect();
        let text = value.into().decorated("", "").to_string();
        edits::apply(&mut self.settings, &[Edit::set(key, text)])
    }

    pub(super) fn unset(&mut self, key: &[&str]) -> Result<()> {
        let key = key.iter().map(|it| (*it).to_owned()).collect();
        edits::apply(&mut self.settings, &[Edit::unset(key)])
    }

    pub(super) fn get(&self, key: &[&str]) -> Option<&Value> {
        key.iter()
            .try_fold(self.settings.as_item(), |item, name| item.get(name))?
            .as_value()
    }

    /// Adds to a list, unless that has the item.
    pub(super) fn add(&mut self, key: &[&str], item: impl Into<Value>) -> Result<()> {
        let item = item.into();
        let mut list = self
            .get(key)
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_else(Array::new);
        // The file may have a number as a string.
        let text = |it: &Value| it.to_string().trim().trim_matches('"').to_owned();
        if !list.iter().any(|it| text(it) == text(&item)) {
            list.push(item);
        }
        self.set(key, list)
    }

    /// Makes a list have a port or lack it. An empty list is left out, because an earlier release refuses its key.
    pub(super) fn include(&mut self, key: &[&str], port: u16, is_included: bool) -> Result<()> {
        if is_included {
            return self.add(key, i64::from(port));
        }
        let Some(mut list) = self.get(key).and_then(Value::as_array).cloned() else {
            return Ok(());
        };
        list.retain(|item| item.to_string().trim().trim_matches('"') != port.to_string());
        if list.is_empty() {
            self.unset(key)
        } else {
            self.set(key, list)
        }
    }

    /// The settings as they are decided so far.
    pub(super) fn planned(&self) -> Result<Config> {
        Ok(NewNode::of_text("".into(), &self.settings.to_string())?.settings)
    }

    pub(super) fn forward(&mut self, owner: &Owner, port: ForwardedPort) -> Result<()> {
        self.add(&[&owner.table()[..], &["ports"]].concat(), port.to_value())
    }

    /// Makes the cluster replicate a directory, unless it does.
    pub(super) fn replicate(
        &mut self,
        settings: &Config,
        name: &str,
        path: &Path,
        why: &str,
    ) -> Result<()> {
        if settings
            .directories
            .paths
            .values()
            .any(|it| path.starts_with(it))
        {
            return Ok(());
        }
        self.found("directory", path.display(), why);
        self.set(&["app", "directories", name], path.display().to_string())
    }

    /// A loopback port to replace `public`, which nothing has on this host.
    pub(super) fn local_port(&mut self, public: u16) -> u16 {
        let usual = match public {
            HTTP => Some(9480),
            HTTPS => Some(9443),
            _ => None,
        };
        let candidates = usual.into_iter().chain(LOCAL_PORTS_FIRST..u16::MAX);
        let mut free = candidates.filter(|it| !self.local_ports.contains(it));
        let port = free.find(|it| TcpListener::bind((Ipv4Addr::LOCALHOST, *it)).is_ok());
        let port = port.unwrap_or(LOCAL_PORTS_FIRST);
        self.local_ports.insert(port);
        port
    }

    /// Forwards a port that its program keeps wherever it runs.
    pub(super) fn forward_in_place(
        &mut self,
        settings: &Config,
        listener: &Listener,
    ) -> Result<()> {
        let Listener { owner, address, .. } = listener;
        let mut port = ForwardedPort::new(address.port());
        port.is_loopback = address.ip().is_loopback();
        let is_supervised = *owner != Owner::App || !settings.launch.command.words().is_empty();
        // Only the app's own services call it on loopback, and they run beside it.
        let is_private = port.is_loopback && *owner == Owner::App;
        let is_known = settings.forwarded_ports().any(|it| it.port == port.port);
        let is_dismissed = settings.dismiss.contains(&format!("port:{}", port.port));
        // A node's own port works wherever its program runs, but only a diverted one has its responses held.
        let is_diverted = !port.is_loopback;
        if owner.runs_on_all(settings) && !is_diverted
            || is_private
            || is_known
            || is_dismissed
            || address.ip().is_ipv6() && port.is_loopback
        {
            return Ok(());
        }
        if !is_supervised || !(address.ip().is_unspecified() || address.ip() == Ipv4Addr::LOCALHOST)
        {
            self.notes.push(format!(
                "{address} of {owner} works only on this host. The agent forwards a port only if it runs the program, and that listens on all addresses or on 127.0.0.1"
            ));
            return Ok(());
        }
        let what = format!(
            "{} on every node",
            port.to_value().to_string().trim_matches('"')
        );
        if !self.found.iter().any(|(_, known, _)| *known == what) {
            let address = if is_diverted {
                "its own address"
            } else {
                "the address of the host that runs it"
            };
            self.found(
                "port",
                what,
                format!("{owner} listens there; a forwarded client has {address}"),
            );
        }
        if is_diverted {
            if settings
                .app
                .url
                .host_port()
                .is_some_and(|url| url.port() == port.port)
            {
                self.include(&passthrough::WEB_PORTS, port.port, true)?;
            }
            return self.pass_through(settings, owner, port.port);
        }
        self.forward(owner, port)
    }

    /// The visitors of every site follow the writer, but the inventory knows only the app's files.
    fn note_other_sites(
        &mut self,
        settings: &Config,
        installation: &Installation,
        configuration: &Configuration,
    ) {
        let is_known = |root: &Path| {
            let mut known = installation
                .directory
                .iter()
                .chain(settings.directories.paths.values());
            known.any(|it| root.starts_with(it) || it.starts_with(root))
        };
        for hosted in configuration.sites.iter().filter(|it| it.site.has_php()) {
            for root in hosted.site.roots.iter().filter(|it| !is_known(it)) {
                self.notes.push(format!(
                "the site {} also runs on whichever host is the writer, but what it stores in {} is not replicated. Add its directories for data to [app] directories",
                hosted.title(), root.display()
            ));
            }
        }
    }

    /// A program that is neither a known web server nor the app may be the site's entry all the same.
    fn check_other_holders(&mut self, present: &Present<'_>, server: Option<&WebServer>) {
        for (port, process) in
            std::collections::BTreeMap::from_iter(server::holders(&[HTTP, HTTPS]))
        {
            let is_known = server
                .is_some_and(|known| server::front_kind_of(&process) == Some(known.kind))
                || process.name == "basic-agent"
                || present.listeners.iter().any(|it| it.port() == port)
                || present.settings.dismiss.contains(&format!("port:{port}"));
            if !is_known {
                self.obstacles.extend(vec![crate::Refusal::new(
                    format!("{process} has port {port}, and the agent cannot move it to every node"),
                    format!("put nginx, Apache, Caddy or HAProxy in its place, or point it to the agent's proxy on every host and leave out --public. If it has nothing to do with the site, add port:{port} to [app] dismiss"),
                )]);
            }
        }
    }
}
