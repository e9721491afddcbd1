//! Runs other programs, without a shell.
//!
//! A [`Program`] describes what runs, as whom and with which variables. [`Program::run`] blocks, [`Program::spawn`]
//! is for async callers, and both report a [`Failure`] with what the program wrote to standard error.

mod running;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::{env, iter};

pub use running::Running;

/// A command line and its environment. By default it inherits the caller's user, directory and variables.
#[derive(Clone, Debug)]
pub struct Program {
    /// The `setpriv` commands that come before the program.
    prefix: Vec<String>,
    /// The user to which `prefix` changes.
    user: Option<u32>,
    path: OsString,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    inherits: fn(&OsStr) -> bool,
    directory: Option<PathBuf>,
}

/// Why a program has failed. Its message is the cause alone, so the caller adds the program's name.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// It was never executed.
    #[error(transparent)]
    Start(io::Error),
    /// It has exited with an error, or a signal has ended it.
    #[error("{}", .errors.trim())]
    Exit {
        /// How it ended.
        status: ExitStatus,
        /// Its standard output.
        output: String,
        /// Its standard error.
        errors: String,
    },
    /// It was killed at its time limit.
    #[error("it did not exit in time")]
    TimedOut {
        /// Its standard error.
        errors: String,
    },
    /// Its outcome is unknown.
    #[error(transparent)]
    Wait(io::Error),
}

impl Program {
    /// A name without a slash is looked up in `PATH`.
    pub fn new(path: impl AsRef<OsStr>) -> Self {
        Self {
            prefix: Vec::new(),
            user: None,
            path: path.as_ref().to_owned(),
            arguments: Vec::new(),
            variables: Vec::new(),
            inherits: |_| true,
            directory: None,
        }
    }

    /// Adds an argument.
    pub fn arg(&mut self, argument: impl AsRef<OsStr>) -> &mut Self {
        self.args([argument])
    }

    /// Adds arguments.
    pub fn args(&mut self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> &mut Self {
        let arguments = arguments
            .into_iter()
            .map(|argument| argument.as_ref().to_owned());
        self.arguments.extend(arguments);
        self
    }

    /// Sets a variable.
    pub fn env(&mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> &mut Self {
        let variable = (name.as_ref().to_owned(), value.as_ref().to_owned());
        self.variables.push(variable);
        self
    }

    /// Sets variables.
    pub fn envs(
        &mut self,
        variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
    ) -> &mut Self {
        for (name, value) in variables {
            self.env(name, value);
        }
        self
    }

    /// Inherits only the variables whose names pass the filter.
    pub fn inherit(&mut self, filter: fn(&OsStr) -> bool) -> &mut Self {
        self.inherits = filter;
        self
    }

    /// Inherits none of the agent's own variables, which may hold the cluster secret.
    pub fn without_settings(&mut self) -> &mut Self {
        self.inherit(|name| !is_setting(name))
    }

    /// Sets the working directory.
    pub fn directory(&mut self, directory: impl Into<PathBuf>) -> &mut Self {
        self.directory = Some(directory.into());
        self
    }

    /// Runs it as this user, with the user's supplementary groups. Only root can change the user.
    ///
    /// The variables already apply to `setpriv`, which is root. For those of the app, use [`crate::process::launch`].
    pub fn user(&mut self, user: u32, group: u32) -> &mut Self {
        if user == rustix::process::geteuid().as_raw() {
            return self;
        }
        self.user = Some(user);
        let user = format!("--reuid={user}");
        let group = format!("--regid={group}");
        self.setpriv(&[&user, &group, "--init-groups"])
    }

    /// Has the kernel send it a signal, such as `TERM`, when the thread that started it ends. A change of user
    /// cancels that, so call [`Program::user`] first.
    ///
    /// `setpriv` can do that since util-linux 2.33. With an older one, such as that of RHEL 8, the agent's own
    /// `run-as` takes its place, and the signal is KILL.
    pub fn parent_death_signal(&mut self, signal: &str) -> &mut Self {
        static IS_SUPPORTED: LazyLock<bool> = LazyLock::new(|| {
            let probe = Program::new("setpriv")
                .args(["--pdeathsig=KILL", "true"])
                .run();
            probe.is_ok()
        });
        if *IS_SUPPORTED {
            return self.setpriv(&[&format!("--pdeathsig={signal}")]);
        }
        self.prefix = ["/proc/self/exe", "run-as", "--dies-with-parent"]
            .map(str::to_owned)
            .into();
        self.prefix
            .extend(self.user.map(|user| format!("--user={user}")));
        self.prefix.push("--".to_owned());
        self
    }

    /// The file name of the program, for messages.
    pub fn name(&self) -> String {
        let name = Path::new(&self.path).file_name().unwrap_or_default();
        name.display().to_string()
    }

    /// The whole command line, with any change of user.
    pub fn words(&self) -> impl Iterator<Item = &OsStr> {
        let own = iter::once(&self.path).chain(&self.arguments);
        let prefix = self.prefix.iter().map(OsStr::new);
        prefix.chain(own.map(OsString::as_os_str))
    }

    /// The variables that were set, without the inherited ones.
    pub fn variables(&self) -> &[(OsString, OsString)] {
        &self.variables
    }

    /// For a caller that connects the streams and waits for the process itself.
    pub fn command(&self) -> Command {
        let mut words = self.words();
        let mut command = Command::new(words.next().unwrap_or(&self.path));
        command.args(words);
        for (name, _) in env::vars_os() {
            if !(self.inherits)(&name) {
                command.env_remove(name);
            }
        }
        command.envs(self.variables.iter().cloned());
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
    }

    /// Runs it without input, and returns its output. It blocks.
    pub fn run(&self) -> Result<String, Failure> {
        self.run_with(Stdio::null(), Stdio::piped())
    }

    /// Like [`Program::run`], with these streams. The returned output is empty unless it is piped.
    pub fn run_with(
        &self,
        input: impl Into<Stdio>,
        output: impl Into<Stdio>,
    ) -> Result<String, Failure> {
        let child = self.connected(input.into(), output.into()).spawn();
        let output = child.map_err(Failure::Start)?.wait_with_output();
        outcome(&output.map_err(Failure::Wait)?)
    }

    /// Like [`Program::run`], with an input that is short enough for a pipe's buffer.
    pub fn feed(&self, input: &[u8]) -> Result<String, Failure> {
        let child = self.connected(Stdio::piped(), Stdio::piped()).spawn();
        let mut child = child.map_err(Failure::Start)?;
        if let Some(mut pipe) = child.stdin.take() {
            // If the program has already exited, its own error is reported.
            let _ = pipe.write_all(input);
        }
        outcome(&child.wait_with_output().map_err(Failure::Wait)?)
    }

    fn connected(&self, input: Stdio, output: Stdio) -> Command {
        let mut command = self.command();
        command.stdin(input).stdout(output).stderr(Stdio::piped());
        command
    }

    fn setpriv(&mut self, options: &[&str]) -> &mut Self {
        let words = [&["setpriv"], options, &["--"]].concat();
        self.prefix.extend(words.into_iter().map(str::to_owned));
        self
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Start(error) | Failure::Wait(error) => error,
            failure => Self::other(failure),
        }
    }
}

/// The last `count` lines of a program's errors that are not blank, trimmed.
pub fn last_lines(errors: &str, count: usize) -> Vec<&str> {
    let lines = errors.lines().map(str::trim);
    let mut lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    lines.split_off(lines.len().saturating_sub(count))
}

/// Whether a variable is one of the agent's own.
pub(crate) fn is_setting(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"BASIC_AGENT_")
}

fn outcome(ended: &Output) -> Result<String, Failure> {
    let output = String::from_utf8_lossy(&ended.stdout).into_owned();
    if ended.status.success() {
        return Ok(output);
    }
    Err(Failure::Exit {
        status: ended.status,
        output,
        errors: String::from_utf8_lossy(&ended.stderr).into_owned(),
    })
}
