//! The start of a standby site's agent: with reduced settings, or after its promotion with the rest of the data.

use std::fs;
use std::io;
use std::process::Stdio;

use basic_agent_backup::standby::StandbyFiles;
use basic_agent_config::{KEYS_FILE_NAME, Loaded, STANDBY_SITE_LABEL};
use basic_os::atomic::replace;
use toml_edit::{table, value};

use crate::error::{Error, Result, about};
use crate::loader::{Loader, reduced};
use crate::{Operator, block_on, node};

const KEPT_TABLES: [&str; 9] = [
    "node",
    "peer",
    "app",
    "api",
    "log",
    "alerts",
    "alert_rules",
    "alert_receivers",
    "collections",
];
const KEPT_APP_KEYS: [&str; 3] = ["directories", "ignore", "wipes"];
/// No client or node can reach it there.
const PRIVATE_ADDRESS: &str = "127.0.0.1:0";

/// Returns the settings to run with instead, if the node is a standby site. It finishes a promotion.
pub fn prepare(loaded: &Loaded, output: &mut dyn Operator) -> Result<Option<Loaded>> {
    let files = StandbyFiles::in_data_dir(&loaded.config.node.data_dir);
    // The temporary agent of a promotion has that label.
    if !files.exist() || loaded.config.node.is_rehearsal() {
        return Ok(None);
    }
    if files.is_promoted() {
        return finish_promotion(loaded, &files, output).map(|()| None);
    }
    let path = files.agent_settings();
    let write = || {
        replace(&files.node_settings(), loaded.to_file().as_bytes())?;
        replace(
            &path,
            dormant(loaded, &KEPT_APP_KEYS, STANDBY_SITE_LABEL)?
                .to_string()
                .as_bytes(),
        )
    };
    write().map_err(about(&path))?;
    Ok(Some(node::existing(&path)?))
}

/// An interrupted attempt can be repeated.
fn finish_promotion(
    loaded: &Loaded,
    files: &StandbyFiles,
    output: &mut dyn Operator,
) -> Result<()> {
    let data_dir = &loaded.config.node.data_dir;
    let keys = files.keys();
    if keys.exists() {
        fs::rename(&keys, data_dir.join(KEYS_FILE_NAME)).map_err(about(&keys))?;
    }
    let loader = Loader::start(loaded, Stdio::null())?;
    let remainder = files.remainder();
    let has_redis = loaded.config.redis.is_some();
    let outcome = block_on(async {
        remainder.load(loader.api, output).await?;
        if has_redis {
            remainder.load_redis(loader.api, output).await?;
        }
        Ok::<_, basic_agent_backup::Error>(())
    });
    outcome?.map_err(|error| {
        Error::Failed(format!(
            "the promotion is unfinished, and the next start resumes it: {error}"
        ))
    })?;
    loader.stop(output)?;
    files.remove().map_err(about(data_dir))
}

/// The settings of an agent that runs nothing of the app's, and that no client or node can reach.
pub(crate) fn dormant(
    loaded: &Loaded,
    app_keys: &[&str],
    label: &str,
) -> io::Result<toml_edit::DocumentMut> {
    let mut settings = reduced(loaded, &KEPT_TABLES, app_keys, label)?;
    if let Some(peer) = settings.get_mut("peer").and_then(|it| it.as_table_mut()) {
        peer.retain(|key, _| key == "secret_file");
    }
    for name in ["peer", "proxy"] {
        settings.entry(name).or_insert(table())["listen"] = value(PRIVATE_ADDRESS);
    }
    Ok(settings)
}
