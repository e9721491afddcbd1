//! Remembers that `uninstall` has given the server's data directory back, until that is a cluster's again.
//!
//! A data directory without tables normally starts no cluster that has had a writer, because it may have been wiped.

use basic_os::atomic::directory_of;
use basic_os::paths::if_present;

use super::directory::Directory;
use crate::{Config, Result};

/// In the agent's own directory.
const FILE: &str = "uninstalled";

pub(crate) fn note(config: &Config) -> Result<()> {
    // An agent without a data directory has no writer record either.
    if !directory_of(&config.directory).try_exists()? {
        return Ok(());
    }
    let directory = Directory::open(&config.directory)?;
    if !directory.path.try_exists()? {
        directory.create()?;
    }
    directory.write(FILE, b"")
}

pub(crate) fn is_noted(config: &Config) -> Result<bool> {
    Ok(config.directory.join(FILE).try_exists()?)
}

pub(crate) fn forget(config: &Config) -> Result<()> {
    if_present(std::fs::remove_file(config.directory.join(FILE)))?;
    Ok(())
}
