//! The ports for HTTP and HTTPS, which are opened and closed while the proxy runs.
//!
//! They lead to the same workers as the main port, and share its limits. Workers read the [`PortsState`] again
//! whenever the lifecycle channel signals.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::site::Https;
use super::{Lifecycle, listen};

/// Sees each connection when it is accepted. It must return promptly.
pub trait ClientFilter: std::fmt::Debug + Send + Sync {
    /// The client of the connection from `peer` to `port`, or `None` to close that connection.
    fn admit(&self, peer: SocketAddr, port: u16) -> Option<SocketAddr>;
}

/// Changes the ports of a proxy. Clones share them.
#[derive(Clone, Debug)]
pub struct Ports {
    main: SocketAddr,
    workers: usize,
    state: Arc<Mutex<PortsState>>,
    lifecycle: watch::Sender<Lifecycle>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct PortsState {
    pub(super) extra: Vec<Arc<ExtraPort>>,
    pub(super) https: Option<Https>,
    pub(super) filter: Option<Arc<dyn ClientFilter>>,
}

/// A port besides the main one.
#[derive(Debug)]
pub(super) struct ExtraPort {
    pub(super) address: SocketAddr,
    /// Each worker takes one, so that the port closes when the workers stop accepting.
    pub(super) listeners: Mutex<Vec<TcpListener>>,
}

impl Ports {
    pub(super) fn new(
        main: SocketAddr,
        workers: usize,
        lifecycle: watch::Sender<Lifecycle>,
    ) -> Self {
        Self {
            main,
            workers,
            state: Arc::default(),
            lifecycle,
        }
    }

    /// The address that the proxy was bound to.
    pub fn main(&self) -> SocketAddr {
        self.main
    }

    /// Whether the proxy listens at `address`.
    pub fn is_open(&self, address: SocketAddr) -> bool {
        let state = self.state.lock();
        address == self.main || state.extra.iter().any(|port| port.address == address)
    }

    /// Listens at `address`, unless the proxy does already or is stopping.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn open(&self, address: SocketAddr) -> io::Result<()> {
        if self.is_open(address) || *self.lifecycle.borrow() != Lifecycle::Serving {
            return Ok(());
        }
        let (listeners, _) = listen(address, self.workers)?;
        let listeners = Mutex::new(listeners);
        let port = Arc::new(ExtraPort { address, listeners });
        self.change(|state| state.extra.push(port));
        Ok(())
    }

    /// Stops listening at `address`, unless it is the main one. Connections stay open.
    pub fn close(&self, address: SocketAddr) {
        if address != self.main && self.is_open(address) {
            basic_os::listeners::release(address);
            self.change(|state| state.extra.retain(|port| port.address != address));
        }
    }

    /// Turns TLS, the challenges and the redirect on or off, for new connections.
    pub fn set_https(&self, https: Option<Https>) {
        self.change(|state| state.https = https);
    }

    /// Applies `filter` to the new connections of all ports.
    pub fn set_filter(&self, filter: Arc<dyn ClientFilter>) {
        self.change(|state| state.filter = Some(filter));
    }

    pub(super) fn state(&self) -> PortsState {
        self.state.lock().clone()
    }

    fn change(&self, change: impl FnOnce(&mut PortsState)) {
        change(&mut self.state.lock());
        self.lifecycle.send_modify(|_| {});
    }
}
