//! Locates the executables that cargo built.
//!
//! A test suite runs from `target/PROFILE/build/PACKAGE/HASH/out/` and a command from `target/PROFILE/`. Both use the
//! executables in `target/PROFILE/`, unless [`DIRECTORY_VARIABLE`] names another directory. Nothing
//! is built here: a missing executable is an error that explains how to build it.

use std::io;
use std::path::{Path, PathBuf};

/// The environment variable that overrides the directory of the executables.
pub const DIRECTORY_VARIABLE: &str = "BASIC_CLUSTER_BINARIES";

/// The executables of one build.
#[derive(Clone, Debug)]
pub struct Binaries {
    directory: PathBuf,
}

/// Why the executables could not be found.
#[derive(Debug, thiserror::Error)]
pub enum BinariesError {
    /// The path of the current executable is unavailable.
    #[error("cannot tell where this executable lies")]
    CurrentExecutable(#[source] io::Error),
    /// An executable is missing.
    #[error(
        "{} is missing: run `cargo build --workspace --bins` first, or let {DIRECTORY_VARIABLE} \
         name the directory that has it",
        path.display()
    )]
    Missing {
        /// The expected path.
        path: PathBuf,
    },
}

impl Binaries {
    /// Finds the build that this executable belongs to.
    ///
    /// # Errors
    /// When an executable is missing.
    pub fn locate() -> Result<Self, BinariesError> {
        match std::env::var_os(DIRECTORY_VARIABLE) {
            Some(directory) => Self::in_directory(PathBuf::from(directory)),
            None => Self::in_directory(directory_of_this_build()?),
        }
    }

    /// Uses the executables in `directory`.
    ///
    /// # Errors
    /// When an executable is missing.
    pub fn in_directory(directory: PathBuf) -> Result<Self, BinariesError> {
        let found = Self { directory };
        for path in [found.agent(), found.sample_server(), found.cluster()] {
            if !path.is_file() {
                return Err(BinariesError::Missing { path });
            }
        }
        Ok(found)
    }

    /// Uses the executables in `directory` without checking that they exist.
    pub fn assume(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// The directory that contains the executables.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The path of `basic-agent`.
    pub fn agent(&self) -> PathBuf {
        self.directory.join("basic-agent")
    }

    /// The path of `sample-server`.
    pub fn sample_server(&self) -> PathBuf {
        self.directory.join("sample-server")
    }

    /// The path of `cluster`, which `scripts/cluster` runs.
    pub fn cluster(&self) -> PathBuf {
        self.directory.join("cluster")
    }
}

/// The `target/PROFILE` directory of the running command or test suite.
///
/// # Errors
/// When the path of the current executable is unavailable.
pub fn directory_of_this_build() -> Result<PathBuf, BinariesError> {
    let executable = std::env::current_exe().map_err(BinariesError::CurrentExecutable)?;
    let directory = executable.parent().unwrap_or(Path::new("."));
    let directory = match directory.ancestors().nth(3) {
        Some(build) if directory.ends_with("out") && build.ends_with("build") => {
            build.parent().unwrap_or(directory)
        }
        _ => directory,
    };
    Ok(directory.to_owned())
}

/// The root of the checkout that this package was built from.
pub fn repository() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().unwrap_or(package).to_owned()
}
