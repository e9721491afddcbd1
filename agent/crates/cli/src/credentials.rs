//! The flags and variables for the token, the tenant and the trusted certificates.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use basic_agent_api_types::access::Tenant;
use basic_agent_client::Connection;
use basic_agent_config::{Environment, HttpUrl};
use clap::Args;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use super::CliError;

/// How much of a token file is read.
const TOKEN_BYTES_MAX: u64 = 1024;

#[derive(Debug, Clone, Default, Args)]
pub(super) struct TokenArgs {
    /// The access token; other users can see flags, so prefer the variable or a file [env: BASIC_AGENT_TOKEN]
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    token: Option<String>,
    /// A file that contains the access token [env: BASIC_AGENT_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Default, Args)]
pub(super) struct CredentialArgs {
    #[command(flatten)]
    token: TokenArgs,
    /// PEM certificates to trust for an https address [env: BASIC_AGENT_CA_FILE; default: the system's]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The tenant of documents, shared configuration or a new token [env: BASIC_AGENT_TENANT]
    #[arg(long, value_name = "NAME")]
    tenant: Option<Tenant>,
}

impl TokenArgs {
    /// The `Authorization` header, if a token is given. Flags override variables.
    pub(super) fn headers(&self, environment: &Environment) -> Result<HeaderMap, CliError> {
        let variable = environment
            .client("TOKEN")
            .filter(|_| self.token_file.is_none());
        let token = self.token.clone().or(variable);
        let file = self
            .token_file
            .clone()
            .or(environment.client("TOKEN_FILE").map(PathBuf::from));
        let text = match (token, file) {
            (Some(token), _) => token,
            (None, Some(path)) => File::open(&path)
                .and_then(|file| basic_os::text::read_from(file.take(TOKEN_BYTES_MAX)))
                .map_err(|error| unusable(path.display(), error))?,
            (None, None) => return Ok(HeaderMap::new()),
        };
        let token = text.trim_start_matches('\u{feff}').trim();
        // An empty token must not fall back to the rights of a loopback client.
        let mut value = HeaderValue::try_from(format!("Bearer {token}"))
            .ok()
            .filter(|_| !token.is_empty())
            .ok_or_else(|| unusable("the access token", "it is empty or not one line of text"))?;
        value.set_sensitive(true);
        Ok(HeaderMap::from_iter([(AUTHORIZATION, value)]))
    }
}

impl CredentialArgs {
    pub(super) fn tenant(&self, environment: &Environment) -> Result<Option<Tenant>, CliError> {
        let variable = environment.client("TENANT").map(Tenant::try_from);
        let tenant = self.tenant.clone().map(Ok).or(variable).transpose();
        tenant.map_err(|error| unusable("BASIC_AGENT_TENANT", error))
    }

    pub(super) fn connection(
        &self,
        url: HttpUrl,
        environment: &Environment,
    ) -> Result<Connection, CliError> {
        let mut connection = Connection::from(url);
        connection.headers = self.token.headers(environment)?;
        if let Some(tenant) = self.tenant(environment)? {
            connection.select(&tenant);
        }
        if let Some(path) = self
            .ca_file
            .clone()
            .or(environment.client("CA_FILE").map(PathBuf::from))
        {
            let tls = basic_agent_wiring::tls_trusting(&path);
            let invalid = |_| {
                unusable(
                    path.display(),
                    "it cannot be read, or holds no valid PEM certificate",
                )
            };
            connection.tls = Some(tls.map_err(invalid)?.into());
        }
        Ok(connection)
    }
}

fn unusable(
    what: impl ToString,
    cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> CliError {
    CliError::Credentials {
        what: what.to_string(),
        source: cause.into(),
    }
}
