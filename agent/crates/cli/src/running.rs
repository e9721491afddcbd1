//! Finds a running agent, and what it was started with.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use clap::Parser as _;

use super::settings::command_flag;
use super::{Cli, Command};
use basic_agent_config::FlagValue;

/// The command line of an agent's process.
pub(super) struct Agent {
    pub(super) pid: u32,
    /// The configuration file, if it names one.
    pub(super) file: Option<PathBuf>,
    pub(super) flags: Vec<FlagValue>,
}

impl Agent {
    /// The agents that use `file`, or that name no file and run in this directory, by process id.
    pub(super) fn using(file: Option<&Path>) -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        // As PID 1, `run` is only the parent of the agent.
        let agents = pids
            .filter(|pid| *pid != 1)
            .filter_map(|pid| read(pid, file));
        let mut agents: Vec<_> = agents.filter(|agent| agent.uses(file)).collect();
        agents.sort_by_key(|agent| agent.pid);
        agents
    }

    /// `None` unless the process is an agent of this user.
    pub(super) fn of_process(pid: u32) -> Option<Self> {
        read(pid, None)
    }

    /// Its working directory, to which its paths are relative.
    pub(super) fn directory(&self) -> PathBuf {
        format!("/proc/{}/cwd", self.pid).into()
    }

    fn uses(&self, file: Option<&Path>) -> bool {
        let (theirs, ours) = match (self.file.as_deref(), file) {
            (Some(_), None) => return false,
            (Some(named), Some(ours)) => (named, ours),
            (None, Some(ours)) => (Path::new("basic-agent.toml"), ours),
            (None, None) => (Path::new("."), Path::new(".")),
        };
        let theirs = self.directory().join(theirs).canonicalize();
        theirs.is_ok_and(|theirs| ours.canonicalize().is_ok_and(|ours| ours == theirs))
    }
}

fn read(pid: u32, file: Option<&Path>) -> Option<Agent> {
    let process = &PathBuf::from(format!("/proc/{pid}"));
    let own = Path::new("/proc/self");
    if fs::read(process.join("comm")).ok()? != fs::read(own.join("comm")).ok()? {
        return None;
    }
    // Another user's process must not decide which files and addresses are examined.
    let user = user_of(process)?;
    let owner = file.and_then(|file| Some(file.metadata().ok()?.uid()));
    if user != user_of(own)? && Some(user) != owner {
        return None;
    }
    let line = fs::read_to_string(process.join("cmdline")).ok()?;
    let Command::Run(run) = Cli::try_parse_from(line.split_terminator('\0'))
        .ok()?
        .command
    else {
        return None;
    };
    let mut flags = run.settings.flags().to_vec();
    flags.extend((!run.command.is_empty()).then(|| command_flag(&run.command)));
    Some(Agent {
        pid,
        file: run.settings.file(),
        flags,
    })
}

fn user_of(process: &Path) -> Option<u32> {
    let status = fs::read_to_string(process.join("status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().next()?.parse().ok()
}
