//! `--add-database`: a change that gives the agents one more database server.
//!
//! The data of the source, where the command runs, becomes the cluster's. The source is the writer, so it is changed last,
//! and its app uses the plain server until then. The other nodes get a file that keeps them from founding the server's
//! cluster with their own data, which they would otherwise do while the source restarts.
//!
//! No data is replaced before the source's agent has started the server. Until then every step can be undone, and from
//! then on none is, because another node may have newer rows.

use std::path::{Path, PathBuf};

use basic_agent_cluster::stores::databases::AWAITED_SOURCE_FILE;
use basic_agent_cluster::stores::primary;
use basic_agent_config::Config;
use basic_database::StoredData;
use basic_os::host::sockets::Address;
use serde::{Deserialize, Serialize};
use toml_edit::DocumentMut;

use super::change::{Change, NamedAccess};
use super::edits::{self, Edit};
use super::local::{self, Planned};
use super::restarts;
use crate::apply::copies::Copies;
use crate::apply::facts::Facts;
use crate::apply::servers::{self, Requirements};
use crate::apply::{checks, units};
use crate::error::{Error, Obstacles, Result, about, refuse};
use crate::host::real::RealHost;
use crate::node::{self, NewNode};
use crate::plan::added_server::{self, AddedServer, Target};
use crate::reach::{self, Survey};
use crate::steps::{Entry, MaskUnits, Saved, Stage, StartUnits, Step, TakeUnits, Task};
use crate::systemd::host_file::{self, Content, HostFile};
use crate::systemd::service::{CONFIG, Service};
use crate::{block_on, takeover};

/// The options with which a server's command names its settings.
const SETTINGS_OPTIONS: [&str; 2] = ["config_file=", "--defaults-file="];

/// What the source tells the other nodes. The edits of the change are its table.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NewServer {
    name: String,
    /// The id of the source.
    source: String,
    password: String,
    requirements: Requirements,
    has_tables: bool,
    bytes: Option<u64>,
    /// Who owns the data directory, for a host that lacks it.
    access: Option<NamedAccess>,
    /// Only the source's own copy of the change has this.
    #[serde(skip)]
    own: Option<AddedServer>,
}

/// The result of [`change`].
pub enum Addition {
    /// The cluster has that server already, under this name.
    Present(String),
    /// The name of the new table, and the change that adds it.
    Planned(String, Box<Change>),
}

/// The steps on one host, apart from their order.
struct Parts {
    name: String,
    is_source: bool,
    /// These leave the plain server running.
    preparation: Vec<Step>,
    /// These stop a server that has no unit.
    stops: Vec<Step>,
    masks: MaskUnits,
    /// This keeps the server's own unit from starting, so it must be undone before that starts again.
    freeze: Option<Step>,
    /// The units that stop with the server's, and that the agent does not run.
    dependents: Vec<String>,
}

/// Inspects the `given` server of this host, whose node is `own_id`. It only reads.
pub fn change(given: &str, own_id: &str) -> Result<Addition> {
    let text = local::read()?;
    let settings = node::existing(CONFIG.as_ref())?.config;
    let target = Target::parse(given)?;
    if let Some(addition) = super::redis::change(&target.address, own_id, &settings)? {
        return Ok(addition);
    } else if settings.database.server.is_none() || settings.compose.is_some() {
        return Err(refuse(
            "a server can be added only beside one that is installed on the host, and has the topology primary",
            "run `basic-agent uninstall` on the writer, and then `basic-agent setup`. Or point the app on all hosts to one server elsewhere",
        ));
    }
    if has_relay_at(&settings, &target.address) {
        return Err(refuse(
            format!(
                "the server at {} is that of [database], and is replicated with all of its databases",
                target.address
            ),
            "name another server",
        ));
    }
    if let Some(name) = name_at(&settings, &target.address) {
        return match host_file::read(marker(&settings, &name))? {
            None => Ok(Addition::Present(name)),
            Some(source) => Err(refuse(
                format!("this host waits for a copy of the database {name} from {source}"),
                format!("run `basic-agent handover {source}`, and repeat the command there"),
            )),
        };
    }
    let (name, own) = added_server::source(&target, &settings)?;
    let account = own.account.as_ref().ok_or_else(unplanned)?;
    let mut change = Change::new(Vec::new(), false)?;
    change.edits.clone_from(&own.edits);
    let (_, node) = with_edits(&text, &own.edits)?;
    let (further, config) = server_of(&node, &name)?;
    let version = block_on(basic_database::installed_version(config.clone()))?;
    let data_dir = &config.data_dir;
    let metadata = data_dir.metadata().map_err(about(data_dir))?;
    let access = NamedAccess::of_directory(&metadata, data_dir)?;
    change.server = Some(NewServer {
        name: name.clone(),
        source: own_id.to_owned(),
        password: account.password.clone(),
        requirements: Requirements {
            version: Some(version.map_err(unusable)?),
            extensions: Some(added_server::extensions(account)?),
        },
        has_tables: stored(config)?.has_tables,
        bytes: reach::measure(&further).database_bytes,
        access: Some(access),
        own: Some(own),
    });
    Ok(Addition::Planned(name, change.into()))
}

/// What the change does on this host.
pub(super) fn plan(change: &Change, server: &NewServer, before: &Saved) -> Result<Planned> {
    let NewServer { name, source, .. } = server;
    let mut host = RealHost::default();
    let present = node::existing(CONFIG.as_ref())?.config;
    let is_source = server.own.is_some();
    let own = match &server.own {
        Some(own) => own.clone(),
        None => fit(change, server, &present)?,
    };
    let (new, node) = with_edits(&before.text, &own.edits)?;
    let mut notes = vec![restarts::with_agent(&node.settings)];
    let mut directories = Copies::default();
    if is_source {
        notes.push("this host's data becomes the cluster's".to_owned());
    } else {
        notes.extend(check_copy(&node, server)?);
        let access = server.access.as_ref().ok_or_else(unplanned)?;
        directories.add_directory(&server_of(&node, name)?.1.data_dir, access)?;
    }
    notes.extend(own.notes);

    let service = Service::plan(&node.settings)?;
    let mut files = vec![HostFile::of_node(own.password_file, &server.password)];
    files.extend((!is_source).then(|| HostFile::of_node(marker(&present, name), source)));
    let rules = service.files.early.iter();
    files.extend(
        rules
            .filter(|file| matches!(file.content, Content::Appended(_)))
            .cloned(),
    );
    files.extend(local::new_sandbox(&service, &node)?);
    files.push(local::settings_file(&new, before)?);
    let freeze = service.files.freeze.as_ref();
    let mut facts = Facts::of_files(&mut host, files.iter().chain(freeze))?;
    let managed = Vec::from_iter(present.units().into_iter().map(str::to_owned));
    facts.find_takeover(&mut host, &managed, &own.units)?;
    let (masks, dependents) =
        units::of_added_server(&facts, &managed, &own.units).map_err(Error::from_refusals)?;

    let account = own.account.map(Task::CreateAccount).map(Step::Task);
    let written = files.iter().map(|file| file.step(&facts));
    let stop = |process| {
        let relaunch = takeover::relaunch(&process);
        Step::Task(Task::StopProcess { process, relaunch })
    };
    let entries = sequence(Parts {
        name: name.clone(),
        is_source,
        preparation: directories.steps().chain(account).chain(written).collect(),
        stops: own.processes.into_iter().map(stop).collect(),
        masks,
        freeze: freeze.map(|file| file.step(&facts)),
        dependents,
    });
    Ok(Planned {
        node,
        service,
        redis: None,
        entries,
        notes,
    })
}

/// The plain server stops only after the previous agent, so no app on this host finds its port closed. No IO.
fn sequence(parts: Parts) -> Vec<Entry> {
    let Parts {
        name,
        is_source,
        dependents,
        ..
    } = parts;
    let mut entries = Vec::new();
    let mut add = |stage, steps: Vec<Step>| {
        entries.extend(steps.into_iter().map(|step| step.at(stage)));
    };
    let task = |task| vec![Step::Task(task)];
    add(
        Stage::Preparation,
        task(Task::Reconfigure { restarts: true }),
    );
    add(Stage::Preparation, parts.preparation);
    if is_source {
        add(Stage::Preparation, task(Task::CheckServer(name.clone())));
    }
    add(Stage::Agent, task(Task::RestartAgent));
    if !dependents.is_empty() {
        let step = TakeUnits {
            units: Vec::new(),
            dependents: dependents.clone(),
            keeps_running: true,
        };
        add(Stage::App, vec![Step::TakeUnits(step)]);
    }
    add(Stage::App, parts.stops);
    let masks = MaskUnits {
        added_server: Some(name.clone()),
        ..parts.masks
    };
    add(Stage::Servers, vec![Step::MaskUnits(masks)]);
    add(Stage::Agent, Vec::from_iter(parts.freeze));
    if !dependents.is_empty() {
        add(Stage::Agent, vec![Step::StartUnits(StartUnits(dependents))]);
    }
    // Nothing may fail after this step.
    add(Stage::Agent, task(Task::AwaitServer { name, is_source }));
    entries
}

/// The takeover on another host than the source.
fn fit(change: &Change, server: &NewServer, present: &Config) -> Result<AddedServer> {
    let name = &server.name;
    // The name comes from a peer, and becomes that of a directory.
    if !basic_agent_types::sinks::is_name(name) {
        return Err(unplanned());
    }
    let Some(earlier) = present.databases.get(name) else {
        return added_server::copy(name, &change.edits, present);
    };
    let is_waiting = host_file::read(marker(present, name))?.is_some();
    match earlier.password_file.clone().filter(|_| is_waiting) {
        // An interrupted command has taken this host's server over, but the account is a new one.
        Some(password_file) => Ok(AddedServer {
            edits: Vec::from_iter(
                (change.edits.iter())
                    .filter(|edit| edit.field() == "url")
                    .cloned(),
            ),
            password_file,
            ..AddedServer::default()
        }),
        None => Err(refuse(
            format!("this host has [databases.{name}] already, and the writer does not"),
            "if that was added by hand, remove it from this host's settings, and restart its agent",
        )),
    }
}

/// Refuses a host that could not run a copy. Returns the plan's lines about its own data.
fn check_copy(node: &NewNode, server: &NewServer) -> Result<Vec<String>> {
    let (further, mut config) = server_of(node, &server.name)?;
    let data_dir = config.data_dir.clone();
    // The engine can examine a missing directory only if the one above it exists.
    if let Some(outermost) = data_dir
        .ancestors()
        .take_while(|path| !path.exists())
        .last()
    {
        config.data_dir = outermost.to_owned();
    }
    if let Some(file) = settings_files(&config.command).find(|file| !file.exists()) {
        return Err(refuse(
            format!("this host lacks the server's settings, {}", file.display()),
            format!(
                "install {} here as on {}. On Debian, `pg_createcluster` creates the settings of PostgreSQL",
                server
                    .requirements
                    .version
                    .as_deref()
                    .unwrap_or("the server"),
                server.source
            ),
        ));
    }
    let table = format!("databases.{}", server.name);
    let mut notes = Vec::from_iter(servers::check_one(&table, &config, &server.requirements)?);
    let survey = Survey {
        database_bytes: server.bytes,
        ..Survey::default()
    };
    let mut obstacles = Obstacles::default();
    obstacles.note(checks::space(&further, &survey, false));
    let fate = fate_of(stored(config)?, &data_dir, server);
    notes.extend(obstacles.note(fate).flatten());
    obstacles.check().map(|()| notes)
}

/// Says what becomes of a host's own data, unless it has no tables. No IO.
fn fate_of(own: StoredData, data_dir: &Path, server: &NewServer) -> Result<Option<String>> {
    let (path, source) = (data_dir.display(), &server.source);
    if own.is_member {
        Err(refuse(
            format!("{path} holds the data of a cluster's node, which is never replaced"),
            "if that is a leftover, stop its server, and move the directory away",
        ))
    } else if own.has_tables && !server.has_tables {
        Err(refuse(
            format!("the server in {path} has tables, and that of {source} has none"),
            "make the host with the right data the writer with `basic-agent handover NODE`, and repeat the command there",
        ))
    } else {
        Ok(own.has_tables.then(|| {
            format!(
                "this host's server has tables of its own, which are not merged: they are saved beside {path}, and the app gets those of {source}"
            )
        }))
    }
}

fn settings_files(command: &[String]) -> impl Iterator<Item = &Path> {
    let named = |word| {
        let mut options = SETTINGS_OPTIONS.iter();
        options.find_map(|option| str::strip_prefix(word, option))
    };
    let words = command.iter().map(String::as_str);
    words.filter_map(named).map(Path::new)
}

/// Whether the server of `[database]` is at this address.
fn has_relay_at(own: &Config, address: &Address) -> bool {
    match address {
        Address::Ip(address) => {
            let endpoint = own.database.endpoint();
            endpoint.is_some_and(|endpoint| endpoint.port == address.port())
        }
        Address::Unix(path) => (own.database.server.as_ref())
            .is_some_and(|server| server.socket.as_ref() == Some(path)),
    }
}

/// The further server whose relay is at this address.
fn name_at(settings: &Config, address: &Address) -> Option<String> {
    let mut servers = settings.further_databases();
    let found = servers.find(|(_, own)| has_relay_at(own, address));
    found.map(|(name, _)| name.to_owned())
}

fn marker(settings: &Config, name: &str) -> PathBuf {
    // The journal may be undone from another working directory.
    let data_dir = Path::new(crate::systemd::service::STATE_DIR).join(&settings.node.data_dir);
    Config::state_of_database(&data_dir, name).join(AWAITED_SOURCE_FILE)
}

/// The settings with the table, and the node that they describe.
pub(super) fn with_edits(text: &str, table: &[Edit]) -> Result<(DocumentMut, NewNode)> {
    let mut new = edits::parse(text)?;
    edits::apply(&mut new, table)?;
    let (loaded, _) = local::load(text, &new, &Change::default())?;
    Ok((new, NewNode::new(CONFIG.into(), loaded)))
}

/// The settings in which the named server is `[database]`, and those of its engine.
fn server_of(node: &NewNode, name: &str) -> Result<(Config, basic_database::Config)> {
    let further = node.settings.further_database(name).ok_or_else(unplanned)?;
    let mut config = primary::settings(&further, "").ok_or_else(unplanned)?;
    // The checks do not log in, and the password's file is not written yet.
    config.url = config.url.with_password_file(None);
    Ok((further, config))
}

fn stored(config: basic_database::Config) -> Result<StoredData> {
    block_on(basic_database::stored_data(config))?.map_err(unusable)
}

fn unusable(error: basic_database_types::Error) -> Error {
    refuse(error.message, error.next)
}

fn unplanned() -> Error {
    Error::Failed("the change does not describe a database server".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Host;
    use crate::journal::tests::{Site, faults, guard, nginx_site, set_up, visible};
    use crate::journal::{Journal, SERVICE_JOURNAL};

    const UNIT: &str = "mariadb.service";

    fn fate(has_tables: bool, is_member: bool, source_has_tables: bool) -> Result<Option<String>> {
        let own = StoredData {
            has_tables,
            is_member,
        };
        let server = NewServer {
            has_tables: source_has_tables,
            ..NewServer::default()
        };
        fate_of(own, "/data".as_ref(), &server)
    }

    #[test]
    fn a_hosts_own_rows_are_reported_or_refused() {
        assert_eq!(fate(false, false, true).unwrap(), None);
        assert_eq!(fate(false, false, false).unwrap(), None);
        let note = fate(true, false, true).unwrap().unwrap();
        assert!(note.contains("saved beside /data"), "{note}");
        assert!(fate(true, false, false).is_err());
        assert!(fate(false, true, true).is_err());
    }

    #[test]
    fn the_settings_of_both_engines_are_found_in_a_command() {
        let command = ["server", "-c", "config_file=/a", "--defaults-file=/b"].map(str::to_owned);
        let files = Vec::from_iter(settings_files(&command));
        assert_eq!(files, ["/a", "/b"].map(Path::new));
    }

    #[test]
    fn the_server_is_taken_over_or_given_back_whichever_call_fails() {
        let Site {
            host: mut before,
            intent,
        } = nginx_site();
        set_up(&mut before, &intent).unwrap();
        before.add_unit("report.service", false);
        before.add_unit(UNIT, true).dependents = vec!["report.service".to_owned()];
        // The recorded host refuses to start this server beside a running agent.
        before.servers = vec![UNIT.to_owned()];
        let file = HostFile::of_node(CONFIG, "[databases.scores]");
        let mut facts = Facts::of_files(&mut before, [&file]).unwrap();
        let servers = before.servers.clone();
        facts.find_takeover(&mut before, &[], &servers).unwrap();
        let (masks, dependents) = units::of_added_server(&facts, &[], &servers).unwrap();
        let entries = sequence(Parts {
            name: "scores".to_owned(),
            is_source: true,
            preparation: vec![file.step(&facts)],
            stops: Vec::new(),
            masks,
            freeze: None,
            dependents,
        });
        let apply = |host: &mut dyn Host| {
            let mut journal = Journal::load(host, SERVICE_JOURNAL.as_ref())?;
            journal.prune();
            let outcome = journal
                .run(host, &entries)
                .and_then(|()| journal.commit(host));
            journal.undo(host);
            outcome
        };
        before.calls = 0;
        let mut whole = before.clone();
        apply(&mut whole).unwrap();
        assert!(!whole.is_running(UNIT) && whole.is_running("report.service"));
        for fault in faults(whole.calls) {
            let mut host = before.clone();
            host.fault = Some(fault);
            assert!(apply(&mut host).is_err());
            guard(&mut host);
            assert!(
                [visible(&before), visible(&whole)].contains(&visible(&host)),
                "{fault:?}"
            );
        }
    }
}
