//! Finds and runs the engines' programs, as the owner of the data directory.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{env, io};

use basic_database_types::{Code, Error};
use basic_os::account::Account;
use basic_os::program::{self, Failure, Program};

use super::image::Image;
use crate::Result;
use crate::data::directory::Owner;

/// How much of a failed program's output is reported.
const LAST_LINES: usize = 4;
const LINE_CHARS_MAX: usize = 300;

/// A command line that runs as the owner of a data directory.
#[derive(Clone, Debug)]
pub struct Tool {
    program: Program,
    owner: Owner,
    directory: PathBuf,
}

/// Dropping it kills the program.
pub(crate) struct Running {
    name: String,
    pub(crate) process: program::Running,
}

/// The first of the programs that exists. `beside` is searched before `PATH`, or in its place if it is in an image.
pub fn find(names: &[&str], beside: Option<&Path>) -> Result<PathBuf> {
    if let Some(image) = beside.or(names.first().map(Path::new)).and_then(Image::of) {
        let names = Vec::from_iter(names.iter().filter_map(|it| it.rsplit('/').next()));
        return names
            .iter()
            .find_map(|name| image.find(name))
            .ok_or_else(|| {
                let message = format!("the server's image lacks {}", names.join(" or "));
                Error::new(Code::Server, message).next("use an image that has that program")
            });
    }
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

/// A program such as `cp` for the files of the server that `command` starts. An image's user may reach them only there.
pub(crate) fn utility(name: &str, command: &[String]) -> Result<PathBuf> {
    let in_image = command.first().filter(|it| Image::of(it).is_some());
    find(&[name], in_image.map(Path::new))
}

/// The ids of a user of this host.
pub(crate) async fn account(name: &'static str) -> Option<Owner> {
    let found = tokio::task::spawn_blocking(move || Account::find(name)).await;
    let Account { user, group, .. } = found.ok()?.ok()??;
    Some(Owner { user, group })
}

impl Tool {
    pub fn new(program: &Path, owner: Owner) -> Self {
        Self {
            program: Program::new(program),
            owner,
            directory: "/".into(),
        }
    }

    pub fn args(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.program
            .args(words.into_iter().map(Into::<String>::into));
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

    /// Adds the options and the variables of `[database] command`.
    pub(crate) fn configured(mut self, config: &crate::Config) -> Self {
        self.program.envs(config.variables.iter().cloned());
        self.args(config.command.iter().skip(1))
    }

    pub(crate) fn variable(mut self, name: &str, value: Option<String>) -> Self {
        self.program.envs(value.map(|value| (name, value)));
        self
    }

    /// The command as the caller's own user, with the caller's home and directory, unless it is in an image.
    pub(crate) fn into_command(self) -> std::process::Command {
        self.in_image(false).unwrap_or(self.program).command()
    }

    /// Like [`Tool::as_owner`]. The program gets SIGQUIT when the thread that started it ends.
    pub(super) fn as_dependent(&self) -> Program {
        self.in_image(true).unwrap_or_else(|| {
            let mut program = self.as_owner();
            program.parent_death_signal("QUIT");
            program
        })
    }

    fn in_image(&self, dies_with_parent: bool) -> Option<Program> {
        let image = Image::of(self.program.words().next()?)?;
        Some(image.wrap(&self.program, self.owner, &self.directory, dies_with_parent))
    }

    /// The program as the owner, without the agent's variables.
    pub(super) fn as_owner(&self) -> Program {
        if let Some(program) = self.in_image(false) {
            return program;
        }
        let mut program = self.program.clone();
        // Debian's PostgreSQL reads its TLS key through one of the owner's supplementary groups.
        program.user(self.owner.user, self.owner.group);
        // The agent's home may be closed to the owner.
        program.env("HOME", "/nonexistent");
        program.without_settings().directory(&self.directory);
        program
    }

    pub(crate) fn spawn(
        &self,
        input: impl Into<Stdio>,
        output: impl Into<Stdio>,
    ) -> Result<Running> {
        Running::start(self, &self.as_owner(), input, output)
    }

    /// Runs the program and returns its output, which must be small.
    pub(crate) async fn run(&self) -> Result<String> {
        self.feed("").await
    }

    /// Like [`Tool::run`], whatever the exit code.
    pub async fn output(&self) -> Result<String> {
        let running = self.spawn(Stdio::null(), Stdio::piped())?;
        match running.process.finish().await {
            Ok(output) | Err(Failure::Exit { output, .. }) => Ok(output),
            Err(error) => Err(io::Error::from(error).into()),
        }
    }

    /// Like [`Tool::run`], with an input.
    pub(crate) async fn feed(&self, input: &str) -> Result<String> {
        let running = self.spawn(Stdio::piped(), Stdio::piped())?;
        let outcome = running.process.feed(input.as_bytes()).await;
        outcome.map_err(|error| describe(&running.name, error))
    }

    /// Runs the program with its output as the input of `reader`.
    pub(crate) async fn pipe(&self, reader: &Self) -> Result<()> {
        let (output, input) = io::pipe()?;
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
    /// `program` is a form of `tool`.
    pub(super) fn start(
        tool: &Tool,
        program: &Program,
        input: impl Into<Stdio>,
        output: impl Into<Stdio>,
    ) -> Result<Self> {
        let process = program.spawn(input, output).map_err(|error| {
            let executed = program.words().next().unwrap_or_default();
            failure(&executed.to_string_lossy(), &error.to_string())
        })?;
        let name = tool.program.name();
        Ok(Self { name, process })
    }

    pub(crate) async fn finish(self) -> Result<String> {
        let outcome = self.process.finish().await;
        outcome.map_err(|error| describe(&self.name, error))
    }
}

fn describe(name: &str, error: Failure) -> Error {
    let Failure::Exit { status, errors, .. } = error else {
        return io::Error::from(error).into();
    };
    let shorten = |line: &str| String::from_iter(line.chars().take(LINE_CHARS_MAX));
    let lines = program::last_lines(&errors, LAST_LINES);
    let lines = Vec::from_iter(lines.into_iter().map(shorten));
    failure(name, &format!("{status}: {}", lines.join(" | ")))
}

fn failure(program: &str, cause: &str) -> Error {
    let code = if cause.contains("No space left") {
        Code::Full
    } else {
        Code::Server
    };
    Error::new(code, format!("{program} failed: {cause}"))
}
