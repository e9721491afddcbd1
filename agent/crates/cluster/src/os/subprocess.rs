//! Runs a configured command, such as an event hook or a reload.
//!
//! The command runs without a shell, in its own process group, with the agent's secrets removed from its
//! environment. The group is killed after its time limit. Exit code 0 means delivered; otherwise the error includes
//! the last line of standard error. A program that the app can replace runs as the app's user.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use basic_agent_config::CommandLine;
use basic_os::process::launch::Launch;
use basic_os::program::{Failure, Program, last_lines};

use super::app_account;

/// How long a command may run.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// How many trailing bytes of standard error an error may quote.
const STDERR_KEPT: usize = 4096;
/// Maximum characters per line of standard error shown in an error.
const LINE_MAX: usize = 300;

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
        let command = self.command();
        let command = command.map_err(|error| self.explain(Failure::Start(error)))?;
        let line = [input, b"\n"].concat();
        let delivered = command.deliver(&line, self.time_limit).await;
        delivered.map_err(|failure| self.explain(failure))
    }

    fn command(&self) -> io::Result<Program> {
        let mut command = match app_account::user_for(&self.program) {
            None => Program::new(&self.program),
            user => Launch {
                words: std::slice::from_ref(&self.program),
                user,
                ..Launch::default()
            }
            .program()?,
        };
        command.args(&self.arguments).without_settings();
        Ok(command)
    }

    fn explain(&self, failure: Failure) -> CommandError {
        let program = self.program();
        match failure {
            Failure::Start(source) => CommandError::Start {
                program,
                setting: self.setting,
                source,
            },
            Failure::Exit { status, errors, .. } => CommandError::Failed {
                program,
                status,
                last_line: self.excerpt(&errors),
            },
            Failure::TimedOut { errors } => CommandError::TimedOut {
                program,
                limit: self.time_limit,
                last_line: self.excerpt(&errors),
            },
            Failure::Wait(source) => CommandError::Wait { program, source },
        }
    }

    fn excerpt(&self, errors: &str) -> String {
        let start = errors.ceil_char_boundary(errors.len().saturating_sub(STDERR_KEPT));
        let last = last_lines(&errors[start..], self.error_lines).join(" ");
        let printable = last.replace(char::is_control, " ");
        printable
            .chars()
            .take(self.error_lines * LINE_MAX)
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

    use rustix::process::{Pid, Signal};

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
