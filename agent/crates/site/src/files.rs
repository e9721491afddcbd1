//! A web server's files as they travel to another host: with `join`, with `configure --public`, and in a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::settings::ownership::NamedAccess;
use basic_agent_config::Config;
use basic_os::{account, paths};
use serde::{Deserialize, Serialize};

use super::configuration::{Configuration, HostedSite, leads_to_app};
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
                .filter(|hosted| is_passthrough || leads_to_app(hosted, settings)),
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
            texts.extend(text.map(|text| (path, text)));
        }
        let mut files = Vec::new();
        for (path, text) in texts {
            files.push(SiteFile {
                access: NamedAccess::of_file(&path).map_err(io::Error::other)?,
                defines_site: sites.iter().any(|hosted| hosted.file == path),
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

    /// Reads what [`basic_agent_cluster::settings::choices::Choices`] has.
    pub fn parse(text: &str) -> io::Result<Self> {
        // The parser's message could quote a key.
        serde_json::from_str(text)
            .map_err(|_| io::Error::other("the copy of the web server's files cannot be read"))
    }
}

/// Whether a directory holds the certificates of certbot or of Caddy.
pub(crate) fn is_store(path: &Path) -> bool {
    path == Path::new(certbot::DIRECTORY) || path.ends_with("share/caddy")
}

fn roots(sites: &[&HostedSite], settings: &Config) -> BTreeMap<PathBuf, String> {
    let is_local = |path: &&PathBuf| {
        path.is_dir()
            && !PLACEHOLDER_ROOTS
                .iter()
                .any(|root| *path == Path::new(root))
            && !path.starts_with("/usr")
            && !settings
                .directories
                .paths
                .values()
                .any(|directory| path.starts_with(directory))
    };
    let of_site = |hosted: &&HostedSite| {
        let served = hosted.site.roots.iter().chain(&hosted.site.aliases);
        Vec::from_iter(
            served
                .filter(is_local)
                .map(|path| (path.clone(), hosted.title())),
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
