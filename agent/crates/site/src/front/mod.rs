//! What a web server's own configuration says about the app behind it.
//!
//! The files are read directly. `nginx -T` would open the server's logs for writing, which an inspection must not.
//!
//! - `directives`: the tree that all formats have, with included files.
//! - `nginx`, `apache`, `caddy`: their syntax, and their sites.
//! - `text`: a file in any encoding.
//! - [`pool`]: the accounts of PHP-FPM.

pub mod apache;
pub mod caddy;
pub mod directives;
pub mod haproxy;
pub mod nginx;
pub mod pool;
#[cfg(test)]
mod tests;
pub mod text;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use basic_agent_config::AppUrl;
use basic_os::host::listing::entries;
use basic_os::host::names::{self, file_name};
use basic_os::host::process::Process;
use basic_os::host::sockets::Address;
use basic_os::host::system;

/// Names of a document root inside its project.
const PUBLIC_NAMES: [&str; 9] = [
    "htdocs",
    "html",
    "httpdocs",
    "pub",
    "public",
    "public_html",
    "web",
    "webroot",
    "www",
];

/// The sites on the app's port, taken together, because the proxy passes requests for any name on.
#[derive(Clone, Debug, Default)]
pub struct Front {
    /// The web server's name.
    pub server: String,
    /// The document roots.
    pub roots: Vec<PathBuf>,
    /// Other directories that it serves.
    pub aliases: Vec<PathBuf>,
    /// Where on this host it passes requests to. The front page's comes first.
    pub upstreams: Vec<Address>,
    /// The host names, those of the front page's site first.
    pub names: Vec<String>,
    /// Whether the `Host` that was asked about leads to a site without the app, such as the package's placeholder.
    pub needs_name: bool,
}

/// A `server` of nginx, or a virtual host of Apache.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// Empty for any.
    pub ports: Vec<u16>,
    pub(crate) is_default: bool,
    pub names: Vec<String>,
    pub roots: Vec<PathBuf>,
    pub aliases: Vec<PathBuf>,
    pub upstreams: Vec<Address>,
}

impl Front {
    /// `None` unless the process that listens at `url` is a web server. `host` replaces the URL's in requests.
    pub fn of(listener: &Process, url: &AppUrl, host: Option<&str>) -> Option<Self> {
        let sites = match &*listener.name {
            "nginx" | "openresty" => nginx::sites_of(listener),
            "apache2" | "httpd" => apache::sites_of(listener),
            name if names::WEB_SERVERS.contains(&name) => Vec::new(),
            _ => return None,
        };
        let address = url.host_port();
        let port = address.map(|address| address.port());
        let host = host
            .or(address.map(|address| address.host()))
            .unwrap_or_default();
        let runs_app = listener.has_loaded(names::APP_MODULES);
        Some(Self {
            server: listener.name.clone(),
            ..Self::merge(sites, port, host, runs_app)
        })
    }

    fn merge(mut sites: Vec<Site>, port: Option<u16>, host: &str, runs_app: bool) -> Self {
        sites.retain(|site| {
            site.ports.is_empty() || port.is_none_or(|port| site.ports.contains(&port))
        });
        // The sort is stable, and the first site is the default of both servers.
        sites.sort_by_key(|site| {
            (
                !site.names.iter().any(|name| name == host),
                !site.is_default,
            )
        });
        let needs_name =
            sites.first().is_some_and(|site| !site.has_app()) && sites.iter().any(Site::has_app);
        sites.sort_by_key(|site| !site.has_app());
        let mut front = Self {
            needs_name,
            ..Self::default()
        };
        for site in sites.into_iter().filter(|site| runs_app || site.has_app()) {
            add_new(&mut front.roots, site.roots);
            add_new(&mut front.aliases, site.aliases);
            add_new(&mut front.upstreams, site.upstreams);
            add_new(&mut front.names, site.names);
        }
        // The distribution adds icons and scripts to every site.
        front
            .aliases
            .retain(|alias| !alias.starts_with("/usr") || has_php(alias));
        front
    }

    /// The served directories that hold the app's code.
    pub fn scripts(&self) -> impl Iterator<Item = &PathBuf> {
        let served = self.roots.iter().chain(&self.aliases);
        served.filter(|directory| !names::means_state(file_name(directory)) && has_php(directory))
    }

    /// The directories of the app's code: those of its scripts, or the projects around its document roots.
    pub fn projects(&self) -> Vec<PathBuf> {
        let around = self.roots.iter().filter_map(|root| {
            let parent = root.parent().filter(|parent| !names::is_shared(parent))?;
            PUBLIC_NAMES.contains(&file_name(root)).then_some(parent)
        });
        let mut projects = Vec::from_iter(around.map(Path::to_owned));
        for directory in self.scripts() {
            if !projects
                .iter()
                .any(|project| directory.starts_with(project))
            {
                projects.push(directory.clone());
            }
        }
        projects
    }

    /// What the app may be called, by its directories.
    pub fn project_names(&self) -> Vec<String> {
        let projects = self.projects();
        let names = projects.iter().map(|project| file_name(project));
        let telling = names.filter(|name| !PUBLIC_NAMES.contains(name));
        telling.map(str::to_owned).collect()
    }
}

impl Site {
    pub fn has_app(&self) -> bool {
        !self.upstreams.is_empty() || self.has_php()
    }

    pub fn has_php(&self) -> bool {
        self.roots
            .iter()
            .chain(&self.aliases)
            .any(|directory| has_php(directory))
    }

    /// Leaves out patterns, and nginx's `_`.
    fn add_names(&mut self, words: &[String]) {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-".contains(c);
        let names = words.iter().map(|word| word.trim_start_matches('.'));
        let names = names.filter(|name| !name.is_empty() && name.chars().all(is_plain));
        self.names.extend(names.map(str::to_ascii_lowercase));
    }
}

fn has_php(directory: &Path) -> bool {
    let is_php = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "php");
    entries(directory).iter().any(is_php)
}

fn add_new<T: PartialEq>(known: &mut Vec<T>, items: Vec<T>) {
    for item in items {
        if !known.contains(&item) {
            known.push(item);
        }
    }
}

/// A directive's directory, unless it depends on the request.
fn directory(word: &str) -> Option<PathBuf> {
    let is_fixed = word.starts_with('/') && !word.contains('$');
    is_fixed.then(|| Path::new(word).components().collect())
}

/// The address of an upstream such as `http://127.0.0.1:8000/`, `http://unix:/run/a.sock:/` or `unix:/run/a.sock|fcgi://a`,
/// if it is on this host. No name is resolved.
pub fn local_address(target: &str) -> Option<Address> {
    if let Some((_, rest)) = target.split_once("unix:") {
        let path = rest.split([':', '|']).next()?;
        return Some(Address::Unix(Path::new(path).components().collect()));
    }
    let authority = authority(target).replace("localhost", &Ipv4Addr::LOCALHOST.to_string());
    let usual_port = if target.starts_with("https") { 443 } else { 80 };
    let address = authority.parse::<SocketAddr>().ok().or_else(|| {
        let ip: IpAddr = authority.trim_matches(['[', ']']).parse().ok()?;
        Some(SocketAddr::new(ip, usual_port))
    })?;
    let is_local = system::has_address(address.ip());
    is_local.then_some(Address::Ip(address))
}

fn authority(target: &str) -> &str {
    let rest = target.split_once("://").map_or(target, |(_, rest)| rest);
    rest.split(['/', '$']).next().unwrap_or(rest)
}

/// The value of an option on a server's command line. nginx shows that as one word.
fn option(server: &Process, name: &str) -> Option<PathBuf> {
    let line = server.arguments().join(" ");
    let mut words = line.split(' ').skip_while(|word| *word != name);
    words.nth(1).map(PathBuf::from)
}

/// The address of an app on this host.
pub fn address_of(url: &AppUrl) -> Option<Address> {
    match url {
        AppUrl::Unix(path) => Some(Address::Unix(path.clone())),
        _ => local_address(&url.host_port()?.to_string()),
    }
}
