//! `init --recover`: fills the new node before its first start, or makes it a standby site.

use std::path::{Path, PathBuf};

use basic_agent_backup::restore::{Purpose, Recovery, Remainder};
use basic_agent_backup::standby::StandbyFiles;
use basic_agent_config::DatabaseSettings;
use basic_os::paths::{self, Intent, Owner};
use jiff::Timestamp;
use rustix::fs::OFlags;

use crate::error::{Error, Result, about, refuse};
use crate::inspect::roots::Account;
use crate::loader::Loader;
use crate::node::{NewNode, quoted, uninstall_database};
use crate::plan::{Client, Plan};
use crate::takeover::Takeover;
use crate::undo::Undo;
use crate::{Operator, block_on};

/// Without these files in its directory, PostgreSQL takes the distribution's.
const POSTGRES_SETTINGS: [&str; 3] = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"];

/// Refuses a host on which the result would be wrong.
pub(crate) fn check_host(node: &NewNode, plan: &Plan) -> Result<()> {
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
pub(crate) fn is_standby_site_again(recovery: &Recovery, node: &NewNode) -> bool {
    let standby = StandbyFiles::in_data_dir(&node.settings.node.data_dir);
    recovery.purpose == Purpose::StandbySite && standby.exist() && !standby.is_promoted()
}

/// The app and the database server must have been stopped.
pub(crate) fn run(
    recovery: &Recovery,
    node: &NewNode,
    undo: &mut Undo,
    output: &mut dyn Operator,
) -> Result<()> {
    let data_dir = &node.settings.node.data_dir;
    let standby = StandbyFiles::in_data_dir(data_dir);
    if is_standby_site_again(recovery, node) {
        return standby.create(recovery).map_err(about(data_dir));
    }
    let database = &node.settings.database;
    let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    // The undo script would delete it, with the log and the files that were set aside.
    undo.push(keep_failed(data_dir, &time))?;
    undo.push(Takeover::reversal(&node.settings))?;
    let server = database.server().map(|it| &it.data_dir);
    let previous = server.map(|it| set_aside(it, &time, undo, output));
    let previous = previous.transpose()?.flatten();
    let redis = &node.settings.redis;
    if let Some(redis) = redis {
        set_aside(&redis.data_dir, &time, undo, output)?;
    }

    if recovery.purpose == Purpose::StandbySite {
        Takeover::finish(&node.settings, output)?;
        return standby.create(recovery).map_err(about(data_dir));
    }
    standby.remove().map_err(about(data_dir))?;

    let scratch = tempfile::tempdir_in(data_dir).map_err(about(data_dir))?;
    let remainder = Remainder(scratch.path().to_owned());
    let is_replayed = block_on(recovery.replay(&node.settings, &remainder, output))??;
    if database.is_per_node() && database.sqlite_file().is_none() {
        // The host's own server stays in use, and the agent's tables would keep its account alive.
        undo.push(uninstall_database(node)?)?;
    }
    // The agent holds the pipe, so that nothing is undone under it.
    let loader = Loader::start(&node.loaded, undo.hold().map_err(about(data_dir))?)?;
    let is_shared = matches!(database, DatabaseSettings::Shared { .. });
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
    if let Some((server, previous)) = server.zip(previous)
        && !is_replayed
        && previous.join("PG_VERSION").exists()
        && !previous.join(POSTGRES_SETTINGS[0]).exists()
    {
        for path in POSTGRES_SETTINGS.map(|name| server.join(name)) {
            paths::remove_file(&path).map_err(about(&path))?;
        }
    }
    Ok(())
}

/// Leaves an empty directory, in which the agent creates a server with its account. Returns where the old one is.
fn set_aside(
    directory: &Path,
    time: &str,
    undo: &mut Undo,
    output: &mut dyn Operator,
) -> Result<Option<PathBuf>> {
    let directory = match paths::canonicalize(directory, Intent::Write) {
        Ok(directory) => directory,
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(about(directory)(error));
        }
        Err(_) => {
            undo.push(keep_failed(directory, time))?;
            return Ok(None);
        }
    };
    let saved = directory.with_added_extension(format!("before-recovery-{time}"));
    let from = quoted(&saved);
    let to = quoted(&directory);
    let failed = keep_failed(&directory, time);
    undo.push(format!(
        "if [ -e {from} ]; then {failed}; mv -T {from} {to}; fi"
    ))?;
    let moving = || {
        let old = paths::metadata(&directory)?;
        paths::rename(&directory, &saved)?;
        paths::create_dir_all_for(&directory, Some(Owner::of(&old)))?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
        paths::open_with(&directory, flags, 0)?.set_permissions(old.permissions())
    };
    moving().map_err(about(&directory))?;
    output.remark(&format!(
        "this host's own database is now in {}",
        saved.display()
    ));
    Ok(Some(saved))
}

/// The command that moves a directory away after a failure.
fn keep_failed(directory: &Path, time: &str) -> String {
    let kept = quoted(&directory.with_added_extension(format!("failed-{time}")));
    format!("mv -T {} {kept} && echo kept: {kept}", quoted(directory))
}
