//! Runs the commands of Compose for a node's project.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use basic_agent_config::{ComposeConfig, Config};
use basic_os::program::{Failure, Program, last_lines};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::compose::engine::{Engine, Summary};
use crate::compose::project::{Project, Service};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an operator's own command of Compose may delay the agent's.
const OPERATOR_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Only the agent's commands have this option and its value.
const OWN_OPTION: [&str; 2] = ["--ansi", "never"];

/// When each of a project's files has changed, if it exists.
type Stamps = Vec<Option<SystemTime>>;

#[derive(Debug)]
pub struct Compose {
    pub config: ComposeConfig,
    pub engine: Engine,
    /// The agent's own.
    pub(crate) data_dir: PathBuf,
    /// The services that the agent runs on some node.
    pub(crate) managed: BTreeSet<String>,
    /// The published ports that the agent has taken, each with the loopback port that replaces it.
    pub(crate) moved_ports: std::collections::BTreeMap<u16, u16>,
    /// The services that may run here now.
    pub(crate) placed: Mutex<BTreeSet<String>>,
    /// The project, and when its files had changed before it was read.
    known: Mutex<Option<(Stamps, Arc<Project>)>>,
    /// Two commands at once would both create the network.
    turn: tokio::sync::Mutex<()>,
    /// The start of a container and the periodic check may both repair a volume or an image.
    pub(crate) volumes_turn: tokio::sync::Mutex<()>,
    pub(crate) images_turn: tokio::sync::Mutex<()>,
    /// When the last pull of each service's image has failed.
    pub(crate) failed_pulls: Mutex<std::collections::BTreeMap<String, std::time::Instant>>,
}

impl Compose {
    /// `None` without `[compose]`.
    pub fn of(settings: &Config) -> Option<Self> {
        let config = settings.compose.clone()?;
        Some(Self {
            engine: Engine::at(&config.engine),
            config,
            data_dir: settings.node.data_dir.clone(),
            managed: settings
                .containers()
                .into_keys()
                .map(str::to_owned)
                .collect(),
            moved_ports: settings.moved_ports(),
            placed: Mutex::default(),
            known: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            volumes_turn: tokio::sync::Mutex::default(),
            images_turn: tokio::sync::Mutex::default(),
            failed_pulls: Mutex::default(),
        })
    }

    /// The words of a command with the user's files, and with the agent's if `is_overridden`. They need
    /// [`Compose::variables`].
    pub fn words(&self, is_overridden: bool, arguments: &[&str]) -> Vec<String> {
        let config = &self.config;
        let text = |path: &Path| config.directory.join(path).display().to_string();
        let mut words = config.command.clone();
        words.extend(OWN_OPTION.map(str::to_owned));
        words.extend([
            "--project-directory".to_owned(),
            config.directory.display().to_string(),
        ]);
        words.extend(
            config
                .name
                .iter()
                .flat_map(|name| ["--project-name".to_owned(), name.clone()]),
        );
        let own = is_overridden.then_some(config.override_file.as_path());
        let files = config.files.iter().map(Path::new).chain(own);
        words.extend(files.flat_map(|file| ["--file".to_owned(), text(file)]));
        words.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        words
    }

    pub fn variables(&self) -> Vec<(String, String)> {
        let host = format!("unix://{}", self.engine.socket().display());
        // Every shell sets PWD, and projects use it in the paths of their mounts.
        let directory = self.config.directory.display().to_string();
        vec![
            ("DOCKER_HOST".to_owned(), host),
            ("PWD".to_owned(), directory),
        ]
    }

    /// Reads the project again if one of its files has changed.
    pub async fn project(&self) -> io::Result<Arc<Project>> {
        let files = self.config.files.iter().map(String::as_str).chain([".env"]);
        let changed = |file| {
            self.config
                .directory
                .join(file)
                .metadata()
                .ok()?
                .modified()
                .ok()
        };
        let stamps = Vec::from_iter(files.map(changed));
        if let Some((_, project)) = self.known.lock().as_ref().filter(|(old, _)| *old == stamps) {
            return Ok(project.clone());
        }
        let text = self
            .run(false, &["--profile", "*", "config", "--format", "json"])
            .await?;
        let project = Arc::new(Project::parse(&text)?);
        *self.known.lock() = Some((stamps, project.clone()));
        Ok(project)
    }

    pub async fn containers(&self) -> io::Result<Vec<Summary>> {
        self.engine.containers(&self.project().await?.name).await
    }

    /// Brings a service's containers up to date without starting them, and returns their ids.
    pub async fn create(&self, service: &str) -> io::Result<Vec<String>> {
        let project = self.project().await?;
        let own = project.service(service)?;
        // The periodic check reports a failure, which must not keep the app from starting.
        if let Err(error) = self.keep_volumes().await {
            warn!(%error, "cannot check the project's volumes");
        }
        self.restore_image(&self.image_of(&project, own)).await?;
        let scale = format!("{service}={}", own.replicas());
        self.up(&["--no-start", "--scale", &scale, service]).await?;
        let containers = self.containers().await?.into_iter();
        Ok(containers
            .filter(|container| container.service() == service)
            .map(|container| container.id)
            .collect())
    }

    /// Runs `compose up` for the services among the arguments alone.
    pub async fn up(&self, arguments: &[&str]) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        self.await_operator().await;
        self.write_override().await?;
        let project = self.project().await?;
        let mut words = vec!["up", "--no-deps", "--no-build"];
        // A restart or a failover must start the version that ran before, whatever the tag names by now.
        let mut named = arguments
            .iter()
            .filter_map(|argument| project.services.get(*argument));
        if named.any(Service::replaces_its_image) {
            words.extend(["--pull", "missing"]);
        }
        words.extend(arguments);
        self.run(true, &words).await.map(drop)
    }

    /// A further file for `compose run`, if that would replace the service's image. Older versions have no flag for it.
    pub fn pin_image(&self, project: &Project, service: &str) -> io::Result<Option<String>> {
        if !project.service(service)?.replaces_its_image() {
            return Ok(None);
        }
        let file =
            std::path::absolute(self.data_dir.join(format!("compose-pinned-{service}.json")))?;
        let document = serde_json::json!({ "services": { service: { "pull_policy": "missing" } } });
        basic_os::atomic::replace(&file, document.to_string().as_bytes())?;
        Ok(Some(file.display().to_string()))
    }

    /// Waits a bounded time while somebody's command changes the project's containers. Both commands could fail otherwise.
    pub async fn await_operator(&self) {
        let began = Instant::now();
        while began.elapsed() < OPERATOR_WAIT && self.is_being_changed() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether somebody's command is changing the project's containers now.
    pub fn is_being_changed(&self) -> bool {
        let directory = self.config.directory.canonicalize().unwrap_or_default();
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut here = processes.filter(|process| {
            fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd == directory)
        });
        here.any(|process| {
            is_change(&fs::read_to_string(process.path().join("cmdline")).unwrap_or_default())
        })
    }

    /// Returns the command's output. No variable of the caller's shell reaches the project.
    pub async fn run(&self, is_overridden: bool, arguments: &[&str]) -> io::Result<String> {
        let words = self.words(is_overridden, arguments);
        let mut program = Program::new(&words[0]);
        program.args(&words[1..]).envs(self.variables());
        program.inherit(|name| name == "PATH" || name == "HOME" || name == "DOCKER_CONFIG");
        program.directory(&self.config.directory);
        let running = async { program.spawn(Stdio::null(), Stdio::piped())?.finish().await };
        let cause = match timeout(COMMAND_TIMEOUT, running).await {
            Ok(Ok(output)) => return Ok(output),
            Ok(Err(Failure::Exit { errors, .. })) => last_lines(&errors, 1).concat(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it did not exit in time".to_owned(),
        };
        let directory = self.config.directory.display();
        Err(io::Error::other(format!(
            "Compose has failed in {directory}: {cause}"
        )))
    }
}

/// An attached `up` never ends, so it does not count.
fn is_change(command_line: &str) -> bool {
    let words = Vec::from_iter(command_line.split('\0'));
    let has = |wanted: &[&str]| words.iter().any(|word| wanted.contains(word));
    words.iter().take(2).any(|word| word.ends_with("compose"))
        && !words.windows(2).any(|pair| pair == OWN_OPTION)
        && !has(&["exec", "run"])
        && (has(&["down", "restart", "stop", "start", "create", "rm"])
            || has(&["up"]) && has(&["-d", "--detach"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operators_command_that_ends_is_awaited() {
        for (command, expected) in [
            ("docker compose down", true),
            ("/usr/bin/docker-compose up -d web", true),
            ("docker compose up", false),
            ("docker compose logs -f", false),
            ("docker compose exec web rm x", false),
            ("docker compose --ansi never up --detach db", false),
            ("rm compose.old", false),
        ] {
            assert_eq!(
                is_change(&command.replace(' ', "\0")),
                expected,
                "{command}"
            );
        }
    }
}
