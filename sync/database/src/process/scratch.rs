//! A server that no client reaches, and that ends with the thread that has started it.

use std::process::Stdio;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use futures_util::future::BoxFuture;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::tool::{Running, Tool};
use crate::Result;

/// How long a dropped server may take to exit before it is killed.
const QUIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Dropping it ends the server, and blocks until then. Its data is then unusable.
pub(crate) struct ScratchServer {
    /// `None` once `exit` has completed.
    pid: Option<Pid>,
    exit: BoxFuture<'static, Result<String>>,
}

impl ScratchServer {
    pub(crate) fn start(server: &Tool) -> Result<Self> {
        let program = server.as_dependent();
        let running = Running::start(server, &program, Stdio::null(), Stdio::null())?;
        Ok(Self {
            pid: running.process.pid(),
            exit: Box::pin(running.finish()),
        })
    }

    /// Runs `work`, and fails if the server exits meanwhile.
    pub(crate) async fn during<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        if self.pid.is_none() {
            return Err(stopped());
        }
        tokio::select! {
            biased;
            exit = &mut self.exit => {
                self.pid = None;
                exit.and(Err(stopped()))
            }
            outcome = work => outcome,
        }
    }

    /// Sends the signal for a clean shutdown, and fails unless that succeeds.
    pub(crate) async fn stop(&mut self, signal: Signal) -> Result<()> {
        let pid = self.running().ok_or_else(stopped)?;
        kill_process(pid, signal).map_err(std::io::Error::from)?;
        let exit = (&mut self.exit).await;
        self.pid = None;
        exit.map(drop)
    }

    /// The process's id, unless it has exited. It stays a zombie, so its id is not reused.
    pub(crate) fn running(&self) -> Option<Pid> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        self.pid
            .filter(|pid| matches!(waitid(WaitId::Pid(*pid), options), Ok(None)))
    }
}

impl Drop for ScratchServer {
    fn drop(&mut self) {
        // Unlike SIGKILL, SIGQUIT lets PostgreSQL free its shared memory.
        if let Some(pid) = self.running() {
            let _ = kill_process(pid, Signal::QUIT);
        }
        let began = Instant::now();
        while self.running().is_some() && began.elapsed() < QUIT_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn stopped() -> Error {
    Error::new(Code::Server, "the scratch server has stopped")
}
