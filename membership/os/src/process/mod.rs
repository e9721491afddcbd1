//! Runs a command so that none of its processes outlives the caller.
//!
//! The command runs under a *reaper*: this binary again, as `basic-agent reap`. The reaper adopts the command's
//! orphans, which the agent cannot do without stealing the exit status of its hooks. Its standard input is a socket.
//! It writes the command's pid there, and stops the command when the socket closes, even if the caller was killed.
//! A leased command is also killed when the caller stops writing to the socket, so it cannot outlast a frozen agent.

mod engine_client;
mod foreign;
pub mod launch;
pub mod reaper;
mod user;

use std::io::{self, PipeReader, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::foreign::stop_all;
use self::launch::Launch;
use crate::lines::Lines;
use crate::meter;
use crate::program::{Program, is_setting};
use crate::unit::Unit;

pub use user::User;

/// How long the last output may take once the reaper has exited.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// The time of the last renewal.
pub type Lease = watch::Receiver<tokio::time::Instant>;

/// How a command is run.
#[derive(Clone, Debug)]
pub struct Options {
    pub stop_timeout: Duration,
    /// The command is stopped with SIGINT instead of SIGTERM.
    pub interrupt: bool,
    pub user: Option<User>,
    /// The command is killed unless this keeps changing.
    pub lease: Option<Lease>,
    pub directory: Option<PathBuf>,
    /// This systemd service runs in place of the command.
    pub unit: Option<String>,
    /// With the socket of a container engine, the command's words are the ids of containers.
    pub engine: Option<PathBuf>,
}

impl Options {
    pub fn new(stop_timeout: Duration) -> Self {
        Self {
            stop_timeout,
            interrupt: false,
            user: None,
            lease: None,
            directory: None,
            unit: None,
            engine: None,
        }
    }
}

/// A running command. Dropping it stops the command in the background.
#[derive(Debug)]
pub struct Process {
    reaper: Child,
    socket: UnixStream,
    _renewing: JoinSet<()>,
    pid: Option<Pid>,
    unit: Option<String>,
    /// This channel closes at the end of the output.
    output: mpsc::Receiver<()>,
}

impl Process {
    /// Starts a command. `on_line` gets its standard output and error, on a thread of its own.
    ///
    /// The agent's own variables are not inherited, because they may hold the cluster secret.
    pub fn spawn(
        words: &[String],
        variables: Vec<(String, String)>,
        stop_timeout: Duration,
        on_line: impl FnMut(&[u8]) + Send + 'static,
    ) -> io::Result<Self> {
        Self::spawn_with(words, variables, Options::new(stop_timeout), on_line)
    }

    pub fn spawn_with(
        words: &[String],
        variables: Vec<(String, String)>,
        options: Options,
        on_line: impl FnMut(&[u8]) + Send + 'static,
    ) -> io::Result<Self> {
        let Options {
            stop_timeout,
            interrupt,
            user,
            lease,
            directory,
            unit,
            engine,
        } = options;
        if lease
            .as_ref()
            .is_some_and(|lease| lease.borrow().elapsed() >= reaper::LEASE)
        {
            return Err(io::Error::other("this node may no longer be the writer"));
        }
        let (socket, theirs) = UnixStream::pair()?;
        let (reader, writer) = io::pipe()?;
        let (reading, output) = mpsc::channel(1);
        thread::Builder::new()
            .name("output".into())
            .spawn(move || {
                read_lines(reader, on_line);
                drop(reading);
            })?;
        let mut reaper = Program::new(own_binary()?);
        reaper
            .args(["reap", &stop_timeout.as_millis().to_string()])
            .args(interrupt.then_some("--interrupt"))
            .args(lease.as_ref().map(|_| "--leased"))
            .args(unit.iter().flat_map(|unit| ["--unit", unit]))
            .args(
                engine
                    .iter()
                    .flat_map(|engine| ["--engine".as_ref(), engine.as_os_str()]),
            )
            .arg("--")
            .inherit(|name| name != "NOTIFY_SOCKET" && !is_setting(name));
        if unit.is_some() || engine.is_some() {
            // A unit or a container has its own variables and directory, and the reaper starts it as the agent's user.
            reaper.args(words);
        } else if user.is_some()
            || lease.is_some()
            || variables.iter().any(|(name, _)| name == "PATH")
        {
            let launch = Launch {
                words,
                variables: &variables,
                user: user.as_ref(),
                directory: directory.as_deref(),
                // The reaper may be killed together with the agent. This covers only the command's main process.
                dies_with_parent: lease.is_some(),
            };
            let command = launch.program()?;
            reaper.args(command.words());
            reaper.envs(command.variables().iter().cloned());
        } else {
            reaper.args(words).envs(variables);
            if let Some(directory) = directory {
                reaper.directory(directory);
            }
        }
        let reaper = Command::from(reaper.command())
            .arg0("basic-agent")
            .stdin(OwnedFd::from(theirs.into_std()?))
            .stdout(writer.try_clone()?)
            .stderr(writer)
            // Ctrl-C must reach only the caller, which drains first.
            .process_group(0)
            .spawn()?;
        let mut renewing = JoinSet::new();
        if let Some(mut lease) = lease {
            let mut socket =
                std::os::unix::net::UnixStream::from(socket.as_fd().try_clone_to_owned()?);
            renewing.spawn(meter::named("lease renewals", async move {
                while lease.changed().await.is_ok() && socket.write_all(&[reaper::RENEW]).is_ok() {}
            }));
        }
        Ok(Self {
            reaper,
            socket,
            _renewing: renewing,
            pid: None,
            unit,
            output,
        })
    }

    /// The command's pid; `None` if it could not be executed.
    pub async fn pid(&mut self) -> Option<Pid> {
        if self.pid.is_none() {
            self.pid = Pid::from_raw(self.socket.read_i32().await.ok()?);
        }
        self.pid
    }

    /// Waits until the command and its descendants are gone. Returns its exit code as a shell would.
    pub async fn wait(&mut self) -> i32 {
        let code = self
            .reaper
            .wait()
            .await
            .ok()
            .and_then(|status| status.code());
        if code.is_none() {
            // The reaper was killed, so it has not cleaned up.
            if let Some(name) = &self.unit {
                Unit::find(name).await.kill().await;
            } else if let Some(pid) = self.pid().await {
                let _ = kill_process_group(pid, Signal::KILL);
            }
        }
        self.pid = None;
        let _ = timeout(OUTPUT_TIMEOUT, self.output.recv()).await;
        code.unwrap_or(reaper::KILLED)
    }

    /// Sends SIGTERM, and SIGKILL after the stop timeout.
    pub async fn stop(mut self) {
        self.end().await;
    }

    /// Like [`Process::stop`], and returns the exit code.
    pub async fn end(&mut self) -> i32 {
        let _ = self.socket.write_u8(reaper::STOP).await;
        self.wait().await
    }
}

/// Whether `program` names an executable file, directly or through `PATH`.
pub fn is_executable(program: &str) -> bool {
    let runs = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        return runs(program.as_ref());
    }
    let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    env::split_paths(&path).any(|directory| runs(&directory.join(program)))
}

/// On Linux this still works after a package upgrade has replaced the file.
pub fn own_binary() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") {
        Ok("/proc/self/exe".into())
    } else {
        env::current_exe()
    }
}

fn read_lines(mut reader: PipeReader, mut on_line: impl FnMut(&[u8])) {
    let mut lines = Lines::default();
    let mut buffer = [0; 8192];
    loop {
        match reader.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return lines.finish(on_line),
            Ok(length) => lines.push(&buffer[..length], &mut on_line),
        }
    }
}
