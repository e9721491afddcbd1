//! The service manager itself: its version, and the `sd_notify(3)` protocol for units with `Type=notify`.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::program::Program;

/// Sends a state such as `READY=1` to the service manager, if there is one.
pub fn notify(state: &str) {
    if let Ok(name) = std::env::var("NOTIFY_SOCKET")
        && let Err(error) = send(&name, state)
    {
        tracing::warn!(%error, state, "cannot notify systemd");
    }
}

/// The version of the installed systemd, such as 257. It blocks.
#[doc(hidden)]
pub fn version() -> io::Result<u32> {
    let output = Program::new("systemctl").arg("--version").run()?;
    let number = output.split_whitespace().nth(1);
    number
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| io::Error::other(format!("systemctl --version printed {output:?}")))
}

fn send(name: &str, state: &str) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(state.as_bytes(), &address(name)?)
}

fn address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
