//! What `doctor`, `--detect` and drills do without a running agent.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use basic_database::data::directory::Directory;
use basic_database::process::tool::{self, Tool};
use basic_database_types::{Code, Error};
use basic_os::paths;
use rustix::fs::{Access, access};

use super::client::Client;
use super::{Config, server};
use crate::Result;

/// A snapshot names its server within this many bytes.
const HEAD_BYTES: u64 = 64;

impl Config {
    /// Checks that the agent could start the server, and returns its program. Blocks.
    ///
    /// # Errors
    /// If the program, its configuration file, the password or the directory cannot be used.
    pub fn examine(&self) -> Result<PathBuf> {
        let (program, arguments) = server::command(self)?;
        let file = arguments
            .first()
            .filter(|argument| !argument.starts_with("--"));
        if let Some(file) = file.filter(|file| matches!(std::fs::exists(file), Ok(false))) {
            let message = format!("the configuration file {file} does not exist");
            return Err(Error::new(Code::Invalid, message).next("correct [redis] command"));
        }
        let next = "correct [redis] data_dir, or the directory's owner and mode";
        let mut directory = Directory::open(&self.data_dir).map_err(|error| error.next(next))?;
        if !directory.path.exists() {
            directory = directory.parent();
        }
        // The dot fails for a file.
        access(directory.join("."), Access::WRITE_OK).map_err(|error| {
            let message = format!("cannot write in {}: {error}", directory.path.display());
            Error::new(Code::Invalid, message).next(next)
        })?;
        server::password(self).map(|_| program)
    }

    /// Runs a command on whatever server listens at the relay's address.
    ///
    /// # Errors
    /// If none does, or it refuses.
    pub async fn call(&self, words: &[&str]) -> Result<String> {
        Client::connect(self).await?.text(words).await
    }
}

/// Has the engine's own checker read a snapshot. Returns what was or was not checked, in words.
///
/// # Errors
/// If the snapshot is corrupt.
pub async fn check_snapshot(path: &Path) -> Result<String> {
    let mut head = Vec::new();
    paths::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    let name = if String::from_utf8_lossy(&head).contains("valkey-ver") {
        "valkey-check-rdb"
    } else {
        "redis-check-rdb"
    };
    let Ok(program) = tool::find(&[name], None) else {
        return Ok(format!(
            "read, but NOT CHECKED, because {name} is not installed"
        ));
    };
    let owner = Directory::open(path.parent().unwrap_or(path))?.owner;
    let checker = Tool::new(&program, owner).args([path.display().to_string()]);
    let report = checker.output().await?;
    if report.contains("RDB looks OK") {
        Ok(format!("{name} has read the snapshot"))
    } else if report.contains("Can't handle RDB format version") {
        Ok(format!(
            "read, but NOT CHECKED, because {name} is older than the server"
        ))
    } else {
        // The checker's output quotes keys, and every client with the read role sees a drill's result.
        let message = format!("{name} rejects the snapshot of Redis");
        Err(Error::new(Code::Invalid, message))
    }
}
