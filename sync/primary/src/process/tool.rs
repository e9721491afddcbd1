//! Finds and runs the engines' programs, as the owner of the data directory.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use basic_sql::{Code, Error};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::Result;
use crate::data::directory::Owner;

/// How much of a failed program's output is reported.
const LAST_LINES: usize = 4;
const LINE_CHARS_MAX: usize = 300;
const STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// A command line, and its variables.
#[derive(Clone, Debug)]
pub(crate) struct Tool {
    name: String,
    pub(crate) words: Vec<String>,
    /// The words before it change the user.
    program_index: usize,
    pub(crate) variables: Vec<(String, String)>,
    directory: PathBuf,
}

/// Dropping it kills the program.
pub(crate) struct Running {
    name: String,
    pub(crate) child: Child,
}

/// The first of the programs that exists. `beside` is searched before `PATH`.
pub(crate) fn find(names: &[&str], beside: Option<&Path>) -> Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let beside = beside.and_then(|program| Some(program.canonicalize().ok()?.parent()?.to_owned()));
    let directories = beside.into_iter().chain(env::split_paths(&path));
    let directories = directories.chain(["/usr/bin", "/usr/sbin"].map(PathBuf::from));
    let mut candidates = directories.flat_map(|directory| {
        names.iter().map(move |name| {
            if name.contains('/') {
                PathBuf::from(name)
            } else {
                directory.join(name)
            }
        })
    });
    let found = candidates.find(|candidate| candidate.is_file());
    found
        .and_then(|found| std::path::absolute(found).ok())
        .ok_or_else(|| {
            Error::new(
                Code::Server,
                format!("the program {} was not found", names.join(" or ")),
            )
            .next("install the database server with its client programs, or set [database] command")
        })
}

/// The ids of a user of this host.
pub(crate) async fn account(name: &str) -> Option<Owner> {
    let number = async |option| {
        let output = Command::new("id")
            .args([option, name])
            .output()
            .await
            .ok()?;
        String::from_utf8_lossy(&output.stdout).trim().parse().ok()
    };
    let user = number("-u").await?;
    let group = number("-g").await?;
    Some(Owner { user, group })
}

impl Tool {
    pub(crate) fn new(program: &Path, owner: Owner) -> Self {
        let mut words = Vec::new();
        if owner.user != rustix::process::geteuid().as_raw() {
            let user = format!("--reuid={}", owner.user);
            let group = format!("--regid={}", owner.group);
            // Debian's PostgreSQL reads its TLS key through a supplementary group.
            words.extend([
                "setpriv".to_owned(),
                user,
                group,
                "--init-groups".to_owned(),
            ]);
        }
        words.push(program.display().to_string());
        Self {
            name: program
                .file_name()
                .unwrap_or_default()
                .display()
                .to_string(),
            program_index: words.len() - 1,
            words,
            // The agent's home may be closed to the owner.
            variables: vec![("HOME".to_owned(), "/nonexistent".to_owned())],
            directory: "/".into(),
        }
    }

    pub(crate) fn args(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.words.extend(words.into_iter().map(Into::into));
        self
    }

    /// Adds `--name=value`.
    pub(crate) fn option(self, name: &str, value: impl std::fmt::Display) -> Self {
        self.args([format!("--{name}={value}")])
    }

    pub(crate) fn in_directory(self, directory: &Path) -> Self {
        let directory = directory.to_owned();
        Self { directory, ..self }
    }

    pub(crate) fn variable(mut self, name: &str, value: Option<String>) -> Self {
        self.variables
            .extend(value.map(|value| (name.to_owned(), value)));
        self
    }

    /// The command as the caller's own user, with the caller's home and directory.
    pub(crate) fn into_command(self) -> std::process::Command {
        let words = &self.words[self.program_index..];
        let mut command = std::process::Command::new(&words[0]);
        let variables = self
            .variables
            .into_iter()
            .filter(|(name, _)| name != "HOME");
        command.args(&words[1..]).envs(variables);
        command
    }

    pub(crate) fn spawn(
        &self,
        input: impl Into<Stdio>,
        output: impl Into<Stdio>,
    ) -> Result<Running> {
        // The agent's variables may hold the cluster secret.
        let inherited = env::vars_os()
            .filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"BASIC_AGENT_"));
        let child = Command::new(&self.words[0])
            .args(&self.words[1..])
            .env_clear()
            .envs(inherited)
            .envs(self.variables.iter().cloned())
            .current_dir(&self.directory)
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failure(&self.words[0], &error.to_string()))?;
        let name = self.name.clone();
        Ok(Running { name, child })
    }

    /// Runs the program and returns its output, which must be small.
    pub(crate) async fn run(&self) -> Result<String> {
        self.feed("").await
    }

    /// Like [`Tool::run`], whatever the exit code.
    pub(crate) async fn output(&self) -> Result<String> {
        let running = self.spawn(Stdio::null(), Stdio::piped())?;
        let output = running.child.wait_with_output().await?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Like [`Tool::run`], with a short input.
    pub(crate) async fn feed(&self, input: &str) -> Result<String> {
        let mut running = self.spawn(Stdio::piped(), Stdio::piped())?;
        if let Some(mut pipe) = running.child.stdin.take() {
            // If it has already exited, its error is reported.
            let _ = pipe.write_all(input.as_bytes()).await;
        }
        running.finish().await
    }

    /// Runs the program as a server whose data is disposable, until `work` has ended.
    pub(crate) async fn serve<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let running = self.spawn(Stdio::null(), Stdio::null())?;
        let pid = (running.child.id()).and_then(|id| Pid::from_raw(id.cast_signed()));
        let mut exit = std::pin::pin!(running.finish());
        let outcome = tokio::select! {
            biased;
            exit = &mut exit => return exit.and(Err(failure(&self.name, "it has stopped"))),
            outcome = work => outcome,
        };
        // Unlike SIGKILL, SIGQUIT lets PostgreSQL free its shared memory.
        if pid.is_some_and(|pid| kill_process(pid, Signal::QUIT).is_ok()) {
            let _ = tokio::time::timeout(STOP_TIMEOUT, exit).await;
        }
        outcome
    }

    /// Runs the program with its output as the input of `reader`.
    pub(crate) async fn pipe(&self, reader: &Self) -> Result<()> {
        let (output, input) = std::io::pipe()?;
        let reading = reader.spawn(output, Stdio::null())?;
        let writing = self.spawn(Stdio::null(), input)?;
        let (read, written) = tokio::join!(reading.finish(), writing.finish());
        match (read, written) {
            (Err(read), Err(written)) => Err(Error::new(read.code, format!("{written}; {read}"))),
            (read, written) => read.and(written).map(drop),
        }
    }
}

impl Running {
    pub(crate) async fn finish(self) -> Result<String> {
        let output = self.child.wait_with_output().await?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(failure(
                &self.name,
                &format!("{}: {}", output.status, last_lines(&errors)),
            ));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

fn last_lines(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut lines: Vec<String> = (lines
        .rev()
        .take(LAST_LINES)
        .map(|line| line.chars().take(LINE_CHARS_MAX).collect()))
    .collect();
    lines.reverse();
    lines.join(" | ")
}

fn failure(program: &str, cause: &str) -> Error {
    let code = if cause.contains("No space left") {
        Code::Full
    } else {
        Code::Server
    };
    Error::new(code, format!("{program} failed: {cause}"))
}
