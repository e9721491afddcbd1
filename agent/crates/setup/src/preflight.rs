//! Checks a new node's settings against this host, before `init` or `join` writes anything.

use std::path::{Path, PathBuf};

use basic_agent_config::Config;
use basic_os::paths::{self, Intent};

use crate::{Error, Operator};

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

impl From<PreflightError> for Error {
    fn from(error: PreflightError) -> Self {
        Self::Other(Box::new(error))
    }
}

/// Prints what needs attention. With `is_strict`, a failure is an error.
pub fn check(settings: &Config, is_strict: bool, output: &mut dyn Operator) -> Result<(), Error> {
    if is_strict {
        check_paths(settings, output)?;
    }
    check_config(settings, is_strict, output)
}

/// Checks the ports and the app. It leaves out the database, whose server may be about to be taken over.
pub(crate) fn check_ports(settings: &Config, output: &mut dyn Operator) -> Result<(), Error> {
    let mut config = settings.clone();
    config.database.url = None;
    config.database.server = None;
    check_config(&config, true, output)
}

/// Checks the ports, the database and the app.
pub(crate) fn check_config(
    settings: &Config,
    is_strict: bool,
    output: &mut dyn Operator,
) -> Result<(), Error> {
    if !output.examine(settings.clone())? && is_strict {
        return Err(PreflightError::Failed.into());
    }
    Ok(())
}

/// The agent creates what is missing, so a misspelled path would go unnoticed.
pub(crate) fn check_paths(settings: &Config, output: &mut dyn Operator) -> Result<(), Error> {
    let file = settings.database.sqlite_file().map(Path::to_owned);
    let directories = &settings.directories.paths;
    for path in file.iter().chain(directories.values()) {
        if !Path::new(".").join(path).parent().is_some_and(Path::is_dir) {
            return Err(PreflightError::Missing(path.clone()).into());
        }
        if let Err(error) = paths::resolve(path, Intent::Write)
            && paths::is_refusal(&error)
        {
            return Err(Error::Other(Box::new(error)));
        }
    }
    for path in directories.values() {
        if !path.exists() {
            output.remark(&format!(
                "{} does not exist yet; the agent creates it",
                path.display()
            ));
        } else if !path.is_dir() {
            return Err(PreflightError::NotDirectory(path.clone()).into());
        }
    }
    Ok(())
}
