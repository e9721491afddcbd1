//! Runs the process of a drill in its scratch directory, which shares a disk with live data.
//!
//! The process runs under the reaper, so neither it nor its database server outlives the agent.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use basic_agent_cluster::os::resources::{DiskSpace, bytes};
use basic_os::paths;
use basic_os::process::{Process, own_binary};
use rustix::fs::OFlags;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use super::{Outcome, Plan};

pub(super) const DURATION_MAX: Duration = Duration::from_secs(12 * 3600);
/// The process's data is disposable, and the disk may be filling up.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const DISK_INTERVAL: Duration = Duration::from_millis(100);
/// A drill leaves a tenth of the disk free, within these limits.
const RESERVE_MIN: u64 = 256 << 20;
const RESERVE_MAX: u64 = 4 << 30;

/// `stored` is the size of the backup, which is compressed.
pub(super) async fn run(plan: &Plan, stored: u64) -> Outcome {
    let outcome = match prepare(plan, stored).await {
        Ok(()) => supervise(plan).await,
        Err(error) => Err(error),
    };
    remove(&plan.scratch).await;
    outcome.unwrap_or_else(Outcome::failure)
}

/// The caller tries again after a failure.
pub(super) async fn remove(scratch: &Path) {
    let scratch = scratch.to_owned();
    if let Ok(Err(error)) = spawn_blocking(move || paths::remove_dir_all(scratch)).await
        && error.kind() != io::ErrorKind::NotFound
    {
        debug!(%error, "the scratch directory of the backup drill cannot be removed");
    }
}

async fn prepare(plan: &Plan, stored: u64) -> io::Result<()> {
    let path = &plan.scratch;
    remove(path).await;
    // The database's user must reach its own directory in there. The others are private.
    let created = fs::create_dir(path)
        .and_then(|()| paths::open_with(path, OFlags::DIRECTORY | OFlags::NOFOLLOW, 0))
        .and_then(|directory| directory.set_permissions(Permissions::from_mode(0o711)));
    created.map_err(|it| io::Error::other(format!("cannot create {}: {it}", path.display())))?;
    let further = plan.further.values().map(|further| &further.database);
    let live = Vec::from_iter(
        plan.database
            .iter()
            .chain(further)
            .map(|it| it.settings().data_dir),
    );
    // The servers are restored one after another.
    let live = spawn_blocking(move || live.iter().map(|path| size_of(path)).max()).await?;
    let live = live.unwrap_or(0);
    let needed = 2 * live + 3 * stored;
    let spare = spare_bytes(path)?;
    if spare <= needed {
        return Err(io::Error::other(format!(
            "the drill needs about {} in {}, and that disk can spare {}",
            bytes(needed),
            path.display(),
            bytes(spare)
        )));
    }
    Ok(())
}

async fn supervise(plan: &Plan) -> io::Result<Outcome> {
    let outcome = watch::Sender::new(None);
    let last_line = watch::Sender::new(String::new());
    let senders = (outcome.clone(), last_line.clone());
    let on_line = move |line: &[u8]| match line.strip_prefix(Outcome::PREFIX.as_bytes()) {
        Some(json) => drop(senders.0.send_replace(serde_json::from_slice(json).ok())),
        None => drop((senders.1).send_replace(String::from_utf8_lossy(line).into_owned())),
    };
    let program = own_binary()?.display().to_string();
    let words = [&program, "backup", "drill", "--worker"].map(str::to_owned);
    let variables = vec![(Plan::VARIABLE.to_owned(), serde_json::to_string(plan)?)];
    let mut process = Process::spawn(&words, variables, STOP_TIMEOUT, on_line)?;
    let filling = async {
        while !matches!(spare_bytes(&plan.scratch), Ok(0)) {
            sleep(DISK_INTERVAL).await;
        }
    };
    let cause = tokio::select! {
        code = process.wait() => {
            let lost = || format!("the drill has exited with code {code}: {}", *last_line.borrow());
            return outcome.send_replace(None).ok_or_else(|| io::Error::other(lost()));
        }
        () = filling => format!("the drill was stopped before it filled the disk of {}", plan.scratch.display()),
        () = sleep(DURATION_MAX) => "the drill was stopped after 12 hours".to_owned(),
    };
    process.stop().await;
    Err(io::Error::other(cause))
}

/// The free space beyond the reserve.
fn spare_bytes(path: &Path) -> io::Result<u64> {
    let DiskSpace { free, total } = DiskSpace::at(path)?;
    Ok(free.saturating_sub((total / 10).clamp(RESERVE_MIN, RESERVE_MAX)))
}

/// The size of a file or a directory, without what is unreadable or behind a link inside it.
fn size_of(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        return path.metadata().map_or(0, |it| it.blocks() * 512);
    };
    let entries = entries.flatten().map(|entry| entry.path());
    (entries.filter(|it| !it.is_symlink()).map(|it| size_of(&it))).sum()
}
