//! `run`: reads the configuration and the secret, sets up logging, and runs the agent until it is told to stop.

use std::error::Error;
use std::future::Future;
use std::os::unix::process::CommandExt as _;
use std::time::Duration;
use std::{env, io};

use basic_agent_cluster::error::RunError;
use basic_agent_cluster::members::generations;
use basic_agent_setup::replaced;
use clap::Args;

use basic_agent_backup::standby::StandbyFiles;
use basic_agent_cluster::instrumentation::telemetry;
use basic_agent_cluster::os::resources::OpenFiles;
use basic_agent_config::{Config, Environment, Loaded, PeerSecret};
use basic_agent_setup::standby;
use basic_agent_setup::takeover::Takeover;
use basic_os::program::Program;

use super::output::Output;
use super::settings::{SettingsArgs, command_flag};
use super::{CliError, launch};

/// How long threads blocked in system calls may delay the exit.
const RUNTIME_CLOSE_MAX: Duration = Duration::from_secs(1);

/// Flags of `run`.
#[derive(Debug, Args)]
pub(super) struct Run {
    #[command(flatten)]
    pub(super) settings: SettingsArgs,
    /// The server to launch and supervise, with its arguments.
    #[arg(last = true)]
    pub(super) command: Vec<String>,
}

impl Run {
    /// Reports all configuration errors before anything is opened, bound or written.
    pub(super) fn execute<A, F, E>(self, environment: Environment, agent: A) -> Result<(), CliError>
    where
        A: FnOnce(Loaded, PeerSecret) -> F,
        F: Future<Output = Result<(), E>>,
        E: Error + Send + Sync + 'static,
    {
        if std::process::id() == 1 {
            return launch::init();
        }
        basic_os::listeners::inherit();
        let mut ports = PortsAtExit { stay_open: false };
        let mut sources = self.settings.sources(environment);
        if !self.command.is_empty() {
            sources.flags.push(command_flag(&self.command));
        }
        let mut loaded = Config::load(&sources)?;
        let is_root = rustix::process::geteuid().is_root();
        let upgrade = loaded.write_upgrade(is_root);
        if matches!(upgrade, Ok(true)) {
            loaded = Config::load(&sources)?;
        }
        if is_root {
            loaded.refuse_root_commands()?;
        }
        let settings = loaded.config.clone();
        launch::check_in(
            settings.launch.command.words(),
            settings.process.working_dir.as_deref(),
        )?;
        let secret = loaded.peer_secret.read_or_create()?;
        telemetry::init(&settings.log)?;
        match upgrade {
            Ok(has_changed) => {
                let path = settings.node.data_dir.clone();
                let unusable =
                    |source| CliError::Agent(Box::new(RunError::DataDir { path, source }));
                loaded.mark_upgraded().map_err(unusable)?;
                if has_changed {
                    tracing::info!(
                        "the configuration file now names the choices of the earlier release"
                    );
                }
            }
            Err(error) => tracing::warn!(
                %error,
                "cannot write the choices of the earlier release into the configuration file; they still apply, and `basic-agent config show --origin` shows them"
            ),
        }
        if let Some(file) = loaded.peer_secret.overridden() {
            let file = file.display();
            tracing::warn!(%file, "BASIC_AGENT_PEER_SECRET differs from the secret in the file and takes precedence");
        }
        let mut reduced = replaced::prepare(&loaded)?;
        if reduced.is_none() {
            Takeover::finish(&settings, &mut Output::stdio())?;
            basic_agent_setup::containers::prepare(&settings)?;
            reduced = standby::prepare(&loaded, &mut Output::stdio())?;
        }
        let is_standby_site = reduced.is_some();
        // The promoted node would take a raised limit for the original one, which its app gets.
        if !is_standby_site && let Err(error) = OpenFiles::raise() {
            tracing::warn!(%error, "cannot raise the open file limit");
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .thread_name("basic-agent")
            .enable_all()
            .build()
            .map_err(CliError::Runtime)?;
        let outcome = runtime.block_on(agent(reduced.unwrap_or(loaded), secret));
        ports.stay_open = outcome.is_ok();
        // A pending DNS lookup must not delay the exit.
        runtime.shutdown_timeout(RUNTIME_CLOSE_MAX);
        if is_standby_site && StandbyFiles::in_data_dir(&settings.node.data_dir).is_promoted() {
            let error = start_again();
            return Err(CliError::Agent(
                format!("the site is promoted, and the agent must be started again: {error}")
                    .into(),
            ));
        }
        if generations::is_restart_wanted() {
            let error = start_again();
            return Err(CliError::Agent(
                format!("the agent must be started again: {error}").into(),
            ));
        }
        outcome.map_err(|error| CliError::Agent(Box::new(error)))
    }
}

/// Closes the ports that systemd keeps between two agents, if this one fails. The next may fail too, and visitors who
/// are refused try another address, while those in the kernel's queue only time out.
struct PortsAtExit {
    stay_open: bool,
}

impl Drop for PortsAtExit {
    fn drop(&mut self) {
        if !self.stay_open {
            basic_os::listeners::release_all();
        }
    }
}

/// Replaces this process with a new run of its command, so that a supervisor sees no exit.
fn start_again() -> io::Error {
    // An upgrade may have replaced the file.
    let installed = env::current_exe().ok().filter(|path| path.exists());
    match installed.map_or_else(basic_os::process::own_binary, Ok) {
        Ok(path) => Program::new(path)
            .command()
            .args(env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    }
}
