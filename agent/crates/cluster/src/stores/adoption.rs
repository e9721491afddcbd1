//! `[database] auto_adopt`: replaces a new node's own data with the cluster's, as `database adopt` does.
//!
//! The databases decide whose data founds the cluster, and block the others. Only a database that
//! has never served may then give way, because any other may hold acknowledged writes. Two marks
//! show that it has: a file in the agent's data directory, and what replication has left in the
//! database. Either is enough, so the loss of one does no harm.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use basic_agent_config::Config;
use basic_database::Primary;
use basic_database_types::{Error, State};
use basic_os::atomic::sync_parent;
use basic_os::backoff::Backoff;
use basic_rows::Database;
use tokio::time::sleep;
use tracing::{info, warn};

const FILE_NAME: &str = "database.served";
/// The set-up leaves this file in the new data directory of a node whose cluster was replaced. Its database was a
/// cluster's, and may give way all the same.
pub const REPLACED_FILE_NAME: &str = "database.replaced";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Every attempt may save another copy.
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// The task, which never returns. It also runs without the setting, which may be added later.
pub fn task(
    config: &Config,
    database: Database,
    primary: Option<Primary>,
) -> impl Future<Output = ()> + Send + use<> {
    task_below(&config.node.data_dir, config, database, primary)
}

/// Like [`task`], for a further server, whose `config` has a directory below the agent's `data_dir`.
pub(crate) fn task_below(
    data_dir: &Path,
    config: &Config,
    database: Database,
    primary: Option<Primary>,
) -> impl Future<Output = ()> + Send + use<> {
    let mark = config.node.data_dir.join(FILE_NAME);
    let replaced = data_dir.join(REPLACED_FILE_NAME);
    let is_enabled = config.database.auto_adopt;
    async move {
        if matches!(mark.try_exists(), Ok(false)) {
            tokio::select! {
                () = note_service(&database, &mark) => {}
                () = adopt_when_blocked(&database, primary.as_ref(), &mark, &replaced), if is_enabled => {
                    note_service(&database, &mark).await;
                }
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Sets the mark if the database is ready. Call it before the node takes traffic, because the task
/// only polls.
pub fn note_if_ready(config: &Config, database: &Database) {
    let mark = config.node.data_dir.join(FILE_NAME);
    if database.is_ready() && !mark.exists() {
        set(&mark);
    }
}

async fn note_service(database: &Database, mark: &Path) {
    while !database.is_ready() {
        sleep(POLL_INTERVAL).await;
    }
    set(mark);
}

fn set(mark: &Path) {
    let written = File::create(mark).and_then(|_| sync_parent(mark));
    if let Err(error) = written {
        warn!(%error, path = %mark.display(), "cannot record that the database has served");
    }
}

async fn adopt_when_blocked(
    database: &Database,
    primary: Option<&Primary>,
    mark: &Path,
    replaced: &Path,
) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        while database.report().state != Some(State::Blocked) {
            sleep(POLL_INTERVAL).await;
        }
        match adopt_if_new(database, primary, mark, replaced.exists()).await {
            Ok(()) => return,
            Err(error) => {
                warn!(%error, backoff = ?backoff.delay(), "cannot adopt the cluster's data yet");
            }
        }
        sleep(backoff.advance()).await;
    }
}

async fn adopt_if_new(
    database: &Database,
    primary: Option<&Primary>,
    mark: &Path,
    is_replaced: bool,
) -> Result<(), Error> {
    let has_joined = match primary {
        Some(primary) => primary.has_joined(),
        None => database.plan().await?.installed,
    };
    if has_joined && !is_replaced || mark.exists() {
        warn!("[database] auto_adopt does not replace a database that has been part of a cluster");
        set(mark);
        return Ok(());
    }
    info!("saving this node's data and copying the cluster's, because of [database] auto_adopt");
    let saved = database.adopt(false).await?.saved.unwrap_or_default();
    info!(saved = %saved.display(), "adopted the cluster's data");
    Ok(())
}
