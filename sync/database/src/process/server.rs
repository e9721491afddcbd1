//! A server's process.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use basic_database_types::{Code, Error};
use basic_os::meter;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::Result;
use crate::process::tool::Tool;

/// A database server to run.
#[derive(Debug)]
pub struct Launch {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// Further variables of the server's environment, which may hold a password.
    pub variables: Vec<(String, String)>,
    /// The data directory in the settings. `None` for a temporary server.
    pub data_dir: Option<PathBuf>,
    /// The server is stopped with SIGINT instead of SIGTERM.
    pub interrupt: bool,
    /// Cancelling this token stops the server.
    pub stop: CancellationToken,
    /// While this is true, a request to stop may hang the server, as it does MariaDB during its start.
    pub is_starting: Arc<AtomicBool>,
}

/// Runs a server so that it cannot outlive the agent. Returns once all of its processes are gone,
/// with its exit code and its last output.
pub type Launcher = Arc<dyn Fn(Launch) -> BoxFuture<'static, (i32, String)> + Send + Sync>;

/// A running server. Clones share it, and dropping the last one stops the server.
#[derive(Clone)]
pub struct Process {
    stop: Arc<DropGuard>,
    is_starting: Arc<AtomicBool>,
    exit: watch::Receiver<Option<(i32, String)>>,
}

impl Launch {
    pub fn new(tool: Tool, interrupt: bool) -> Self {
        let program = tool.as_owner();
        let text = |word: &OsStr| word.to_string_lossy().into_owned();
        let variables = program.variables().iter();
        Self {
            words: program.words().map(text).collect(),
            variables: variables
                .map(|(name, value)| (text(name), text(value)))
                .collect(),
            data_dir: None,
            interrupt,
            stop: CancellationToken::new(),
            is_starting: Arc::default(),
        }
    }
}

impl Process {
    pub fn start(launcher: &Launcher, launch: Launch) -> Self {
        let stop = launch.stop.clone();
        let is_starting = launch.is_starting.clone();
        let (exited, exit) = watch::channel(None);
        let running = launcher(launch);
        tokio::spawn(meter::named("server processes", async move {
            exited.send_replace(Some(running.await))
        }));
        let stop = Arc::new(stop.drop_guard());
        Self {
            stop,
            is_starting,
            exit,
        }
    }

    /// Notes that the server has responded, so that it gets the full time to stop.
    pub(crate) fn note_started(&self) {
        self.is_starting.store(false, Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.token().is_cancelled()
    }

    /// Waits for an unexpected exit.
    pub async fn exit(&self) -> Error {
        let (code, output) = self.ended().await;
        failure(code, &output)
    }

    /// Stops the server, and fails unless it shuts down cleanly.
    pub async fn stop(&self) -> Result<()> {
        self.stop.token().cancel();
        match self.ended().await {
            (0, _) => Ok(()),
            (code, output) => Err(failure(code, &output)),
        }
    }

    async fn ended(&self) -> (i32, String) {
        let mut exit = self.exit.clone();
        let ended = exit.wait_for(Option::is_some).await;
        ended
            .ok()
            .and_then(|exit| exit.clone())
            .unwrap_or((1, String::new()))
    }
}

fn failure(code: i32, output: &str) -> Error {
    let kind = if output.contains("No space left") {
        Code::Full
    } else {
        Code::Server
    };
    Error::new(
        kind,
        format!("the database server exited with code {code}: {output}"),
    )
}

/// Whether the process is stopped by a signal or a debugger. Blocks.
pub fn is_suspended(process: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ").map(|(_, rest)| rest);
    state.is_some_and(|it| it.starts_with(['T', 't']))
}
