//! A node whose cluster a recovery has replaced: the settings of its agent, and its way into the new cluster.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, absolute};

use basic_agent_cluster::generation::Replacement;
use basic_agent_cluster::stores::adoption::REPLACED_FILE_NAME;
use basic_agent_config::{Loaded, REPLACED_LABEL};
use basic_os::atomic::replace;
use basic_os::{paths, saved};
use basic_sync::storage::RedbStorage;

use crate::Operator;
use crate::error::{Result, about, refuse};
use crate::journal::Transaction;
use crate::node;
use crate::steps::{SetAside, Stage, Step};

/// Returns the settings to run with instead, if the node was replaced. They leave only the API and the alerts.
pub fn prepare(loaded: &Loaded) -> Result<Option<Loaded>> {
    let data_dir = &loaded.config.node.data_dir;
    if Replacement::read(data_dir)
        .map_err(about(&Replacement::file_in(data_dir)))?
        .is_none()
    {
        return Ok(None);
    }
    let path = data_dir.join("replaced.toml");
    let write = || {
        let settings = crate::standby::dormant(loaded, &[], REPLACED_LABEL)?;
        replace(&path, settings.to_string().as_bytes())
    };
    write().map_err(about(&path))?;
    Ok(Some(node::existing(&path)?))
}

/// Moves the data directory of a replaced node away, so that the set-up begins with a new one.
pub fn set_aside(
    data_dir: &Path,
    transaction: &mut Transaction,
    output: &mut dyn Operator,
) -> Result<()> {
    let data_dir = &absolute(data_dir).map_err(about(data_dir))?;
    if Replacement::read(data_dir)
        .map_err(about(data_dir))?
        .is_none()
    {
        return Ok(());
    }
    require_stopped(data_dir)?;
    let saved = data_dir.with_added_extension(format!("replaced-{}", saved::timestamp()));
    let step = Step::SetAside(SetAside {
        directory: data_dir.clone(),
        saved: Some(saved.clone()),
        failed: None,
    });
    transaction.run(&[step.at(Stage::Preparation)], None)?;
    replace(&data_dir.join(REPLACED_FILE_NAME), b"").map_err(about(data_dir))?;
    output.remark(&format!(
        "the agent's data of the replaced cluster is now in {}",
        saved.display()
    ));
    Ok(())
}

/// Refuses if an agent runs with this data directory.
pub(crate) fn require_stopped(data_dir: &Path) -> Result<()> {
    let store = RedbStorage::file_in(data_dir);
    if paths::if_present(is_locked(&store)).map_err(about(&store))? == Some(true) {
        return Err(refuse(
            "this host's agent still runs",
            "stop it, as with `systemctl stop basic-agent`, and repeat the command",
        ));
    }
    Ok(())
}

/// Whether an agent has this store open.
fn is_locked(store: &Path) -> io::Result<bool> {
    match File::open(store)?.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
