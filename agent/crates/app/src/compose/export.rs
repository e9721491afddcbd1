//! Copies a server's image out of the engine. The server then depends neither on its container nor on the engine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, io};

use basic_agent_config::ComposeConfig;
use basic_database::{Image, Mount};
use basic_os::program::Program;
use http_body_util::BodyExt as _;
use tokio::io::AsyncWriteExt as _;
use tracing::{info, warn};

use crate::compose::Compose;
use crate::compose::engine::Container;
use crate::compose::project::Service;
use crate::compose::server::{Kind, Server, Start};

const NOBODY: u32 = 65534;
/// The entry script of Redis 8 loads every module in this directory.
const REDIS_MODULES: &str = "usr/local/lib/redis/modules";
/// Variables for the entry script, or for clients in the container. They would misdirect the agent's tools.
const OWN_VARIABLES: [&str; 5] = ["PG", "POSTGRES_", "MYSQL_", "MARIADB_", "HOME"];

/// How a server differs from its service.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Staleness {
    /// A restart of the agent applies the change.
    Changed,
    /// The new image has another major version.
    Incompatible,
}

impl Compose {
    /// Starts the servers' idle containers, and updates their copies. A server that has a copy needs no engine.
    pub async fn prepare(&self, servers: &[Server]) -> io::Result<()> {
        servers.iter().try_for_each(Server::check_is_taken_over)?;
        let names = Vec::from_iter(servers.iter().map(|server| server.service.as_str()));
        let started = self.start_idle(&names).await;
        for server in servers {
            let updated = match &started {
                Ok(()) => self.update_image(server).await,
                Err(error) => Err(io::Error::other(error.to_string())),
            };
            let image = updated.or_else(|error| {
                warn!(%error, service = server.service, "cannot update the copy of a server's image");
                let directory = ComposeConfig::image_directory(&self.data_dir, &server.service);
                Image::open(&directory).map_err(|_| error)
            })?;
            if !server.data_dir.exists() {
                server.receive_data(&image, None)?;
            }
            if let Some((file, password)) =
                server.password_file.as_ref().zip(redis_password(&image))
            {
                basic_os::atomic::replace(file, password.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Makes the containers of these servers run, as the override file describes them.
    pub async fn start_idle(&self, services: &[&str]) -> io::Result<()> {
        if services.is_empty() {
            return self.write_override().await;
        }
        // The override calls the servers' volumes external, so Compose would not create one that has been deleted.
        let project = self.project().await?;
        let used = services
            .iter()
            .filter_map(|name| project.services.get(*name))
            .flat_map(|service| &service.volumes);
        for volume in used.filter_map(|mount| project.volumes.get(&mount.source)) {
            if self.engine.volume(&volume.name).await?.is_none() {
                let create = [&["up", "--no-start", "--no-deps", "--no-build"], services].concat();
                self.run(false, &create).await?;
            }
        }
        self.up(&[&["--detach"], services].concat()).await
    }

    /// Makes the copy match the service's container, which must exist, unless the new image cannot read the data. No
    /// server may be running from the copy.
    pub async fn update_image(&self, server: &Server) -> io::Result<Image> {
        let container = self.container_of(&server.service).await?;
        let directory = ComposeConfig::image_directory(&self.data_dir, &server.service);
        let old = basic_os::paths::if_present(Image::open(&directory))?;
        let refused = old
            .as_ref()
            .filter(|image| image.refused.as_ref() == Some(&container.image));
        if let Some(old) = refused {
            return Ok(old.clone());
        } else if old
            .as_ref()
            .is_some_and(|image| image.id == container.image)
        {
            return self.describe(server, &container, &directory).await;
        }
        info!(service = server.service, "copying a server's image");
        let staging = directory.with_added_extension("new");
        self.export(&container.id, &staging).await?;
        let mut new = self.describe(server, &container, &staging).await?;
        if let Some(mut old) = old.filter(|_| server.kind != Kind::Redis)
            && series(&old, server.kind).await? != series(&new, server.kind).await?
        {
            warn!(
                service = server.service,
                "keeping a server's old image, because the new one has another major version"
            );
            fs::remove_dir_all(&staging)?;
            old.refused = Some(container.image);
            return old.save().map(|()| old);
        }
        // A power cut must not leave a description beside half an image.
        Program::new("sync").arg("-f").arg(&staging).run()?;
        let replaced = directory.with_added_extension("old");
        let _ = fs::remove_dir_all(&replaced);
        let _ = fs::rename(&directory, &replaced);
        fs::rename(&staging, &directory)?;
        let _ = fs::remove_dir_all(&replaced);
        new.directory = directory;
        Ok(new)
    }

    /// The part of the version in a server's copy that its data depends on, such as 17 or 11.4.
    pub async fn version_of(&self, server: &Server) -> io::Result<String> {
        let directory = ComposeConfig::image_directory(&self.data_dir, &server.service);
        series(&Image::open(&directory)?, server.kind).await
    }

    /// `None` if the server runs as its container and the project say.
    pub async fn staleness(
        &self,
        server: &Server,
        container: &Container,
    ) -> io::Result<Option<Staleness>> {
        let image = Image::open(&ComposeConfig::image_directory(
            &self.data_dir,
            &server.service,
        ))?;
        let project = self.project().await?;
        if image.refused.as_ref() == Some(&container.image) {
            return Ok(Some(Staleness::Incompatible));
        }
        let is_same = image.id == container.image
            && image.definition == definition(project.service(&server.service)?);
        Ok((!is_same).then_some(Staleness::Changed))
    }

    pub async fn container_of(&self, service: &str) -> io::Result<Container> {
        let containers = self.containers().await?;
        let missing = || io::Error::other(format!("the service {service} has no container"));
        let found = containers
            .iter()
            .find(|container| container.service() == service)
            .ok_or_else(missing)?;
        self.engine.container(&found.id).await
    }

    async fn export(&self, id: &str, directory: &Path) -> io::Result<()> {
        let _ = fs::remove_dir_all(directory);
        // The image may have set-user-ID programs.
        basic_os::paths::create_dir_all(directory, 0o700)?;
        let root = directory.join("root");
        fs::create_dir(&root)?;
        let mut archive = self
            .engine
            .stream(&format!("/containers/{id}/export"))
            .await?;
        let mut tar = Program::new("tar");
        tar.args([
            "--extract",
            "--numeric-owner",
            "--preserve-permissions",
            "--anchored",
            "--exclude=dev/*",
        ]);
        let mut running = tar.directory(&root).spawn(Stdio::piped(), Stdio::null())?;
        let mut input = running
            .child
            .stdin
            .take()
            .ok_or(io::ErrorKind::BrokenPipe)?;
        let copying = async move {
            while let Some(frame) = archive.frame().await {
                let bytes = frame
                    .map_err(io::Error::other)?
                    .into_data()
                    .unwrap_or_default();
                // A failure of `tar` has the better message.
                if input.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            io::Result::Ok(())
        };
        let (copied, unpacked) = tokio::join!(copying, running.finish());
        unpacked.map_err(|error| {
            io::Error::other(format!(
                "cannot unpack the image in {}: {error}",
                root.display()
            ))
        })?;
        fs::set_permissions(&root, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        copied
    }

    async fn describe(
        &self,
        server: &Server,
        container: &Container,
        directory: &Path,
    ) -> io::Result<Image> {
        let project = self.project().await?;
        let service = project.service(&server.service)?;
        let method = container
            .config
            .variables()
            .find(|(name, value)| *name == "POSTGRES_HOST_AUTH_METHOD" && !value.is_empty());
        let variables = container.config.variables();
        let variables = variables
            .filter(|(name, _)| !OWN_VARIABLES.iter().any(|prefix| name.starts_with(prefix)));
        let mut image = Image {
            directory: directory.to_owned(),
            id: container.image.clone(),
            definition: definition(service),
            mounts: mounts(server, container),
            host_auth_method: method.map(|(_, value)| value.to_owned()),
            variables: variables
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            ..Image::default()
        };
        // The old command stays if the new one cannot be read.
        image.command = Image::open(directory)
            .map(|old| old.command)
            .unwrap_or_default();
        image.save()?;

        let details = self
            .engine
            .image(&container.image)
            .await?
            .unwrap_or_default();
        let mut start = server.kind.start(service, &details.config.cmd);
        if let Some(Start::Shell(script)) = &start {
            let mut shell = launcher(&image, &["sh", "-c", &format!("printf '%s\\0' {script}")]);
            shell.envs(
                (container.config.variables())
                    .map(|(name, value)| (format!("{}{name}", Image::PREFIX), value)),
            );
            let words = shell.spawn(Stdio::null(), Stdio::piped())?.finish().await?;
            start = server.kind.read(&Vec::from_iter(
                words.split_terminator('\0').map(str::to_owned),
            ));
        }
        let unknown = || {
            io::Error::other(format!(
                "the command of the service {} does not start its server directly",
                server.service
            ))
        };
        let Some(Start::Words(name, arguments)) = start else {
            return Err(unknown());
        };
        // MariaDB 11 warns about its old name.
        let usual = server
            .kind
            .programs()
            .iter()
            .find(|program| image.find(program).is_some());
        let name = name
            .filter(|_| server.kind != Kind::Mysql)
            .or(usual.map(|program| (*program).to_owned()));
        image.command = [vec![name.ok_or_else(unknown)?], arguments].concat();
        if server.kind == Kind::Redis && service.entrypoint.is_none() {
            image.command.extend(redis_options(&image, container));
        }
        image.save().map(|()| image)
    }
}

/// The container's mounts, and the one with the data also under the host's path, which the agent gives the programs.
fn mounts(server: &Server, container: &Container) -> Vec<Mount> {
    let own = container
        .mounts
        .iter()
        .filter(|mount| matches!(&*mount.r#type, "bind" | "volume"));
    let mut mounts = Vec::from_iter(own.map(|mount| Mount {
        target: mount.destination.clone(),
        source: mount.source.clone(),
        is_read_only: !mount.is_writable,
    }));
    let mut sources = mounts
        .iter()
        .map(|mount| mount.source.canonicalize().unwrap_or(mount.source.clone()));
    let data_dir = server.data_dir.ancestors().find_map(|above| {
        let rest = server.data_dir.strip_prefix(above).ok()?;
        Some(PathBuf::from_iter(
            above.canonicalize().ok()?.iter().chain(rest),
        ))
    });
    let data_dir = data_dir.unwrap_or(server.data_dir.clone());
    let data = sources
        .find(|source| data_dir.starts_with(source))
        .unwrap_or(data_dir);
    mounts.push(Mount {
        target: data.clone(),
        source: data,
        is_read_only: false,
    });
    mounts.sort();
    mounts
}

/// What the entry scripts of Redis and Valkey add to the command.
fn redis_options(image: &Image, container: &Container) -> Vec<String> {
    let modules = fs::read_dir(image.root().join(REDIS_MODULES))
        .into_iter()
        .flatten()
        .flatten();
    let mut modules = Vec::from_iter(modules.map(|entry| entry.file_name().display().to_string()));
    modules.retain(|name| name.ends_with(".so"));
    modules.sort();
    let loading = modules.iter().flat_map(|name| {
        [
            "--loadmodule".to_owned(),
            format!("/{REDIS_MODULES}/{name}"),
        ]
    });
    let flags = container
        .config
        .variable("VALKEY_EXTRA_FLAGS")
        .unwrap_or_default();
    loading
        .chain(flags.split_whitespace().map(str::to_owned))
        .collect()
}

/// The last `requirepass` of a mounted configuration file, or of the command.
fn redis_password(image: &Image) -> Option<String> {
    if let Some(pair) = image
        .command
        .windows(2)
        .rfind(|pair| pair[0] == "--requirepass")
    {
        return Some(pair[1].clone());
    }
    let file = Path::new(image.command.get(1)?);
    let mount = image
        .mounts
        .iter()
        .rfind(|mount| file.starts_with(&mount.target))?;
    let path = PathBuf::from_iter(
        mount
            .source
            .iter()
            .chain(file.strip_prefix(&mount.target).ok()?),
    );
    let text = basic_os::paths::read_to_string(path).ok()?;
    let value = text
        .lines()
        .rev()
        .find_map(|line| line.trim().strip_prefix("requirepass "))?;
    // Only the server reads escapes.
    let value = Some(value.trim()).filter(|password| !password.contains('\\'))?;
    Some(value.trim_matches(['"', '\'']).to_owned())
}

/// The content of the configuration files that a service mounts, by themselves or with their directory.
pub(crate) fn settings_files(service: &Service) -> BTreeMap<PathBuf, String> {
    let mut files = Vec::new();
    for mount in service
        .volumes
        .iter()
        .filter(|mount| mount.r#type == "bind")
    {
        let source = Path::new(&mount.source);
        let entries = fs::read_dir(source).into_iter().flatten().flatten();
        files.extend(entries.map(|entry| entry.path()).chain([source.to_owned()]));
    }
    files.retain(|file| {
        file.is_file()
            && file
                .extension()
                .is_some_and(|extension| extension == "conf" || extension == "cnf")
    });
    let read = |path: PathBuf| Some((path.clone(), basic_os::paths::read_to_string(path).ok()?));
    files.into_iter().filter_map(read).collect()
}

fn definition(service: &Service) -> String {
    let mounts = Vec::from_iter(
        service
            .volumes
            .iter()
            .map(|mount| (&mount.source, &mount.target)),
    );
    let mut words = service.entrypoint.iter().chain(&service.command).flatten();
    let variables = words
        .any(|word| word.contains('$'))
        .then_some(&service.environment);
    let text = serde_json::json!([
        service.entrypoint,
        service.command,
        mounts,
        variables,
        settings_files(service)
    ])
    .to_string();
    blake3::hash(text.as_bytes()).to_string()
}

/// The part of a server's version that its data depends on.
async fn series(image: &Image, kind: Kind) -> io::Result<String> {
    let program = image.command.first().map_or("", String::as_str);
    let version = launcher(image, &[program, "--version"]);
    let text = version
        .spawn(Stdio::null(), Stdio::piped())?
        .finish()
        .await?;
    let number = text
        .split(' ')
        .find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    let parts = if kind == Kind::Postgres { 1 } else { 2 };
    Ok(Vec::from_iter(number.unwrap_or_default().trim().split('.').take(parts)).join("."))
}

fn launcher(image: &Image, words: &[&str]) -> Program {
    let mut launcher = image.launcher(NOBODY, NOBODY);
    launcher.arg("--").args(words);
    launcher
}
