//! The two roles that collect the exit status of *any* child. Each must be all that its process does.

use std::collections::HashSet;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{env, fs};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpgid, kill_process, kill_process_group,
    test_kill_process_group, wait, waitid,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::engine_client;
use crate::program::Program;
use crate::unit::Unit;

/// The exit code of a command that SIGKILL ended.
pub(super) const KILLED: i32 = 128 + 9;
/// How long a leased command may run after the last renewal.
pub const LEASE: Duration = Duration::from_secs(3);
/// What the caller writes to the socket.
pub(super) const RENEW: u8 = 0;
pub(super) const STOP: u8 = 1;
/// How long to wait for a process that survives SIGKILL, such as one blocked on a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The other end of [`super::Process`]. Returns the command's exit code.
///
/// With `interrupt` the command is stopped with SIGINT, and if `is_leased` it is killed once its lease ends.
pub async fn run(
    program: &str,
    arguments: &[String],
    stop_timeout: Duration,
    interrupt: bool,
    is_leased: bool,
) -> io::Result<i32> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let mut socket = caller()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut children = Children::spawn(Program::new(program).args(arguments))?;
    let _ = socket.write_i32(children.main.as_raw_pid()).await;
    let stop = Notify::new();
    let lease = lease(&mut socket, is_leased, &stop);
    let running = async {
        tokio::select! {
            _ = children.main_exit() => {}
            () = stop.notified() => {}
            _ = terminate.recv() => {}
        }
        children
            .stop(
                if interrupt { Signal::INT } else { Signal::TERM },
                stop_timeout,
            )
            .await
    };
    let ended = tokio::select! {
        code = running => Some(code),
        () = lease => None,
    };
    if let Some(code) = ended {
        // A detached or killed client has left its containers without a lease.
        if is_leased {
            kill_containers(program, arguments).await;
        }
        return Ok(code);
    }
    let code = children.stop(Signal::KILL, KILL_TIMEOUT).await;
    kill_containers(program, arguments).await;
    report_expiry("the command");
    Ok(code)
}

/// Like [`run`], for a systemd service.
pub async fn run_unit(name: &str, stop_timeout: Duration, is_leased: bool) -> io::Result<i32> {
    run_managed(name, Unit::find(name), stop_timeout, is_leased).await
}

/// Processes that are the children of a manager, such as systemd or a container engine.
pub trait Managed {
    /// Returns the main process, or 0.
    fn start(&self) -> impl Future<Output = io::Result<i32>>;
    /// Waits until it has ended. Returns its exit code.
    fn exit(&self) -> impl Future<Output = i32>;
    /// The exit code after a failed start.
    fn exit_code(&self) -> impl Future<Output = i32>;
    /// Stops it in its own way, and kills it after `limit`.
    fn stop(&self, limit: Duration) -> impl Future<Output = ()>;
    fn kill(&self) -> impl Future<Output = ()>;
}

impl Managed for Unit {
    async fn start(&self) -> io::Result<i32> {
        Unit::start(self).await
    }

    async fn exit(&self) -> i32 {
        Unit::exit(self).await
    }

    async fn exit_code(&self) -> i32 {
        Unit::exit_code(self).await
    }

    async fn stop(&self, limit: Duration) {
        Unit::stop(self, limit).await;
    }

    async fn kill(&self) {
        Unit::kill(self).await;
    }
}

/// Like [`run`], for what `finding` returns.
pub async fn run_managed(
    name: &str,
    finding: impl Future<Output = impl Managed>,
    stop_timeout: Duration,
    is_leased: bool,
) -> io::Result<i32> {
    let (mut reader, mut writer) = caller()?.into_split();
    let mut terminate = signal(SignalKind::terminate())?;
    let managed = finding.await;
    let stop = Notify::new();
    let running = async {
        let lifetime = async {
            let pid = match managed.start().await {
                Ok(pid) => pid,
                Err(error) => {
                    let _ = writeln!(io::stderr(), "{error}");
                    return Ok(managed.exit_code().await.max(1));
                }
            };
            let _ = writer.write_i32(pid).await;
            Ok(managed.exit().await)
        };
        let outcome = tokio::select! {
            outcome = lifetime => outcome,
            () = stop.notified() => Ok(0),
            _ = terminate.recv() => Ok(0),
        };
        managed.stop(stop_timeout).await;
        outcome
    };
    tokio::select! {
        outcome = running => return outcome,
        () = lease(&mut reader, is_leased, &stop) => {}
    }
    managed.kill().await;
    report_expiry(name);
    Ok(KILLED)
}

/// Killing the client of a container engine leaves its containers running.
async fn kill_containers(program: &str, arguments: &[String]) {
    let words = [&[program.to_owned()], arguments].concat();
    let Some(words) = engine_client::kill_command(&words) else {
        return;
    };
    let mut kill = Program::new(&words[0]);
    if let Ok(running) = kill.args(&words[1..]).spawn(Stdio::null(), Stdio::null()) {
        let _ = timeout(KILL_TIMEOUT, running.finish()).await;
    }
}

/// Call it after the kill, because the pipe to a frozen agent may be full.
fn report_expiry(name: &str) {
    let _ = writeln!(
        io::stderr(),
        "basic-agent: killed {name}, because the writer's lease has expired"
    );
}

fn caller() -> io::Result<UnixStream> {
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.local_addr()?;
    UnixStream::from_std(socket)
}

/// Notifies `stop` when the caller asks for that or is gone. Returns when the lease ends.
async fn lease(caller: &mut (impl AsyncRead + Unpin), is_leased: bool, stop: &Notify) {
    let term = if is_leased { LEASE } else { Duration::MAX };
    let mut renewed = Instant::now();
    while let Ok(Ok(byte)) = timeout(term.saturating_sub(renewed.elapsed()), caller.read_u8()).await
    {
        match byte {
            RENEW => renewed = Instant::now(),
            _ => stop.notify_one(),
        }
    }
    stop.notify_one();
    sleep(term.saturating_sub(renewed.elapsed())).await;
}

/// For PID 1: repeats this command line in a child, forwards signals to it and reaps orphans. Returns its exit code.
pub async fn init() -> io::Result<i32> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut children =
        Children::spawn(Program::new(env::current_exe()?).args(env::args_os().skip(1)))?;
    loop {
        let received = tokio::select! {
            code = children.main_exit() => return Ok(code),
            _ = terminate.recv() => Signal::TERM,
            _ = interrupt.recv() => Signal::INT,
            _ = hangup.recv() => Signal::HUP,
        };
        kill_process(children.main, received)?;
    }
}

/// One spawned child, which leads a process group, and the orphans that this process adopts.
struct Children {
    main: Pid,
    code: Option<i32>,
    exits: tokio::signal::unix::Signal,
}

impl Children {
    fn spawn(program: &Program) -> io::Result<Self> {
        let exits = signal(SignalKind::child())?;
        let child = program
            .command()
            .stdin(Stdio::null())
            .process_group(0)
            .spawn()?;
        Ok(Self {
            main: Pid::from_child(&child),
            code: None,
            exits,
        })
    }

    async fn main_exit(&mut self) -> i32 {
        loop {
            self.reap();
            if let Some(code) = self.code {
                return code;
            }
            self.exits.recv().await;
        }
    }

    /// Collects the children that have exited, and returns whether any remain.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.main => {
                    let signalled = status.terminating_signal().map(|signal| 128 + signal);
                    self.code = status.exit_status().or(signalled);
                }
                Ok(Some(_)) => {}
                outcome => return outcome.is_ok(),
            }
        }
    }

    async fn stop(&mut self, stop: Signal, timeout: Duration) -> i32 {
        // Once the group is empty, its id may be reused.
        let mut group = Some(self.main);
        for (signal, limit) in [(stop, timeout), (Signal::KILL, KILL_TIMEOUT)] {
            group = group.filter(|group| kill_process_group(*group, signal).is_ok());
            // Many servers take a second SIGTERM as a demand to exit at once.
            let mut signalled = HashSet::new();
            let began = Instant::now();
            while began.elapsed() < limit {
                let remain = self.reap();
                group = group.filter(|group| test_kill_process_group(*group).is_ok());
                if !remain && group.is_none() {
                    return self.code.unwrap_or(KILLED);
                }
                for child in own_children() {
                    if getpgid(Some(child)).ok() != group && signalled.insert(child) {
                        let _ = kill_process(child, signal);
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
            let _ = writeln!(
                io::stderr(),
                "basic-agent: processes remain after {limit:?}; killing them"
            );
        }
        KILLED
    }
}

/// `waitid` succeeds only for a child, whose pid cannot be reused until it is reaped.
fn own_children() -> impl Iterator<Item = Pid> {
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
        .filter(move |pid| waitid(WaitId::Pid(*pid), peek).is_ok())
}
