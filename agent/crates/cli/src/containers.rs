//! The internal commands for containers: `run-in-image` and `kill-containers`.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::process::Process;
use basic_agent_app::compose::server::Server;
use basic_agent_config::{Config, RunOn, Sources};
use basic_os::paths::Owner;
use clap::Args;

use crate::{CliError, LaunchError, block_on};

/// Arguments of `run-in-image`.
#[derive(Debug, Args)]
pub(super) struct RunInImage {
    image: PathBuf,
    user: u32,
    group: u32,
    #[arg(long, default_value = "/")]
    directory: PathBuf,
    #[arg(long)]
    dies_with_parent: bool,
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Arguments of `kill-containers`.
#[derive(Debug, Args)]
pub(super) struct KillContainers {
    config: PathBuf,
}

impl RunInImage {
    pub(super) fn execute(self) -> ! {
        let owner = Owner {
            user: self.user,
            group: self.group,
        };
        let error = basic_agent_app::compose::sandbox::execute(
            &self.image,
            owner,
            &self.directory,
            self.dies_with_parent,
            &self.command,
        );
        let program = &self.command[0];
        // The database's log keeps lines with this word.
        let _ = writeln!(
            io::stderr(),
            "FATAL: cannot run {program} in its image: {error}"
        );
        std::process::exit(126)
    }
}

impl KillContainers {
    /// systemd kills the reapers together with the agent, so they cannot enforce the lease then.
    pub(super) fn execute(self) -> Result<(), CliError> {
        let sources = Sources {
            file: Some(self.config),
            ..Sources::default()
        };
        let settings = Config::load(&sources)?.config;
        let Some(compose) = Compose::of(&settings) else {
            return Ok(());
        };
        // An agent that has refused to start must not end the containers of a plain server.
        let servers = Server::all(&settings);
        if servers.iter().any(|it| it.check_is_taken_over().is_err()) {
            return Ok(());
        }
        let placements = settings.containers();
        let killing = async {
            let mut containers = compose.containers().await?;
            containers.retain(|it| {
                it.is_running() && placements.get(it.service()) == Some(&RunOn::Writer)
            });
            for container in &containers {
                let found = compose.engine.container(&container.id).await;
                if let Ok(process) = found.and_then(|it| Process::open(it.state.pid)) {
                    process.kill();
                }
            }
            for container in &containers {
                compose.engine.stop(&container.id, Duration::ZERO).await?;
                compose.engine.remove(&container.id).await?;
            }
            compose.write_override().await
        };
        block_on(async {
            Ok(killing.await.map_err(|error| {
                LaunchError::Spawn("the container engine's client".to_owned(), error)
            })?)
        })
    }
}
