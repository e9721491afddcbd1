//! Runs `[deploy] update` or `migrate`, with a time limit, and stores its output.
//!
//! The packaged unit's sandbox would keep a script from changing the app's files. So under systemd a script runs in a
//! unit of its own. Either way it gets its command from a private file, through `basic-agent run-script`, which keeps
//! the version away from systemd's substitutions and the app's secrets out of `systemctl show`.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::future::pending;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{env, process};

use basic_agent_app::command::AppCommand;
use basic_agent_cluster::instrumentation::logs;
use basic_agent_mirror::update::{self, UNIT};
use basic_os::account::Account;
use basic_os::atomic;
use basic_os::process::{Process, own_binary};
use basic_os::unit::Unit;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

const LOG_SOURCE: &str = "deploy";
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Of a unit's output, only this many last bytes are stored.
const OUTPUT_MAX: u64 = 1 << 20;
/// The last lines that a failure quotes, and the characters of each.
const QUOTED_LINES: usize = 15;
const QUOTED_MAX: usize = 300;

/// Why a script has not succeeded.
#[derive(Debug)]
pub(super) struct Failure {
    /// It ends with the last line of the output.
    pub(super) cause: String,
    /// The last lines.
    pub(super) output: Vec<String>,
}

/// Why a script must not be started.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unfit {
    #[error("{0} is missing, or is not executable")]
    Missing(String),
    #[error("the user {0} does not exist")]
    NoUser(String),
    #[error("{name} would run as root, but another account can change {}; give that to root alone, or set [deploy] user", path.display())]
    Changeable {
        name: String,
        path: std::path::PathBuf,
    },
}

/// Refuses a command that cannot run, or that would run as root although another account can change it. It blocks.
pub(super) fn check(command: &AppCommand) -> Result<(), Unfit> {
    let name = &command.words[0];
    let directory = command.directory.as_deref().unwrap_or(".".as_ref());
    let program = find_program(command, directory).ok_or_else(|| Unfit::Missing(name.clone()))?;
    let user = match &command.user {
        Some(name) => {
            Account::find(name)
                .ok()
                .flatten()
                .ok_or_else(|| Unfit::NoUser(name.clone()))?
                .user
        }
        None => rustix::process::geteuid().as_raw(),
    };
    // An argument may be the script of an interpreter.
    let arguments = command.words[1..].iter().map(|word| directory.join(word));
    // Root runs the project's files anyway, and the rest of a command of Compose names files in its container.
    let is_compose = command
        .words
        .iter()
        .any(|word| word == "--project-directory");
    let arguments = arguments.filter(|_| !is_compose);
    let mut files = [program]
        .into_iter()
        .chain(arguments.filter(|path| path.is_file()));
    match files
        .find_map(|file| changeable_part(&file))
        .filter(|_| user == 0)
    {
        Some(path) => Err(Unfit::Changeable {
            name: name.clone(),
            path,
        }),
        None => Ok(()),
    }
}

/// Like [`run`], and keeps the inspection from taking the script's files for the app's data.
pub(super) async fn run_update(
    command: AppCommand,
    data_dir: &Path,
    limit: Duration,
) -> Result<(), Failure> {
    let own = data_dir.to_owned();
    if let Ok(Err(error)) =
        spawn_blocking(move || update::note_start(&own, SystemTime::now())).await
    {
        warn!(%error, "cannot note the start of an update");
    }
    note_end(data_dir, SystemTime::now() + limit + STOP_TIMEOUT).await;
    let outcome = run(command, data_dir, limit, pending()).await;
    note_end(data_dir, SystemTime::now()).await;
    outcome
}

async fn note_end(data_dir: &Path, time: SystemTime) {
    let data_dir = data_dir.to_owned();
    if let Ok(Err(error)) = spawn_blocking(move || update::note_end(&data_dir, time)).await {
        warn!(%error, "cannot note the time of an update");
    }
}

/// Runs a command until it ends, `limit` has passed or `cancelled` gives a reason. Returns once its processes are gone.
pub(super) async fn run(
    command: AppCommand,
    data_dir: &Path,
    limit: Duration,
    cancelled: impl Future<Output = String>,
) -> Result<(), Failure> {
    let name = command.words[0].clone();
    let failed = |error: io::Error| Failure {
        cause: format!("cannot run {name}: {error}"),
        output: Vec::new(),
    };
    let file = absolute(data_dir.join("deploy-script.json")).map_err(failed)?;
    let output = file.with_extension("log");
    let path = file.clone();
    let earlier_output = output.clone();
    let preparing = spawn_blocking(move || {
        check(&command).map_err(io::Error::other)?;
        // systemd can truncate the file by itself only since version 248.
        basic_os::paths::if_present(fs::remove_file(earlier_output))?;
        atomic::replace(&path, &serde_json::to_vec(&command)?)
    });
    preparing
        .await
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(failed)?;

    let last_lines = Arc::new(Mutex::new(VecDeque::<String>::new()));
    let last = last_lines.clone();
    let record = move |line: &[u8]| {
        logs::append(LOG_SOURCE, line);
        if !line.trim_ascii().is_empty() {
            let mut last = last.lock();
            if last.len() == QUOTED_LINES {
                last.pop_front();
            }
            let text = String::from_utf8_lossy(line);
            last.push_back(logs::redact(&text).chars().take(QUOTED_MAX).collect());
        }
    };
    let has_unit = env::var_os("STATE_DIRECTORY").is_some() && rustix::process::geteuid().is_root();
    let words = words(&file, has_unit.then_some(&output)).map_err(failed)?;
    let mut process =
        Process::spawn(&words, Vec::new(), STOP_TIMEOUT, record.clone()).map_err(failed)?;
    let ending = tokio::select! {
        code = process.wait() => Ok(code),
        () = tokio::time::sleep(limit) => Err(format!("did not end within {limit:?} ([deploy] timeout)")),
        reason = cancelled => Err(format!("was stopped, because {reason}")),
    };
    if ending.is_err() {
        process.stop().await;
        if has_unit {
            Unit::find(UNIT).await.stop(STOP_TIMEOUT).await;
        }
    }
    let _ = spawn_blocking(move || {
        let _ = fs::remove_file(file);
        let text = tail(&output).unwrap_or_default();
        text.split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
            .for_each(record);
        fs::remove_file(output)
    })
    .await;
    let cause = match ending {
        Ok(0) => return Ok(()),
        // `systemd-run` has an exit code of its own.
        Ok(_) if has_unit => "failed".to_owned(),
        Ok(code) => format!("exited with code {code}"),
        Err(cause) => cause,
    };
    let output = Vec::from(last_lines.lock().clone());
    let cause = match output.last() {
        Some(line) => format!("{name} {cause}: {line}"),
        None => format!("{name} {cause}"),
    };
    Err(Failure { cause, output })
}

/// With a file for the `output`, the script runs in a unit. `--wait` and `--pipe` would need a D-Bus daemon.
fn words(file: &Path, output: Option<&PathBuf>) -> io::Result<Vec<String>> {
    let mut words = Vec::new();
    let mut binary = own_binary()?.display().to_string();
    if let Some(output) = output {
        words.extend(
            [
                "systemd-run",
                "--quiet",
                "--collect",
                "--service-type=oneshot",
                "--unit",
                UNIT,
            ]
            .map(str::to_owned),
        );
        words.push(format!(
            "--property=StandardOutput=file:{}",
            output.display()
        ));
        words.push("--property=StandardError=inherit".to_owned());
        // The script must not outlive the agent, whose next start would run another beside it.
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = groups
            .lines()
            .filter_map(|line| line.rsplit('/').next())
            .find(|name| name.ends_with(".service"));
        words.extend(own.map(|own| format!("--property=BindsTo={own}")));
        binary = format!("/proc/{}/exe", process::id());
    }
    words.extend([binary, "run-script".to_owned(), file.display().to_string()]);
    Ok(words)
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let skipped = file.metadata()?.len().saturating_sub(OUTPUT_MAX);
    file.seek(SeekFrom::Start(skipped))?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn find_program(command: &AppCommand, directory: &Path) -> Option<PathBuf> {
    let name = &command.words[0];
    let runs = |path: &PathBuf| {
        path.metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
    };
    if name.contains('/') {
        return Some(directory.join(name)).filter(runs);
    }
    let own = command
        .variables
        .iter()
        .rev()
        .find(|(name, _)| name == "PATH");
    let search = own
        .map(|(_, value)| value.into())
        .or_else(|| env::var_os("PATH"))?;
    env::split_paths(&search)
        .map(|searched| directory.join(searched).join(name))
        .find(runs)
}

/// The file, or a directory or link on the way to it, if an account other than root can change that.
fn changeable_part(file: &Path) -> Option<PathBuf> {
    let is_changeable = |path: &&Path| {
        path.symlink_metadata().is_ok_and(|metadata| {
            // In a sticky directory, others cannot replace root's entries.
            let is_open = metadata.mode() & 0o022 != 0
                && !metadata.is_symlink()
                && !(metadata.is_dir() && metadata.mode() & 0o1000 != 0);
            metadata.uid() != 0 || is_open
        })
    };
    let spellings = [absolute(file).ok(), file.canonicalize().ok()];
    let mut parts = spellings.iter().flatten().flat_map(|path| path.ancestors());
    parts.find(is_changeable).map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_script_that_others_can_change_does_not_run_as_root() {
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("update.sh");
        fs::write(&script, "").unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o666)).unwrap();
        let mut command = AppCommand {
            warnings: Vec::new(),
            words: vec!["sh".to_owned(), "update.sh".to_owned()],
            user: Some("root".to_owned()),
            directory: Some(directory.path().to_owned()),
            variables: Vec::new(),
        };
        assert!(matches!(check(&command), Err(Unfit::Changeable { path, .. }) if path == script));
        command.user = Some("nobody".to_owned());
        check(&command).unwrap();
        command.words.remove(0);
        assert!(matches!(check(&command), Err(Unfit::Missing(_))));
    }
}
