//! Runs a configured command, such as an event hook or a reload.
//!
//! The command runs without a shell, in its own process group, with the agent's secrets removed from its
//! environment. The group is killed after its time limit. Exit code 0 means delivered; otherwise the error includes
//! the last line of standard error.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use basic_agent_config::CommandLine;

/// How long a command may run.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// How long to read standard error after the command exits. A leftover child process may keep it
/// open.
const STDERR_LIMIT: Duration = Duration::from_millis(500);
/// How many trailing bytes of standard error are kept.
const STDERR_KEPT: usize = 4096;
/// Maximum characters per line of standard error shown in an error.
const LINE_MAX: usize = 300;
/// The prefix of environment variables that may hold the agent's secrets.
const OWN_VARIABLES: &str = "BASIC_AGENT_";

/// A configured command.
#[derive(Debug)]
pub struct CommandHook {
    program: String,
    arguments: Vec<String>,
    time_limit: Duration,
    setting: &'static str,
    error_lines: usize,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum CommandError {
    #[error("{program} cannot be run; correct {setting}")]
    Start {
        program: String,
        setting: &'static str,
        source: io::Error,
    },
    #[error("{program} ended with {status}{}", stderr_suffix(.last_line))]
    Failed {
        program: String,
        status: ExitStatus,
        last_line: String,
    },
    #[error("{program} did not exit within {} and was killed{}", humantime::format_duration(*.limit), stderr_suffix(.last_line))]
    TimedOut {
        program: String,
        limit: Duration,
        last_line: String,
    },
    #[error("failed to wait for {program}")]
    Wait { program: String, source: io::Error },
}

impl CommandHook {
    /// Returns `None` if no command is configured. Errors refer to the command as `setting`.
    pub fn new(command: &CommandLine, setting: &'static str) -> Option<CommandHook> {
        let (program, arguments) = command.words().split_first()?;
        Some(CommandHook {
            program: program.clone(),
            arguments: arguments.to_vec(),
            time_limit: TIME_LIMIT,
            setting,
            error_lines: 1,
        })
    }

    /// Sets the timeout.
    pub fn with_time_limit(self, time_limit: Duration) -> CommandHook {
        CommandHook { time_limit, ..self }
    }

    /// Sets how many lines of standard error an error includes.
    pub fn with_error_lines(self, error_lines: usize) -> CommandHook {
        CommandHook {
            error_lines,
            ..self
        }
    }

    /// The program that it runs.
    pub fn program(&self) -> String {
        self.program.clone()
    }

    /// Runs it once, with `input` and a newline on its standard input.
    ///
    /// # Errors
    /// [`CommandError`].
    pub async fn deliver(&self, input: &[u8]) -> Result<(), CommandError> {
        let program = || self.program();
        let mut child = self
            .command()
            .spawn()
            .map_err(|source| CommandError::Start {
                setting: self.setting,
                program: program(),
                source,
            })?;
        let stdin = child.stdin.take();
        let stderr = child.stderr.take();
        let mut last_line = LastLine::default();
        let running = async {
            let feeding = async {
                if let Some(mut stdin) = stdin {
                    // The command need not read its input, so write errors are ignored.
                    let _ = stdin.write_all(input).await;
                    let _ = stdin.write_all(b"\n").await;
                }
            };
            let waiting =
                async { tokio::join!(feeding, ended(&mut child, stderr, &mut last_line)).1 };
            timeout(self.time_limit, waiting).await
        };
        match running.await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(CommandError::Failed {
                program: program(),
                status,
                last_line: last_line.text(self.error_lines),
            }),
            Ok(Err(source)) => Err(CommandError::Wait {
                program: program(),
                source,
            }),
            Err(_) => {
                kill_group(&mut child).await;
                Err(CommandError::TimedOut {
                    program: program(),
                    limit: self.time_limit,
                    last_line: last_line.text(self.error_lines),
                })
            }
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(OWN_VARIABLES) {
                command.env_remove(name);
            }
        }
        command
    }
}

/// Waits for the child to exit. Reads its standard error meanwhile, and briefly afterwards.
async fn ended(
    child: &mut Child,
    stderr: Option<ChildStderr>,
    last_line: &mut LastLine,
) -> io::Result<ExitStatus> {
    let Some(mut stderr) = stderr else {
        return child.wait().await;
    };
    let status = {
        let mut reading = std::pin::pin!(last_line.read(&mut stderr));
        tokio::select! {
            status = child.wait() => {
                // The last output may still be in the pipe.
                let _ = timeout(STDERR_LIMIT, reading).await;
                Some(status)
            }
            () = &mut reading => None,
        }
    };
    match status {
        Some(status) => status,
        None => child.wait().await,
    }
}

/// Kills the child's process group. The child must not have been reaped, or its pid could have been
/// reused.
async fn kill_group(child: &mut Child) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(pid) = pid.and_then(Pid::from_raw) {
        // The group may have just exited.
        let _ = kill_process_group(pid, Signal::KILL);
    }
    let _ = child.wait().await;
}

/// The tail of a command's standard error.
#[derive(Debug, Default)]
struct LastLine {
    tail: Vec<u8>,
}

impl LastLine {
    async fn read(&mut self, stderr: &mut ChildStderr) {
        let mut buffer = [0; 1024];
        while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
            self.tail.extend(buffer.iter().take(count));
            let surplus = self.tail.len().saturating_sub(STDERR_KEPT);
            self.tail.drain(..surplus);
        }
    }

    fn text(&self, count: usize) -> String {
        let stderr = String::from_utf8_lossy(&self.tail);
        let lines: Vec<_> = stderr
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        let last = lines[lines.len().saturating_sub(count)..].join(" ");
        last.replace(char::is_control, " ")
            .chars()
            .take(count * LINE_MAX)
            .collect()
    }
}

fn stderr_suffix(last_line: &str) -> String {
    if last_line.is_empty() {
        String::new()
    } else {
        format!("; last output: {last_line}")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn hook(words: &[&str]) -> CommandHook {
        let words: Vec<String> = words.iter().map(ToString::to_string).collect();
        CommandHook::new(&CommandLine::new(words), "[events] command").unwrap()
    }

    const INPUT: &[u8] = br#"{"id":7}"#;

    #[tokio::test]
    async fn a_command_gets_the_event_on_its_standard_input_and_no_shell_reads_its_arguments() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a b;$(c)");
        let file = file.to_str().unwrap();
        hook(&["tee", file]).deliver(INPUT).await.unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "{\"id\":7}\n");
    }

    #[tokio::test]
    async fn the_error_has_the_exit_status_and_the_last_output() {
        let failing = hook(&[
            "sh",
            "-c",
            "echo first >&2; echo no such person >&2; exit 3",
        ]);
        let error = failing.deliver(INPUT).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "sh ended with exit status: 3; last output: no such person"
        );
    }

    #[tokio::test]
    async fn a_missing_program_is_named_in_the_error() {
        let error = hook(&["/no/such/program"]).deliver(INPUT).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains("/no/such/program"), "{error}");
        assert!(error.contains("[events] command"), "{error}");
    }

    #[tokio::test]
    async fn a_command_that_times_out_is_killed_with_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pid");
        let script = format!(
            "sleep 600 & echo $! > {}; echo waiting >&2; wait",
            file.display()
        );
        let slow = hook(&["sh", "-c", &script]).with_time_limit(Duration::from_secs(1));
        let error = slow.deliver(INPUT).await.unwrap_err().to_string();
        assert!(error.contains("killed; last output: waiting"), "{error}");
        let pid = fs::read_to_string(file).unwrap();
        let status = format!("/proc/{}/stat", pid.trim());
        // The process is gone, or is a zombie that its new parent will reap.
        for _ in 0..500 {
            match fs::read_to_string(&status) {
                Ok(stat) if !stat.contains(") Z") => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                _ => return,
            }
        }
        panic!("the process {} still runs", pid.trim());
    }

    #[tokio::test]
    async fn a_child_that_keeps_the_output_open_does_not_delay_the_result() {
        let leaving = hook(&["sh", "-c", "sleep 5 & echo $! >&2; exit 1"]);
        let error = leaving.deliver(INPUT).await.unwrap_err();
        let CommandError::Failed { last_line, .. } = error else {
            panic!("{error}");
        };
        let pid: i32 = last_line.parse().unwrap();
        rustix::process::kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    }
}
