//! The agent that runs as this host's service, as `configure` and `uninstall` reach it and its cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_agent_cluster::client::Connection;
use basic_agent_cluster::stores::primary;
use basic_agent_config::{Config, Environment, Loaded, Sources};
use basic_agent_setup::SetupError;
use basic_agent_setup::systemd::service;
use basic_agent_types::jobs::WriterStatus;
use basic_agent_types::members::{Member, Members};
use basic_peer::Connector;
use serde::de::DeserializeOwned;

use crate::client::{Client, Target};
use crate::credentials::CredentialArgs;
use crate::doctor::trust;
use crate::flags::ClientArgs;
use crate::{CliError, block_on};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Installed {
    pub(super) loaded: Loaded,
    connection: Connection,
}

impl Installed {
    pub(super) fn open(
        credentials: &CredentialArgs,
        environment: &Environment,
    ) -> Result<Self, CliError> {
        let args = ClientArgs {
            api: None,
            config: Some(service::CONFIG.into()),
            credentials: credentials.clone(),
        };
        Ok(Self {
            loaded: load(service::CONFIG.into())?,
            connection: args.api(environment)?,
        })
    }

    pub(super) fn client(&self) -> Client {
        Client::new(self.connection.clone())
    }

    pub(super) fn get<T: DeserializeOwned>(&self, path: &'static str) -> Result<T, CliError> {
        block_on(async { Ok(self.client().get(Target::new(path)).await?.json()?) })
    }

    pub(super) fn writer(&self) -> Result<WriterStatus, CliError> {
        self.get("/v1/writer")
    }

    /// This node's id, and the other nodes that belong to the cluster.
    pub(super) fn others(&self) -> Result<(String, Vec<Member>), CliError> {
        let Members {
            own_id,
            mut members,
            ..
        } = self.get("/v1/members")?;
        members.retain(|it| it.agent && it.state != "removed" && it.id != own_id);
        Ok((own_id, members))
    }

    /// A connector to the other nodes' peer ports.
    pub(super) fn connector(&self, id: &str) -> Result<Connector, CliError> {
        let secret = self
            .loaded
            .peer_secret
            .read()?
            .ok_or(SetupError::NoSecret)?;
        let connecting = trust::connector(&self.loaded.config, &secret, Some(id));
        Ok(connecting
            .map_err(|error| CliError::Agent(Box::new(error)))?
            .0)
    }
}

pub(super) fn peer_address(member: &Member) -> Option<SocketAddr> {
    member.addresses.peer.as_deref()?.parse().ok()
}

pub(super) fn is_running(member: &Member) -> bool {
    member.live != Some(false) && member.state != "left"
}

/// Returns false if the condition has not held within `limit`.
pub(super) fn wait(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > limit {
            return false;
        }
        sleep(POLL_INTERVAL);
    }
    true
}

pub(super) fn failure(message: String) -> CliError {
    CliError::Agent(message.into())
}

/// `try-server`, which a set-up runs in the agent's unit.
pub(super) fn try_server(file: PathBuf) -> Result<(), CliError> {
    let settings = load(file)?.config;
    let further = settings
        .further_databases()
        .filter_map(|(_, own)| primary::settings(&own, ""));
    let launcher = basic_agent_app::database_server::launcher();
    block_on(async {
        for server in primary::settings(&settings, "").into_iter().chain(further) {
            let tried = basic_database::try_server(&server, &launcher).await;
            tried.map_err(|error| failure(format!("{error}; {}", error.next)))?;
        }
        Ok(())
    })
}

fn load(file: PathBuf) -> Result<Loaded, CliError> {
    Ok(Config::load(&Sources {
        file: Some(file),
        ..Sources::default()
    })?)
}
