//! Waits for a program without blocking.

use std::collections::VecDeque;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::pin::pin;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStderr};
use tokio::time::timeout;

use super::{Failure, Program, outcome};

/// How long standard error is read after the program has exited. A process that it has left may keep the pipe open.
const ERRORS_TIMEOUT: Duration = Duration::from_millis(500);
/// How many trailing bytes of standard error are kept.
const ERRORS_BYTES_MAX: usize = 1 << 20;

/// A started program. Dropping it kills the program.
#[derive(Debug)]
pub struct Running {
    /// The caller may take its standard input and output.
    pub child: Child,
    errors: VecDeque<u8>,
}

impl Program {
    /// Starts it with these streams.
    pub fn spawn(
        &self,
        input: impl Into<Stdio>,
        output: impl Into<Stdio>,
    ) -> Result<Running, Failure> {
        Running::start(self.connected(input.into(), output.into()))
    }

    /// Runs it with this input in a process group of its own, which is killed after `limit`. Its output is discarded.
    pub async fn deliver(&self, input: &[u8], limit: Duration) -> Result<(), Failure> {
        let mut command = self.connected(Stdio::piped(), Stdio::null());
        command.process_group(0);
        let mut running = Running::start(command)?;
        if let Ok(ended) = timeout(limit, running.communicate(input)).await {
            return outcome(&ended.map_err(Failure::Wait)?).map(drop);
        }
        if let Some(group) = running.pid() {
            // The group may have just exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = running.child.wait().await;
        let errors = String::from_utf8_lossy(running.errors.make_contiguous()).into_owned();
        Err(Failure::TimedOut { errors })
    }
}

impl Running {
    /// `None` once the process has been reaped, because its id may then be reused.
    pub fn pid(&self) -> Option<Pid> {
        Pid::from_raw(self.child.id()?.cast_signed())
    }

    /// Waits for it to exit. Returns its output if that is piped, so the output must be small.
    pub async fn finish(self) -> Result<String, Failure> {
        self.feed(b"").await
    }

    /// Like [`Running::finish`], and writes `input` to its standard input if that is piped.
    pub async fn feed(mut self, input: &[u8]) -> Result<String, Failure> {
        outcome(&self.communicate(input).await.map_err(Failure::Wait)?)
    }

    fn start(command: Command) -> Result<Self, Failure> {
        let mut command = tokio::process::Command::from(command);
        Ok(Self {
            child: command.kill_on_drop(true).spawn().map_err(Failure::Start)?,
            errors: VecDeque::new(),
        })
    }

    /// Serves all three pipes at once, so that the program never blocks on one of them.
    async fn communicate(&mut self, input: &[u8]) -> io::Result<Output> {
        let stdin = self.child.stdin.take();
        let stdout = self.child.stdout.take();
        let writing = async {
            if let Some(mut pipe) = stdin {
                // The program need not read its input.
                let _ = pipe.write_all(input).await;
            }
        };
        let reading = async {
            let mut output = Vec::new();
            if let Some(mut pipe) = stdout {
                pipe.read_to_end(&mut output).await?;
            }
            io::Result::Ok(output)
        };
        let waiting = async {
            let mut errors = pin!(read_tail(self.child.stderr.take(), &mut self.errors));
            tokio::select! {
                status = self.child.wait() => {
                    // The last errors may still be in the pipe.
                    let _ = timeout(ERRORS_TIMEOUT, errors).await;
                    status
                }
                () = &mut errors => self.child.wait().await,
            }
        };
        let ((), stdout, status) = tokio::join!(writing, reading, waiting);
        Ok(Output {
            status: status?,
            stdout: stdout?,
            stderr: std::mem::take(&mut self.errors).into(),
        })
    }
}

async fn read_tail(pipe: Option<ChildStderr>, tail: &mut VecDeque<u8>) {
    let Some(mut pipe) = pipe else {
        return;
    };
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        tail.extend(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(ERRORS_BYTES_MAX));
    }
}
