//! Checks a change against this host, applies it as steps, and takes it back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basic_agent_cluster::client::local;
use basic_agent_cluster::stores::directories::origins;
use basic_agent_config::{LiveConfig, Loaded};
use basic_os::account::Account;
use basic_os::process::is_executable;
use toml_edit::{DocumentMut, Value};

use super::change::{Change, NamedFile, Phase, Records};
use super::edits::{self, Edit};
use super::restarts;
use crate::apply::check_unchanged;
use crate::apply::copies::Copies;
use crate::apply::facts::Facts;
use crate::apply::intent::{NewDirectory, future_owners};
use crate::error::{Error, Obstacles, Result, about, refuse};
use crate::host::real::RealHost;
use crate::host::{Enablement, Host, Work};
use crate::journal::Transaction;
use crate::node::{self, NewNode};
use crate::plan::LocalRedis;
use crate::public::install::{self, SiteSteps, Source};
use crate::steps::{
    CreateDirectory, Entry, Goal, Reason, Saved, SetAside, Stage, Step, TakeUnits, TakenUnit, Task,
};
use crate::systemd::host_file::{self, Content, HostFile};
use crate::systemd::service::{CONFIG, DROP_IN, Service};
use crate::{Operator, block_on};

/// `backup setup` keeps these in a file of its own, which overrides the configuration file.
const STORAGE_KEYS: [&str; 7] = [
    "dir",
    "url",
    "endpoint",
    "region",
    "key_file",
    "credentials_file",
    "continuous",
];

/// What a change does on this host.
pub(super) struct Planned {
    pub(super) node: NewNode,
    pub(super) service: Service,
    /// A plain server that the steps stop.
    pub(super) redis: Option<LocalRedis>,
    pub(super) entries: Vec<Entry>,
    /// What follows from the steps, for the plan.
    pub(super) notes: Vec<String>,
}

/// The text of this host's configuration file. Needs root.
pub fn read() -> Result<String> {
    Service::enter("configure")?;
    host_file::read(CONFIG)?.ok_or_else(|| {
        refuse(
            format!("no agent is set up as a service on this host, which has no {CONFIG}"),
            "for an agent that you run by hand, edit its file, and run `basic-agent reload`",
        )
    })
}

/// Returns the lines of this host's plan, which has none if the host has the change already. It only reads.
pub fn check(change: &Change) -> Result<Vec<String>> {
    let Planned { entries, notes, .. } = plan(change)?;
    // That step is there only for its undo, and describes the last.
    let is_marker = |it: &&Entry| matches!(it.step, Step::Task(Task::Reconfigure { .. }));
    let (marker, rest): (Vec<_>, Vec<_>) = entries.iter().partition(is_marker);
    Ok(rest
        .into_iter()
        .chain(marker)
        .flat_map(|it| it.step.action().describe())
        .chain(notes)
        .collect())
}

/// Whether a change restarts this host's agent. `None` if the host has the change already. It only reads.
pub fn restarts_agent(change: &Change) -> Result<Option<bool>> {
    let entries = plan(change)?.entries;
    let restarts =
        |entry: &Entry| matches!(entry.step, Step::Task(Task::Reconfigure { restarts: true }));
    Ok((!entries.is_empty()).then(|| entries.iter().any(restarts)))
}

/// Applies a change, and waits until the agent runs with it. After an error, the host has its previous settings.
pub fn apply(change: &Change, output: &mut dyn Operator) -> Result<()> {
    let mut transaction = Transaction::open(CONFIG.as_ref(), true)?;
    let Planned {
        node,
        service,
        redis,
        entries,
        ..
    } = plan(change)?;
    check_unchanged(&entries)?;
    let before = block_on(local::status_of(&node.settings))?;
    let findings = before.iter().flat_map(|it| &it.findings);
    let work = Work {
        service: Some(&service),
        redis: redis.as_ref(),
        known: findings
            .filter(|it| it.is_error())
            .filter_map(|finding| finding.family())
            .collect(),
        ..Work::new(&node, output)
    };
    transaction.journal.change = Some((change.id.clone(), transaction.journal.entries.len()));
    transaction.run(&entries, Some(work))?;
    transaction.commit()
}

/// Takes a change back, unless it has changed nothing here, or another has been made since.
pub fn revert(id: &str) -> Result<()> {
    let mut transaction = Transaction::open_any(CONFIG.as_ref(), true)?;
    transaction.require_complete()?;
    let Some((_, since)) = transaction
        .journal
        .change
        .clone()
        .filter(|(last, _)| last == id)
    else {
        return Ok(());
    };
    transaction
        .undo_from(since, Reason::Failure)?
        .failures
        .pop()
        .map_or(Ok(()), Err)
}

/// `apply-settings`: does what the record of a change asks for, and notes the outcome there. The agent starts this outside
/// its own unit, which may neither write the host's files nor outlive the restart.
pub fn carry_out(data_dir: &Path, id: &str, output: &mut dyn Operator) -> Result<()> {
    Service::enter("apply-settings")?;
    let records = Records::in_data_dir(data_dir);
    let record = records.read(id).map_err(about(data_dir))?;
    let outcome = match record.phase {
        Phase::Requested => apply(&record.change, output).map(|()| Phase::Applied),
        Phase::Following => apply(&record.change, output).map(|()| Phase::Committed),
        Phase::Reverting => revert(id).map(|()| Phase::Reverted),
        _ => return Ok(()),
    };
    let phase = outcome
        .as_ref()
        .map_or_else(|error| Phase::Failed(error.with_causes()), Clone::clone);
    records
        .write(&record.change, phase)
        .map_err(about(data_dir))?;
    outcome.map(drop)
}

fn plan(change: &Change) -> Result<Planned> {
    let mut host = RealHost::default();
    let missing = || Error::Failed(format!("this host has no {CONFIG}"));
    let before = Saved::read(&mut host, CONFIG.as_ref())?.ok_or_else(missing)?;
    if let Some(server) = &change.server {
        return super::server::plan(change, server, &before);
    } else if let Some(redis) = &change.redis {
        return super::redis::plan(change, redis, &before);
    }
    let old = edits::parse(&before.text)?;
    let mut new = old.clone();
    edits::apply(&mut new, &change.edits)?;
    follow_move(&mut new, change);
    if !change.has_safe_defaults && crate::systemd::update::is_agent_root()? {
        basic_agent_config::upgrade::name_root(&mut new);
    }
    edits::refuse_fixed(&old, &new)?;
    let (loaded, needs_restart) = load(&before.text, &new, change)?;
    let node = NewNode::new(CONFIG.into(), loaded);
    let changed = edits::difference(&old, &new);

    let mut obstacles = Obstacles::default();
    for edit in &changed {
        obstacles.note(check_edit(&mut host, edit, change, &node));
    }
    obstacles.note(require_files(&mut host, &changed, change));
    let mut copies = Copies::default();
    let mut files = Vec::new();
    for file in &change.files {
        files.extend(
            obstacles
                .note(copies_of(
                    &mut host,
                    &mut copies,
                    file,
                    change.replaces_files,
                ))
                .unwrap_or_default(),
        );
    }
    // The agent reads a key or a file of variables when it starts or that setting changes, and a script whenever it runs that.
    let has_new_input = change
        .edits
        .iter()
        .filter(|edit| edit.names_file() && !changed.iter().any(|other| other.key == edit.key))
        .flat_map(Edit::texts)
        .any(|named| files.iter().any(|it| it.path == Path::new(&named)));
    let mut directories = Vec::new();
    let paths = &node.settings.directories.paths;
    let mut steps = Vec::from_iter(copies.steps());
    for (path, access) in change
        .owners
        .iter()
        .filter(|(path, _)| paths.values().any(|it| it == *path))
    {
        steps.extend(crate::apply::access::steps(path, access, None)?);
        if path.exists() {
            continue;
        }
        directories.push(NewDirectory {
            path: path.clone(),
            owner: obstacles.note(access.resolve(path).map_err(Error::from)),
            mode: Some(access.mode),
        });
    }
    obstacles.check()?;
    let service = Service::plan_with(&node.settings, &future_owners(&directories), None)?;
    if service.is_root() {
        node.loaded.refuse_root_commands().map_err(|errors| {
            let what = "a job or a service has no user, and would run as root";
            let problems = errors.problems().iter();
            let keys = Vec::from_iter(problems.filter_map(|problem| problem.subject.clone()));
            let next = format!(
                "also set {}, to the app's account or to root",
                keys.join(", ")
            );
            refuse(what, next)
        })?;
    }

    let sandbox = new_sandbox(&service, &node)?;
    let has_new_sandbox = sandbox.is_some();
    files.extend(sandbox);
    if !changed.is_empty() {
        files.push(settings_file(&new, &before)?);
    }
    let mut facts = Facts::of_files(&mut host, &files)?;
    for NewDirectory { path, owner, mode } in directories {
        facts.find_missing(&mut host, &path)?;
        steps.push(Step::CreateDirectory(CreateDirectory {
            created: facts.missing(&path),
            owner,
            mode,
        }));
    }
    let is_new = |it: &&PathBuf| {
        !change.is_own
            && changed
                .iter()
                .flat_map(Edit::texts)
                .any(|text| Path::new(&text) == *it)
    };
    let replaced = Vec::from_iter(change.replaced.iter().filter(is_new));
    for directory in &replaced {
        let saved =
            directory.with_added_extension(format!("before-{}", basic_os::saved::timestamp()));
        steps.extend((!host.list(directory)?.is_empty()).then(|| {
            Step::SetAside(SetAside {
                directory: (*directory).clone(),
                saved: Some(saved),
                failed: None,
            })
        }));
    }
    steps.extend(files.iter().map(|it| it.step(&facts)));
    steps.extend(has_new_sandbox.then_some(Step::Task(Task::HandOverFiles)));
    let units = new_units(&mut host, &changed)?;
    let restarts = needs_restart || has_new_sandbox || has_new_input;
    let mut site = site_steps(change, &changed, &node)?;
    let mut notes = std::mem::take(&mut site.notes);
    if !steps.is_empty() {
        notes.push(if restarts {
            restarts::with_agent(&node.settings)
        } else {
            restarts::in_place(&changed, &old, &new)
        });
    }
    if change.replaced.is_empty() {
        notes.extend(own_files(&mut host, &changed, &node)?);
    }
    Ok(Planned {
        entries: around(site, sequence(steps, units, restarts)),
        node,
        service,
        redis: None,
        notes,
    })
}

/// The unit's drop-in, if the installed one does not allow all that the node needs.
pub(super) fn new_sandbox(service: &Service, node: &NewNode) -> Result<Option<HostFile>> {
    let is_needed = lacks_lines(&service.files.drop_in, !node.settings.jobs.is_empty())?;
    // `uninstall` deletes the drop-in, whatever it has been.
    Ok(is_needed.then(|| HostFile {
        is_nodes: true,
        ..service.files.drop_in.clone()
    }))
}

/// The configuration file with the `new` settings, and the owner and the mode that it has had.
pub(super) fn settings_file(new: &DocumentMut, before: &Saved) -> Result<HostFile> {
    // The file may be a link to one that the operator keeps elsewhere.
    let path = Path::new(CONFIG).canonicalize();
    Ok(HostFile {
        content: Content::Whole(Saved {
            text: new.to_string(),
            access: before.access,
        }),
        purpose: Some(String::new()),
        ..HostFile::of_node(path.map_err(about(CONFIG.as_ref()))?, "")
    })
}

/// Checks the ports that the change takes, and plans the web server's files.
fn site_steps(change: &Change, changed: &[Edit], node: &NewNode) -> Result<SiteSteps> {
    let mut notes = Vec::new();
    if changed.iter().any(|edit| {
        matches!(edit.field(), "ports" | "passthrough" | "limited")
            || edit.name() == "proxy.listen" && !node.settings.proxy.listen.ip().is_loopback()
    }) {
        crate::public::passthrough::check_host(&node.settings)?;
        if let Some(listen) = crate::public::access::check(&node.settings, &mut notes)? {
            return Err(refuse(
                format!(
                    "the proxy at {} would lead around the web server or the firewall",
                    node.settings.proxy.listen
                ),
                format!(
                    "set proxy.listen={listen}. If that is intended, add proxy-port to [app] dismiss"
                ),
            ));
        }
    }
    if changed
        .iter()
        .any(|edit| matches!(edit.field(), "ports" | "passthrough"))
    {
        install::check_ports(&node.settings)?;
        if !node.settings.moved_ports().is_empty() {
            crate::public::project::check_override(&node.settings)?;
        }
    }
    let source = if change.is_own {
        Source::Own
    } else {
        Source::Member
    };
    let site = change
        .site
        .as_ref()
        .map(|it| install::plan(it, source, &node.settings));
    let mut steps = site.transpose()?.unwrap_or_default();
    steps.notes.extend(notes);
    steps.visits.clone_from(&change.visits);
    Ok(steps)
}

/// The web server uses its new files before the agent starts, and after a failure gets its previous ones back last.
fn around(site: SiteSteps, mut entries: Vec<Entry>) -> Vec<Entry> {
    let start = entries.iter().position(|it| it.stage == Stage::Agent);
    let start = start.unwrap_or(entries.len());
    entries.splice(start..start, site.reload.map(|it| it.at(Stage::Agent)));
    if !site.visits.is_empty() {
        entries.push(
            Step::Task(Task::CompareSites {
                visits: site.visits,
            })
            .at(Stage::Agent),
        );
    }
    entries.splice(
        ..0,
        site.early.into_iter().map(|it| it.at(Stage::Preparation)),
    );
    entries
}

/// See [`Change::filled`].
fn require_files(host: &mut dyn Host, changed: &[Edit], change: &Change) -> Result<()> {
    let directories = changed.iter().filter(|edit| edit.field() == "directories");
    for path in directories.flat_map(Edit::texts).map(PathBuf::from) {
        if change.filled.contains(&path) && host.list(&path)?.is_empty() {
            return Err(refuse(
                format!(
                    "the writer has no files in {}, so every host would get an empty directory",
                    path.display()
                ),
                "first make the host that has the files the writer, with `basic-agent handover`. If they are not needed, move them away",
            ));
        }
    }
    Ok(())
}

/// A host may have files of its own in a new directory: uploads from its time as the writer, or an outdated copy.
fn own_files(host: &mut dyn Host, changed: &[Edit], node: &NewNode) -> Result<Vec<String>> {
    let fate = if origins::has_one_writer(&node.settings) {
        let state_dir = node.settings.node.data_dir.join("directories");
        format!(
            "become those of the writer, and any that differ are set aside below {}",
            state_dir.display()
        )
    } else {
        "are merged with those of the other nodes".to_owned()
    };
    let mut notes = Vec::new();
    let directories = changed.iter().filter(|it| it.field() == "directories");
    for path in directories.flat_map(Edit::texts) {
        if !host.list(path.as_ref())?.is_empty() {
            notes.push(format!("the files in {path} {fate}"));
        }
    }
    Ok(notes)
}

/// Puts the steps in their order. There are none if no file changes.
fn sequence(files: Vec<Step>, units: Vec<TakenUnit>, restarts: bool) -> Vec<Entry> {
    if files.is_empty() {
        return Vec::new();
    }
    let mut entries = vec![Step::Task(Task::Reconfigure { restarts }).at(Stage::Preparation)];
    entries.extend(files.into_iter().map(|it| it.at(Stage::Preparation)));
    if !units.is_empty() {
        let step = TakeUnits {
            units,
            dependents: Vec::new(),
            keeps_running: true,
        };
        entries.push(Step::TakeUnits(step).at(Stage::App));
    }
    let activation = if restarts {
        vec![Task::StartAgent, Task::AwaitAgent(Goal::Reconfigured)]
    } else {
        vec![Task::ReloadAgent]
    };
    entries.extend(
        activation
            .into_iter()
            .map(|it| Step::Task(it).at(Stage::Agent)),
    );
    entries
}

/// Replaces the previous address of a node that has moved among the seeds.
fn follow_move(settings: &mut DocumentMut, change: &Change) {
    let peer = settings
        .as_table_mut()
        .get_mut("peer")
        .and_then(|it| it.as_table_like_mut());
    let seeds = peer.and_then(|it| it.get_mut("seeds")?.as_array_mut());
    if let Some(((old, new), seeds)) = change.moved.as_ref().zip(seeds) {
        seeds
            .iter_mut()
            .filter(|it| it.as_str() == Some(old))
            .for_each(|it| *it = new.into());
    }
}

/// Validates the new settings as the agent will. Returns them, and whether they take a restart.
pub(super) fn load(old: &str, new: &DocumentMut, change: &Change) -> Result<(Loaded, bool)> {
    let directory = tempfile::tempdir().map_err(about(&std::env::temp_dir()))?;
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        basic_os::atomic::replace(&path, text.as_bytes()).map_err(about(&path))?;
        Ok::<PathBuf, Error>(path)
    };
    // Validation reads some files, which this host may be about to get.
    let mut stand_ins = BTreeMap::new();
    for (index, file) in change
        .files
        .iter()
        .enumerate()
        .filter(|(_, it)| !it.path.exists())
    {
        stand_ins.insert(
            file.path.display().to_string(),
            write(&index.to_string(), &file.text)?,
        );
    }
    let mut new = new.clone();
    for edit in change.edits.iter().filter(|it| it.names_file()) {
        if let Some(path) = edit.texts().first().and_then(|it| stand_ins.get(it)) {
            let value = Value::from(path.display().to_string()).to_string();
            edits::apply(&mut new, &[Edit::set(edit.key.clone(), value)])?;
        }
    }
    let file = write("basic-agent.toml", old)?;
    // A file that was invalid so far has no running agent.
    let running = node::existing(&file).ok().map(LiveConfig::new);
    write("basic-agent.toml", &new.to_string())?;
    let loaded = node::existing(&file).map_err(|errors| {
        let cause = errors
            .one_line()
            .replace(&file.display().to_string(), CONFIG);
        refuse(
            format!("the settings would be invalid: {cause}"),
            "correct the change; keys that need each other go in one command",
        )
    })?;
    let settings = &loaded.config;
    for port in [settings.api.listen.port(), settings.peer.listen.port()] {
        if let Some((name, _)) = settings.store_at(port) {
            return Err(refuse(
                format!("the store {name} cannot have the port {port}, which is the agent's own"),
                "name the port at which the app reaches that store",
            ));
        }
    }
    let reloaded = running.and_then(|it| it.reread().ok());
    Ok((
        loaded,
        reloaded.is_none_or(|it| !it.restart_required().is_empty()),
    ))
}

/// Refuses a setting that names something that this host lacks, or that would have no effect.
fn check_edit(host: &mut dyn Host, edit: &Edit, change: &Change, node: &NewNode) -> Result<()> {
    if edit.key[0] == "backup"
        && STORAGE_KEYS.contains(&edit.field())
        && node.loaded.backup_setup_file().exists()
    {
        return Err(refuse(
            format!("`backup setup` has set {}", edit.name()),
            "change the storage with that command",
        ));
    }
    let Some(first) = edit.texts().into_iter().next() else {
        return Ok(());
    };
    let path = Path::new(&first);
    let is_copied = change.files.iter().find(|it| it.path == path);
    // A command of a project runs in a container, and a relative one in the app's directory.
    let is_on_host = node.settings.compose.is_none() || edit.field() == "update";
    let is_missing = match edit.field() {
        "user" => is_on_host && Account::find(&first).map_err(about(path))?.is_none(),
        "unit" => !host.unit(&first)?.is_loaded,
        "working_dir" => is_on_host && !path.is_dir(),
        _ if edit.names_file() => is_copied.is_none() && !path.is_file(),
        _ if edit.is_command() && is_on_host && (path.is_absolute() || !first.contains('/')) => {
            is_copied.map_or_else(|| !is_executable(&first), |it| it.access.mode & 0o111 == 0)
        }
        _ => false,
    };
    if is_missing {
        let what = format!(
            "{} names {}, which is missing{}",
            edit.name(),
            crate::shown(&first),
            if edit.is_command() {
                " or not executable"
            } else {
                ""
            }
        );
        return Err(refuse(
            what,
            "correct the name, or install it as on the other hosts",
        ));
    }
    Ok(())
}

/// The files to write so that this host has one that the change names. They stay after `uninstall`, like the original.
fn copies_of(
    host: &mut dyn Host,
    copies: &mut Copies,
    file: &NamedFile,
    replaces: bool,
) -> Result<Vec<HostFile>> {
    let copy = |path: PathBuf, content, purpose| HostFile {
        content: Content::Whole(content),
        is_nodes: true,
        ..HostFile::new(path, "", purpose)
    };
    let mut files = Vec::new();
    match Saved::read(host, &file.path)? {
        Some(own) if own.text == file.text || file.is_argument => return Ok(files),
        Some(_) if !replaces => {
            let what = format!("{} has other content here", file.path.display());
            return Err(refuse(
                what,
                "delete it there, or replace it on all nodes with --copy KEY in place of --set",
            ));
        }
        Some(own) => files.push(copy(
            file.path.with_added_extension("old"),
            own,
            "with what this host had there",
        )),
        None => {}
    }
    files.push(copies.of(file)?);
    Ok(files)
}

/// Whether the installed drop-in lacks a setting that this one has. Settings that are no longer needed do no harm.
fn lacks_lines(drop_in: &HostFile, has_jobs: bool) -> Result<bool> {
    let Content::Whole(wanted) = &drop_in.content else {
        return Ok(false);
    };
    let installed = host_file::read(DROP_IN)?.unwrap_or_default();
    Ok(restarts::needs_new_sandbox(
        &installed,
        &wanted.text,
        has_jobs,
    ))
}

/// The units that the agent runs from now on, each after its sockets.
fn new_units(host: &mut dyn Host, changed: &[Edit]) -> Result<Vec<TakenUnit>> {
    let mut units = Vec::new();
    for name in changed
        .iter()
        .filter(|it| it.field() == "unit")
        .flat_map(Edit::texts)
    {
        let name = if name.ends_with(".timer") {
            name
        } else {
            crate::systemd::units::full_name(&name)
        };
        for name in host.unit(&name)?.sockets.into_iter().chain([name]) {
            let unit = host.unit(&name)?;
            let was_enabled = unit.enablement == Enablement::Enabled;
            units.push(TakenUnit {
                name,
                was_running: unit.is_running,
                was_enabled,
            });
        }
    }
    Ok(units)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::tests::{Site, faults, guard, nginx_site, set_up, visible};
    use crate::journal::{Journal, SERVICE_JOURNAL};

    #[test]
    fn a_change_is_whole_or_taken_back_whichever_call_fails() {
        let Site {
            host: mut before,
            intent,
        } = nginx_site();
        set_up(&mut before, &intent).unwrap();
        before.add_unit("mailer.service", false);
        let files = [
            HostFile::of_node("/usr/local/bin/update", "#!/bin/sh"),
            HostFile::of_node(CONFIG, "[deploy]"),
        ];
        let facts = Facts::of_files(&mut before, &files).unwrap();
        let unit = TakenUnit {
            name: "mailer.service".to_owned(),
            was_running: true,
            was_enabled: true,
        };
        let entries = sequence(
            files.iter().map(|it| it.step(&facts)).collect(),
            vec![unit],
            true,
        );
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
        assert!(whole.is_running("mailer.service") && visible(&whole) != visible(&before));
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

    #[test]
    fn a_moved_node_is_replaced_among_the_seeds() {
        let mut settings = edits::parse("[peer]\nseeds = ['a:1', 'b:1']").unwrap();
        let change = Change {
            moved: Some(("a:1".to_owned(), "c:1".to_owned())),
            ..Change::default()
        };
        follow_move(&mut settings, &change);
        assert_eq!(settings["peer"]["seeds"][0].as_str(), Some("c:1"));
        assert_eq!(settings["peer"]["seeds"][1].as_str(), Some("b:1"));
    }
}
