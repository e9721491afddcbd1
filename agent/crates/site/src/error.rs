//! Why something on the host cannot be described.

use basic_os::host::process::Process;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the web server, {0}, does not run as a systemd service")]
    ServerWithoutUnit(Process),
    #[error("the web server, {0}, has no configuration file that the agent can change")]
    ServerWithoutFile(Process),
}
