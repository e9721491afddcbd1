//! Checks a new node's settings against this host, before `init` or `join` writes anything.

use std::path::{Path, PathBuf};

use basic_agent_config::{Config, Loaded};

use crate::doctor::{self, Verdict};
use crate::output::Output;
use crate::settings::sqlite_file;
use crate::{CliError, block_on, diagnose};

#[derive(Debug, thiserror::Error)]
enum PreflightError {
    #[error("neither {} nor the directory above it exists; correct the path. Nothing was changed", .0.display())]
    Missing(PathBuf),
    #[error("{} is not a directory. Nothing was changed", .0.display())]
    NotDirectory(PathBuf),
    #[error(
        "a check has failed, and nothing was changed; correct the cause, or skip the checks with --no-check"
    )]
    Failed,
}

impl From<PreflightError> for CliError {
    fn from(error: PreflightError) -> Self {
        Self::Agent(Box::new(error))
    }
}

/// Prints what needs attention. With `is_strict`, a failure is an error.
pub(super) fn check(loaded: &Loaded, is_strict: bool, output: &mut Output) -> Result<(), CliError> {
    if is_strict {
        check_paths(loaded, output)?;
    }
    check_config(loaded, is_strict, output)
}

/// Leaves out the database, whose server may be about to be taken over.
pub(super) fn check_ports(loaded: &Loaded, output: &mut Output) -> Result<(), CliError> {
    let mut config = loaded.config.clone();
    config.database.url = None;
    examine(config, loaded, true, output)
}

/// Checks the ports, the database and the app.
pub(super) fn check_config(
    loaded: &Loaded,
    is_strict: bool,
    output: &mut Output,
) -> Result<(), CliError> {
    examine(loaded.config.clone(), loaded, is_strict, output)
}

fn examine(
    config: Config,
    loaded: &Loaded,
    is_strict: bool,
    output: &mut Output,
) -> Result<(), CliError> {
    block_on(async {
        let http_listen = loaded.application().https.http_listen;
        let mut report = doctor::examine_setup(config, http_listen).await;
        report.checks.retain(|check| check.verdict != Verdict::Ok);
        for line in diagnose::describe(&report.checks, output).lines() {
            output.remark(line);
        }
        match report.verdict {
            Verdict::Failure if is_strict => Err(PreflightError::Failed.into()),
            _ => Ok(()),
        }
    })
}

/// The agent creates what is missing, so a misspelled path would go unnoticed.
pub(super) fn check_paths(loaded: &Loaded, output: &mut Output) -> Result<(), CliError> {
    let (file, directories) = (sqlite_file(loaded), &loaded.application().directories);
    for path in file.iter().chain(directories.values()) {
        if !Path::new(".").join(path).parent().is_some_and(Path::is_dir) {
            return Err(PreflightError::Missing(path.clone()).into());
        }
    }
    for path in directories.values() {
        if !path.exists() {
            output.remark(format_args!(
                "{} does not exist yet; the agent creates it",
                path.display()
            ));
        } else if !path.is_dir() {
            return Err(PreflightError::NotDirectory(path.clone()).into());
        }
    }
    Ok(())
}
