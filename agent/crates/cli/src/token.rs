//! `token`: prints a join token for this node's cluster.

use std::time::{Duration, SystemTime};

use basic_agent_config::durations::parse_duration;
use basic_agent_setup::SetupError;
use basic_peer::Invitation;
use clap::Args;
use serde_json::json;

use super::CliError;
use super::output::Output;
use super::settings::SettingsArgs;
use basic_agent_cluster::keys::{Credential, JoinToken, KeyFile, TokenError};
use basic_agent_config::{Config, Environment, HostPort, PeerSecret};

/// How long a token is valid, unless `--expires` says otherwise.
pub(super) const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
const LIFETIME_MAX: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// Flags of `token`.
#[derive(Debug, Args)]
pub(super) struct Token {
    #[command(flatten)]
    settings: SettingsArgs,
    /// How long the token may join hosts, at most 90d [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    expires: Option<Duration>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Token {
    /// The token derives from the active secret, which after a rotation differs from the configured one.
    pub(super) fn execute(
        self,
        environment: Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let loaded = Config::load(&self.settings.sources_or_installed(environment, output))?;
        let config = &loaded.config;
        let ring = KeyFile::in_directory(&config.node.data_dir).read();
        let secret = match ring.map_err(SetupError::Keys)? {
            Some(ring) => ring.in_use().secret.clone(),
            None => loaded.peer_secret.read()?.ok_or(SetupError::NoSecret)?,
        };
        let expiry = SystemTime::now() + self.expires.unwrap_or(LIFETIME);
        let token = token_of(config, &secret, expiry)?;
        if token.addresses().iter().all(HostPort::is_loopback) {
            output.remark(
                "this token works on this host only: the node advertises a loopback address",
            );
        }
        if self.json {
            let addresses: Vec<String> =
                token.addresses().iter().map(ToString::to_string).collect();
            let response = json!({
                "token": token.expose(),
                "cluster": token.cluster().as_str(),
                "addresses": addresses,
                "expires": humantime::format_rfc3339_seconds(expiry).to_string(),
            });
            return output.document(response.to_string().as_bytes());
        }
        output.text(&format!("{}\n", token.expose()))
    }
}

/// The token of a node's cluster: the node itself and its seeds.
pub(super) fn token_of(
    config: &Config,
    secret: &PeerSecret,
    expiry: SystemTime,
) -> Result<JoinToken, SetupError> {
    let own = config.peer.advertised(config.peer.listen).to_string();
    let own: HostPort = own.parse().map_err(|_| TokenError::Content {
        what: "no address, or one too long",
    })?;
    let mut addresses = vec![own];
    for seed in &config.peer.seeds {
        if !addresses.contains(seed) {
            addresses.push(seed.clone());
        }
    }
    let cluster = config.node.cluster.as_str().parse()?;
    let seconds = expiry.duration_since(SystemTime::UNIX_EPOCH).ok();
    let seconds = seconds.and_then(|since| since.as_secs().try_into().ok());
    let seconds = seconds.ok_or(TokenError::Content { what: "an expiry" })?;
    let credential = Credential::Invitation(Invitation::new(secret.expose(), seconds));
    Ok(JoinToken::new(cluster, addresses, credential)?)
}

fn parse_lifetime(text: &str) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    let lifetime = parse_duration(text)?;
    if lifetime > LIFETIME_MAX {
        return Err("a token is valid for at most 90d".into());
    }
    Ok(lifetime)
}
