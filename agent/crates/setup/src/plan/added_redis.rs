//! `configure --add-database`: inspects the Redis server of a host whose agent is running.

use std::path::PathBuf;

use basic_agent_config::Config;
use basic_agent_mirror::inspect::service::{Server, Service};
use basic_os::host::sockets::{self, Address};

use super::added_server::{AS_GIVEN, empty_plan, request, without_flags};
use super::redis::{self, LocalRedis, PASSWORD_FILE};
use super::{Result, refuse};
use crate::configure::edits::{self, Edit};

/// What it takes for this host's agent to run Redis.
pub(crate) struct AddedRedis {
    /// These set the keys of `[redis]`.
    pub(crate) edits: Vec<Edit>,
    /// The file with the password, and its text.
    pub(crate) secrets: Vec<(PathBuf, String)>,
    pub(crate) units: Vec<String>,
    pub(crate) running: Option<LocalRedis>,
}

pub(crate) fn server_at(address: &Address) -> Option<Server> {
    let mut servers = Server::all(&sockets::streams()).into_iter();
    servers.find(|server| server.service == Service::Redis && server.is_at(address))
}

/// The table and the password of the server whose data becomes the cluster's.
pub(crate) fn source(
    server: &Server,
    address: &Address,
    settings: &Config,
) -> Result<(Vec<Edit>, Option<String>)> {
    let mut plan = empty_plan(settings)?;
    let sockets = server
        .addresses
        .iter()
        .filter(|own| matches!(own, Address::Unix(_)));
    let used = Vec::from_iter(sockets.chain([address]).cloned());
    let found = redis::examine(&request(), server, &used, &[]).map_err(|cause| {
        refuse(
            format!("the Redis at {address} cannot be taken over, because {cause}"),
            "correct that, or point the app on all hosts to one server elsewhere",
        )
    })?;
    found.take_over(&mut plan, &used, AS_GIVEN)?;
    // Each host listens at its own addresses.
    plan.table("redis").remove("listen");
    let password = plan.secrets.pop().map(|(_, password)| password);
    Ok((
        edits::difference(&Default::default(), &plan.settings),
        password,
    ))
}

/// Fits the source's `table` to this host, as `join` does.
pub(crate) fn fit(
    table: &[Edit],
    password: Option<String>,
    settings: &Config,
) -> Result<AddedRedis> {
    let mut plan = empty_plan(settings)?;
    edits::apply(&mut plan.settings, table)?;
    if let Some(password) = password {
        plan.keep_secret("redis", "password_file", PASSWORD_FILE, password)?;
    }
    redis::follow(&mut plan, &request(), AS_GIVEN).map_err(without_flags)?;
    Ok(AddedRedis {
        edits: edits::difference(&Default::default(), &plan.settings),
        secrets: plan.secrets,
        units: plan.server_units,
        running: plan.redis,
    })
}
