//! Finds the flags that a running agent was started with.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use clap::Parser as _;

use super::{Cli, Command};
use basic_agent_config::FlagValue;

/// The process id and flags of the agent that uses `file`, or that names no file and runs in this directory.
/// `None` unless there is exactly one and it has flags.
pub(super) fn flags(file: Option<&Path>) -> Option<(u32, Vec<FlagValue>)> {
    let mut agents = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| {
        // As PID 1, `run` is only the parent of the agent.
        let pid = entry
            .file_name()
            .to_str()?
            .parse()
            .ok()
            .filter(|pid| *pid != 1)?;
        Some((pid, flags_of(&entry.path(), file)?))
    });
    let agent = agents.next()?;
    (agents.next().is_none() && !agent.1.is_empty()).then_some(agent)
}

fn flags_of(process: &Path, file: Option<&Path>) -> Option<Vec<FlagValue>> {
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
    let (theirs, ours) = match (run.settings.file(), file) {
        (Some(named), ours) => (named, ours?),
        (None, Some(ours)) => ("basic-agent.toml".into(), ours),
        (None, None) => (".".into(), Path::new(".")),
    };
    let theirs = process.join("cwd").join(theirs).canonicalize().ok()?;
    (theirs == ours.canonicalize().ok()?).then(|| run.settings.flags().to_vec())
}

fn user_of(process: &Path) -> Option<u32> {
    let status = fs::read_to_string(process.join("status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().next()?.parse().ok()
}
