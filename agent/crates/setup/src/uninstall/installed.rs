//! What a node's settings say about the things that its agent has taken over.

use std::path::PathBuf;

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::server::{Kind, Server};
use basic_agent_config::{Config, ServiceLaunch};
use basic_os::saved;

use super::KEPT_SETTINGS;
use super::cron_jobs::ScheduledJob;
use crate::block_on;
use crate::containers::command_line;
use crate::error::{Result, about, refuse};
use crate::node::{NewNode, line};
use crate::plan::{AgentAccount, administrator_in};
use crate::steps::{ManagedData, Project, Retire, Role};
use crate::systemd::units;

pub(super) const STANDBY_SETTINGS: &str = "/etc/basic-agent/uninstalled-standby.toml";

#[derive(Debug, Default)]
pub(super) struct Installed {
    /// The units of the app and its services.
    pub(super) units: Vec<String>,
    /// For each server that the agent runs on the host, its data directory and the units that the distributions have for it.
    pub(super) servers: Vec<(PathBuf, Vec<String>)>,
    /// The packages' units that the plain server needs at boot, and that `setup` installs without enabling them.
    pub(super) boot_units: Vec<String>,
    pub(super) data: ManagedData,
    pub(super) accounts: Vec<AgentAccount>,
    pub(super) project: Option<Project>,
    /// The programs that the agent launches by their commands: a name for each, and the command.
    pub(super) programs: Vec<(String, String)>,
    pub(super) jobs: Vec<ScheduledJob>,
    pub(super) retired: Vec<Retire>,
    /// What the operator should know in any case.
    pub(super) notes: Vec<String>,
}

impl Installed {
    pub(super) fn of(node: &NewNode, role: Role) -> Result<Self> {
        let settings = &node.settings;
        let compose = Compose::of(settings);
        let in_images = Server::all(settings);
        let database_dir = settings.database_servers().map(|it| &it.data_dir);
        let servers = database_dir.chain(settings.redis.as_ref().map(|it| &it.data_dir));
        let servers = servers.filter(|path| !in_images.iter().any(|it| it.data_dir == **path));
        let mut data = ManagedData::of(node);
        if let Some(compose) = &compose {
            // `database uninstall` also gives a project back.
            data.database = Some(node.file.clone());
            let refused =
                |error: std::io::Error| refuse(error.to_string(), "then repeat the command");
            block_on(compose.check_release(&[]))?.map_err(refused)?;
        }
        let mut jobs = Vec::new();
        for (name, job) in &settings.jobs {
            jobs.extend(ScheduledJob::of(name, job)?);
        }
        let data_dir =
            std::path::absolute(&settings.node.data_dir).map_err(about(&settings.node.data_dir))?;
        let retired = retired(node, data_dir.clone(), role);
        let servers = Vec::from_iter(servers.map(|it| (it.clone(), units::packaged_for(it))));
        let first = in_images.iter().find(|it| it.kind != Kind::Redis);
        let mut accounts = Vec::from_iter(account(settings, compose.as_ref().zip(first))?);
        for (name, own) in settings.further_databases() {
            let server = Server::further(settings, name);
            accounts.extend(account(&own, compose.as_ref().zip(server.as_ref()))?);
        }
        Ok(Self {
            boot_units: boot_units(settings, &servers),
            units: settings.units().into_iter().map(str::to_owned).collect(),
            servers,
            data,
            accounts,
            project: compose.as_ref().map(|it| project(settings, it)),
            programs: programs(settings),
            jobs,
            notes: notes(settings, &data_dir, role),
            retired,
        })
    }
}

fn boot_units(settings: &Config, servers: &[(PathBuf, Vec<String>)]) -> Vec<String> {
    if !settings.mirror {
        return Vec::new();
    }
    // PostgreSQL's instances are started by the unit that has their template's name.
    let starter = |unit: &String| {
        unit.split_once('@')
            .map_or(unit.clone(), |(name, _)| format!("{name}.service"))
    };
    let web_server = settings
        .public
        .server
        .as_ref()
        .map(|server| units::full_name(&server.unit));
    let relays = basic_agent_mirror::system::services::MAIL_RELAYS.map(str::to_owned);
    let all = servers
        .iter()
        .flat_map(|(_, units)| units)
        .map(starter)
        .chain(web_server)
        .chain(relays);
    // An alias is a link, and cannot be enabled.
    let is_packaged = |unit: &String| {
        let file = std::path::Path::new("/lib/systemd/system").join(unit);
        unit.ends_with(".service") && file.is_file() && !file.is_symlink()
    };
    std::collections::BTreeSet::from_iter(all.filter(is_packaged))
        .into_iter()
        .collect()
}

/// A writer keeps its data directory, with the documents, the shared files, the tokens and the certificates. A standby's
/// must go, or it would count as that of a member when the host joins again.
fn retired(node: &NewNode, data_dir: PathBuf, role: Role) -> Vec<Retire> {
    let settings = |kept: &str| Retire {
        path: node.file.clone(),
        kept: kept.into(),
        without_jobs: Vec::new(),
    };
    match role {
        Role::Writer => vec![settings(KEPT_SETTINGS)],
        Role::Standby => {
            let kept = data_dir.with_added_extension(format!("uninstalled-{}", saved::timestamp()));
            vec![
                settings(STANDBY_SETTINGS),
                Retire {
                    path: data_dir,
                    kept,
                    without_jobs: Vec::new(),
                },
            ]
        }
    }
}

fn notes(settings: &Config, data_dir: &std::path::Path, role: Role) -> Vec<String> {
    // A witness has neither visitors nor data.
    if settings.node.is_witness() {
        return Vec::new();
    }
    let proxy = settings.proxy.listen;
    let mut notes = vec![if settings.is_public() {
        format!(
            "the site's own ports go back to their programs, and the proxy at {proxy} closes, with any certificate that the agent has ordered. Point the site's DNS records to the one remaining server only"
        )
    } else {
        format!(
            "the proxy at {proxy} closes, and so do its ports for HTTPS. Send visitors to the app of the one remaining server, which on this host is at {}",
            settings.app.url
        )
    }];
    let further = settings.further_databases().map(|(_, own)| own.database);
    for database in [settings.database.clone()].into_iter().chain(further) {
        let endpoint = database.endpoint();
        let is_mysql = endpoint.is_some_and(|it| !it.is_postgres);
        let Some(server) = database.server.as_ref().filter(|_| is_mysql) else {
            continue;
        };
        // The data of a container's server moves back into its volume.
        let in_image = Server::all(settings)
            .into_iter()
            .find(|it| it.data_dir == server.data_dir);
        let place = match in_image {
            Some(it) => format!("the data directory of the service {}", it.service),
            None => server.data_dir.display().to_string(),
        };
        notes.push(format!(
            "the agent's binary logs stay in {place}, and the plain server does not need them: you can delete basic-agent-log.* there"
        ));
    }
    match role {
        Role::Writer => {
            notes.push("the agent's backups and alerts end".to_owned());
            notes.push(format!(
                "{KEPT_SETTINGS} and {} stay, with the cluster's secret, its documents and the keys of its backups. A later `init --detect --service` takes them up again; delete both to forget the cluster",
                data_dir.display()
            ));
        }
        Role::Standby => notes.push(
            "this host keeps an outdated copy of the data, and its database server and Redis may start with that at the next boot. If it is to be the one plain server after all, run `basic-agent uninstall --as writer`".to_owned(),
        ),
    }
    notes
}

/// The set-up names its account `basic_agent`, with a number if that is taken.
fn account(
    settings: &Config,
    in_image: Option<(&Compose, &Server)>,
) -> Result<Option<AgentAccount>> {
    let database = &settings.database;
    let is_local = database.server.is_some() || database.is_per_node();
    let Some(endpoint) = database.endpoint().filter(|_| is_local) else {
        return Ok(None);
    };
    let suffix = endpoint.user.strip_prefix("basic_agent");
    let is_ours = suffix.is_some_and(|it| it.chars().all(|c| c == '_' || c.is_ascii_digit()));
    if !is_ours && database.server.is_none() {
        return Ok(None);
    }
    let mut client = Vec::new();
    if let Some((compose, server)) = in_image {
        let port = block_on(async {
            let project = compose.project().await?;
            std::io::Result::Ok(server.kind.port(project.service(&server.service)?))
        })?;
        let port = port.map_err(|error| crate::Error::Failed(error.to_string()))?;
        client = administrator_in(compose, &server.service, endpoint.is_postgres, port);
    }
    Ok(Some(AgentAccount {
        is_created_at_start: false,
        name: if is_ours { endpoint.user } else { "" }.to_owned(),
        password: String::new(),
        is_postgres: endpoint.is_postgres,
        client,
        port: endpoint.port,
    }))
}

fn project(settings: &Config, compose: &Compose) -> Project {
    let servers = Server::all(settings);
    let mut up = vec!["up", "--detach", "--no-deps", "--no-build"];
    up.extend(servers.iter().map(|it| it.service.as_str()));
    up.extend(settings.containers().into_keys());
    Project {
        up: command_line(compose, &up),
        down: command_line(compose, &["down"]),
        ..Project::default()
    }
}

fn programs(settings: &Config) -> Vec<(String, String)> {
    let app = Some(settings.launch.command.words()).filter(|it| !it.is_empty());
    // The command of a unit or a container only stands for that.
    let is_plain = settings.process.unit.is_none()
        && settings.compose.as_ref().is_none_or(|it| it.app.is_none());
    let app = app.filter(|_| is_plain);
    let mut programs = Vec::from_iter(app.map(|words| ("the app".to_owned(), line(words))));
    for (name, service) in &settings.services {
        if let ServiceLaunch::Command(command) = &service.launch {
            programs.push((format!("the service {name}"), line(command.words())));
        }
    }
    programs
}
