//! `init --recover`: fills the new node before its first start, or makes it a standby site.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use basic_agent_backup::continuous::Location;
use basic_agent_backup::restore::{Purpose, Recovery, Remainder};
use basic_agent_backup::standby::StandbyFiles;
use basic_agent_config::Config;
use basic_agent_mirror::inspect::account::Account;
use basic_database_types::DatabaseUrl;
use basic_os::paths::{self, Intent};
use jiff::Timestamp;
use toml_edit::DocumentMut;

use crate::error::{Error, Result, about, refuse};
use crate::loader::Loader;
use crate::node::{NewNode, quoted};
use crate::plan::{Client, Plan, Request};
use crate::public::proxy_mode::Moved;
use crate::steps::{SetAside, Step, Task};
use crate::takeover::Takeover;
use crate::{Operator, block_on};

/// Without these files in its directory, PostgreSQL takes the distribution's.
const POSTGRES_SETTINGS: [&str; 3] = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"];

/// Refuses a recovery that would go wrong. Any other set-up passes.
pub(crate) fn check(request: &Request, plan: &Plan, node: &NewNode) -> Result<()> {
    let Some(recovery) = request.recovery() else {
        return Ok(());
    };
    let units = plan.service_units.iter().chain(&node.settings.process.unit);
    if let Some(unit) = units.chain(&plan.server_units).next()
        && !request.is_service
    {
        let what = format!("{unit} must not run during the recovery");
        return Err(refuse(what, "give --service"));
    }
    check_host(node, plan)?;
    let lost = recovery.choices.document();
    let lost = lost.map_err(|error| Error::Failed(error.to_string()))?;
    check_passwords(&lost, &node.settings)?;
    check_purpose(recovery, request, plan, node)?;
    if keeps_place(recovery, node) {
        block_on(recovery.require_silence())??;
    }
    Ok(())
}

/// Refuses flags that take an administrator's password away. The new server would admit every local user.
fn check_passwords(lost: &DocumentMut, settings: &Config) -> Result<()> {
    let further = settings.databases.iter().map(|(name, own)| {
        let table = lost.get("databases").and_then(|all| all.get(name));
        (table, own)
    });
    let has_password =
        |url: &DatabaseUrl| (url.password.as_ref()).is_some_and(|text| !text.is_empty());
    for (table, own) in further.chain([(lost.get("database"), &settings.database)]) {
        let text = |key: &str| table?.get(key)?.as_str();
        let former = text("url").and_then(|url| DatabaseUrl::parse_location(url).ok());
        let was_closed =
            text("password_file").is_some() || former.as_ref().is_some_and(has_password);
        let is_closed =
            own.password_file.is_some() || own.connection_url().as_ref().is_some_and(has_password);
        if own.server.is_some() && was_closed && !is_closed {
            return Err(refuse(
                "the administrator of a recovered database server would have no password, although it had one",
                "give the password too, in the URL or with password_file",
            ));
        }
    }
    Ok(())
}

/// Refuses a rehearsal or a standby site that would act beside the cluster of the backup, or could not follow it.
fn check_purpose(
    recovery: &Recovery,
    request: &Request,
    plan: &Plan,
    node: &NewNode,
) -> Result<()> {
    let settings = &node.settings;
    let is_shared = settings.database.is_shared();
    let refusal = match (recovery.purpose, plan.crontab.first()) {
        (Purpose::Replacement, _) => return Ok(()),
        (_, Some(line)) if !request.is_service => refuse(
            format!("{} would run on this host too", line.place()),
            "comment it out, or give --service",
        ),
        (Purpose::StandbySite, _) if !recovery.is_continuous() => refuse(
            format!(
                "the cluster stores no continuous backup in {}",
                recovery.location
            ),
            "run `basic-agent backup setup` on it, or set [backup] continuous there",
        ),
        (Purpose::Rehearsal, _) if has_same_place(recovery, node) => refuse(
            "a rehearsal must not store backups in the cluster's place",
            "leave out backup.url and backup.dir",
        ),
        (Purpose::Rehearsal, _) if !settings.node.is_rehearsal() => refuse(
            "--label would remove the label that marks a rehearsal",
            "leave it out",
        ),
        (Purpose::Rehearsal, _) if is_shared && !request.has("database.url") => refuse(
            "the rehearsal would use the cluster's shared database",
            "give it another with --database URL, and configure this host's app for that too",
        ),
        _ => return Ok(()),
    };
    Err(refusal)
}

/// The directory of the backups that a standby site follows, unless they are in a bucket.
pub(crate) fn followed_directory(request: &Request) -> Option<&Path> {
    let recovery = request.recovery()?;
    match &recovery.location {
        Location::Directory(path) if recovery.purpose == Purpose::StandbySite => Some(path),
        _ => None,
    }
}

/// Whether the new cluster now takes over the place that it was recovered from.
fn keeps_place(recovery: &Recovery, node: &NewNode) -> bool {
    recovery.purpose == Purpose::Replacement && has_same_place(recovery, node)
}

fn has_same_place(recovery: &Recovery, node: &NewNode) -> bool {
    let own = Location::of(&node.settings, &node.settings.offsite);
    own.is_some_and(|own| own.to_string() == recovery.location.to_string())
}

/// Refuses a host on which the result would be wrong.
fn check_host(node: &NewNode, plan: &Plan) -> Result<()> {
    let config = &node.loaded.config;
    // The app would go on writing to the files that are set aside.
    if !launches_app(node) && Client::new(config)?.get(config.app.health.as_str()).is_ok() {
        let what = "the app runs, and the agent does not control it";
        return Err(refuse(what, "stop it, and start it after the recovery"));
    }
    for path in plan.owners.keys().filter(|path| !path.exists()) {
        if let Some(user) = plan.owner_of(path).filter(|it| Account::find(it).is_none()) {
            let what = format!("this host lacks {user}, who owned {}", path.display());
            return Err(refuse(what, "create that user, or the directory"));
        }
    }
    Ok(())
}

pub(crate) fn launches_app(node: &NewNode) -> bool {
    node.settings.process.unit.is_some() || !node.settings.launch.command.words().is_empty()
}

/// Whether the set-up only gives a standby site new settings. Its files are the other site's, and stay.
pub(crate) fn is_standby_site_again(recovery: &Recovery, data_dir: &Path) -> bool {
    let standby = StandbyFiles::in_data_dir(data_dir);
    recovery.purpose == Purpose::StandbySite && standby.exist() && !standby.is_promoted()
}

/// The steps that fill the node, once the app and the servers have stopped. It only reads.
pub(crate) fn steps(recovery: &Recovery, node: &NewNode) -> Result<Vec<Step>> {
    let settings = &node.settings;
    let database = &settings.database;
    let mut steps = Vec::new();
    let mut previous = None;
    let mut further = BTreeMap::new();
    if is_standby_site_again(recovery, &settings.node.data_dir) {
        require_new_directories_empty(node)?;
        require_no_new_server(node)?;
    } else {
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        // The data directory would be deleted, with the log and the files that were set aside.
        let data_dir = quoted(&settings.node.data_dir);
        let kept = quoted(
            &settings
                .node
                .data_dir
                .with_added_extension(format!("failed-{time}")),
        );
        let reversal = format!(
            "{}[ ! -e {data_dir} ] || {{ mv -T {data_dir} {kept} && echo kept: {kept}; }}",
            Takeover::reversal(settings)
        );
        steps.push(Step::Task(Task::Protect { reversal }));
        if let Some(server) = &database.server {
            let step = set_aside(&server.data_dir, &time)?;
            previous.clone_from(&step.saved);
            steps.push(Step::SetAside(step));
        }
        for (name, own) in &settings.databases {
            if let Some(server) = &own.server {
                let step = set_aside(&server.data_dir, &time)?;
                further.extend(step.saved.clone().map(|saved| (name.clone(), saved)));
                steps.push(Step::SetAside(step));
            }
        }
        if let Some(redis) = &settings.redis {
            steps.push(Step::SetAside(set_aside(&redis.data_dir, &time)?));
        }
    }
    // The host's own server stays in use, and the agent's tables would keep its account alive.
    let uses_own_server = database.is_per_node() && database.sqlite_file().is_none();
    steps.push(Step::Task(Task::Restore {
        lines: describe(recovery, node),
        previous,
        further,
        release: (uses_own_server && recovery.purpose != Purpose::StandbySite)
            .then(|| node.file.clone()),
    }));
    Ok(steps)
}

/// Only the first set-up moves a server's own data aside, and a promotion needs its directory empty.
fn require_no_new_server(node: &NewNode) -> Result<()> {
    let followed = crate::node::existing(&node.file)?.config.databases;
    let mut names = node.settings.databases.keys();
    match names.find(|name| !followed.contains_key(*name)) {
        Some(name) => Err(refuse(
            format!(
                "the other site has the database server {name}, which this site does not follow"
            ),
            "run `basic-agent uninstall` here, and repeat the command",
        )),
        None => Ok(()),
    }
}

/// A standby site makes its directories equal to the other site's, which would delete this host's own files in a new one.
fn require_new_directories_empty(node: &NewNode) -> Result<()> {
    let followed = crate::node::existing(&node.file)?.config.directories.paths;
    let directories = node.settings.directories.paths.values();
    for directory in directories.filter(|new| !followed.values().any(|it| it == *new)) {
        let entries =
            basic_os::paths::if_present(directory.read_dir()).map_err(about(directory))?;
        if entries.is_some_and(|mut it| it.next().is_some()) {
            return Err(refuse(
                format!(
                    "{} is to get the other site's files, and has files of this host",
                    directory.display()
                ),
                "move them away, and repeat the command",
            ));
        }
    }
    Ok(())
}

fn describe(recovery: &Recovery, node: &NewNode) -> Vec<String> {
    let place = &recovery.location;
    let mut lines = Vec::new();
    let database = &node.settings.database;
    if database.is_shared() {
        lines.push("leave the shared database as it is, unless it is empty".to_owned());
    } else if database.is_per_node() && database.sqlite_file().is_none() {
        lines.push("save this host's own database, and replace it".to_owned());
    }
    if recovery.purpose == Purpose::StandbySite {
        lines.push(format!(
            "follow the backups in {place}, and run no app until a promotion"
        ));
    } else {
        lines.push(format!("restore {}", recovery.backup.display()));
        let moment = recovery.moment.iter();
        lines.extend(moment.map(|it| format!("take the database and the files as of {it}")));
    }
    if keeps_place(recovery, node) {
        lines.push(format!(
            "store backups in {place}, in the lost cluster's stead"
        ));
    }
    lines
}

/// Fills the node. `previous` is where the host's own database server is now, and `further` where its others are.
/// Nothing is undone while `hold` is open.
pub(crate) fn run(
    recovery: &Recovery,
    node: &NewNode,
    previous: Option<&Path>,
    further: &BTreeMap<String, PathBuf>,
    hold: Stdio,
    output: &mut dyn Operator,
) -> Result<()> {
    let data_dir = &node.settings.node.data_dir;
    let standby = StandbyFiles::in_data_dir(data_dir);
    if is_standby_site_again(recovery, data_dir) {
        return standby.create(recovery).map_err(about(data_dir));
    }
    let database = &node.settings.database;
    let server = database.server.as_ref().map(|it| &it.data_dir);
    let redis = &node.settings.redis;
    let set_aside = further.iter().filter_map(|(name, previous)| {
        let server = node.settings.databases.get(name)?.server.as_ref()?;
        Some((&server.data_dir, previous.as_path()))
    });
    let set_aside = Vec::from_iter(server.zip(previous).into_iter().chain(set_aside));
    for (_, previous) in &set_aside {
        output.remark(&format!(
            "this host's own database is now in {}",
            previous.display()
        ));
    }
    if recovery.purpose == Purpose::StandbySite {
        Takeover::finish(&node.settings, output)?;
        return standby.create(recovery).map_err(about(data_dir));
    }
    standby.remove().map_err(about(data_dir))?;

    let scratch = tempfile::tempdir_in(data_dir).map_err(about(data_dir))?;
    let remainder = Remainder(scratch.path().to_owned());
    let is_replayed = block_on(recovery.replay(&node.settings, &remainder, output))??;
    let loader = Loader::start(&node.loaded, hold)?;
    let is_shared = database.is_shared();
    let loaded = block_on(async {
        if is_replayed {
            remainder.load(loader.api, output).await?;
        } else {
            recovery
                .restore_backup(loader.api, is_shared, output)
                .await?;
        }
        if redis.is_some() {
            recovery
                .restore_redis(loader.api, is_shared, output)
                .await?;
        }
        Ok::<_, basic_agent_backup::Error>(())
    });
    loaded?.map_err(|error| Error::Failed(format!("the restore has failed: {error}")))?;
    loader.stop(output)?;
    if let Some(moved) = Moved::of(recovery)? {
        moved.convert_renewals(&node.settings)?;
    }
    if recovery.purpose == Purpose::Rehearsal {
        let credentials = basic_agent_site::renewal::replicated_credentials(&node.settings);
        for file in credentials.map_err(about(data_dir))? {
            // Deleting many of a directory's files would count as a wipe.
            paths::write(&file, "", 0o600).map_err(about(&file))?;
        }
    }
    let uses_distributions = |previous: &Path| {
        previous.join("PG_VERSION").exists() && !previous.join(POSTGRES_SETTINGS[0]).exists()
    };
    for (server, _) in set_aside
        .iter()
        .filter(|(_, previous)| !is_replayed && uses_distributions(previous))
    {
        for path in POSTGRES_SETTINGS.map(|name| server.join(name)) {
            paths::remove_file(&path).map_err(about(&path))?;
        }
    }
    if keeps_place(recovery, node) {
        block_on(recovery.release())??;
    }
    Ok(())
}

/// The step that leaves an empty directory, in which the agent creates a server with its account.
fn set_aside(directory: &Path, time: &str) -> Result<SetAside> {
    let real = paths::if_present(paths::canonicalize(directory, Intent::Write));
    let real = real.map_err(about(directory))?;
    let saved = real
        .as_ref()
        .map(|it| it.with_added_extension(format!("before-recovery-{time}")));
    let directory = real.unwrap_or_else(|| directory.to_owned());
    Ok(SetAside {
        failed: Some(directory.with_added_extension(format!("failed-{time}"))),
        directory,
        saved,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_keeps_the_administrators_password() {
        let text = |login: &str| {
            format!("[database]\nurl = 'postgres://{login}@127.0.0.1/app'\ndata_dir = '/srv/db'")
        };
        let passes = |lost: &str, given: &str| {
            let node = NewNode::of_text("".into(), &text(given)).unwrap();
            check_passwords(&text(lost).parse().unwrap(), &node.settings).is_ok()
        };
        assert!(passes("agent:secret", "agent:other") && passes("agent", "agent"));
        assert!(!passes("agent:secret", "agent"));
    }
}
