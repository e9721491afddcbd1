//! What a web server's files say about its sites, its ports and its certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use basic_agent_config::{Config, WebServerKind};
use basic_os::host::names::file_name;
use basic_os::host::sockets::tcp_listeners;

use super::server::{HTTP, HTTPS, WebServer, front_kind_of, holders};
use crate::error::Result;
use crate::front::directives::{self, Directive, Read, flatten};
use crate::front::text::Text;
use crate::front::{Site, address_of, apache, caddy, haproxy, nginx};

/// The directives that name a key, a certificate or a list of passwords.
const SECRETS: &[&str] = &[
    "acme_ca_root",
    "authdbmgroupfile",
    "authdbmuserfile",
    "ca_root",
    "grpc_ssl_certificate",
    "grpc_ssl_certificate_key",
    "grpc_ssl_trusted_certificate",
    "proxy_ssl_certificate",
    "proxy_ssl_certificate_key",
    "proxy_ssl_trusted_certificate",
    "ssl_session_ticket_key",
    "ssl_stapling_file",
    "sslproxycacertificatefile",
    "sslproxymachinecertificatefile",
    "sslsessionticketkeyfile",
    "ssl_client_certificate",
    "ssl_crl",
    "ssl_password_file",
    "sslcarevocationfile",
    "trusted_ca_cert_file",
    "pem_file",
    "auth_basic_user_file",
    "authgroupfile",
    "authuserfile",
    "ssl_certificate",
    "ssl_certificate_key",
    "ssl_dhparam",
    "ssl_trusted_certificate",
    "sslcacertificatefile",
    "sslcertificatechainfile",
    "sslcertificatefile",
    "sslcertificatekeyfile",
];

#[derive(Debug)]
pub struct Configuration {
    pub server: WebServer,
    pub read: Read,
    pub sites: Vec<HostedSite>,
}

#[derive(Debug)]
pub struct HostedSite {
    pub site: Site,
    /// The file that defines it.
    pub file: PathBuf,
    pub certificate: Option<CertificateFiles>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CertificateFiles {
    /// The site's own comes first.
    pub chain: Vec<PathBuf>,
    pub key: PathBuf,
}

impl Configuration {
    pub fn read(server: &WebServer) -> Self {
        let parse = match server.kind {
            WebServerKind::Nginx => nginx::parse,
            WebServerKind::Apache => apache::parse,
            WebServerKind::Caddy => caddy::parse,
            WebServerKind::Haproxy => haproxy::parse,
        };
        let read = directives::read(&server.configuration, server.root(), parse);
        let all = &read.directives;
        let blocks = match server.kind {
            WebServerKind::Nginx => with_blocks(nginx::sites_in(all)),
            WebServerKind::Apache => apache::sites_in(all, modules(all).contains("php_module")),
            WebServerKind::Caddy => with_blocks(caddy::sites_in(all)),
            WebServerKind::Haproxy => with_blocks(haproxy::sites_in(all)),
        };
        let common = common(all);
        let hosted = |(block, site): (Option<&Directive>, Site)| {
            let own = block.map(Directive::inner).unwrap_or_default();
            HostedSite {
                site,
                file: block
                    .map_or(&server.configuration, |block| &block.file)
                    .clone(),
                certificate: certificate(&own, server.root())
                    .or_else(|| certificate(&common, server.root())),
            }
        };
        let sites = blocks.into_iter().map(hosted).collect();
        Self {
            server: server.clone(),
            sites,
            read,
        }
    }

    pub fn all(&self) -> Vec<&Directive> {
        flatten(&self.read.directives, |_| false)
    }

    /// Every file, except those that belong to the host's own packages.
    pub(super) fn all_files(&self) -> BTreeMap<&Path, &Text> {
        let files = self.read.files.iter().map(|(path, text)| (&**path, text));
        files.filter(|(path, _)| !is_of_modules(path)).collect()
    }

    /// The `listen` directives for TCP and for HTTP/3, each with its port.
    pub fn listens(&self) -> Vec<(u16, &Directive)> {
        let listens = self.all().into_iter().filter(|directive| {
            directive.name == "listen" && !directive.words.iter().any(|word| word == "udp")
        });
        listens
            .filter_map(|listen| Some((split_address(listen.word(0)).1?, listen)))
            .collect()
    }

    /// The ports at which its sites accept clients of other hosts.
    pub fn site_ports(&self) -> impl Iterator<Item = u16> {
        let listens = self.listens();
        let is_public = move |port: &u16| match self.server.kind {
            WebServerKind::Nginx | WebServerKind::Apache => listens
                .iter()
                .any(|(own, listen)| own == port && !is_loopback(split_address(listen.word(0)).0)),
            // These name their addresses in too many ways.
            WebServerKind::Caddy | WebServerKind::Haproxy => false,
        };
        self.sites
            .iter()
            .flat_map(|hosted| hosted.site.ports.clone())
            .filter(is_public)
    }

    /// Whether a `listen` directive names an IPv6 address for this port.
    pub fn listens_on_ipv6(&self, port: u16) -> bool {
        self.listens()
            .iter()
            .any(|(own, listen)| *own == port && listen.word(0).starts_with("[::]"))
    }

    /// Whether one of its ports carries HTTP or HTTPS.
    pub fn is_web_port(&self, port: u16) -> bool {
        [HTTP, HTTPS].contains(&port)
            || self
                .sites
                .iter()
                .any(|hosted| hosted.site.ports.is_empty() || hosted.site.ports.contains(&port))
    }

    /// The files to which it logs requests, as far as their paths are fixed.
    pub(super) fn access_logs(&self) -> BTreeSet<PathBuf> {
        let path = |directive: &Directive| {
            let word = directive.word(usize::from(directive.name == "output"));
            // Debian's package sets this variable.
            PathBuf::from(word.replace("${APACHE_LOG_DIR}", "/var/log/apache2"))
        };
        self.named(&["access_log", "customlog", "transferlog", "output"])
            .map(path)
            .filter(|path| path.is_absolute())
            .collect()
    }

    /// Every directive, except nginx's for other protocols.
    pub fn directives(&self) -> Vec<&Directive> {
        flatten(&self.read.directives, |directive| {
            matches!(&*directive.name, "stream" | "mail")
        })
    }

    /// The directives with one of these names.
    pub fn named<'a>(&'a self, names: &'a [&str]) -> impl Iterator<Item = &'a Directive> {
        self.directives()
            .into_iter()
            .filter(|directive| names.contains(&&*directive.name))
    }

    /// Apache's modules, by their names in `LoadModule`.
    pub fn modules(&self) -> BTreeSet<String> {
        modules(&self.read.directives)
    }

    /// The files that belong to the host's own packages are left out, and so are those for other protocols than HTTP.
    pub fn files(&self) -> BTreeMap<&Path, &Text> {
        let used = BTreeSet::from_iter(
            self.directives()
                .into_iter()
                .map(|directive| &*directive.file),
        );
        // A file that has only comments must exist all the same, if another includes it by name.
        let with_directives =
            BTreeSet::from_iter(self.all().into_iter().map(|directive| &*directive.file));
        let mut files = self.all_files();
        files.retain(|path, _| used.contains(path) || !with_directives.contains(path));
        files
    }

    /// The keys, certificates and lists of passwords that it names.
    pub fn secrets(&self) -> BTreeSet<PathBuf> {
        let mut paths = BTreeSet::new();
        for directive in self.all() {
            let named = Some(directive.word(0)).filter(|word| {
                SECRETS.contains(&&*directive.name) && !word.is_empty() && !word.contains('$')
            });
            paths.extend(named.map(|word| self.server.root().join(word)));
            if self.server.kind == WebServerKind::Haproxy {
                // Any directive can name a list or a map, also inside a converter's brackets.
                let pieces = directive
                    .words
                    .iter()
                    .flat_map(|word| word.split(['(', ')', ',']))
                    .map(PathBuf::from);
                paths.extend(
                    pieces.filter(|path| path.starts_with(self.server.root()) && path.is_file()),
                );
            }
            // Caddy and HAProxy have the paths among other arguments, and HAProxy also takes a directory.
            if matches!(
                &*directive.name,
                "tls"
                    | "trust_pool"
                    | "load"
                    | "cert"
                    | "key"
                    | "tls_client_auth"
                    | "tls_trust_pool"
                    | "tls_trusted_ca_certs"
                    | "bind"
                    | "errorfile"
            ) {
                for path in directive
                    .words
                    .iter()
                    .map(Path::new)
                    .filter(|path| path.is_absolute())
                {
                    paths.extend(
                        basic_os::host::listing::entries(path)
                            .into_iter()
                            .chain([path.to_owned()])
                            .filter(|file| file.is_file()),
                    );
                }
            }
        }
        // Each host's package maintains the system's own list of authorities.
        paths.remove(Path::new("/etc/ssl/certs/ca-certificates.crt"));
        paths.remove(Path::new("/etc/pki/tls/certs/ca-bundle.crt"));
        paths
    }

    /// The sites of a port. One that names no port has all of the server's.
    pub fn sites_on(&self, port: u16) -> impl Iterator<Item = &HostedSite> {
        self.sites.iter().filter(move |hosted| {
            let ports = &hosted.site.ports;
            ports.contains(&port) || ports.is_empty()
        })
    }

    /// The sites of both public ports, those with TLS first. One that has both ports comes twice.
    pub fn public_sites(&self) -> impl Iterator<Item = &HostedSite> {
        self.sites_on(HTTPS).chain(self.sites_on(HTTP))
    }

    /// The `listen` directives of ports 80 and 443, each with its port.
    pub fn public_listens(&self) -> Vec<(u16, &Directive)> {
        self.listens()
            .into_iter()
            .filter(|(port, _)| [HTTP, HTTPS].contains(port))
            .collect()
    }
}

impl HostedSite {
    /// Its first name, or else its file.
    pub fn title(&self) -> String {
        let name = self.site.names.first().cloned();
        name.unwrap_or_else(|| self.file.display().to_string())
    }
}

/// The host and the port of a `listen` directive. nginx takes a host alone for port 80.
pub fn split_address(address: &str) -> (&str, Option<u16>) {
    match address.rsplit_once(':') {
        _ if address.starts_with("unix:") => (address, None),
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()),
        _ => address
            .parse()
            .map_or((address, Some(80)), |port| ("", Some(port))),
    }
}

pub(super) fn is_loopback(host: &str) -> bool {
    host.starts_with("127.") || matches!(host, "[::1]" | "localhost")
}

fn with_blocks(sites: Vec<(&Directive, Site)>) -> Vec<(Option<&Directive>, Site)> {
    sites
        .into_iter()
        .map(|(block, site)| (Some(block), site))
        .collect()
}

fn common(all: &[Directive]) -> Vec<&Directive> {
    flatten(all, |directive| {
        matches!(
            &*directive.name,
            "server" | "virtualhost" | "stream" | "mail"
        )
    })
}

fn modules(all: &[Directive]) -> BTreeSet<String> {
    let loads = flatten(all, |_| false)
        .into_iter()
        .filter(|directive| directive.name == "loadmodule");
    loads
        .map(|directive| directive.word(0).to_owned())
        .collect()
}

fn is_of_modules(path: &Path) -> bool {
    let directory = path.parent().map(file_name).unwrap_or_default();
    matches!(
        directory,
        "mods-enabled" | "modules-enabled" | "conf.modules.d"
    ) || path.starts_with("/usr/share")
}

/// Of several certificates, as for two kinds of keys, the first is taken.
fn certificate(directives: &[&Directive], root: &Path) -> Option<CertificateFiles> {
    let path = |names: &[&str]| {
        let found = directives
            .iter()
            .find(|directive| names.contains(&&*directive.name))?;
        Some(root.join(found.word(0)))
    };
    for directive in directives {
        let named = match (&*directive.name, &directive.words[..]) {
            ("tls", [leaf, key]) => Some((leaf, key)),
            ("bind", words) => words
                .iter()
                .skip_while(|word| *word != "crt")
                .nth(1)
                .map(|both| (both, both)),
            _ => None,
        };
        if let Some((leaf, key)) = named {
            return Some(CertificateFiles {
                chain: vec![root.join(leaf)],
                key: root.join(key),
            });
        }
    }
    let leaf = path(&["ssl_certificate", "sslcertificatefile"])?;
    Some(CertificateFiles {
        key: path(&["ssl_certificate_key", "sslcertificatekeyfile"])
            .unwrap_or_else(|| leaf.clone()),
        chain: [leaf]
            .into_iter()
            .chain(path(&["sslcertificatechainfile"]))
            .collect(),
    })
}

impl WebServer {
    /// For passthrough: the one that has port 80 or 443, or else one that leads other hosts' clients to the app.
    pub fn in_front_of(settings: &Config) -> Result<Option<Self>> {
        let open = tcp_listeners().filter(|(address, _)| !address.ip().is_loopback());
        let mut holders = holders(&Vec::from_iter(open.map(|(address, _)| address.port())));
        holders.sort_by_key(|(port, _)| (*port != HTTPS, *port != HTTP));
        for (port, master) in holders {
            let Some(kind) = front_kind_of(&master) else {
                continue;
            };
            let server = Self::of_process(kind, &master)?;
            if [HTTP, HTTPS].contains(&port)
                || Configuration::read(&server)
                    .sites
                    .iter()
                    .any(|site| leads_to_app(site, settings))
            {
                return Ok(Some(server));
            }
        }
        Ok(None)
    }
}

/// Whether the app's URL leads to this site, or this site to the app.
pub fn leads_to_app(hosted: &HostedSite, settings: &Config) -> bool {
    let site = &hosted.site;
    let app = address_of(&settings.app.url);
    let port = settings.app.url.host_port().map(|address| address.port());
    let is_entered = site.has_app()
        && port.is_some_and(|port| site.ports.is_empty() || site.ports.contains(&port));
    is_entered
        || site
            .upstreams
            .iter()
            .any(|upstream| app.as_ref().is_some_and(|app| app.overlaps(upstream)))
}
