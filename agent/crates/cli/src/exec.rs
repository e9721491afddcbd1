//! `exec`, which becomes a command of the app, and the internal command `run-script`.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::{fs, io};

use basic_agent_app::command::AppCommand;
use basic_agent_app::syntax::parse_env;
use basic_agent_cluster::stores::databases::SQLITE_FILES;
use basic_agent_config::{Config, Environment, Sources};
use basic_agent_setup::systemd::service;
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::jobs::WriterStatus;
use clap::Args;

use crate::client::{Client, Target};
use crate::flags::{ClientArgs, file_or_default};
use crate::output::{Output, shown};
use crate::{CliError, LaunchError, block_on};

/// Flags of `exec`.
#[derive(Debug, Args)]
pub(super) struct Exec {
    #[command(flatten)]
    client: ClientArgs,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Arguments of `run-script`.
#[derive(Debug, Args)]
pub(super) struct RunScript {
    file: PathBuf,
}

impl Exec {
    /// Returns only if the command cannot run.
    pub(super) fn execute(
        mut self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let file = file_or_default(self.client.config.take(), environment);
        let file = file.unwrap_or_else(|| service::CONFIG.into());
        if fs::File::open(&file).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        {
            output.remark(format_args!(
                "error: this account cannot read {}; use sudo",
                file.display()
            ));
            return Err(CliError::Attention);
        }
        self.client.config = Some(file.clone());
        let sources = Sources {
            file: Some(file),
            environment: environment.clone(),
            flags: Vec::new(),
        };
        let settings = Config::load(&sources)?.config;
        let client = Client::new(self.client.api(environment)?);
        let name = self.command[0].clone();
        let failed = |error| LaunchError::Spawn(name.clone(), error);
        let command = block_on(async {
            require_writer(&settings, &client, output).await?;
            let shared = shared_variables(&settings, &client)
                .await?
                .map_err(failed)?;
            Ok(AppCommand::prepare(&settings, self.command, shared, None)
                .await
                .map_err(failed)?)
        })?;
        Err(failed(replace_process(&command)).into())
    }
}

impl RunScript {
    pub(super) fn execute(self) -> Result<(), CliError> {
        let read = || {
            io::Result::Ok(serde_json::from_slice::<AppCommand>(&fs::read(
                &self.file,
            )?)?)
        };
        let error = read().map_or_else(|error| error, |command| replace_process(&command));
        Err(LaunchError::Spawn("the script".to_owned(), error).into())
    }
}

fn replace_process(command: &AppCommand) -> io::Error {
    for warning in &command.warnings {
        eprintln!("warning: {}", crate::output::shown(warning));
    }
    command
        .program()
        .map_or_else(|error| error, |program| program.command().exec())
}

/// The writer's SQLite files overwrite those of a standby.
async fn require_writer(
    settings: &Config,
    client: &Client,
    output: &mut Output,
) -> Result<(), CliError> {
    let has_files = settings.database.replicates_pages()
        || !settings.directories.paths.is_empty()
        || settings.may_adopt_paths();
    if !(settings.replicates_sqlite_files() && has_files) {
        return Ok(());
    }
    if settings.replicates_sqlite_beside_server() {
        let stores: BTreeMap<String, DatabaseStatus> =
            client.get(Target::new("/v1/databases")).await?.json()?;
        if !stores.contains_key(SQLITE_FILES) {
            return Ok(());
        }
    }
    let status: WriterStatus = client.get(Target::new("/v1/writer")).await?.json()?;
    if status.is_writer {
        return Ok(());
    }
    let next = match &status.status.report.writer {
        Some(writer) => format!("run the command on the writer, {}", shown(writer)),
        None => "there is no writer now; `basic-agent status` says why".to_owned(),
    };
    output.remark(format_args!(
        "error: this node is not the writer, so a write to an SQLite file would be undone; {next}"
    ));
    Err(CliError::Attention)
}

async fn shared_variables(
    settings: &Config,
    client: &Client,
) -> Result<io::Result<Vec<(String, String)>>, CliError> {
    let Some(file) = &settings.launch.environment else {
        return Ok(Ok(Vec::new()));
    };
    let [tenant, namespace, name] = file.parts();
    if tenant != "default" {
        return Ok(Err(io::Error::other(
            "[app] environment is a tenant's file, which this command cannot read",
        )));
    }
    let target = Target::new("/v1/config").segment(namespace).segment(name);
    let response = client.get(target.parameter("reveal", "true")).await?;
    Ok(parse_env(&response.body).map_err(io::Error::other))
}
