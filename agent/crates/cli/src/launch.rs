//! What the commands that start processes share, and the internal commands `reap`, `kill-units` and `run-as`.

use std::future::ready;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_agent_app::compose::engine::Engine;
use basic_agent_app::compose::leased::Containers;
use basic_os::process::{is_executable, reaper};
use clap::Args;
use futures_util::future::join_all;

use crate::{CliError, block_on};

/// Why an app or a local cluster was not started.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The app's program does not exist.
    #[error(
        "the app's command {0:?} was not found or is not executable; give the program and each argument separately, and write ./NAME for a file in this directory"
    )]
    NotFound(String),
    /// The system refused to start a program.
    #[error("cannot run {0}")]
    Spawn(String, #[source] io::Error),
    /// A port of the local cluster is taken.
    #[error(
        "cannot listen on port {0}; free it, or choose other ports with --base-port or --app-ports"
    )]
    Port(u16, #[source] io::Error),
    /// The local cluster's directory cannot be written.
    #[error("cannot write to {0}; choose another directory with --dir")]
    Directory(String, #[source] io::Error),
    /// An app of the local cluster failed.
    #[error("the app on {0} did not start: {1}")]
    App(String, String),
    /// An agent of the local cluster failed.
    #[error("an agent exited with code {0}; its log is above")]
    Agent(i32),
}

/// Arguments of `reap`.
#[derive(Debug, Args)]
pub(super) struct Reap {
    stop_timeout_ms: u64,
    #[arg(long)]
    interrupt: bool,
    #[arg(long)]
    leased: bool,
    #[arg(long)]
    unit: Option<String>,
    #[arg(long)]
    engine: Option<PathBuf>,
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

impl Reap {
    pub(super) fn execute(self) -> Result<(), CliError> {
        let (program, arguments) = (&self.command[0], &self.command[1..]);
        let limit = Duration::from_millis(self.stop_timeout_ms);
        if let Some(unit) = &self.unit {
            return exit_with(unit, reaper::run_unit(unit, limit, self.leased));
        } else if let Some(socket) = &self.engine {
            let containers = ready(Containers::new(Engine::at(socket), self.command.clone()));
            let name = "the container";
            return exit_with(
                name,
                reaper::run_managed(name, containers, limit, self.leased),
            );
        }
        exit_with(
            program,
            reaper::run(program, arguments, limit, self.interrupt, self.leased),
        )
    }
}

/// Arguments of `kill-units`.
#[derive(Debug, Args)]
pub(super) struct KillUnits {
    names: Vec<String>,
}

impl KillUnits {
    /// systemd kills the reapers together with the agent, so they cannot enforce the lease then.
    pub(super) async fn execute(self) -> Result<(), CliError> {
        let names = self.names.iter().map(String::as_str);
        join_all(names.map(basic_os::unit::request_kill)).await;
        Ok(())
    }
}

/// Arguments of `run-as`.
#[derive(Debug, Args)]
pub(super) struct RunAs {
    #[arg(long)]
    user: Option<String>,
    #[arg(long)]
    directory: Option<PathBuf>,
    #[arg(long)]
    dies_with_parent: bool,
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

impl RunAs {
    pub(super) fn execute(self) -> ! {
        let error = basic_os::process::launch::execute(
            &self.command,
            self.user.as_deref(),
            self.directory.as_deref(),
            self.dies_with_parent,
        );
        let program = &self.command[0];
        let _ = writeln!(io::stderr(), "error: cannot run {program}: {error}");
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        std::process::exit(if is_missing { 127 } else { 126 })
    }
}

/// Acts as the init process of a container, with the agent as its child.
pub(super) fn init() -> Result<(), CliError> {
    exit_with("the agent", reaper::init())
}

/// Refuses a command whose program does not exist.
pub(super) fn check(command: &[String]) -> Result<(), LaunchError> {
    check_in(command, None)
}

/// The same for a command that runs in another directory.
pub(super) fn check_in(command: &[String], directory: Option<&Path>) -> Result<(), LaunchError> {
    let exists = |program: &str| match directory.filter(|_| program.contains('/')) {
        Some(directory) => is_executable(&directory.join(program).to_string_lossy()),
        None => is_executable(program),
    };
    match command.first() {
        Some(program) if !exists(program) => Err(LaunchError::NotFound(program.clone())),
        _ => Ok(()),
    }
}

fn exit_with(program: &str, code: impl Future<Output = io::Result<i32>>) -> Result<(), CliError> {
    block_on(async {
        std::process::exit(
            code.await
                .map_err(|error| LaunchError::Spawn(program.to_owned(), error))?,
        )
    })
}
