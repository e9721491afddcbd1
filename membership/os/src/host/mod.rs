//! The facts of the host. `agent/docs/concepts/facts.md` explains them.
//!
//! This module only reads, and knows nothing of the app, the cluster or the configuration.
//!
//! - `facts`: each fact is a value or unknown, and a snapshot holds those on which a plan rests.
//! - `units`, `process`, `sockets`, `files`, `mounts`, `system`: the observers.
//! - `listing`: the entries of directories, and the paths that match a pattern.
//! - `names`: what the name of a program, a directory or a file conventionally means.
//! - `signals`: reports when a fact must be observed again, so that nothing polls.
//! - `redact`: removes the secrets from a snapshot for a bug report.

pub mod facts;
pub mod files;
pub mod listing;
pub mod mounts;
pub mod names;
pub mod process;
pub mod redact;
pub mod signals;
pub mod sockets;
pub mod system;
pub mod units;

/// Runs a future on this thread, for code that blocks anyway.
pub fn block_on<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(future);
    // Abandoned work, such as a pending DNS lookup, must not delay the exit.
    runtime.shutdown_background();
    Ok(outcome)
}
