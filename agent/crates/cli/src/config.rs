//! `config check|show|default`: the agent's own configuration.

use clap::{Args, Subcommand};

use basic_agent_config::{Config, Environment, Loaded, default_file};
use basic_agent_setup::SetupError;
use basic_peer::Credentials;

use super::CliError;
use super::output::Output;
use super::settings::SettingsArgs;

/// Flags of `config`.
#[derive(Debug, Args)]
pub(super) struct ConfigCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "parsed once")]
enum Action {
    /// Validate the file, environment and flags as `run` would, without starting the agent.
    Check {
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Print the effective settings.
    Show {
        #[command(flatten)]
        settings: SettingsArgs,
        /// Show the source of each value.
        #[arg(long)]
        origin: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Print a configuration file with every key at its default, explained.
    Default,
    #[command(flatten)]
    Shared(crate::files::FileCommand),
}

impl ConfigCommand {
    pub(super) fn execute(
        self,
        environment: Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self.action {
            Action::Check { settings } => {
                let loaded = Config::load(&settings.sources_or_installed(environment, output))?;
                // Read the secret so that an unusable one is reported now. Do not create it,
                // because nothing is started.
                let secret_exists = loaded.peer_secret.read()?.is_some();
                read_certificates(&loaded.config)?;
                basic_agent_site::https::Authority::roots(&loaded.config.https)?;
                output.text(&summary(&loaded, secret_exists))
            }
            Action::Show {
                settings,
                origin,
                json,
            } => {
                let loaded = Config::load(&settings.sources_or_installed(environment, output))?;
                if json {
                    output.text(&format!("{:#}\n", loaded.to_json(origin)))
                } else {
                    output.text(&loaded.to_toml(origin))
                }
            }
            Action::Shared(command) => command.execute(&environment, output),
            Action::Default => output.text(&default_file()),
        }
    }
}

/// Reads the configured certificates, so that an unusable one is reported now.
fn read_certificates(config: &Config) -> Result<(), CliError> {
    if let Some(files) = config.access.certificate() {
        files.open_as(basic_agent_config::client_certificate::ClientCertificate::API)?;
    }
    if let Some(files) = config.proxy.certificate() {
        files.open()?;
    }
    // The certificate must name the node. If the id is only in the data directory, it is checked at
    // startup instead.
    if let (Some(files), Some(id)) = (config.peer.certificate_files(), &config.node.id) {
        let cluster = config.node.cluster.as_str();
        Credentials::from_files(&files, cluster, id.as_str()).map_err(SetupError::Credentials)?;
    }
    Ok(())
}

fn summary(loaded: &Loaded, secret_exists: bool) -> String {
    let Config {
        node,
        peer,
        app,
        api,
        proxy,
        ..
    } = &loaded.config;
    let file = match &loaded.file {
        Some(path) => path.display().to_string(),
        None => "no file; using defaults, environment and flags".to_owned(),
    };
    let id = node
        .id
        .as_ref()
        .map_or("a name stored in the data directory", |id| id.as_str());
    let seeds = match peer.seeds.as_slice() {
        [] => "no seeds, so this node starts a cluster or waits for peers".to_owned(),
        seeds => {
            let seeds: Vec<_> = seeds.iter().map(ToString::to_string).collect();
            format!("seeds {}", seeds.join(", "))
        }
    };
    let made = if secret_exists {
        ""
    } else {
        ", generated on first start"
    };
    format!(
        "ok: {file}\n\
         node   {id}, in cluster {}, data in {}\n\
         peer   {}; {seeds}\n\
         secret {}{made}\n\
         app    {}, health {}, weight {}\n\
         api    http://{}\n\
         proxy  http://{}\n",
        node.cluster,
        node.data_dir.display(),
        peer.advertised(peer.listen),
        loaded.peer_secret,
        app.url,
        app.health.as_str(),
        app.weight,
        api.listen,
        proxy.listen,
    )
}
