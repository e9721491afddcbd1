//! Takes a Compose project over: stops its containers, moves the servers' data, and writes the override file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::server::{Kind, Server, Start};
use basic_agent_cluster::stores::redis;
use basic_agent_config::Config;
use basic_os::paths::{self, Intent};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::block_on;
use crate::error::{Error, Result};
use crate::node::{line, quoted};

/// What the takeover of a project needs besides the settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProjectTakeover {
    /// The services that ran before it.
    pub(crate) running: Vec<String>,
    /// Where a server has its data, if the settings do not tell.
    pub(crate) origins: BTreeMap<String, PathBuf>,
    /// The MySQL or MariaDB server of `[database]` does not have the agent's account yet.
    pub(crate) creates_account: bool,
    /// The names of the further servers that do not have it yet.
    pub(crate) creates_further_accounts: BTreeSet<String>,
}

/// Gets the servers of a node's project ready to run, if it has one.
pub fn prepare(settings: &Config) -> Result<()> {
    let Some(compose) = Compose::of(settings) else {
        return Ok(());
    };
    block_on(compose.prepare(&Server::all(settings)))?.map_err(failed)
}

/// Creates the containers and the volumes that a new host lacks, and starts nothing.
pub(crate) fn create(settings: &Config) -> Result<()> {
    let Some(compose) = Compose::of(settings) else {
        return Ok(());
    };
    let servers = Server::all(settings);
    let mut arguments = vec![
        "up",
        "--no-start",
        "--no-deps",
        "--no-recreate",
        "--no-build",
    ];
    arguments.extend(settings.containers().into_keys());
    arguments.extend(servers.iter().map(|it| it.service.as_str()));
    block_on(compose.run(false, &arguments))?
        .map(drop)
        .map_err(failed)
}

/// Copies the servers' images out of the engine. That takes seconds, during which the project still serves.
pub(crate) fn copy_images(settings: &Config) -> Result<()> {
    let Some(compose) = Compose::of(settings) else {
        return Ok(());
    };
    for server in Server::all(settings) {
        block_on(compose.update_image(&server))?.map_err(failed)?;
    }
    Ok(())
}

/// The user, group and mode of each replicated directory of a project.
pub(crate) fn owners(settings: &Config) -> BTreeMap<String, (u32, u32, u32)> {
    let directories = settings.directories.paths.iter();
    let owned = directories.filter_map(|(name, path)| {
        let it = paths::metadata(path).ok()?;
        Some((name.to_string(), (it.uid(), it.gid(), it.mode() & 0o7777)))
    });
    owned.filter(|_| settings.compose.is_some()).collect()
}

/// Gives this host's directories those of [`owners`]. A new volume is root's, and so would be the copies in it.
pub(crate) fn set_owners(
    settings: &Config,
    owners: &BTreeMap<String, (u32, u32, u32)>,
) -> Result<()> {
    for (name, path) in &settings.directories.paths {
        let Some(&(user, group, mode)) = owners.get(&name.to_string()) else {
            continue;
        };
        let directory = paths::directory(path, Intent::Write).map_err(failed)?;
        chown(directory.pinned(), Some(user), Some(group)).map_err(failed)?;
        fs::set_permissions(directory.pinned(), Permissions::from_mode(mode)).map_err(failed)?;
    }
    Ok(())
}

fn failed(error: io::Error) -> Error {
    Error::Failed(error.to_string())
}

impl ProjectTakeover {
    /// An interrupted attempt can be repeated.
    pub(crate) fn run(&self, settings: &Config) -> Result<()> {
        let Some(compose) = Compose::of(settings) else {
            return Ok(());
        };
        let servers = Server::all(settings);
        let taking = async {
            let mut images = Vec::new();
            for server in &servers {
                images.push(compose.update_image(server).await?);
            }
            info!("stopping the containers that the agent runs from now on");
            stop(&compose, &Vec::from_iter(settings.containers().into_keys())).await?;
            for (server, image) in servers.iter().zip(images) {
                let info = match server.kind {
                    Kind::Redis => save_redis(&compose, server, settings).await?,
                    _ => None,
                };
                stop(&compose, &[&server.service]).await?;
                if let Some((info, origin)) = info.zip(self.origin_of(server)) {
                    set_outdated_aside(origin, &info)?;
                }
                let further = compose.config.further_database_of(&server.service);
                let lacks_account = further.map_or(self.creates_account, |name| {
                    self.creates_further_accounts.contains(name)
                });
                if lacks_account && server.kind == Kind::Mysql && !server.data_dir.exists() {
                    create_account(&compose, server, settings, further).await?;
                }
                server.receive_data(&image, self.origin_of(server))?;
            }
            compose.write_override().await?;
            compose.announce_override()?;
            compose.prepare(&servers).await
        };
        block_on(taking)?.map_err(failed)
    }

    /// The shell commands that put the project back, however far [`Self::run`] has got. No agent may be running.
    pub(crate) fn reversal(&self, settings: &Config) -> String {
        let Some(compose) = Compose::of(settings) else {
            return String::new();
        };
        let servers = Server::all(settings);
        let mut commands = Vec::new();
        for server in &servers {
            let Some(origin) = self.origin_of(server).map(quoted) else {
                continue;
            };
            let data = quoted(&server.data_dir);
            let obstacles = line(server.kind.obstacles());
            commands.push(format!(
                "if [ -d {data} ]; then (cd {origin} && grep -ls '^basic-agent runs this server' {obstacles} | xargs rm -f
                [ ! -e dump.rdb/basic-agent.txt ] || rm -r dump.rdb)
                find {data} -mindepth 1 -maxdepth 1 -exec mv -n -t {origin} {{}} +; rmdir {data} {origin}/basic-agent 2>/dev/null; fi"
            ));
        }
        commands.push(format!("rm -f {}", quoted(&compose.override_path())));
        if let Some(added) = compose.variable_line() {
            let file = quoted(&compose.config.directory.join(".env"));
            let added = quoted(added.as_ref());
            commands.push(format!(
                "if [ \"$(tail -n 1 {file} 2>/dev/null)\" = {added} ]; then sed -i --follow-symlinks '$d' {file}; [ -s {file} ] || rm {file}; fi"
            ));
        }
        let idle = Vec::from_iter(servers.iter().map(|it| it.service.as_str()));
        let running = Vec::from_iter(self.running.iter().map(String::as_str));
        for (options, services) in [("--no-start", idle), ("--detach", running)] {
            if !services.is_empty() {
                let arguments =
                    [&["up", "--no-deps", "--no-build", options], &services[..]].concat();
                commands.push(line(&command_line(&compose, &arguments)));
            }
        }
        commands.join("\n")
    }

    fn origin_of<'a>(&'a self, server: &'a Server) -> Option<&'a Path> {
        let given = self.origins.get(&server.service).map(PathBuf::as_path);
        given.or(server.former_directory())
    }
}

/// A command of Compose with the user's own files, that runs in any directory and with any variables.
pub(crate) fn command_line(compose: &Compose, arguments: &[&str]) -> Vec<String> {
    let mut words = vec!["env".to_owned(), "--ignore-environment".to_owned()];
    words.push(format!("--chdir={}", compose.config.directory.display()));
    let inherited = ["PATH", "HOME"].map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
    let variables = inherited.into_iter().flatten().chain(compose.variables());
    words.extend(variables.map(|(name, value)| format!("{name}={value}")));
    words.extend(compose.words(false, arguments));
    words
}

async fn stop(compose: &Compose, services: &[&str]) -> io::Result<()> {
    let project = compose.project().await?;
    let containers = compose.containers().await?;
    let mut stopping = Vec::new();
    for container in containers
        .iter()
        .filter(|it| it.is_running() && services.contains(&it.service()))
    {
        let limit = project.service(container.service())?.stop_timeout();
        stopping.push(compose.engine.stop(&container.id, limit));
    }
    try_join_all(stopping).await.map(drop)
}

/// Starts a stopped server once, with a file of statements that it runs before any login, and that shut it down again.
/// `further` is its name, unless it is the server of `[database]`.
async fn create_account(
    compose: &Compose,
    server: &Server,
    settings: &Config,
    further: Option<&str>,
) -> io::Result<()> {
    const INSIDE: &str = "/basic-agent-account.sql";
    let unplanned = || io::Error::other("the settings lack the database's account");
    let own = match further {
        Some(name) => settings.further_database(name).ok_or_else(unplanned)?,
        None => settings.clone(),
    };
    let user = own.database.endpoint().ok_or_else(unplanned)?.user;
    let password = own.database.password_file.as_ref();
    let password = paths::read_to_string(password.ok_or_else(unplanned)?)?;
    let account = format!("{user}@'127.0.0.1'");
    let statements = format!(
        "CREATE USER IF NOT EXISTS {account} IDENTIFIED BY '{}';\nGRANT ALL ON *.* TO {account} WITH GRANT OPTION;\nSHUTDOWN;\n",
        password.trim()
    );
    // The server's own account must read the file, so its directory keeps the host's other accounts out.
    let private = Permissions::from_mode(0o700);
    let directory = tempfile::Builder::new()
        .permissions(private)
        .tempdir_in(&settings.node.data_dir)?;
    let file = std::path::absolute(directory.path().join("account.sql"))?;
    fs::write(&file, statements)?;
    fs::set_permissions(&file, Permissions::from_mode(0o644))?;

    let project = compose.project().await?;
    let service = project.service(&server.service)?;
    let image = compose
        .engine
        .image(&service.image)
        .await?
        .unwrap_or_default();
    let own = service.command.clone();
    let mut command = own
        .or(service
            .entrypoint
            .is_none()
            .then_some(image.config.cmd.clone()))
        .unwrap_or_default();
    let options = [
        format!("--init-file={INSIDE}"),
        "--skip-networking".to_owned(),
    ];
    match (
        server.kind.start(service, &image.config.cmd),
        command.last_mut(),
    ) {
        (Some(Start::Shell(_)), Some(script)) => {
            *script = format!("{} {}", script.trim_end(), options.join(" "));
        }
        _ => command.extend(options),
    }
    let mount = format!("{}:{INSIDE}:ro", file.display());
    let mut arguments = vec![
        "run",
        "--rm",
        "--no-deps",
        "-T",
        "--volume",
        &mount,
        &server.service,
    ];
    arguments.extend(command.iter().map(String::as_str));
    info!("starting the database server once, to create the agent's account");
    compose.run(false, &arguments).await.map(drop)
}

/// A server without persistence does not save when it stops. Returns its `INFO persistence`, if it has saved.
async fn save_redis(
    compose: &Compose,
    server: &Server,
    settings: &Config,
) -> io::Result<Option<String>> {
    let listed = compose.containers().await?;
    let found = listed.iter().find(|it| it.service() == server.service);
    let Some((found, redis)) = found.zip(settings.redis.as_ref()) else {
        return Ok(None);
    };
    let container = compose.engine.container(&found.id).await?;
    let project = compose.project().await?;
    let address = container.addresses().into_iter().next();
    let Some(address) = address.filter(|_| container.state.running) else {
        return Ok(None);
    };
    let mut access = redis::settings(redis, "");
    access.host = address.to_string();
    access.port = server.kind.port(project.service(&server.service)?);
    match access.call(&["SAVE"]).await {
        Ok(_) => {}
        // A repeated attempt finds the idle container, and a joining host's own server may have another password.
        Err(error)
            if matches!(
                error.code,
                basic_database_types::Code::Connection | basic_database_types::Code::Authentication
            ) =>
        {
            warn!(%error, "cannot save the data in Redis, so only what it saves when it stops is kept");
            return Ok(None);
        }
        Err(error) => {
            return Err(io::Error::other(format!(
                "cannot save the data in Redis: {error}"
            )));
        }
    }
    access
        .call(&["INFO", "persistence"])
        .await
        .map(Some)
        .map_err(io::Error::other)
}

/// Moves what an earlier cluster has left in the directory of a stopped Redis out of the way. The agent would load that
/// append-only file instead of the snapshot that has just been saved.
fn set_outdated_aside(directory: &Path, info: &str) -> io::Result<()> {
    let mut names = vec![
        "basic-agent.json",
        "basic-agent-settings.json",
        "basic-agent-offset.json",
    ];
    if info.contains("aof_enabled:0") {
        names.extend(["appendonlydir", "appendonly.aof"]);
    }
    let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let aside = directory.join(format!("basic-agent/outdated-{time}"));
    let directory = paths::directory(directory, Intent::Write)?;
    for name in names {
        if directory.join(name).symlink_metadata().is_ok() {
            paths::create_dir_all(&aside, 0o755)?;
            let aside = paths::directory(&aside, Intent::Write)?;
            fs::rename(directory.join(name), aside.join(name))?;
        }
    }
    Ok(())
}
