//! Names the state of containers that no setting covers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::SystemTime;

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::engine::{Container, Listed, MountPoint, PROJECT_LABEL};
use basic_agent_app::compose::server::Server;
use basic_agent_cluster::advice::configure;
use basic_agent_cluster::os::addresses;
use basic_agent_config::{Config, RunOn};
use basic_agent_site::listeners::Listener;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::host::process::Process;
use basic_os::host::sockets::{self, Address};

use super::findings::unreplicated;
use super::neighbors::MEMCACHED;
use super::report::Report;
use super::service::Service;
use super::{mounted, unmanaged};

/// The database servers in the containers of this host.
pub fn servers() -> Vec<(Service, Process)> {
    let server = |process: Process| {
        let service = Service::of_program(&process.name)?;
        let is_child =
            Process::of(process.parent).is_some_and(|parent| parent.name == process.name);
        (!is_child && process.has_other_namespace("pid")).then_some((service, process))
    };
    Process::all().into_iter().filter_map(server).collect()
}

/// For an app in a container that the agent does not run. Any of those servers may be the app's.
pub(crate) fn unknown_servers(settings: &Config) -> Vec<Finding> {
    let is_covered = |service: Service| match service.is_sql() {
        true => settings.database.endpoint().is_some(),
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
pub(crate) type Seen = BTreeMap<String, (Vec<MountPoint>, SystemTime)>;

pub(crate) async fn examine(
    compose: &Compose,
    settings: &Config,
    seen: &mut Seen,
) -> io::Result<Report> {
    let placed = settings.containers();
    let servers = Server::all(settings);
    let mut running = Vec::new();
    for listed in compose
        .containers()
        .await?
        .iter()
        .filter(|container| container.is_running())
    {
        running.push((
            listed.service().to_owned(),
            compose.engine.container(&listed.id).await?,
        ));
    }
    let own = BTreeSet::from_iter(
        running
            .iter()
            .flat_map(|(_, container)| container.addresses()),
    );
    let project = compose.project().await?;
    let mut report = Report {
        listeners: Listener::of_project(&project, settings, &running),
        ..Report::default()
    };
    let mut findings = mounted::uncovered_volumes(compose, settings).await?;
    let is_cache = |name: &str| {
        (project.services.get(name)).is_some_and(|service| service.product() == MEMCACHED)
    };
    let on_all = placed.iter().filter(|(_, run_on)| **run_on == RunOn::All);
    findings.extend(on_all.filter(|(name, _)| is_cache(name)).map(|(name, _)| {
        unreplicated(format!("the cache in the service {name}"))
            .subject(name)
            .evidence("each node runs its own memcached, which keeps entries that another node has changed")
            .next("use Redis, or one memcached for all nodes, or set [app] run_on = \"writer\"")
    }));
    let is_server = |name: &str| servers.iter().any(|server| server.service == name);
    seen.retain(|name, _| placed.contains_key(name.as_str()) || is_server(name));
    for (name, (mounts, _)) in &mut *seen {
        let declared = project.services.get(name).map(|service| &service.volumes);
        // A standby has no container that would show a change of the project.
        mounts.retain(|mount| {
            let mut writable = declared
                .into_iter()
                .flatten()
                .filter(|volume| !volume.read_only);
            mount.r#type != "bind" || writable.any(|volume| volume.target == mount.destination)
        });
    }
    for (name, container) in &running {
        let started = Process::of(container.state.pid.cast_unsigned())
            .and_then(|process| process.start_time());
        let first = seen.get(name).map(|(_, started)| *started);
        if let Some(first) = first
            .or(started)
            .filter(|_| placed.contains_key(name.as_str()) || is_server(name))
        {
            seen.insert(name.clone(), (container.mounts.clone(), first));
        }
        if placed.contains_key(name.as_str()) {
            findings.extend(outside_servers(name, container, &own));
            let changes = compose.engine.changes(&container.id).await?;
            mounted::examine_layer(name, container, &changes, started, &mut report);
        } else if !is_server(name) && !project.is_one_shot(name) {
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
        mounted::examine_mounts(name, mounts, *started, settings, &mut report);
    }
    let all = compose.engine.list_running().await?;
    let neighbors = neighbors(&all, &project.name).into_iter();
    report
        .open
        .extend(neighbors.map(|(container, network)| neighbor(container, network)));
    report.obstacles.splice(0..0, findings);
    let mut subjects = BTreeSet::new();
    for findings in [&mut report.obstacles, &mut report.open] {
        findings.retain(|finding| subjects.insert(finding.subject.clone()));
    }
    Ok(report)
}

/// The servers of this host that a container uses, and that are not its project's, whose addresses are `own`.
fn outside_servers(name: &str, container: &Container, own: &BTreeSet<IpAddr>) -> Vec<Finding> {
    let is_on_host = |address: IpAddr| {
        let is_neighbor = |other: &IpAddr| matches!((other, address), (IpAddr::V4(a), IpAddr::V4(b)) if a.octets()[..2] == b.octets()[..2]);
        !own.contains(&address) && (addresses::is_own(address) || own.iter().any(is_neighbor))
    };
    let remotes = sockets::tcp_of(container.state.pid)
        .into_iter()
        .filter_map(|socket| socket.remote);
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

/// The containers of other projects that share a network with this one, each with that network.
pub fn neighbors<'a>(all: &'a [Listed], project: &str) -> Vec<(&'a Listed, &'a str)> {
    let is_own = |container: &&Listed| container.label(PROJECT_LABEL) == project;
    let networks = BTreeSet::from_iter(all.iter().filter(is_own).flat_map(Listed::networks));
    let others = all.iter().filter(|container| !is_own(container));
    others
        .filter_map(|container| {
            Some((
                container,
                container.networks().find(|name| networks.contains(name))?,
            ))
        })
        .collect()
}

fn neighbor(container: &Listed, network: &str) -> Finding {
    let name = container.name();
    let fact = format!(
        "the container {name} shares a network with the app, and is not part of the cluster"
    );
    Finding::warning(Kind::StateNotReplicated, fact)
        .cause("it stays on this host with its data when the app moves, and it cannot reach the app on another host")
        .subject(name)
        .evidence(format!("it is on the network {network}, but not in the app's Compose project"))
        .next("if the app needs it, make it a service of the project; if it is a proxy, point it to the agent's proxy")
}
