//! `completions` and `manpages`: files generated from the command definitions.

use std::path::PathBuf;

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;

use super::output::Output;
use super::{Cli, CliError};

/// Flags of `completions`.
#[derive(Debug, Args)]
pub(super) struct Completions {
    /// The shell.
    shell: Shell,
}

impl Completions {
    pub(super) fn execute(self, output: &mut Output) -> Result<(), CliError> {
        // Generate into memory first, because the generator panics on a write error such as a
        // closed pipe.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), "basic-agent", &mut script);
        output.bytes(&script)
    }
}

/// Arguments of `manpages`.
#[derive(Debug, Args)]
pub(super) struct Manpages {
    directory: PathBuf,
}

impl Manpages {
    pub(super) fn execute(self) -> Result<(), CliError> {
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &self.directory))
            .map_err(CliError::Output)
    }
}
