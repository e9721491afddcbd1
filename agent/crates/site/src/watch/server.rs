//! Follows the web server's files while the agent runs. Everything here blocks.
//!
//! The maintenance page gets the certificates that the files name, and a renewed one makes the server reload. A copy of
//! the files in the data directory is for the hosts that join, and for the backups.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::settings::choices::SITE_FILE;
use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::host::signals::Validity;
use basic_os::{atomic, paths};
use parking_lot::Mutex;
use tracing::debug;

use crate::configuration::{CertificateFiles, Configuration, leads_to_app};
use crate::files::SiteFiles;
use crate::front::text::Text;
use crate::renewal::Renewal;
use crate::server::{HTTP, HTTPS, WebServer};

/// How often a node without a known web server looks for one, if systemd sends no signals.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// A certificate and its key are replaced one after the other, and a new node is yet to receive both.
const PROBLEM_GRACE: Duration = Duration::from_secs(30);

/// One site's certificate.
#[derive(Clone)]
pub struct SiteCertificate {
    /// The path of the site's own certificate.
    pub file: PathBuf,
    /// The site's names.
    pub names: Vec<String>,
    /// In PEM.
    pub chain: String,
    /// In PEM.
    pub key: String,
}

/// The side that serves the maintenance page.
pub struct Presenter {
    /// Says why a certificate cannot be presented.
    pub check: fn(&SiteCertificate) -> Result<(), String>,
    /// Replaces the certificates. The first is for clients that name no site.
    pub present: Box<Present>,
}

type Present = dyn Fn(&[SiteCertificate]) + Send + Sync;

/// What is known about this host's web server.
pub struct ServerWatch {
    settings: Config,
    presenter: Presenter,
    /// Held during a refresh.
    work: Mutex<Work>,
    seen: Mutex<Seen>,
}

struct Work {
    server: Option<WebServer>,
    /// Ends when a web server may have been started.
    searched: Option<Validity>,
    /// The state of each file and directory when it was last read.
    stamps: Vec<(PathBuf, Option<Stamp>)>,
    /// Since when the server has an older certificate than its replicated files.
    outdated_since: Option<Instant>,
}

#[derive(Default)]
struct Seen {
    configuration: Option<Arc<Configuration>>,
    /// Why the files cannot be used, and since when.
    problem: Option<(String, Instant)>,
}

#[derive(PartialEq)]
struct Stamp {
    inode: u64,
    changed: (i64, i64),
}

impl ServerWatch {
    /// If the settings name the server, its certificates are presented when this returns.
    pub fn open(settings: &Config, presenter: Presenter) -> Arc<Self> {
        let taken = WebServer::of(settings);
        let is_taken = taken.is_some();
        // Apache does not run on a standby if it is the app itself.
        let earlier = || {
            let text = paths::read_to_string(settings.node.data_dir.join(SITE_FILE)).ok()?;
            Some(SiteFiles::parse(&text).ok()?.server)
        };
        let this = Arc::new(Self {
            settings: settings.clone(),
            presenter,
            work: Mutex::new(Work {
                server: taken.or_else(earlier),
                searched: None,
                stamps: Vec::new(),
                outdated_since: None,
            }),
            seen: Mutex::default(),
        });
        if is_taken {
            this.refresh();
        }
        this
    }

    pub(super) fn refresh(&self) {
        let mut work = self.work.lock();
        if work.server.is_none() && !work.searched.as_ref().is_some_and(Validity::lasts) {
            work.searched
                .insert(Validity::begin(SEARCH_INTERVAL))
                .follow_all_units();
            work.server = self.search();
        }
        let Some(server) = work.server.clone() else {
            return;
        };
        if self.settings.public.is_passthrough() {
            self.load_renewal(&server, &mut work);
        }
        let is_unchanged = work
            .stamps
            .iter()
            .all(|(path, stamp)| Stamp::of(path) == *stamp);
        if is_unchanged && !work.stamps.is_empty() && self.seen.lock().problem.is_none() {
            return;
        }
        let configuration = Arc::new(Configuration::read(&server));
        let read = &configuration.read;
        let watched = read
            .files
            .keys()
            .chain(&read.directories)
            .chain([&server.configuration])
            .cloned();
        let stamped = |path: PathBuf| (path.clone(), Stamp::of(&path));
        work.stamps = watched
            .chain(configuration.secrets())
            .chain(Renewal::sources(&self.settings))
            .chain(self.of_caddy())
            .map(stamped)
            .collect();
        if self.settings.public.is_passthrough() {
            self.present_for_maintenance(&configuration);
        }
        let problem = self
            .keep_copy(&configuration)
            .err()
            .map(|error| error.to_string());
        debug!(?problem, "read the web server's files");
        let mut seen = self.seen.lock();
        let since = seen
            .problem
            .take()
            .map_or_else(Instant::now, |(_, since)| since);
        // Without the server's ports, the agent does not depend on its files.
        seen.problem = problem
            .filter(|_| self.settings.public.server.is_some())
            .map(|problem| (problem, since));
        seen.configuration = Some(configuration);
    }

    /// certbot reloads only the writer's server. Another node's would go on presenting the old certificate until it expires.
    fn load_renewal(&self, server: &WebServer, work: &mut Work) {
        let Some(configuration) = self.configuration() else {
            return;
        };
        let is_replicated = |path: &Path| {
            self.settings
                .directories
                .paths
                .values()
                .any(|directory| path.starts_with(directory))
        };
        let is_renewed = |(path, stamp): &(PathBuf, Option<Stamp>)| {
            is_replicated(path)
                && Stamp::of(path) != *stamp
                && configuration.secrets().contains(path)
        };
        if work.stamps.iter().any(is_renewed) {
            work.outdated_since = Some(Instant::now());
        }
        let Some(since) = work.outdated_since else {
            return;
        };
        // Apache exits at a reload if a key has arrived without its certificate. A pair that stays unusable for the agent
        // may be of a kind that only the server supports.
        let is_complete = |files| {
            read_certificate(files, &[]).is_ok_and(|pair| (self.presenter.check)(&pair).is_ok())
        };
        let mut pairs = configuration
            .sites
            .iter()
            .filter_map(|hosted| hosted.certificate.as_ref());
        if pairs.all(is_complete) || since.elapsed() > PROBLEM_GRACE {
            // Caddy reloads through its API.
            let lacks_api = configuration
                .named(&["admin"])
                .any(|admin| admin.word(0) == "off");
            // This leaves a server alone that does not run.
            let reloaded = basic_os::host::units::run(&[
                "systemctl",
                "--no-block",
                if lacks_api {
                    "try-restart"
                } else {
                    "try-reload-or-restart"
                },
                "--",
                &server.unit,
            ]);
            tracing::info!(
                unit = server.unit,
                ?reloaded,
                "reloading the web server for a renewed certificate"
            );
            work.outdated_since = reloaded.is_err().then_some(since);
        }
    }

    pub(super) fn configuration(&self) -> Option<Arc<Configuration>> {
        self.seen.lock().configuration.clone()
    }

    pub(super) fn site_files(&self) -> BTreeSet<PathBuf> {
        let is_taken = self.settings.public.server.is_some();
        let of_app = |configuration: Arc<Configuration>| {
            let sites = configuration
                .sites
                .iter()
                .filter(|hosted| is_taken || leads_to_app(hosted, &self.settings));
            sites.map(|hosted| hosted.file.clone()).collect()
        };
        self.configuration().map_or_else(BTreeSet::new, of_app)
    }

    pub(super) fn finding(&self, node: &str) -> Option<Finding> {
        let seen = self.seen.lock();
        let name = seen.configuration.as_ref()?.server.name();
        let (cause, _) = seen
            .problem
            .as_ref()
            .filter(|(_, since)| since.elapsed() > PROBLEM_GRACE)?;
        let fact = format!("the agent on {node} cannot use the files of {name}");
        let finding = Finding::warning(Kind::SiteUnreadable, fact)
            .cause(cause)
            .next("correct that file, or the web server may fail at its next start");
        Some(finding.about(node).subject("web server"))
    }

    /// Only a service can tell that the web server is its own host's, and not that of a developer's machine.
    fn search(&self) -> Option<WebServer> {
        std::env::var_os("STATE_DIRECTORY")?;
        let own = self
            .settings
            .app
            .url
            .host_port()
            .map(|address| address.port());
        let found = WebServer::on(&Vec::from_iter(own.into_iter().chain([HTTPS, HTTP])));
        let found = found.inspect_err(|error| debug!(%error, "the web server is not followed"));
        Some(found.ok()??.0)
    }

    /// With passthrough, the agent needs the certificates only for the maintenance page. One that it cannot load is no fault.
    fn present_for_maintenance(&self, configuration: &Configuration) {
        let named = configuration.sites.iter().filter_map(|hosted| {
            read_certificate(hosted.certificate.as_ref()?, &hosted.site.names).ok()
        });
        let stored = self
            .of_caddy()
            .into_iter()
            .filter(|path| path.is_file())
            .filter_map(|leaf| {
                let name = leaf.file_stem()?.to_str()?.replace("wildcard_", "*");
                read_certificate(
                    &CertificateFiles {
                        key: leaf.with_extension("key"),
                        chain: vec![leaf],
                    },
                    &[name],
                )
                .ok()
            });
        (self.presenter.present)(&Vec::from_iter(named.chain(stored)));
    }

    /// The certificates that Caddy has obtained, and the directories in which it would store more.
    fn of_caddy(&self) -> Vec<PathBuf> {
        let stores =
            self.settings.directories.paths.values().filter(|path| {
                path.ends_with("share/caddy") && self.settings.public.is_passthrough()
            });
        let patterns = stores.flat_map(|store| {
            [
                "",
                "certificates",
                "certificates/*",
                "certificates/*/*",
                "certificates/*/*/*.crt",
            ]
            .map(|pattern| store.join(pattern))
        });
        patterns
            .flat_map(|pattern| basic_os::host::listing::matching(&pattern))
            .collect()
    }

    fn keep_copy(&self, configuration: &Configuration) -> io::Result<()> {
        let path = self.settings.node.data_dir.join(SITE_FILE);
        let port = self
            .settings
            .app
            .url
            .host_port()
            .map(|address| address.port());
        let is_entered = configuration.sites.iter().any(|hosted| {
            hosted.site.has_app()
                && port.is_some_and(|port| {
                    hosted.site.ports.is_empty() || hosted.site.ports.contains(&port)
                })
        });
        // Another host needs the web server only if the proxy's requests pass through that.
        if self.settings.public.server.is_none() && !is_entered {
            return paths::if_present(paths::remove_file(&path)).map(drop);
        }
        let site = SiteFiles::gather(configuration, &self.settings)?;
        atomic::replace(&path, &serde_json::to_vec(&site)?)
    }
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        let found = path.metadata().ok()?;
        Some(Self {
            inode: found.ino(),
            changed: (found.ctime(), found.ctime_nsec()),
        })
    }
}

impl fmt::Debug for ServerWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerWatch").finish_non_exhaustive()
    }
}

impl fmt::Debug for SiteCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SiteCertificate").field(&self.file).finish()
    }
}

fn read_certificate(files: &CertificateFiles, names: &[String]) -> io::Result<SiteCertificate> {
    let chain: io::Result<Vec<_>> = files
        .chain
        .iter()
        .map(|path| Ok(Text::read(path)?.text))
        .collect();
    Ok(SiteCertificate {
        file: files.chain[0].clone(),
        names: names.to_vec(),
        chain: chain?.join("\n"),
        key: Text::read(&files.key)?.text,
    })
}
