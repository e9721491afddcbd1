//! Finds the trees and the settings of the app, its services and the web server's sites on this host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_app::compose::Compose;
use basic_agent_cluster::stores::directories::adopted_paths;
use basic_agent_config::{Config, Installation};
use basic_agent_site::configuration::Configuration;
use basic_agent_site::renewal::Renewal;
use basic_agent_site::server::WebServer;
use basic_os::host::listing::matching;
use basic_os::host::names;
use basic_os::paths::{self, Intent, if_present};

use super::images::{Images, ask_engine};
use super::scope::{Scope, is_hosts};
use super::{Store, managed_paths};
use crate::error::{Result, about};
use crate::programs::{Programs, UNIT_DIRECTORY, is_packaged, normalized};
use crate::system::services::MAIL_RELAYS;

/// How the names of those directories in `/etc` begin that are no app's own, although it may read a file there.
const SHARED_SETTINGS: &[&str] = &[
    "alternatives",
    "apparmor",
    "apt",
    "conf.d",
    "containers",
    "credstore",
    "dbconfig-common",
    "default",
    "docker",
    "environment",
    "init",
    "letsencrypt",
    "logrotate",
    "my.cnf",
    "mysql",
    "opt",
    "pki",
    "postgresql",
    "profile",
    "redis",
    "security",
    "ssl",
    "sysconfig",
    "valkey",
];
/// Where Compose is installed without a package.
const COMPOSE_PROGRAMS: [&str; 3] = [
    "/root/.docker/cli-plugins",
    "/usr/local/bin/docker-compose",
    "/usr/local/lib/docker/cli-plugins",
];
const LINKS_MAX: usize = 8;
/// How many levels of a packaged app's tree are searched for links.
const PACKAGE_DEPTH: usize = 3;

struct Finder {
    scope: Scope,
    omitted: Vec<String>,
}

impl Scope {
    /// Also returns what is left out, with the reasons. The roots of `previous` stay, because a new writer may know less
    /// about the app than the host on which that was examined.
    pub(crate) fn find(
        store: &Store,
        settings: &Config,
        compose: Option<&Compose>,
        previous: Option<&Self>,
    ) -> Result<(Self, Vec<String>)> {
        let data_dir = &settings.node.data_dir;
        let installation = Installation::read(data_dir).map_err(about(data_dir))?;
        let mut finder = Finder {
            scope: Self {
                excluded: protected(settings)?,
                ..Self::default()
            },
            omitted: Vec::new(),
        };
        for program in Programs::find(settings)?.all() {
            // Cron starts a job in its owner's home, which says nothing about the job's files.
            if let Some(path) = program
                .directory
                .as_deref()
                .filter(|path| !program.is_job || !names::is_shared(path))
            {
                finder.add_working_directory(path, settings)?;
            }
            for path in &program.files() {
                finder.add_project(path)?;
            }
            for path in program.unit.iter().flat_map(|unit| unit_files(unit)) {
                finder.add(&path)?;
            }
        }
        if let Some(path) = &installation.directory {
            finder.add_working_directory(path, settings)?;
        }
        for path in installation
            .programs
            .iter()
            .chain(&installation.configuration)
            .chain(&settings.process.environment_file)
        {
            finder.add_project(path)?;
        }
        // A path that cannot be resolved has been reported above.
        let configuration = installation.configuration.iter();
        for real in configuration.flat_map(|path| paths::canonicalize(path, Intent::Write)) {
            if let Some(directory) = settings_directory_of(&real) {
                finder.add(directory)?;
            }
        }
        let of_renewals = Renewal::named_files(settings).map_err(about("/etc/letsencrypt"))?;
        for path in of_renewals.iter().chain(&settings.mirror_paths) {
            finder.add(path)?;
        }
        let unusable = settings
            .mirror_paths
            .iter()
            .filter(|path| is_packaged(path) || !path.exists());
        finder.omitted.extend(unusable.map(|path| {
            format!(
                "{} does not exist, or belongs to the packages",
                path.display()
            )
        }));
        let server = match WebServer::of(settings).or_else(|| previous?.server.clone()) {
            Some(server) => Some(server),
            None if compose.is_some() => None,
            None => WebServer::in_front_of(settings)
                .map_err(std::io::Error::other)
                .map_err(about("/proc"))?,
        };
        if let Some(server) = server {
            finder.add_sites(server)?;
        }
        if let Some(compose) = compose {
            finder.add_compose_project(compose, settings)?;
            let known = previous.and_then(|scope| scope.images.as_ref());
            finder.scope.images = Some(Images::capture(store, compose, known)?);
        }
        let Finder { mut scope, omitted } = finder;
        let is_used = |unit: &String| {
            let link = Path::new(UNIT_DIRECTORY)
                .join("multi-user.target.wants")
                .join(unit);
            link.is_symlink() || previous.is_some_and(|scope| scope.relays.contains(unit))
        };
        scope
            .relays
            .extend(MAIL_RELAYS.map(str::to_owned).into_iter().filter(is_used));
        scope.roots.extend(
            previous
                .iter()
                .flat_map(|scope| scope.roots.iter().cloned()),
        );
        scope.roots.retain(|root| !is_hosts(root));
        let all = scope.roots.clone();
        scope.roots.retain(|root| {
            !root
                .ancestors()
                .any(|above| scope.excluded.contains(above) || above != root && all.contains(above))
        });
        scope.roots.extend(ignored_code(settings));
        scope.add_roots_output_directories();
        Ok((scope, omitted))
    }
}

impl Finder {
    fn add_sites(&mut self, server: WebServer) -> Result<()> {
        let configuration = Configuration::read(&server);
        for path in configuration
            .sites
            .iter()
            .flat_map(|hosted| hosted.site.roots.iter().chain(&hosted.site.aliases))
        {
            self.add_project(path)?;
        }
        let mut files = configuration.secrets();
        files.extend(
            configuration
                .read
                .files
                .keys()
                .filter(|path| !path.starts_with(server.root()) || path.is_symlink())
                .cloned(),
        );
        files.insert(server.root().to_owned());
        for path in files.iter().chain(&unit_files(&server.unit)) {
            self.add(path)?;
        }
        files.extend(Vec::from_iter(
            files.iter().filter_map(|path| path.canonicalize().ok()),
        ));
        files.retain(|path| path.to_str().is_some());
        self.scope.server_files = files;
        self.scope.server = Some(server);
        Ok(())
    }

    fn add_compose_project(&mut self, compose: &Compose, settings: &Config) -> Result<()> {
        let project = ask_engine(compose.project())?;
        let directory = &compose.config.directory;
        self.add_working_directory(directory, settings)?;
        let files = compose.config.files.iter().map(String::as_str);
        for name in files.chain([".env"]).chain(COMPOSE_PROGRAMS) {
            self.add(&directory.join(name))?;
        }
        let mut named = Vec::from_iter(project.secret_files());
        for service in project.services.values() {
            let bound = service
                .volumes
                .iter()
                .filter(|mount| mount.r#type == "bind");
            named.extend(
                bound
                    .map(|mount| Path::new(&mount.source))
                    .chain(service.context()),
            );
        }
        // A container that mounts the engine's socket, the time zone or a whole disk wants each host's own.
        let is_own = |path: &Path| {
            is_hosts(path)
                || path.starts_with("/var/run")
                || path.ends_with("localtime")
                || names::is_shared(path)
        };
        named
            .into_iter()
            .filter(|path| !is_own(path))
            .try_for_each(|path| self.add(path))
    }

    /// A home or `/opt` has other people's files too, so an operator must choose from it.
    fn add_working_directory(&mut self, path: &Path, settings: &Config) -> Result<()> {
        if !names::is_shared(path) || path == Path::new("/var/www") {
            return self.add_project(path);
        }
        let is_chosen = settings
            .mirror_paths
            .iter()
            .any(|chosen| chosen.starts_with(path));
        if !is_chosen && path.parent().is_some() && !names::is_system(path) {
            self.omitted.push(format!(
                "{} is not only the app's; add what the app needs of it to [app] mirror_paths",
                path.display()
            ));
        }
        Ok(())
    }

    /// Adds the whole project around a path. It holds what no setting names, such as a virtual environment.
    fn add_project(&mut self, path: &Path) -> Result<()> {
        if path.starts_with("/usr/share") && path.components().count() > 3 && path.is_dir() {
            for target in linked_from_package(path, PACKAGE_DEPTH)? {
                self.add(&target)?;
            }
        }
        if path.parent().is_none()
            || names::is_system(path) && !path.starts_with("/etc") && !path.is_file()
            || !path.exists()
        {
            return Ok(());
        }
        self.add(project_of(&normalized(path)))?;
        self.add(path)
    }

    /// Adds an existing path, and the links on the way to it.
    fn add(&mut self, path: &Path) -> Result<()> {
        let is_excluded = path
            .ancestors()
            .any(|above| self.scope.excluded.contains(above));
        if is_excluded || is_packaged(path) || !path.is_absolute() {
            return Ok(());
        }
        // The target is written on the other hosts, so the owner of each link must be able to write it here.
        let real = match if_present(paths::canonicalize(path, Intent::Write)) {
            Ok(Some(real)) => real,
            Ok(None) => return Ok(()),
            // A virtual environment links to the system's interpreter.
            Err(error)
                if paths::is_refusal(&error)
                    && path.canonicalize().is_ok_and(|real| is_packaged(&real)) =>
            {
                return Ok(());
            }
            Err(error) if paths::is_refusal(&error) => {
                self.omitted.push(error.to_string());
                return Ok(());
            }
            Err(error) => return Err(about(path)(error)),
        };
        for root in links_on_the_way(path)?
            .into_iter()
            .chain([real])
            .filter(|root| {
                !is_packaged(root)
                    && !root.starts_with("/dev")
                    && !root.starts_with("/etc/alternatives")
            })
        {
            if !is_hosts(&root) && root.to_str().is_some() {
                self.scope.roots.insert(root);
            } else if !root.starts_with("/etc/ssl/certs") {
                self.omitted.push(format!(
                    "{} belongs to the host, or holds what does",
                    root.display()
                ));
            }
        }
        Ok(())
    }
}

/// The paths that the mirror neither reads nor writes on this host.
pub(crate) fn protected(settings: &Config) -> Result<BTreeSet<PathBuf>> {
    let mut given = managed_paths(settings)?;
    given.extend(settings.dismissed_paths());
    // A link to the data is a part of the tree, so only its target is left out.
    let real = |path: &PathBuf| {
        path.ancestors().find_map(|above| {
            Some(normalized(
                &above
                    .canonicalize()
                    .ok()?
                    .join(path.strip_prefix(above).ok()?),
            ))
        })
    };
    Ok(given.iter().filter_map(real).collect())
}

/// The paths of the replicated data, as the settings spell them.
pub(crate) fn data_paths(settings: &Config) -> Result<Vec<PathBuf>> {
    let mut paths = adopted_paths(settings).map_err(about(&settings.node.data_dir))?;
    paths.extend(settings.directories.paths.values().cloned());
    paths.push(settings.node.data_dir.clone());
    paths.extend(settings.database.sqlite_file().map(Path::to_path_buf));
    paths.extend(
        settings
            .database_servers()
            .map(|server| server.data_dir.clone()),
    );
    paths.extend(settings.redis.iter().map(|redis| redis.data_dir.clone()));
    Ok(paths)
}

/// What `[app] ignore` names by its path in a replicated directory, as `--detect` does with the code beside the data.
fn ignored_code(settings: &Config) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for directory in settings
        .directories
        .paths
        .values()
        .filter_map(|path| paths::canonicalize(path, Intent::Write).ok())
    {
        for pattern in settings
            .directories
            .ignore
            .iter()
            .filter_map(|pattern| pattern.strip_prefix('/'))
        {
            let path = normalized(&directory.join(pattern));
            found.extend(if pattern.contains(['*', '?']) {
                matching(&path)
            } else {
                vec![path]
            });
        }
    }
    let is_dismissed = |path: &Path| settings.dismiss.iter().any(|entry| path.starts_with(entry));
    found.retain(|path| {
        !is_hosts(path)
            && !is_dismissed(path)
            && !names::is_lock(path)
            && path.to_str().is_some()
            && !is_scratch(path)
    });
    found
}

fn is_scratch(path: &Path) -> bool {
    matches!(
        names::file_name(path),
        "cache" | "log" | "logs" | "temp" | "tmp"
    )
}

/// Where a packaged app keeps what its administrator changes, such as plugins. Debian's packages link from their tree in
/// `/usr/share` to directories in `/var/lib`.
pub(super) fn linked_from_package(directory: &Path, depth: usize) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in directory.read_dir().map_err(about(directory))? {
        let entry = entry.map_err(about(directory))?;
        let path = entry.path();
        let kind = entry.file_type().map_err(about(&path))?;
        if kind.is_dir() && depth > 1 {
            found.extend(linked_from_package(&path, depth - 1)?);
        } else if kind.is_symlink() {
            let target = normalized(&directory.join(path.read_link().map_err(about(&path))?));
            let is_apps = target.starts_with("/var/lib")
                && !names::is_shared(&target)
                && !names::is_system(&target)
                && !is_hosts(&target);
            found.extend((is_apps && !is_scratch(&target)).then_some(target));
        }
    }
    Ok(found)
}

/// A unit's file and its drop-ins, with those of its timer, its socket and its template, and the settings named after it.
fn unit_files(unit: &str) -> Vec<PathBuf> {
    let name = unit.rsplit_once('.').map_or(unit, |(name, _)| name);
    let stem = name.split_once('@').map_or(name, |(stem, _)| stem);
    let mut files = vec![
        Path::new("/etc").join(stem),
        Path::new("/etc/default").join(stem),
        format!("/etc/tmpfiles.d/{stem}.conf").into(),
    ];
    for suffix in [
        "service",
        "service.d",
        "socket",
        "socket.d",
        "timer",
        "timer.d",
    ] {
        files.extend(
            [format!("{name}.{suffix}"), format!("{stem}@.{suffix}")]
                .map(|file| Path::new(UNIT_DIRECTORY).join(file)),
        );
    }
    files
}

/// The highest directory above a path that other programs do not share, such as `/srv/shop` for `/srv/shop/current/web`.
pub(super) fn project_of(path: &Path) -> &Path {
    let is_shared = |directory: &Path| {
        let is_disk = directory.parent().is_none_or(|parent| {
            ["/", "/mnt", "/media", "/usr/local"]
                .iter()
                .any(|top| parent == Path::new(top))
        });
        is_disk
            || names::is_shared(directory)
            || names::is_system(directory)
            || is_packaged(directory)
    };
    path.ancestors()
        .skip(1)
        .take_while(|above| !is_shared(above))
        .last()
        .unwrap_or(path)
}

/// The app's own directory in `/etc` around one of its settings files. It may read any other file there, now or later.
pub(super) fn settings_directory_of(file: &Path) -> Option<&Path> {
    let mut above = file.ancestors().skip(1);
    let directory = above.find(|ancestor| ancestor.parent() == Some(Path::new("/etc")))?;
    let name = names::file_name(directory);
    let is_shared = SHARED_SETTINGS.iter().any(|start| name.starts_with(start));
    (!is_shared && !is_hosts(directory)).then_some(directory)
}

fn links_on_the_way(path: &Path) -> Result<Vec<PathBuf>> {
    let mut links = Vec::new();
    let mut path = normalized(path);
    while let Some(link) = path
        .ancestors()
        .filter(|above| above.is_symlink())
        .last()
        .map(Path::to_owned)
        && links.len() < LINKS_MAX
    {
        let target = link.with_file_name(link.read_link().map_err(about(&link))?);
        path = normalized(&target.join(path.strip_prefix(&link).expect("it is an ancestor")));
        links.push(link);
    }
    Ok(links)
}
