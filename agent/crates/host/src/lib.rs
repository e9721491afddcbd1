//! Observes the host. This crate is internal to Basic Agent.

#[doc(hidden)]
pub mod mounts;
pub mod process;
pub mod sockets;
#[doc(hidden)]
pub mod units;

/// Runs a future on this thread, for code that blocks anyway.
#[doc(hidden)]
pub fn block_on<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(future);
    // Abandoned work, such as a pending DNS lookup, must not delay the exit.
    runtime.shutdown_background();
    Ok(outcome)
}
