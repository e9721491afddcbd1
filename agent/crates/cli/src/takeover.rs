//! What `--detect` leaves for the agent's first start: to stop the app that was started by hand, and on a joining node
//! to set that app's own files aside. Replication would otherwise merge them with the cluster's, and newer ones would win.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_agent_autopilot::process::User;
use basic_agent_config::Loaded;
use basic_agent_inspect::process::Process;
use basic_membership::replace::replace;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tracing::info;
use wildmatch::WildMatch;

use crate::output::Output;
use crate::settings::sqlite_file;
use crate::{CliError, preflight, service};

const FILE_NAME: &str = "takeover.json";
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The work for the first start.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Takeover {
    /// In the order in which they stop.
    pub(super) processes: Vec<Process>,
    pub(super) sets_aside: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot finish the set-up that {} describes", .0.display())]
struct TakeoverError(PathBuf, #[source] io::Error);

impl Takeover {
    /// Where the files are set aside.
    pub(super) fn saved_in(data_dir: &Path) -> PathBuf {
        data_dir.join("before-join")
    }

    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        replace(&data_dir.join(FILE_NAME), &serde_json::to_vec(self)?)
    }

    /// Does the work, if there is any. An interrupted attempt can be repeated.
    pub(super) fn finish(loaded: &Loaded) -> Result<(), CliError> {
        let path = loaded.config.node.data_dir.join(FILE_NAME);
        let finish = || {
            let this: Self = serde_json::from_slice(&fs::read(&path)?)?;
            this.processes.iter().try_for_each(stop)?;
            if this.sets_aside {
                set_aside(loaded)?;
            }
            fs::remove_file(&path)?;
            fs::File::open(&loaded.config.node.data_dir)?.sync_all()
        };
        if !path.exists() {
            return Ok(());
        }
        // Nothing would bring the app back if the agent then failed to start.
        preflight::check_ports(loaded, &mut Output::stdio())?;
        let user = loaded.application().user.as_deref().map(User::find);
        let finished = user.transpose().and_then(|_| finish());
        finished.map_err(|error| CliError::Agent(Box::new(TakeoverError(path.clone(), error))))
    }
}

/// Stops a process and its descendants gracefully, unless it has already exited.
pub(super) fn stop(process: &Process) -> io::Result<()> {
    if !process.is_alive() {
        return Ok(());
    }
    info!(%process, "stopping a process that the agent launches from now on");
    let mut family = Process::all();
    family.retain(|it| it.ancestors().any(|above| above.pid == process.pid));
    let signal = |process: &Process| {
        // With SIGTERM, PostgreSQL waits for its clients.
        let signal = if process.name.starts_with("postgres") {
            Signal::INT
        } else {
            Signal::TERM
        };
        let pid = Pid::from_raw(process.pid.cast_signed()).filter(|_| process.is_alive());
        pid.map_or(Ok(()), |pid| kill_process(pid, signal))
    };
    let began = Instant::now();
    // A server stops its own workers. Only those that it leaves behind get a signal.
    for process in [process].into_iter().chain(&family) {
        let failed = |why: String| {
            io::Error::other(format!("cannot stop {process}: {why}; stop it yourself"))
        };
        match signal(process) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(error) => return Err(failed(error.to_string())),
        }
        while process.is_alive() {
            if began.elapsed() > STOP_TIMEOUT {
                return Err(failed(format!("it still runs after {STOP_TIMEOUT:?}")));
            }
            sleep(Duration::from_millis(20));
        }
    }
    Ok(())
}

fn set_aside(loaded: &Loaded) -> io::Result<()> {
    let (application, saved) = (
        loaded.application(),
        Takeover::saved_in(&loaded.config.node.data_dir),
    );
    if let Some(unit) = &application.unit {
        service::run(&["systemctl", "stop", "--", unit]).map_err(io::Error::other)?;
    }
    let is_ignored = |name: &str| {
        let mut patterns = application.ignore.iter();
        name == "lost+found"
            || patterns.any(|pattern| WildMatch::new(pattern.trim_matches('/')).matches(name))
    };
    for (name, directory) in application
        .directories
        .iter()
        .filter(|(_, path)| path.exists())
    {
        for entry in fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()? {
            if !is_ignored(&entry.file_name().to_string_lossy()) {
                move_into(&entry.path(), &saved.join("directories").join(name))?;
            }
        }
    }
    for suffix in ["-journal", "-wal", "-shm", ""] {
        let mut file = sqlite_file(loaded).unwrap_or_default().into_os_string();
        file.push(suffix);
        if sqlite_file(loaded).is_some() && Path::new(&file).exists() {
            move_into(file.as_ref(), &saved)?;
        }
    }
    if saved.exists() {
        info!(saved = %saved.display(), "set this host's own files aside, to copy the cluster's");
    }
    Ok(())
}

/// `mv` copies between file systems, and overwrites nothing that an earlier attempt has saved.
fn move_into(path: &Path, directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let mut command = std::process::Command::new("mv");
    let output = command
        .args(["--backup=numbered", "--"])
        .args([path, directory])
        .output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )),
    }
}
