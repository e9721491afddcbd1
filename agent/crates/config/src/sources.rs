//! The file, the environment and the flags, read into one layer.

use std::path::PathBuf;

use super::environment::Environment;
use super::file;
use super::flag::{self, FlagValue};
use super::layer::Layer;

/// Where settings come from; the later wins: file, environment, flags.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The file named on the command line; without one, the file named by `BASIC_AGENT_CONFIG`, if any. A file that is
    /// named has to exist.
    pub file: Option<PathBuf>,
    /// The variables of the environment.
    pub environment: Environment,
    /// The flags in the order in which they were given.
    pub flags: Vec<FlagValue>,
}

impl Sources {
    pub(super) fn read(&self) -> Layer {
        self.read_as_given().with_upgrade()
    }

    pub(super) fn read_as_given(&self) -> Layer {
        let overrides = self.environment.read().then(flag::read(&self.flags));
        let file = self.read_file().with_backup_setup(&overrides);
        file.then(overrides)
    }

    pub(super) fn read_file(&self) -> Layer {
        let file = self.file().map(|path| file::read(&path));
        file.unwrap_or_default()
    }

    pub(super) fn file(&self) -> Option<PathBuf> {
        self.file.clone().or_else(|| self.environment.config_file())
    }
}
