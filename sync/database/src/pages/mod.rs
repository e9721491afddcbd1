//! SQLite, page by page. There is no server: the app runs on the writer alone, the agent reads the
//! pages that it commits, and the proxies hold each response until a standby has them.
//!
//! A cluster without a database that needs a writer, for its app or its jobs, is the same with no files.
//!
//! - `wal`: the formats of the log and its index.
//! - `source`, `copy`: one file on the writer, and on a standby.
//! - `base`, `digest`: notice another program's write to the writer's file, and to a standby's.
//! - `activity`: which of the writer's files may have changed.
//! - `receipt`: a standby's position across a restart.
//! - `store`, `transfer`: all files of a node, and the protocol between two.
//! - `reconciler`: brings them to the view's goal.
//! - `hold`: admits requests, and holds their responses.
//! - `admin`, `continuous`: verification, backup and restore.

mod activity;
mod admin;
mod base;
mod continuous;
mod copy;
mod digest;
mod hold;
pub(crate) mod locks;
mod receipt;
mod reconciler;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod transfer;
mod wal;

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_database_types::{Code, Error, Stream};
use basic_os::saved;

pub(crate) use admin::examine;
pub(crate) use continuous::write_log;
pub use hold::Permit;
pub(crate) use reconciler::{Reconciler, forget};
pub(crate) use store::Store;

use crate::Result;
use crate::relay::transport;

/// The start of the name of a file that is being received. The replicated directories ignore it.
const INCOMING: &str = ".basic-agent-incoming-pages-";

/// Whether a SQLite file in the app's directories is the agent's, and so stays local.
pub(crate) fn is_own_file(name: &str) -> bool {
    name.contains(INCOMING) || saved::is_copy(name)
}

/// Sends pages to a standby until the connection ends.
pub(crate) async fn serve(store: Arc<Store>, stream: Box<dyn Stream>) -> io::Result<()> {
    bridged(stream, move |socket| transfer::send(&store, socket)).await
}

/// Runs blocking code on a connection. If this is dropped, the code finds the connection closed.
async fn bridged(
    stream: Box<dyn Stream>,
    work: impl FnOnce(&UnixStream) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let (near, far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    let near = tokio::net::UnixStream::from_std(near)?;
    let working = tokio::task::spawn_blocking(move || work(&far));
    let relayed = transport::join(stream, Box::new(near)).await;
    working.await?.and(relayed)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(failure)
}

fn failure(error: io::Error) -> Error {
    let message = error.to_string();
    match error.kind() {
        io::ErrorKind::StorageFull => Error::new(Code::Full, message),
        io::ErrorKind::ResourceBusy => Error::new(Code::Server, message)
            .next("only the writer's app may open it; stop that program, and let the agent launch the app with [app] command"),
        _ => Error::new(Code::Server, message),
    }
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.to_owned().into_os_string();
    path.push(suffix);
    path.into()
}
