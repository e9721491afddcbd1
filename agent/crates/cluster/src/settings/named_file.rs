//! A script or a key that a setting names, as it travels to another host.

use std::fmt;
use std::path::{Path, PathBuf};

use basic_agent_config::Loaded;
use basic_os::paths;
use serde::{Deserialize, Serialize};

use crate::settings::ownership::{Error, NamedAccess, about};

/// A larger file is no script and no key, so it is the operator's to install.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// The distribution installs these programs.
const SYSTEM_TREES: [&str; 6] = ["/bin", "/sbin", "/lib", "/usr/bin", "/usr/sbin", "/usr/lib"];

#[derive(Clone, Serialize, Deserialize)]
pub struct NamedFile {
    pub path: PathBuf,
    pub text: String,
    pub access: NamedAccess,
    /// It is only an argument of a command, and may be the app's code or data. A node that has one keeps it.
    pub is_argument: bool,
}

impl NamedFile {
    /// `None` unless the path leads to a small text file that is the operator's.
    pub fn read(path: PathBuf, is_argument: bool) -> Result<Option<Self>, Error> {
        if !path.is_absolute()
            || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
            || !path.is_file()
        {
            return Ok(None);
        }
        let metadata = paths::metadata(&path).map_err(about(&path))?;

        if metadata.len() > FILE_BYTES_MAX || is_argument && !is_script(&path) {
            return Ok(None);
        }
        let Ok(text) = String::from_utf8(paths::read(&path).map_err(about(&path))?) else {
            return Ok(None);
        };
        Ok(Some(Self {
            text,
            access: NamedAccess::of_file(&path)?,
            is_argument,
            path,
        }))
    }
}

impl fmt::Debug for NamedFile {
    /// The text may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NamedFile").field(&self.path).finish()
    }
}

/// The absolute paths in the commands of deployments and jobs, each with whether it is an argument. What the cluster
/// replicates is left out, and so are the commands that run in a container.
pub fn in_commands(loaded: &Loaded) -> Vec<(PathBuf, bool)> {
    let settings = &loaded.config;
    let deploy = &settings.deploy;
    let mut commands = Vec::from_iter(deploy.iter().map(|deploy| deploy.update.words()));
    if settings.compose.is_none() {
        commands.extend(deploy.iter().map(|deploy| deploy.migrate.words()));
        commands.extend(settings.jobs.values().map(|job| job.command.words()));
    }
    let words = commands
        .into_iter()
        .flat_map(|words| words.iter().enumerate());
    let paths = words.map(|(index, word)| (PathBuf::from(word), index > 0));
    let replicated = &settings.directories.paths;
    paths
        .filter(|(path, _)| {
            path.is_absolute() && !replicated.values().any(|top| path.starts_with(top))
        })
        .collect()
}

/// The scripts among [`in_commands`]. Together they stay within the limit for one, because a backup holds them in one
/// frame with the settings. A new host reports a program that it gets no copy of.
pub(crate) fn scripts(loaded: &Loaded) -> Vec<NamedFile> {
    let mut scripts = Vec::<NamedFile>::new();
    let mut bytes_left = FILE_BYTES_MAX;
    for (path, is_argument) in in_commands(loaded) {
        if scripts.iter().any(|script| script.path == path) {
            continue;
        }
        match NamedFile::read(path, is_argument) {
            Ok(Some(script)) if script.text.len() as u64 <= bytes_left => {
                bytes_left -= script.text.len() as u64;
                scripts.push(script);
            }
            outcome => tracing::debug!(?outcome, "a file that a command names is not copied"),
        }
    }
    scripts
}

/// Whether a command's argument is named like a script.
pub fn is_script(path: &Path) -> bool {
    matches!(
        path.extension().and_then(|extension| extension.to_str()),
        Some("sh" | "bash" | "py" | "pl" | "rb")
    )
}
