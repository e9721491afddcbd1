//! The service manager itself: its version, and the `sd_notify(3)` protocol for units with `Type=notify`.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use crate::unit::systemctl;

/// The kernel queues only a few messages for the service manager, so a burst of them may have to wait.
const SEND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// Sends a state such as `READY=1` to the service manager, if there is one.
pub fn notify(state: &str) {
    notify_with(state, &[]);
}

/// Whether this process is a service of systemd, and can notify it.
pub fn is_service() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Makes systemd end this process if the returned future is not polled for 30 s, or for the unit's own `WatchdogSec=`.
/// Never returns.
///
/// The process asks for the watchdog itself. A line in the unit would not reach installed units.
pub async fn feed_watchdog() {
    const DEFAULT_MICROSECONDS: u64 = 30_000_000;
    /// The process may outlive the future, as when it promotes a standby site.
    struct Armed;
    impl Drop for Armed {
        fn drop(&mut self) {
            notify("WATCHDOG_USEC=0");
        }
    }

    if !is_service() {
        return std::future::pending().await;
    }
    let configured = std::env::var("WATCHDOG_USEC")
        .ok()
        .and_then(|text| text.parse().ok());
    let limit = configured
        .filter(|limit| *limit > 0)
        .unwrap_or(DEFAULT_MICROSECONDS);
    notify(&format!("WATCHDOG_USEC={limit}"));
    let _armed = Armed;
    loop {
        tokio::time::sleep(std::time::Duration::from_micros(limit / 10)).await;
        notify("WATCHDOG=1");
    }
}

/// Like [`notify`], and passes descriptors along.
pub(crate) fn notify_with(state: &str, descriptors: &[BorrowedFd<'_>]) {
    if let Ok(name) = std::env::var("NOTIFY_SOCKET")
        && let Err(error) = send(&name, state, descriptors)
    {
        tracing::warn!(%error, state, "cannot notify systemd");
    }
}

/// The version of the installed systemd, such as 257. It blocks.
pub fn version() -> io::Result<u32> {
    let output = systemctl(&["--version"]).run()?;
    let number = output.split_whitespace().nth(1);
    number
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| io::Error::other(format!("systemctl --version printed {output:?}")))
}

fn send(name: &str, state: &str, descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.connect_addr(&address(name)?)?;
    let mut space = vec![MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(descriptors.len()))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(descriptors));
    }
    let text = [IoSlice::new(state.as_bytes())];
    Ok(sendmsg(&socket, &text, &mut control, SendFlags::empty())?)
}

fn address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
