//! Names the state of containers that no setting covers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_agent_api_types::finding::Finding;
use basic_agent_compose::Compose;
use basic_agent_compose::engine::{Container, MountPoint};
use basic_agent_compose::server::Server;
use basic_agent_config::{RunOn, Settings};

use super::coverage::unreplicated;
use super::neighbors::MEMCACHED;
use super::process::Process;
use super::service::Service;
use super::sockets::{self, Address};
use super::unmanaged::{advice_for_directory, configure};
use super::{names, unmanaged, volumes};

/// The trees of a container that hold no data, besides the system's.
const TEMPORARY_TREES: [&str; 2] = ["/tmp", "/var/tmp"];

/// The database servers in the containers of this host.
pub(crate) fn servers() -> Vec<(Service, Process)> {
    let server = |process: Process| {
        let service = Service::of_program(&process.name)?;
        let is_child = Process::of(process.parent).is_some_and(|it| it.name == process.name);
        (!is_child && process.has_other_namespace("pid")).then_some((service, process))
    };
    Process::all().into_iter().filter_map(server).collect()
}

/// For an app in a container that the agent does not run. Any of those servers may be the app's.
pub(super) fn unknown_servers(settings: &Settings) -> Vec<Finding> {
    let is_covered = |service: Service| match service.is_sql() {
        true => settings
            .database
            .url()
            .is_some_and(|it| it.endpoint().is_some()),
        false => service == Service::Redis && settings.redis.is_some(),
    };
    let uncovered = servers()
        .into_iter()
        .filter(|(service, _)| !is_covered(*service));
    let finding = |(service, process): (Service, Process)| {
        unreplicated(format!("the {service} server in a container, {process},"))
            .subject(&process.name)
            .evidence("the app runs in a container too, and may keep its data there")
            .next("run both in one Compose project, and set the cluster up with `init --detect`")
    };
    uncovered.map(finding).collect()
}

/// The mounts of the newest container of each service that has run here, and when its first one started. What it has
/// written stays on this host after a restart or a handover, and so must the finding.
pub(super) type Seen = BTreeMap<String, (Vec<MountPoint>, SystemTime)>;

/// The findings about a node's project. Each has the subject that dismisses it.
pub(super) async fn findings(
    compose: &Compose,
    settings: &Settings,
    seen: &mut Seen,
) -> io::Result<Vec<Finding>> {
    let placed = settings.containers();
    let servers = Server::all(settings);
    let mut running = Vec::new();
    for listed in compose
        .containers()
        .await?
        .iter()
        .filter(|it| it.is_running())
    {
        running.push((
            listed.service().to_owned(),
            compose.engine.container(&listed.id).await?,
        ));
    }
    let own = BTreeSet::from_iter(running.iter().flat_map(|(_, it)| it.addresses()));
    let project = compose.project().await?;
    let mut findings = uncovered_volumes(compose, settings).await?;
    let is_cache =
        |name: &str| (project.services.get(name)).is_some_and(|it| it.product() == MEMCACHED);
    let on_all = placed.iter().filter(|(_, run_on)| **run_on == RunOn::All);
    findings.extend(on_all.filter(|(name, _)| is_cache(name)).map(|(name, _)| {
        unreplicated(format!("the cache in the service {name}"))
            .subject(name)
            .evidence("each node runs its own memcached, which keeps entries that another node has changed")
            .next("use Redis, or one memcached for all nodes, or set [app] run_on = \"writer\"")
    }));
    seen.retain(|name, _| placed.contains_key(name.as_str()));
    for (name, (mounts, _)) in &mut *seen {
        let declared = project.services.get(name).map(|it| &it.volumes);
        // A standby has no container that would show a change of the project.
        mounts.retain(|mount| {
            let mut writable = declared.into_iter().flatten().filter(|it| !it.read_only);
            mount.r#type != "bind" || writable.any(|it| it.target == mount.destination)
        });
    }
    for (name, container) in &running {
        if placed.contains_key(name.as_str()) {
            findings.extend(outside_servers(name, container, &own));
            let process = Process::of(container.state.pid.cast_unsigned());
            let first = seen.get(name).map(|(_, started)| *started);
            if let Some(started) = first.or(process.and_then(|it| it.start_time())) {
                seen.insert(name.clone(), (container.mounts.clone(), started));
            }
            findings.extend(in_layer(
                name,
                container,
                &compose.engine.changes(&container.id).await?,
            ));
        } else if !servers.iter().any(|it| it.service == *name) && !project.is_one_shot(name) {
            let next = format!(
                "add [services.NAME] with {}",
                configure("--set", &format!("services.{name}.container={name}"))
            );
            let finding = unmanaged::outside(format!("the container {name}")).subject(name);
            findings.push(
                finding
                    .evidence("it belongs to the app's Compose project")
                    .next(next),
            );
        }
    }
    for (name, (mounts, started)) in &*seen {
        findings.extend(in_mounts(name, mounts, *started, settings));
        findings.extend(single_files(name, mounts, *started));
    }
    let mut subjects = BTreeSet::new();
    findings.retain(|it| subjects.insert(it.subject.clone()));
    Ok(findings)
}

/// The servers of this host that a container uses, and that are not its project's, whose addresses are `own`.
fn outside_servers(name: &str, container: &Container, own: &BTreeSet<IpAddr>) -> Vec<Finding> {
    let is_on_host = |address: IpAddr| {
        let is_neighbor = |it: &IpAddr| matches!((it, address), (IpAddr::V4(a), IpAddr::V4(b)) if a.octets()[..2] == b.octets()[..2]);
        !own.contains(&address)
            && (UdpSocket::bind((address, 0)).is_ok() || own.iter().any(is_neighbor))
    };
    let remotes = sockets::tcp_of(container.state.pid)
        .into_iter()
        .filter_map(|it| it.remote);
    // In the host's own network, the sockets are not the container's alone.
    let remotes = BTreeSet::from_iter(remotes.filter(|_| !container.addresses().is_empty()));
    let finding = |remote: Address| {
        let service = Service::usually_at(&remote)
            .filter(|_| matches!(remote, Address::Ip(it) if is_on_host(it.ip())))?;
        Some(
            unreplicated(format!("the data of {name} in {service} at {remote}"))
                .subject(&remote)
                .evidence("the container has connected to it")
                .next("make that server a service of the project, or move it to a host that all nodes use"),
        )
    };
    remotes.into_iter().filter_map(finding).collect()
}

/// The named volumes that the project has gained since the set-up. Every node sees them, before anything is written.
async fn uncovered_volumes(compose: &Compose, settings: &Settings) -> io::Result<Vec<Finding>> {
    let project = compose.project().await?;
    let covered = covered_paths(settings);
    let mut findings = Vec::new();
    let names = settings.containers().into_keys();
    for name in names.filter(|name| !settings.dismiss.iter().any(|it| it == name)) {
        let declared = project
            .services
            .get(name)
            .into_iter()
            .flat_map(|it| &it.volumes);
        for volume in declared.filter(|it| it.r#type == "volume" && !it.read_only) {
            let path = volumes::volume_path(compose, &project, &volume.source).await?;
            let Some(path) = path.filter(|path| {
                !names::is_disposable_directory(&volume.target)
                    && !covered
                        .iter()
                        .any(|it| path.starts_with(it) || it.starts_with(path))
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

/// The mounted files that have been written since a container's start. Only a directory can be replicated.
fn single_files(name: &str, mounts: &[MountPoint], started: SystemTime) -> Vec<Finding> {
    let is_written = |mount: &&MountPoint| {
        let file = mount.source.metadata().ok().filter(|it| it.is_file());
        mount.is_writable
            && !names::is_system(&mount.source)
            && !names::is_disposable_file(&mount.source)
            && file.and_then(|it| it.modified().ok()) > Some(started)
    };
    let finding = |mount: &MountPoint| {
        unreplicated(format!(
            "the file {} of the container {name}",
            mount.source.display()
        ))
        .subject(format!("{name}:{}", mount.destination.display()))
        .evidence("it has been written since the container started")
        .next("mount its directory instead; or, if only you change it, mount it with :ro")
    };
    mounts.iter().filter(is_written).map(finding).collect()
}

fn covered_paths(settings: &Settings) -> Vec<PathBuf> {
    let servers = Server::all(settings);
    let covered = settings.directories.paths.values().map(PathBuf::as_path);
    let covered = covered
        .chain(settings.database.sqlite_file())
        .chain([&*settings.node.data_dir])
        .chain(servers.iter().filter_map(Server::former_directory));
    covered.map(Path::to_owned).collect()
}

/// The directories in a container's mounts that have been written since its start.
fn in_mounts(
    name: &str,
    mounts: &[MountPoint],
    started: SystemTime,
    settings: &Settings,
) -> Vec<Finding> {
    let covered = covered_paths(settings);
    let is_skipped =
        |path: &Path| covered.iter().any(|it| path.starts_with(it)) || volumes::is_disposable(path);
    let mut directories = BTreeMap::new();
    for mount in mounts
        .iter()
        .filter(|it| it.is_writable && it.source.is_absolute())
    {
        if is_skipped(&mount.source) || names::is_disposable_directory(&mount.destination) {
            continue;
        }
        for file in volumes::files_in(&mount.source, &is_skipped) {
            let is_new = file.metadata().and_then(|it| it.modified()).ok() > Some(started);
            // A release changes the code in a bind mount.
            let is_released =
                mount.r#type == "bind" && (names::is_code(&file) || names::is_edited(&file));
            if is_new && !is_released {
                let top = file
                    .ancestors()
                    .find(|it| it.parent() == Some(&mount.source));
                let top = top
                    .filter(|_| mount.r#type == "bind")
                    .unwrap_or(&mount.source);
                directories.entry(top.to_owned()).or_insert(file);
            }
        }
    }
    let finding = |(path, file): (PathBuf, PathBuf)| {
        unreplicated(format!("{} of the container {name}", path.display()))
            .subject(path.display())
            .evidence(format!(
                "{} has been written since the container started",
                file.display()
            ))
            .next(match path.is_dir() {
                true => advice_for_directory(&path),
                false => "move it into a directory for data, and add that to [app] directories with `sudo basic-agent configure`".to_owned(),
            })
    };
    directories.into_iter().map(finding).collect()
}

/// A database or uploads outside a container's mounts. Other files there are often made by its entry script.
fn in_layer(name: &str, container: &Container, changes: &[PathBuf]) -> Vec<Finding> {
    let root = PathBuf::from(format!("/proc/{}/root", container.state.pid));
    let state_of = |file: &PathBuf| {
        let is_kept = container.mount_of(file).is_none()
            && !names::is_system(file)
            && !TEMPORARY_TREES.iter().any(|tree| file.starts_with(tree))
            && !names::is_code(file)
            && !file.ancestors().any(names::is_disposable_file)
            && !file
                .iter()
                .any(|part| part.to_string_lossy().contains("cache"))
            && root
                .join(file.strip_prefix("/").ok()?)
                .symlink_metadata()
                .ok()?
                .is_file();
        let uploads = file
            .ancestors()
            .skip(1)
            .find(|it| names::means_uploads(names::file_name(it)));
        let state = uploads.or(names::is_database(file).then_some(file.as_path()));
        state.filter(|_| is_kept).map(Path::to_owned)
    };
    let finding = |path: PathBuf| {
        unreplicated(format!("{} in the container {name}", path.display()))
            .subject(format!("{name}:{}", path.display()))
            .evidence("it is in no volume, so it is also lost when the container is created anew")
            .next("copy it out with `compose cp`, and mount a volume there")
    };
    BTreeSet::from_iter(changes.iter().filter_map(state_of))
        .into_iter()
        .map(finding)
        .collect()
}
