//! Checks a new node's settings against this host, before `init` or `join` writes anything.

use std::path::{Path, PathBuf};

use basic_agent_config::{Config, Loaded};

use crate::node::sqlite_file;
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
pub fn check(loaded: &Loaded, is_strict: bool, output: &mut dyn Operator) -> Result<(), Error> {
    if is_strict {
        check_paths(loaded, output)?;
    }
    check_config(loaded, is_strict, output)
}

/// Checks the ports and the app. It leaves out the database, whose server may be about to be taken over.
pub(crate) fn check_ports(loaded: &Loaded, output: &mut dyn Operator) -> Result<(), Error> {
    let mut config = loaded.config.clone();
    config.database.url = None;
    examine(config, loaded, true, output)
}

/// Checks the ports, the database and the app.
pub(crate) fn check_config(
    loaded: &Loaded,
    is_strict: bool,
    output: &mut dyn Operator,
) -> Result<(), Error> {
    examine(loaded.config.clone(), loaded, is_strict, output)
}

fn examine(
    config: Config,
    loaded: &Loaded,
    is_strict: bool,
    output: &mut dyn Operator,
) -> Result<(), Error> {
    if !output.examine(config, loaded.application().https.http_listen)? && is_strict {
        return Err(PreflightError::Failed.into());
    }
    Ok(())
}

/// The agent creates what is missing, so a misspelled path would go unnoticed.
pub(crate) fn check_paths(loaded: &Loaded, output: &mut dyn Operator) -> Result<(), Error> {
    let file = sqlite_file(loaded);
    let directories = &loaded.application().directories;
    for path in file.iter().chain(directories.values()) {
        if !Path::new(".").join(path).parent().is_some_and(Path::is_dir) {
            return Err(PreflightError::Missing(path.clone()).into());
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
