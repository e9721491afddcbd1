//! A script or a key that a setting names, as it travels to another host.

use std::path::PathBuf;

use basic_os::paths;
use serde::{Deserialize, Serialize};

use crate::ownership::{Error, NamedAccess, about};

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
            || SYSTEM_TREES.iter().any(|it| path.starts_with(it))
            || !path.is_file()
        {
            return Ok(None);
        }
        let metadata = paths::metadata(&path).map_err(about(&path))?;
        let is_script = !is_argument
            || matches!(
                path.extension().and_then(|it| it.to_str()),
                Some("sh" | "bash" | "py" | "pl" | "rb")
            );
        if metadata.len() > FILE_BYTES_MAX || !is_script {
            return Ok(None);
        }
        let Ok(text) = String::from_utf8(paths::read(&path).map_err(about(&path))?) else {
            return Ok(None);
        };
        Ok(Some(Self {
            text,
            access: NamedAccess::of(&metadata, &path)?,
            is_argument,
            path,
        }))
    }
}
