//! Disk fault injection: [`SmallDisk`] runs out of space, and [`SyncFault`] delays a sync, fails
//! it, or kills the process that calls it.
//!
//! Both need Linux, root and an external command (`mount` and `strace` respectively). If something
//! is missing, the error names it.

mod small;
mod syncs;

use std::io;
use std::process::Command;

pub use self::small::SmallDisk;
pub use self::syncs::{Calls, Fault, SyncFault, When};

/// A disk fault could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// A command could not be run.
    #[error("cannot run {program} (on Debian: apt-get install {package})")]
    Run {
        /// The program's name.
        program: &'static str,
        /// The Debian package that provides it.
        package: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A command exited with an error.
    #[error("{program} failed: {said}")]
    Failed {
        /// The program's name.
        program: &'static str,
        /// Its standard error.
        said: String,
    },
    /// A file system operation failed.
    #[error("{attempt}")]
    Io {
        /// The operation that failed.
        attempt: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Runs a command that must succeed.
fn run(
    program: &'static str,
    package: &'static str,
    command: &mut Command,
) -> Result<(), DiskError> {
    let output = command.output().map_err(|source| DiskError::Run {
        program,
        package,
        source,
    })?;
    match output.status.success() {
        true => Ok(()),
        false => Err(DiskError::Failed {
            program,
            said: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        }),
    }
}
