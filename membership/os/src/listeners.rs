//! Listening sockets that outlive a restart of the agent.
//!
//! The agent gives systemd a copy of each socket on which clients reach it, and systemd passes those to the next agent
//! (`FileDescriptorStoreMax=` in the unit). In between, the kernel queues new connections instead of refusing them.
//!
//! Nothing is kept unless [`inherit`] has been called under systemd, so other commands and tests bind as usual.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use listenfd::ListenFd;
use tracing::debug;

use crate::systemd::{notify, notify_with};
use crate::unit::systemctl;

const UNIT: &str = "basic-agent.service";
/// The agent keeps one Unix socket for each kind of server, and they are given up together.
const UNIX_NAME: &str = "unix";
/// The kernel passes at most 253 descriptors in one message.
const DESCRIPTORS_PER_MESSAGE: usize = 200;
/// systemd closes its copy of a socket shortly after it was told to. Until then the port is taken.
const CLOSE_ATTEMPTS: usize = 40;
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);

static STORE: Mutex<Option<Store>> = Mutex::new(None);

#[derive(Default)]
struct Store {
    /// The previous agent's sockets, until a part of this agent takes them.
    tcp: Vec<(SocketAddr, TcpListener)>,
    unix: Vec<UnixListener>,
    /// The names under which systemd has sockets.
    names: BTreeSet<String>,
}

/// Takes the sockets of the previous agent. Call it before any thread starts, because it removes variables.
pub fn inherit() {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let mut store = Store::default();
    let mut passed = ListenFd::from_env();
    for index in 0..passed.len() {
        if let Ok(Some(listener)) = passed.take_tcp_listener(index) {
            let address = listener.local_addr().ok();
            store.names.extend(address.map(name_of));
            store.tcp.extend(address.map(|address| (address, listener)));
        } else if let Ok(Some(listener)) = passed.take_unix_listener(index) {
            store.names.insert(UNIX_NAME.to_owned());
            store.unix.push(listener);
        }
    }
    *STORE.lock().unwrap_or_else(PoisonError::into_inner) = Some(store);
}

/// Returns the previous agent's `count` sockets at `address`, or else those that `bind` creates. They do not block.
pub fn tcp_group(
    address: SocketAddr,
    count: usize,
    bind: impl Fn() -> io::Result<Vec<TcpListener>>,
) -> io::Result<Vec<TcpListener>> {
    let inherited = with_store(|store| store.take(address, count)).flatten();
    let listeners = match inherited {
        Some(listeners) => listeners,
        None => bind_in_place_of_inherited(address.port(), bind)?,
    };
    for listener in &listeners {
        listener.set_nonblocking(true)?;
    }
    // No client knows a port that the kernel has chosen.
    if address.port() != 0 {
        let descriptors = Vec::from_iter(listeners.iter().map(AsFd::as_fd));
        keep(name_of(address), &descriptors);
    }
    Ok(listeners)
}

/// Like [`tcp_group`], for one socket.
pub fn tcp(
    address: SocketAddr,
    bind: impl Fn() -> io::Result<TcpListener>,
) -> io::Result<TcpListener> {
    let mut group = tcp_group(address, 1, || Ok(vec![bind()?]))?;
    group.pop().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// The previous agent's socket at this path, if it had one. It does not block.
pub fn inherited_unix(path: &Path) -> Option<UnixListener> {
    let is_there = |listener: &UnixListener| {
        let address = listener.local_addr();
        address.is_ok_and(|address| address.as_pathname() == Some(path))
    };
    // After a socket was bound anew, the last one is the one that has the file.
    let found = with_store(|store| {
        store
            .unix
            .extract_if(.., |listener| is_there(listener))
            .last()
    })??;
    found.set_nonblocking(true).ok().map(|()| found)
}

/// Keeps a Unix socket open during a restart.
pub fn keep_unix(listener: &impl AsFd) {
    keep(UNIX_NAME.to_owned(), &[listener.as_fd()]);
}

/// Lets the port at `address` close with the agent's own sockets.
pub fn release(address: SocketAddr) {
    with_store(|store| store.release(&name_of(address)));
}

/// Closes the previous agent's sockets on this port, which another program is about to bind.
pub fn release_port(port: u16) {
    with_store(|store| store.release_inherited(|address| address.port() == port));
}

/// Closes the previous agent's ports that this one has no use for, so that their clients are refused and do not wait.
pub fn release_unused() {
    with_store(|store| store.release_inherited(|_| true));
}

/// Lets all sockets close with the agent's own. From then on, none is kept.
pub fn release_all() {
    let store = STORE.lock().unwrap_or_else(PoisonError::into_inner).take();
    for name in store.into_iter().flat_map(|store| store.names) {
        remove(&name);
    }
}

/// Whether systemd stops the agent in order to start it again. It blocks.
///
/// If no agent follows, clients should be refused at once, so that they try another node.
pub fn is_restarting() -> io::Result<bool> {
    if with_store(|_| ()).is_none() {
        return Ok(false);
    }
    let jobs = systemctl(&["list-jobs", "--no-legend", UNIT]).run()?;
    // The columns are the job's number, its unit, its type and its state.
    let mut types = jobs
        .lines()
        .filter_map(|line| line.split_whitespace().nth(2));
    Ok(types.any(|job_type| job_type == "restart"))
}

impl Store {
    /// `None` unless there are exactly `count`. The kernel would queue connections on a socket that nobody serves.
    fn take(&mut self, address: SocketAddr, count: usize) -> Option<Vec<TcpListener>> {
        let found = self.tcp.iter().filter(|(at, _)| *at == address).count();
        if found != count {
            return None;
        }
        debug!(%address, "took over the previous agent's port");
        let taken = self.tcp.extract_if(.., |(at, _)| *at == address);
        Some(taken.map(|(_, listener)| listener).collect())
    }

    /// Returns whether there were any.
    fn release_inherited(&mut self, is_meant: impl Fn(SocketAddr) -> bool) -> bool {
        let released = self.tcp.extract_if(.., |(at, _)| is_meant(*at));
        let released = Vec::from_iter(released.map(|(at, _)| at));
        for address in &released {
            self.release(&name_of(*address));
        }
        !released.is_empty()
    }

    fn release(&mut self, name: &str) {
        if self.names.remove(name) {
            remove(name);
        }
    }
}

/// The previous agent may have had the port at another address, or for another number of workers.
fn bind_in_place_of_inherited(
    port: u16,
    bind: impl Fn() -> io::Result<Vec<TcpListener>>,
) -> io::Result<Vec<TcpListener>> {
    let is_taken = |outcome: &io::Result<_>| {
        (outcome.as_ref()).is_err_and(|error: &io::Error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let release = |store: &mut Store| store.release_inherited(|at| at.port() == port);
    let mut outcome = bind();
    if is_taken(&outcome) && with_store(release) == Some(true) {
        for _ in 0..CLOSE_ATTEMPTS {
            sleep(CLOSE_INTERVAL);
            outcome = bind();
            if !is_taken(&outcome) {
                break;
            }
        }
    }
    outcome
}

/// systemd ignores a descriptor that it has already.
fn keep(name: String, descriptors: &[BorrowedFd<'_>]) {
    with_store(|store| {
        for part in descriptors.chunks(DESCRIPTORS_PER_MESSAGE) {
            notify_with(&format!("FDSTORE=1\nFDNAME={name}"), part);
        }
        store.names.insert(name);
    });
}

fn remove(name: &str) {
    notify(&format!("FDSTOREREMOVE=1\nFDNAME={name}"));
}

/// A name may not contain a colon.
fn name_of(address: SocketAddr) -> String {
    address.to_string().replace(':', "-")
}

fn with_store<T>(work: impl FnOnce(&mut Store) -> T) -> Option<T> {
    let mut store = STORE.lock().unwrap_or_else(PoisonError::into_inner);
    store.as_mut().map(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_taken_over_only_with_all_of_its_sockets() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut store = Store::default();
        store.tcp.push((address, listener.try_clone().unwrap()));
        store.tcp.push((address, listener));
        assert!(store.take(address, 1).is_none() && store.take(address, 3).is_none());
        assert_eq!(store.take(address, 2).unwrap().len(), 2);
        assert!(!store.release_inherited(|_| true));
    }
}
