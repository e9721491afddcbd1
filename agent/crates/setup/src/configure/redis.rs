//! `--add-database` for a Redis server: a change that gives the agents the Redis that runs on the writer.
//!
//! As in `server`, the source is changed last. The other nodes begin without data, and get a file that keeps them from
//! founding Redis's cluster while the source restarts.

use std::path::{Path, PathBuf};

use basic_agent_cluster::stores::redis::AWAITED_SOURCE_FILE;
use basic_agent_config::Config;
use basic_os::host::sockets::Address;
use serde::{Deserialize, Serialize};

use super::change::Change;
use super::local::{self, Planned};
use super::restarts;
use super::server::{Addition, with_edits};
use crate::apply::facts::Facts;
use crate::apply::units;
use crate::error::{Error, Result, refuse};
use crate::host::Host as _;
use crate::host::real::RealHost;
use crate::node;
use crate::plan::added_redis;
use crate::steps::{Entry, MaskUnits, Saved, SetAside, Stage, StartUnits, Step, Task};
use crate::systemd::host_file::HostFile;
use crate::systemd::service::{CONFIG, STATE_DIR, Service};

/// It stands for Redis where a step or a message names an added server. No table of `[databases]` can have it.
pub const NAME: &str = "[redis]";

/// What the source tells the other nodes. The edits of the change are the table `[redis]`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NewRedis {
    /// The id of the source.
    source: String,
    password: Option<String>,
}

/// Inspects the Redis server at `address` of this host, whose node is `own_id`. `None` if no Redis is there. It only reads.
pub(super) fn change(
    address: &Address,
    own_id: &str,
    settings: &Config,
) -> Result<Option<Addition>> {
    let port = settings.redis.as_ref().map(|redis| redis.url.port);
    if matches!(address, Address::Ip(address) if Some(address.port()) == port) {
        return Ok(Some(Addition::Present(NAME.to_owned())));
    }
    let Some(server) = added_redis::server_at(address) else {
        return Ok(None);
    };
    if port.is_some() || settings.compose.is_some() {
        return Err(refuse(
            "a cluster replicates one Redis server, and that of a Compose project must be one of its containers",
            "move this server's data to that one, or point the app on all hosts to a server elsewhere",
        ));
    }
    let (edits, password) = added_redis::source(&server, address, settings)?;
    let mut change = Change::new(Vec::new(), false)?;
    change.edits = edits;
    change.redis = Some(NewRedis {
        source: own_id.to_owned(),
        password,
    });
    Ok(Some(Addition::Planned(NAME.to_owned(), change.into())))
}

/// What the change does on this host.
pub(super) fn plan(change: &Change, redis: &NewRedis, before: &Saved) -> Result<Planned> {
    let mut host = RealHost::default();
    let present = node::existing(CONFIG.as_ref())?.config;
    let own = added_redis::fit(&change.edits, redis.password.clone(), &present)?;
    let (new, node) = with_edits(&before.text, &own.edits)?;
    let service = Service::plan(&node.settings)?;
    let mut notes = vec![restarts::with_agent(&node.settings)];

    let secrets = own.secrets.into_iter();
    let mut files = Vec::from_iter(secrets.map(|(path, text)| HostFile::of_node(path, text)));
    files.extend((!change.is_own).then(|| HostFile::of_node(marker(&present), &redis.source)));
    files.extend(local::new_sandbox(&service, &node)?);
    files.push(local::settings_file(&new, before)?);
    let mut facts = Facts::of_files(&mut host, &files)?;
    let managed = Vec::from_iter(present.units().into_iter().map(str::to_owned));
    facts.find_takeover(&mut host, &managed, &own.units)?;
    let (masks, dependents) =
        units::of_added_server(&facts, &managed, &own.units).map_err(Error::from_refusals)?;

    let data_dir = node
        .settings
        .redis
        .as_ref()
        .map(|own| own.data_dir.clone())
        .unwrap_or_default();
    let mut outdated = None;
    if change.is_own {
        notes.push(
            "this host's data becomes the cluster's. Redis is unavailable for some seconds"
                .to_owned(),
        );
    } else if !host.list(&data_dir)?.is_empty() || own.running.is_some() {
        // The server with the most keys founds the cluster.
        outdated = Some(SetAside {
            saved: Some(
                data_dir.with_added_extension(format!("saved-{}", basic_os::saved::timestamp())),
            ),
            directory: data_dir.clone(),
            failed: None,
        });
    }
    let entries = sequence(Parts {
        is_source: change.is_own,
        files: files.iter().map(|file| file.step(&facts)).collect(),
        running_in: own.running.is_some().then_some(data_dir),
        masks,
        outdated,
        dependents,
    });
    Ok(Planned {
        node,
        service,
        redis: own.running,
        entries,
        notes,
    })
}

/// The steps on one host, apart from their order.
struct Parts {
    is_source: bool,
    files: Vec<Step>,
    /// The directory of the plain server, if that runs.
    running_in: Option<PathBuf>,
    masks: MaskUnits,
    outdated: Option<SetAside>,
    /// The units that stop with the server's, and that the agent does not run.
    dependents: Vec<String>,
}

/// The agent stops first. The app then writes nothing after the plain server has saved, and no two servers share the data. No IO.
fn sequence(parts: Parts) -> Vec<Entry> {
    let mut entries = vec![Step::Task(Task::Reconfigure { restarts: true }).at(Stage::Preparation)];
    entries.extend(
        parts
            .files
            .into_iter()
            .map(|step| step.at(Stage::Preparation)),
    );
    let mut steps = vec![Step::Task(Task::StopAgent)];
    steps.extend(
        parts
            .running_in
            .map(|data_dir| Step::Task(Task::SaveRedis { data_dir })),
    );
    steps.push(Step::MaskUnits(MaskUnits {
        added_server: Some(NAME.to_owned()),
        ..parts.masks
    }));
    if let Some(outdated) = parts.outdated {
        // The agent's server must have stopped before the former data returns.
        steps.extend([
            Step::SetAside(outdated),
            Step::Task(Task::ManageServer(NAME.to_owned())),
        ]);
    }
    steps.push(Step::Task(Task::StartAgent));
    if !parts.dependents.is_empty() {
        steps.push(Step::StartUnits(StartUnits(parts.dependents)));
    }
    steps.push(Step::Task(Task::AwaitServer {
        name: NAME.to_owned(),
        is_source: parts.is_source,
    }));
    entries.extend(steps.into_iter().map(|step| step.at(Stage::Agent)));
    entries
}

fn marker(settings: &Config) -> PathBuf {
    // The journal may be undone from another working directory.
    Path::new(STATE_DIR)
        .join(&settings.node.data_dir)
        .join(AWAITED_SOURCE_FILE)
}
