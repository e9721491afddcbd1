//! `DATA_DIR/installation.json`, which `--detect` writes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

/// What `--detect` has found out about an app besides the settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Installation {
    /// The account that serves requests.
    pub user: Option<String>,
    /// The directory of its code. The unit of PHP-FPM, Apache or pm2 does not name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// The paths in its command line and configuration, by their names there. Another host's may differ.
    pub paths: BTreeMap<String, PathBuf>,
    /// Its configuration files that are not replicated.
    pub configuration: Vec<PathBuf>,
    /// Directories that `[app] ignore` names because they seemed to hold no data. No operator has decided that.
    pub code: Vec<PathBuf>,
    /// Its programs and their directories. A unit or a crontab line that names one belongs to the app.
    pub programs: Vec<PathBuf>,
    /// The user, group and mode of each directory that containers write, by its name. Their ids are the same on every host.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, (u32, u32, u32)>,
}

impl Installation {
    /// Its file in an agent's data directory.
    pub fn file_in(data_dir: &Path) -> PathBuf {
        data_dir.join("installation.json")
    }

    /// It is empty on a node that was set up by hand.
    ///
    /// # Errors
    /// The file is unreadable or corrupt.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        match fs::read(Self::file_in(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }
}
