//! The flags and variables for the token, the tenant and the trusted certificates.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::sync::OnceLock;

use basic_agent_cluster::client::Connection;
use basic_agent_config::{Environment, HttpUrl};
use basic_agent_types::access::Tenant;
use clap::Args;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use super::CliError;

/// How much of a token file is read.
const TOKEN_BYTES_MAX: u64 = 1024;
/// How much of standard input is read. An invitation lists addresses and collections.
const INPUT_BYTES_MAX: u64 = 64 << 10;
const AS_ARGUMENT: &str = "it is not accepted as an argument, which every account can read in the process list. Nothing was sent";

#[derive(Debug, Clone, Default, Args)]
pub(super) struct TokenArgs {
    /// Read the access token from standard input [env: BASIC_AGENT_TOKEN]
    #[arg(long, value_name = "-", conflicts_with = "token_file")]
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
        let token = match self.token.as_deref() {
            Some("-") => Some(access_token_from_input()?),
            Some(_) => {
                return Err(unusable(
                    "the access token",
                    format!(
                        "{AS_ARGUMENT}\n  next: set BASIC_AGENT_TOKEN, give --token-file FILE, or write `--token -` and give it on standard input. If this host has accounts that you do not trust, also replace that token: `basic-agent access revoke`"
                    ),
                ));
            }
            None => variable,
        };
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
            let tls = basic_agent_cluster::upstream::tls::tls_trusting(&path);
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

/// The token of `link add`. `argument` is what the command line has in its place.
pub(super) fn link_token(
    argument: Option<&str>,
    environment: &Environment,
) -> Result<String, CliError> {
    const WHAT: &str = "the link's token";
    const WAYS: &str = "write `link add -`, and paste it or give it on standard input, or set BASIC_AGENT_LINK_TOKEN";
    let text = match argument {
        Some("-") => read_input(WHAT)?,
        Some(_) => {
            let next = "If this host has accounts that you do not trust, first run `link remove` and `link invite` in the other cluster";
            return Err(unusable(
                WHAT,
                format!("{AS_ARGUMENT}\n  next: {WAYS}. {next}"),
            ));
        }
        None => environment
            .client("LINK_TOKEN")
            .ok_or_else(|| unusable(WHAT, format!("none was given\n  next: {WAYS}")))?,
    };
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

/// A command may connect several times, and standard input can be read only once.
fn access_token_from_input() -> Result<String, CliError> {
    static TOKEN: OnceLock<String> = OnceLock::new();
    if let Some(token) = TOKEN.get() {
        return Ok(token.clone());
    }
    let token = read_input("the access token")?;
    Ok(TOKEN.get_or_init(|| token).clone())
}

/// Asks a person for one line, and otherwise reads standard input to its end.
fn read_input(what: &str) -> Result<String, CliError> {
    let input = io::stdin();
    let read = if input.is_terminal() {
        eprintln!("Paste {what}, and press Enter:");
        let mut line = String::new();
        input.read_line(&mut line).map(|_| line)
    } else {
        basic_os::text::read_from(input.take(INPUT_BYTES_MAX))
    };
    read.map_err(|error| unusable(what, error))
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
