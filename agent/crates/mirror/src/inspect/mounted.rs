//! Gives a class to each writable mount of a container, and to the files that it has written outside its mounts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::engine::{Container, MountPoint};
use basic_agent_app::compose::server::Server;
use basic_agent_config::Config;
use basic_agent_types::finding::Finding;
use basic_agent_types::inspection::{InventoryClass as Class, InventoryEntry as Entry};
use basic_os::host::names::{self, file_name};

use super::findings::unreplicated;
use super::report::Report;
use super::suggest::{self, Harmless};
use super::unmanaged::advice_for_directory;
use super::volumes;

/// What a container writes this soon after its start, it writes at every start.
const START: Duration = Duration::from_secs(3);
/// An entry script may take this long to write settings and to install programs.
const SLOW_START: Duration = Duration::from_secs(60);
/// The changed files of one container that are examined.
const CHANGES_MAX: usize = 20_000;

/// What a writable mount is, by itself.
#[derive(Debug, PartialEq)]
pub enum Nature {
    Harmless(Harmless),
    /// Only a directory can be replicated.
    File,
    /// A directory of the host's own system, such as /etc/letsencrypt, which other programs use too.
    OfHost,
    /// A volume or a directory that may hold data.
    Directory,
}

impl Nature {
    pub fn of(mount: &MountPoint) -> Self {
        let source = &mount.source;
        let is_bind = mount.r#type == "bind";
        let is_special = source
            .metadata()
            .is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir());
        if mount.r#type == "tmpfs" {
            Self::Harmless(Harmless::Temporary)
        } else if is_special {
            Self::Harmless(Harmless::Runtime)
        } else if source.is_file() {
            Self::File
        } else if let Some(why) = harmless(
            &mount.destination,
            if is_bind {
                file_name(source)
            } else {
                mount.volume_name()
            },
        ) {
            Self::Harmless(why)
        } else if is_bind
            && (names::is_system(source)
                || names::is_shared(source) && !source.starts_with("/home"))
        {
            let suggested = suggest::of_directory(source, &BTreeSet::new());
            suggested.map_or(Self::OfHost, |(_, why)| Self::Harmless(why))
        } else {
            Self::Directory
        }
    }
}

/// Whether a file at this path in a container configures a web server. Those only read their configuration.
pub fn is_front_settings(path: &Path) -> bool {
    const DIRECTORIES: [&str; 7] = [
        "/etc/apache2",
        "/etc/caddy",
        "/etc/haproxy",
        "/etc/nginx",
        "/etc/traefik",
        "/usr/local/apache2/conf",
        "/usr/local/etc/haproxy",
    ];
    DIRECTORIES
        .iter()
        .any(|directory| path.starts_with(directory))
        && (names::is_edited(path) || file_name(path) == "Caddyfile")
}

/// What a mount's path in the container suggests, unless the name of its source contradicts that.
fn harmless(target: &Path, source_name: &str) -> Option<Harmless> {
    let (_, why) = suggest::of_directory(target, &BTreeSet::new())?;
    // The engine puts the project's name before a volume's.
    let last_word = source_name.rsplit('_').next().unwrap_or_default();
    (!names::means_state(last_word) && !names::means_uploads(last_word)).then_some(why)
}

/// The named volumes that the project has gained since the set-up. Every node sees them, before anything is written.
pub(super) async fn uncovered_volumes(
    compose: &Compose,
    settings: &Config,
) -> io::Result<Vec<Finding>> {
    let project = compose.project().await?;
    let covered = covered_paths(settings);
    let mut findings = Vec::new();
    let names = settings.containers().into_keys();
    for name in names.filter(|name| !settings.dismiss.iter().any(|dismissed| dismissed == name)) {
        let declared = project
            .services
            .get(name)
            .into_iter()
            .flat_map(|service| &service.volumes);
        for volume in declared.filter(|volume| volume.r#type == "volume" && !volume.read_only) {
            let path = volumes::volume_path(compose, &project, &volume.source).await?;
            let Some(path) = path.filter(|path| {
                harmless(&volume.target, &volume.source).is_none()
                    && !covered
                        .iter()
                        .any(|directory| path.starts_with(directory) || directory.starts_with(path))
            }) else {
                continue;
            };
            findings.push(
                unreplicated(format!(
                    "the volume {} of the service {name}",
                    volume.source
                ))
                .subject(format!("{name}:{}", volume.target.display()))
                .evidence("the Compose project lets that service write to it")
                .next(advice_for_directory(&path)),
            );
        }
    }
    Ok(findings)
}

fn covered_paths(settings: &Config) -> Vec<PathBuf> {
    let servers = Server::all(settings);
    let covered = settings.directories.paths.values().map(PathBuf::as_path);
    let covered = covered
        .chain(settings.database.sqlite_file())
        .chain([&*settings.node.data_dir])
        .chain(servers.iter().filter_map(Server::former_directory));
    covered.map(Path::to_owned).collect()
}

/// `started` is the start of the service's first container on this host.
pub(super) fn examine_mounts(
    name: &str,
    mounts: &[MountPoint],
    started: SystemTime,
    settings: &Config,
    report: &mut Report,
) {
    let covered = covered_paths(settings);
    let is_covered = |path: &Path| covered.iter().any(|directory| path.starts_with(directory));
    let is_new = |file: &Path| {
        file.metadata()
            .and_then(|metadata| metadata.modified())
            .ok()
            > Some(started)
    };
    for mount in mounts.iter().filter(|mount| mount.is_writable) {
        let source = &mount.source;
        let subject = format!("{name}:{}", mount.destination.display());
        let entry = match Nature::of(mount) {
            _ if is_covered(source) => Entry::new(
                subject,
                Class::Replicated,
                format!("it is {}", source.display()),
            ),
            _ if settings
                .dismiss
                .iter()
                .any(|dismissed| *dismissed == subject || dismissed == name) =>
            {
                Entry::new(subject, Class::Dismissed, "[app] dismiss names it")
            }
            Nature::Harmless(why) => why.entry(subject),
            Nature::File if names::is_disposable_file(source) => Harmless::Logs.entry(subject),
            Nature::File if is_front_settings(&mount.destination) => Entry::new(
                subject,
                Class::Code,
                "it is a web server's configuration, which only the operator changes",
            ),
            Nature::File if is_new(source) && !names::is_system(source) => {
                let finding = unreplicated(format!(
                    "the file {} of the container {name}",
                    source.display()
                ))
                .subject(subject)
                .evidence("it has been written since the container started")
                .next("mount its directory instead; or, if only you change it, mount it with :ro");
                report.obstacles.push(finding);
                continue;
            }
            Nature::File => Entry::new(
                subject,
                Class::Code,
                "it is a single file that has not been written",
            ),
            Nature::OfHost => {
                let finding = unreplicated(format!(
                    "the host's directory {} in the container {name}",
                    source.display()
                ))
                .subject(subject)
                .evidence("the container can write to it")
                .next(format!(
                    "if the container only reads it, mount it with :ro; otherwise {}",
                    advice_for_directory(source)
                ));
                report.open.push(finding);
                continue;
            }
            Nature::Directory => {
                let written = written_in(mount, &is_covered, &is_new);
                report.open.extend(
                    written
                        .iter()
                        .map(|(place, file)| written_finding(name, place, file)),
                );
                Entry::new(
                    subject,
                    Class::Code,
                    "nothing else there has been written but code",
                )
            }
        };
        report.entries.push(entry);
    }
}

/// The places in a mount that have been written, each with one such file.
fn written_in(
    mount: &MountPoint,
    is_covered: &dyn Fn(&Path) -> bool,
    is_new: &dyn Fn(&Path) -> bool,
) -> BTreeMap<PathBuf, PathBuf> {
    let is_bind = mount.r#type == "bind";
    let is_skipped = |path: &Path| is_covered(path) || volumes::is_disposable(path);
    let mut places = BTreeMap::new();
    for file in volumes::files_in(&mount.source, &is_skipped) {
        // A release changes the code in a bind mount.
        let is_released = is_bind && (names::is_code(&file) || names::is_edited(&file));
        if is_new(&file) && !is_released {
            let top = file
                .ancestors()
                .find(|ancestor| ancestor.parent() == Some(&mount.source));
            let place = top.filter(|_| is_bind).unwrap_or(&mount.source);
            places.entry(place.to_owned()).or_insert(file);
        }
    }
    places
}

fn written_finding(name: &str, place: &Path, file: &Path) -> Finding {
    unreplicated(format!("{} of the container {name}", place.display()))
        .subject(place.display())
        .evidence(format!("{} has been written since the container started", file.display()))
        .next(match place.is_dir() {
            true => advice_for_directory(place),
            false => "move it into a directory for data, and add that to [app] directories with `sudo basic-agent configure`".to_owned(),
        })
}

/// Examines the `changes` of a container outside its mounts. They are lost whenever it is created anew.
pub(super) fn examine_layer(
    name: &str,
    container: &Container,
    changes: &[PathBuf],
    started: Option<SystemTime>,
    report: &mut Report,
) {
    let root = PathBuf::from(format!("/proc/{}/root", container.state.pid));
    let age_of = |file: &Path| {
        let metadata = root
            .join(file.strip_prefix("/").ok()?)
            .symlink_metadata()
            .ok()?;
        let age =
            started.and_then(|started| metadata.modified().ok()?.duration_since(started).ok());
        metadata.is_file().then_some(age.unwrap_or_default())
    };
    let mut places = BTreeMap::new();
    let own = changes
        .iter()
        .filter(|path| container.mount_of(path).is_none());
    let unexplained = own.filter(|path| suggest::of_file(path, &BTreeSet::new()).is_none());
    for file in unexplained.take(CHANGES_MAX) {
        if let Some((place, is_certain)) = age_of(file).and_then(|age| state_in_layer(file, age)) {
            *places.entry(place).or_default() |= is_certain;
        }
    }
    for (place, is_certain) in places {
        let finding = unreplicated(format!("{} in the container {name}", place.display()))
            .subject(format!("{name}:{}", place.display()))
            .evidence("it is in no volume, so it is also lost when the container is created anew")
            .next("copy it out with `compose cp`, and mount a volume there");
        let list = if is_certain {
            &mut report.obstacles
        } else {
            &mut report.open
        };
        list.push(finding);
    }
}

/// The place of a file that a container has written at this `age`, and whether its name says that it is data. `None`
/// if the container makes it at every start.
fn state_in_layer(file: &Path, age: Duration) -> Option<(PathBuf, bool)> {
    let is_installed = names::is_system(file) || names::is_code(file);
    let uploads = file
        .ancestors()
        .skip(1)
        .find(|ancestor| names::means_uploads(file_name(ancestor)));
    if let Some(place) = uploads
        .or(names::is_database(file).then_some(file))
        .filter(|_| !is_installed)
    {
        return Some((place.to_owned(), true));
    }
    let is_setting = names::is_edited(file) || file_name(file).starts_with('.');
    let is_from_start = age < START || age < SLOW_START && (is_installed || is_setting);
    // A shell keeps its history in the home directory, after a `compose exec`.
    let is_personal =
        file_name(file).starts_with('.') && file.parent().is_some_and(names::is_shared);
    let place = suggest::place_of(file, &|it| !names::is_shared(it) && it != Path::new("/etc"));
    (!is_from_start && !is_personal).then_some((place, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_below_etc_may_hold_data() {
        for (kind, source, target, expected) in [
            ("volume", "shop_config", "/etc/gitea", Nature::Directory),
            (
                "volume",
                "shop_html",
                "/usr/share/nginx/html",
                Nature::Directory,
            ),
            (
                "volume",
                "shop_ticks",
                "/var/log/shop",
                Nature::Harmless(Harmless::Logs),
            ),
            ("volume", "shop_data", "/var/cache/shop", Nature::Directory),
            (
                "bind",
                "/srv/shop/acme",
                "/etc/traefik/acme",
                Nature::Directory,
            ),
            ("bind", "/etc/letsencrypt", "/certificates", Nature::OfHost),
            (
                "bind",
                "/dev/null",
                "/app/.env",
                Nature::Harmless(Harmless::Runtime),
            ),
        ] {
            let mount = MountPoint {
                r#type: kind.to_owned(),
                source: Path::new("/var/lib/docker/volumes").join(source),
                destination: target.into(),
                is_writable: true,
            };
            assert_eq!(Nature::of(&mount), expected, "{target}");
        }
    }

    #[test]
    fn only_a_web_servers_configuration_is_taken_for_the_operators() {
        for (path, expected) in [
            ("/etc/caddy/Caddyfile", true),
            ("/etc/nginx/conf.d/default.conf", true),
            ("/etc/traefik/traefik.yml", true),
            ("/etc/traefik/acme.json", false),
            ("/app/config.yml", false),
        ] {
            assert_eq!(is_front_settings(path.as_ref()), expected, "{path}");
        }
    }

    #[test]
    fn a_file_in_a_container_is_open_unless_every_start_makes_it() {
        for (file, seconds, expected) in [
            ("/app/uploads/ann/a.png", 0, Some(("/app/uploads", true))),
            ("/app/shop.db", 0, Some(("/app/shop.db", true))),
            ("/app/scans/2027/a.pdf", 10, Some(("/app/scans", false))),
            ("/etc/shop/key", 100, Some(("/etc/shop", false))),
            ("/etc/nginx/conf.d/default.conf", 10, None),
            ("/app/build.json", 1, None),
            ("/home/shop/.viminfo", 100, None),
        ] {
            let expected = expected.map(|(place, is_certain)| (PathBuf::from(place), is_certain));
            let age = Duration::from_secs(seconds);
            assert_eq!(state_in_layer(file.as_ref(), age), expected, "{file}");
        }
    }
}
