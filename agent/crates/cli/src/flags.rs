//! Shared flags: the agent's address and the output format.

use std::fs::File;
use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;

use basic_agent_cluster::client::Connection;
use basic_agent_config::{Environment, HostPort, HttpUrl, Sources};
use basic_agent_setup::node::FILE_DEFAULT;
use basic_agent_setup::systemd::service;

use super::CliError;
use super::credentials::CredentialArgs;
use super::output::Output;

/// The default API port, for an address that has only a host.
const API_PORT: &str = ":9401";

/// How a command finds the agent.
#[derive(Debug, Clone, Args)]
pub(super) struct ClientArgs {
    /// The agent's API, such as 127.0.0.1:9401 or `https://HOST:9401` [env: BASIC_AGENT_API; default: as configured]
    #[arg(long, value_name = "URL")]
    pub(super) api: Option<String>,
    /// The configuration file to read the API address from [env: BASIC_AGENT_CONFIG; default: basic-agent.toml, if it
    /// exists]
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    #[command(flatten)]
    pub(super) credentials: CredentialArgs,
}

/// The configuration file that was named, by flag or variable; else the one that `init` and `join` write in the working
/// directory, if it is there.
pub(super) fn file_or_default(
    named: Option<PathBuf>,
    environment: &Environment,
) -> Option<PathBuf> {
    let named = named.or_else(|| environment.config_file());
    named.or_else(|| {
        let usual = PathBuf::from(FILE_DEFAULT);
        usual.is_file().then_some(usual)
    })
}

/// Like [`file_or_default`]; else the service's file, if this user can read it.
pub(super) fn file_or_installed(
    named: Option<PathBuf>,
    environment: &Environment,
) -> Option<PathBuf> {
    let installed = || {
        File::open(service::CONFIG)
            .ok()
            .map(|_| service::CONFIG.into())
    };
    file_or_default(named, environment).or_else(installed)
}

/// Warns if the defaults stand in for the service's file, because they describe no agent of this host.
pub(super) fn warn_of_unreadable_file(sources: &Sources, output: &mut Output) {
    if sources.file.is_none()
        && sources.flags.is_empty()
        && File::open(service::CONFIG).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
    {
        output.remark(format_args!(
            "warning: this account cannot read {}, so the default settings are used; for the service's, use sudo",
            service::CONFIG
        ));
    }
}

/// Output options.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct FormatArgs {
    /// Print the agent's JSON response.
    #[arg(long)]
    pub(super) json: bool,
}

impl ClientArgs {
    /// The agent's address, with the credentials for it.
    pub(super) fn api(&self, environment: &Environment) -> Result<Connection, CliError> {
        self.credentials
            .connection(self.url(environment)?, environment)
    }

    /// Uses the service's configuration file if nothing else names an agent, as the backup commands do for the storage.
    pub(super) fn default_to_installed(&mut self, environment: &Environment) {
        if self.api.is_none() && environment.api().is_none() {
            self.config = file_or_installed(self.config.take(), environment);
        }
    }

    /// The agent's API address: the flag, else `BASIC_AGENT_API`, else the configured listen
    /// address.
    fn url(&self, environment: &Environment) -> Result<HttpUrl, CliError> {
        let given = self
            .api
            .as_ref()
            .map(|api| api.as_ref())
            .or_else(|| environment.api().filter(|_| self.config.is_none()));
        if let Some(value) = given {
            // Lossy conversion is safe: a value that is not UTF-8 is still an invalid URL
            // afterwards.
            let text = value.to_string_lossy();
            // `members` shows addresses without a scheme, and most agents listen on one port.
            let is_host = !text.is_empty() && !text.contains([':', '/']);
            let port = if is_host { API_PORT } else { "" };
            let url = match format!("{text}{port}").parse::<HostPort>() {
                Ok(address) => HttpUrl::parse(&format!("http://{address}")),
                Err(_) => HttpUrl::parse_api(&text),
            };
            return url.map_err(|fault| CliError::ApiUrl {
                value: value.to_owned(),
                fault,
            });
        }
        let environment = environment.clone();
        let sources = Sources {
            file: file_or_default(self.config.clone(), &environment),
            environment,
            flags: Vec::new(),
        };
        Ok(HttpUrl::of_listener(sources.api_listen()?))
    }
}

/// The flags of a command that makes one audited change.
#[derive(Debug, Args)]
pub(super) struct ChangeArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    pub(super) why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
}

impl ChangeArgs {
    /// A request body: the JSON object, with `by` and `why` added.
    pub(super) fn body(&self, mut object: serde_json::Value) -> bytes::Bytes {
        object["by"] = self.by.clone().or_else(crate::user::user).into();
        object["why"] = self.why.clone().into();
        object.to_string().into()
    }
}
