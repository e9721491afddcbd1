//! What `--detect` leaves for the agent's first start: to stop the app that was started by hand, and on a joining node
//! to set that app's own files aside. Replication would otherwise merge them with the cluster's, and newer ones would win.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_agent_config::Config;
use basic_agent_mirror::inspect::account::Account;
use basic_os::atomic::{directory_of, replace, sync_parent};
use basic_os::host::process::Process;
use basic_os::paths::{self, Directory, Intent};
use basic_os::process::User;
use basic_os::program::Program;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tracing::info;
use wildmatch::WildMatch;

use crate::containers::ProjectTakeover;
use crate::node::{line, quoted};
use crate::plan::launch;
use crate::systemd::service;
use crate::{Error, Operator, preflight};

const FILE_NAME: &str = "takeover.json";
const SQLITE_SUFFIXES: [&str; 4] = ["-journal", "-wal", "-shm", ""];
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cron job that began before the set-up may keep the app's files open.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The work for the first start.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Takeover {
    /// The app's processes, in the order in which they stop.
    pub(crate) processes: Vec<Process>,
    pub(crate) project: Option<ProjectTakeover>,
    pub(crate) sets_aside: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot finish the set-up that {} describes", .0.display())]
struct TakeoverError(PathBuf, #[source] io::Error);

impl Takeover {
    /// Where the files are set aside.
    pub(crate) fn saved_in(data_dir: &Path) -> PathBuf {
        data_dir.join("before-join")
    }

    pub(crate) fn write(&self, data_dir: &Path) -> io::Result<()> {
        replace(&data_dir.join(FILE_NAME), &serde_json::to_vec(self)?)
    }

    /// The shell commands that put this host's own files back, however far [`Self::finish`] has got. What has taken their
    /// place moves to the data directory.
    pub(crate) fn reversal(settings: &Config) -> String {
        let data_dir = &settings.node.data_dir;
        let saved = Self::saved_in(data_dir);
        let restored = data_dir.join("restored");
        let mut clearing = String::from(":\n");
        let mut returning = String::new();
        let each = |from: &Path, tests: &str, tool: &str, to: &Path| {
            let from = quoted(from);
            let to = quoted(to);
            format!(
                "[ ! -d {from} ] || find -H {from} -mindepth 1 -maxdepth 1 {tests}-exec {tool} -t {to} {{}} +\n"
            )
        };
        for (name, directory) in &settings.directories.paths {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let ignored = entries
                .map(|it| it.path())
                .filter(|path| is_ignored(settings, path));
            let tests = ignored.map(|path| format!("! -name {} ", name_pattern(&path)));
            let tests = String::from_iter(tests);
            let place = Path::new("directories").join(name);
            let failed = restored.join(&place);
            clearing += &format!("mkdir -p {}\n", quoted(&failed));
            clearing += &each(directory, &tests, "mv", &failed);
            // An interrupted move between file systems leaves parts of a directory on both sides.
            for tool in ["mv -n", "cp -an"] {
                returning += &each(&saved.join(&place), "", tool, directory);
            }
        }
        for file in sqlite_files(settings) {
            let own = quoted(&saved.join(file.file_name().unwrap_or_default()));
            let file = quoted(&file);
            let restored = quoted(&restored);
            clearing +=
                &format!("[ ! -e {file} ] || {{ mkdir -p {restored}; mv {file} {restored}; }}\n");
            returning += &format!("[ ! -e {own} ] || mv -n {own} {file}\n");
        }
        let pending = quoted(&data_dir.join(FILE_NAME));
        let data_dir = quoted(data_dir);
        format!("if [ -d {data_dir} ] && [ ! -e {pending} ]; then {clearing}fi\n{returning}")
    }

    /// Does the work, if there is any. An interrupted attempt can be repeated.
    pub fn finish(settings: &Config, output: &mut dyn Operator) -> Result<(), Error> {
        let path = settings.node.data_dir.join(FILE_NAME);
        let finish = || {
            let this: Self = serde_json::from_slice(&fs::read(&path)?)?;
            this.processes.iter().try_for_each(stop)?;
            if let Some(project) = &this.project {
                project.run(settings).map_err(io::Error::other)?;
            }
            if this.sets_aside {
                set_aside(settings)?;
            }
            fs::remove_file(&path)?;
            sync_parent(&path)
        };
        if !path.exists() {
            return Ok(());
        }
        // Nothing would bring the app back if the agent then failed to start.
        preflight::check_ports(settings, output)?;
        let user = settings.process.user.as_deref().map(User::find);
        let finished = user.transpose().and_then(|_| finish());
        finished.map_err(|error| Error::Other(Box::new(TakeoverError(path.clone(), error))))
    }
}

/// Stops a process and its descendants gracefully, unless it has already exited.
pub(crate) fn stop(process: &Process) -> io::Result<()> {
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

/// The command that starts a process again as it was, without the guardian's lock and ignored signals.
pub(crate) fn relaunch(process: &Process) -> String {
    let user = process.user().unwrap_or(0);
    let mut words = Vec::from(["setsid", "--fork", "setpriv"].map(str::to_owned));
    words.push(format!("--reuid={user}"));
    words.extend(match Account::find(&user.to_string()) {
        Some(account) => [
            format!("--regid={}", account.group),
            "--init-groups".to_owned(),
        ],
        None => [format!("--regid={user}"), "--clear-groups".to_owned()],
    });
    let mut output = fs::read_link(format!("/proc/{}/fd/1", process.pid))
        .ok()
        .filter(|path| path.is_file());
    // Another account could put a link in the file's place, so it is opened only after the change of user.
    if let Some(file) = output.take_if(|file| !paths::other_owners(&*file).is_empty()) {
        let script = r#"[ ! -w "$0" ] || exec >>"$0" 2>&1; exec "$@""#;
        words.extend(["sh", "-c", script, &file.to_string_lossy()].map(str::to_owned));
    }
    words.extend(["env", "--default-signal", "--ignore-environment"].map(str::to_owned));
    words.extend(
        launch::variables(process)
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    );
    words.extend(launch::command_of(process).unwrap_or_else(|| process.arguments()));
    format!(
        "[ \"$(cat /proc/{}/comm 2>/dev/null)\" = {} ] || (cd {} && {} </dev/null >>{} 2>&1 3>&-)",
        process.pid,
        quoted(process.name.as_ref()),
        quoted(&process.directory().unwrap_or_else(|| "/".into())),
        line(&words),
        quoted(&output.unwrap_or_else(|| PathBuf::from("/dev/null"))),
    )
}

fn set_aside(settings: &Config) -> io::Result<()> {
    let saved = Takeover::saved_in(&settings.node.data_dir);
    if let Some(unit) = &settings.process.unit {
        service::run(&["systemctl", "stop", "--", unit]).map_err(io::Error::other)?;
    }
    wait_until_closed(&files_to_move(settings), CLOSE_TIMEOUT)?;
    for (name, directory) in settings
        .directories
        .paths
        .iter()
        .filter(|(_, path)| path.exists())
    {
        let directory = paths::directory(directory, Intent::Write)?;
        for entry in paths::names(directory.pinned())? {
            if !is_ignored(settings, entry.as_ref()) {
                move_into(&directory, &entry, &saved.join("directories").join(name))?;
            }
        }
    }
    for file in sqlite_files(settings).filter(|file| file.exists()) {
        let directory = paths::directory(directory_of(&file), Intent::Write)?;
        move_into(&directory, file.file_name().unwrap_or_default(), &saved)?;
    }
    if saved.exists() {
        info!(saved = %saved.display(), "set this host's own files aside, to copy the cluster's");
    }
    Ok(())
}

fn files_to_move(settings: &Config) -> Vec<PathBuf> {
    let directories = settings
        .directories
        .paths
        .values()
        .filter_map(|it| it.canonicalize().ok());
    let mut files = Vec::from_iter(sqlite_files(settings));
    for directory in directories {
        files.extend(basic_agent_mirror::inspect::volumes::files_in(
            &directory,
            &|path| is_ignored(settings, path),
        ));
    }
    files
}

/// Waits until no process writes to any of `files`, because it would go on writing to a file that has been moved.
///
/// Files are compared by inode, since a container has them open under other paths.
fn wait_until_closed(files: &[PathBuf], timeout: Duration) -> io::Result<()> {
    let by_inode: HashMap<_, _> = files
        .iter()
        .filter_map(|path| {
            let metadata = path.symlink_metadata().ok()?;
            Some(((metadata.dev(), metadata.ino()), path))
        })
        .collect();
    let find_writer = || {
        Process::all().into_iter().find_map(|process| {
            let written = process.written_files();
            let path = written.iter().find_map(|inode| by_inode.get(inode))?;
            Some((process, path))
        })
    };
    let began = Instant::now();
    while let Some((process, path)) = find_writer() {
        if began.elapsed() >= timeout {
            let path = path.display();
            return Err(io::Error::other(format!(
                "{process} has {path} open; stop it, and start the agent again"
            )));
        }
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn is_ignored(settings: &Config, entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    let mut patterns = settings.directories.ignore.iter();
    name == "lost+found"
        || patterns.any(|pattern| WildMatch::new(pattern.trim_matches('/')).matches(&name))
}

/// A file's name as a pattern of `find`, quoted for the shell.
fn name_pattern(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let escaped = ["\\", "*", "?", "["]
        .iter()
        .fold(name.into_owned(), |name, it| {
            name.replace(it, &format!("\\{it}"))
        });
    quoted(escaped.as_ref())
}

fn sqlite_files(settings: &Config) -> impl Iterator<Item = PathBuf> {
    let file = settings.database.sqlite_file();
    file.into_iter().flat_map(|file| {
        SQLITE_SUFFIXES.map(|suffix| {
            let mut name = file.as_os_str().to_owned();
            name.push(suffix);
            name.into()
        })
    })
}

/// `mv` copies between file systems, and overwrites nothing that an earlier attempt has saved.
fn move_into(from: &Directory, name: &OsStr, directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let mut mv = Program::new("mv");
    mv.args(["--force", "--backup=numbered", "--"])
        .arg(name)
        .arg(std::path::absolute(directory)?)
        .directory(from.pinned());
    // In a recovery, nothing is undone while a process has this input open.
    mv.run_with(Stdio::inherit(), Stdio::null())?;
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_ends_in_time_does_not_fail_the_join() {
        let directory = tempfile::tempdir().unwrap();
        let files = [directory.path().join("shop.db")];
        let open_file = fs::File::create(&files[0]).unwrap();

        let refusal = wait_until_closed(&files, Duration::ZERO).unwrap_err();
        assert!(refusal.to_string().contains("shop.db open"), "{refusal}");

        let job = std::thread::spawn(move || {
            sleep(Duration::from_millis(300));
            drop(open_file);
        });
        wait_until_closed(&files, STOP_TIMEOUT).unwrap();
        job.join().unwrap();
    }
}
