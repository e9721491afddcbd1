//! Why something on the host cannot be described.

use std::io;
use std::path::{Path, PathBuf};

use crate::process::Process;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use {}", .0.display())]
    File(PathBuf, #[source] io::Error),
    #[error("the user {user}, who owns {}, does not exist", .path.display())]
    NoSuchOwner { user: String, path: PathBuf },
    #[error("the web server, {0}, does not run as a systemd service")]
    ServerWithoutUnit(Process),
    #[error("the web server, {0}, has no configuration file that the agent can change")]
    ServerWithoutFile(Process),
}

pub(crate) fn about(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::File(path.to_owned(), error)
}
