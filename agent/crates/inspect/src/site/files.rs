//! A web server's files as they travel to another host: with `join`, with `configure --public`, and in a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_agent_config::Config;
use basic_agent_wiring::ownership::NamedAccess;
use basic_os::{account, paths};
use serde::{Deserialize, Serialize};

use super::configuration::{Configuration, HostedSite};
use super::renewal::{ACME_SH, Renewal, certbot};
use super::server::WebServer;
use crate::front::text::Text;

/// The document root of the packages' own welcome pages.
const PLACEHOLDER_ROOTS: [&str; 3] = ["/var/www/html", "/usr/share/nginx/html", "/usr/share/caddy"];

/// It holds private keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteFiles {
    pub server: WebServer,
    pub files: Vec<SiteFile>,
    /// Apache's modules, which its packages install and enable.
    pub modules: BTreeSet<String>,
    /// The directories that the sites serve and the cluster does not replicate, each with its site.
    pub roots: BTreeMap<PathBuf, String>,
    /// The replicated directories of certificates, each with its owner.
    pub stores: BTreeMap<PathBuf, String>,
    #[serde(default)]
    pub renewal: Renewal,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteFile {
    pub path: PathBuf,
    pub text: Text,
    pub access: NamedAccess,
    pub defines_site: bool,
}

impl SiteFiles {
    pub fn gather(configuration: &Configuration, settings: &Config) -> io::Result<Self> {
        if let Some(error) = configuration.read.errors.first() {
            return Err(io::Error::other(error.clone()));
        }
        let server = &configuration.server;
        let is_passthrough = settings.public.is_passthrough();
        let sites = Vec::from_iter(
            configuration
                .sites
                .iter()
                .filter(|it| is_passthrough || leads_to_app(it, settings)),
        );
        let copied = if is_passthrough {
            configuration.all_files()
        } else {
            configuration.files()
        };
        let mut texts = BTreeMap::from_iter(
            copied
                .into_iter()
                .map(|(path, text)| (path.to_owned(), text.clone())),
        );
        for path in configuration.secrets() {
            // Apache's packages name files that do not exist, for modules that are not loaded.
            let named = |error: io::Error| {
                io::Error::other(format!("cannot read {}: {error}", path.display()))
            };
            let text = paths::if_present(Text::read(&path)).map_err(named)?;
            texts.extend(text.map(|it| (path, it)));
        }
        let mut files = Vec::new();
        for (path, text) in texts {
            files.push(SiteFile {
                access: NamedAccess::of_file(&path).map_err(io::Error::other)?,
                defines_site: sites.iter().any(|it| it.file == path),
                path,
                text,
            });
        }
        Ok(Self {
            server: server.clone(),
            files,
            modules: configuration.modules(),
            roots: roots(&sites, settings),
            stores: stores(settings)?,
            renewal: Renewal::gather(settings)?,
        })
    }

    /// Reads what [`basic_agent_wiring::choices::Choices`] has.
    pub fn parse(text: &str) -> io::Result<Self> {
        // The parser's message could quote a key.
        serde_json::from_str(text)
            .map_err(|_| io::Error::other("the copy of the web server's files cannot be read"))
    }
}

/// Whether the app's URL leads to this site, or this site to the app.
pub fn leads_to_app(hosted: &HostedSite, settings: &Config) -> bool {
    let site = &hosted.site;
    let app = super::listeners::address_of(&settings.app.url);
    let port = settings.app.url.host_port().map(|it| it.port());
    let is_entered =
        site.has_app() && port.is_some_and(|it| site.ports.is_empty() || site.ports.contains(&it));
    is_entered
        || site
            .upstreams
            .iter()
            .any(|it| app.as_ref().is_some_and(|app| app.overlaps(it)))
}

/// Whether a directory holds the certificates of certbot or of Caddy.
pub(crate) fn is_store(path: &Path) -> bool {
    path == Path::new(certbot::DIRECTORY) || path.ends_with("share/caddy")
}

fn roots(sites: &[&HostedSite], settings: &Config) -> BTreeMap<PathBuf, String> {
    let is_local = |path: &&PathBuf| {
        path.is_dir()
            && !PLACEHOLDER_ROOTS.iter().any(|it| *path == Path::new(it))
            && !path.starts_with("/usr")
            && !settings
                .directories
                .paths
                .values()
                .any(|it| path.starts_with(it))
    };
    let of_site = |hosted: &&HostedSite| {
        let served = hosted.site.roots.iter().chain(&hosted.site.aliases);
        Vec::from_iter(
            served
                .filter(is_local)
                .map(|it| (it.clone(), hosted.title())),
        )
    };
    sites.iter().flat_map(of_site).collect()
}

fn stores(settings: &Config) -> io::Result<BTreeMap<PathBuf, String>> {
    let owned = |path: &PathBuf| {
        let user = paths::metadata(path)?.uid();
        Ok((
            path.clone(),
            account::name_of(user)?.unwrap_or_else(|| user.to_string()),
        ))
    };
    settings
        .directories
        .paths
        .iter()
        .filter(|(name, path)| is_store(path) || name.starts_with(ACME_SH))
        .map(|(_, path)| owned(path))
        .collect()
}
