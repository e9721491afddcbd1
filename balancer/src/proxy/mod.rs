//! The data plane: client connections in, requests out to the endpoints that the balancer picks.
//!
//! [`Proxy::bind`] binds the address and [`Proxy::run`] starts the workers (`worker.rs`). Each
//! worker is a thread with its own runtime that accepts (`acceptor.rs`) and serves connections.
//! Workers share only the balancer and the counters. A connection (`connection.rs`) reads requests
//! sequentially (`request.rs`). Each is forwarded (`exchange.rs`) in one or more attempts
//! (`attempts.rs`) over a pooled or new connection (`pool.rs`, `upstream.rs`, `transport.rs`). The
//! proxy streams the request body (`upload.rs`), then the response (`response.rs`) or an upgraded
//! protocol (`tunnel.rs`). One task drives both sockets, which avoids handoffs. Header rewriting is
//! in `headers.rs` and `trace.rs`, error responses in `problem.rs`, and logging in `access_log.rs`.
//! `request_options.rs`, `affinity.rs` and `writes.rs` influence endpoint selection.
//!
//! Concurrent HTTP/2 requests each take the same path, and gRPC calls also use HTTP/2 upstream
//! (`http2/`). TLS is terminated in `secure.rs`. `ports.rs` adds the ports for HTTP and HTTPS, and
//! `site.rs` has the redirect between them. `spool.rs` buffers request bodies on disk.
//!
//! The lowest layer provides buffers (`buffer.rs`), socket IO (`transfer.rs`) and coarse timeouts
//! (`timeouts.rs`). The HTTP/1 parser is in `http1/`.

mod acceptor;
mod access_log;
mod affinity;
mod attempts;
mod bridge;
mod buffer;
mod client_connections;
mod connection;
mod exchange;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod headers;
mod http2;
mod pool;
mod ports;
mod problem;
mod recipient;
mod request;
mod request_options;
mod response;
mod secure;
mod site;
mod spool;
mod timeouts;
mod trace;
mod transfer;
mod transport;
mod tunnel;
mod untrusted;
mod upload;
mod upstream;
mod worker;
mod writes;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::sync::{Arc, mpsc as blocking};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use arc_swap::ArcSwap;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::runtime::{LocalOptions, LocalRuntime};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

pub use self::affinity::AffinityKeys;
pub use self::ports::{ClientFilter, Ports};
pub use self::site::{Https, Site};
pub use self::spool::Spool;
pub(crate) use self::trace::parse_traceparent;
pub use self::untrusted::UntrustedForwarder;

use self::acceptor::{Limits, PeerWorker};
use self::access_log::AccessLog;
use self::client_connections::ClientConnections;
use crate::balancer::Balancer;
use crate::config::{ProxyConfig, Timeouts};
use crate::error::{BindError, StartError};
use crate::error_page::ErrorPage;
use crate::gate::{ResponseGate, WriteGate};
use crate::metrics::{ProxyMetrics, RouteCounters};
use crate::own_responses::OwnResponses;
use crate::resources::ResourceBudget;
use crate::routes::Routes;
use crate::spans::RequestTracer;

/// The listen backlog.
const BACKLOG: i32 = 1024;

/// Maximum number of connections queued for handover to a worker. Beyond it, the accepting worker
/// serves them itself.
const HANDOVERS_MAX: usize = 64;

/// The proxy's shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lifecycle {
    Serving,
    /// Finish requests that are in flight or in transit, and accept no others.
    Draining,
    /// Abort everything.
    Stopped,
}

/// A proxy that is bound but not serving yet.
#[derive(Debug)]
pub struct Proxy {
    /// One for each worker.
    listeners: Vec<TcpListener>,
    local_addr: SocketAddr,
    balancer: Balancer,
    config: ProxyConfig,
    gate: Option<Arc<dyn WriteGate>>,
    response_gate: Option<Arc<dyn ResponseGate>>,
    tracer: Option<Arc<dyn RequestTracer>>,
    error_page: ErrorPage,
    own_responses: OwnResponses,
    resources: Arc<ResourceBudget>,
    spool: Option<Arc<Spool>>,
    ports: Ports,
    lifecycle: watch::Sender<Lifecycle>,
}

impl Proxy {
    /// Binds `address` immediately. Clients that connect wait until [`Proxy::run`].
    ///
    /// # Errors
    /// The address is in use or cannot be bound. The error names the address.
    pub fn bind(
        address: SocketAddr,
        balancer: Balancer,
        config: ProxyConfig,
    ) -> Result<Self, BindError> {
        let workers = config.workers.map_or_else(cores, NonZeroUsize::get);
        let (listeners, local_addr) =
            listen(address, workers).map_err(|source| BindError::new(address, source))?;
        let lifecycle = watch::Sender::new(Lifecycle::Serving);
        Ok(Self {
            resources: Arc::default(),
            spool: None,
            ports: Ports::new(local_addr, workers, lifecycle.clone()),
            lifecycle,
            listeners,
            local_addr,
            balancer,
            config,
            gate: None,
            response_gate: None,
            tracer: None,
            error_page: ErrorPage::default(),
            own_responses: OwnResponses::default(),
        })
    }

    /// Samples requests and reports them to `tracer`, if there is one.
    #[must_use]
    pub fn with_tracer(mut self, tracer: Option<Arc<dyn RequestTracer>>) -> Self {
        self.tracer = tracer;
        self
    }

    /// Passes every response through `gate`, if there is one.
    #[must_use]
    pub fn with_response_gate(mut self, gate: Option<Arc<dyn ResponseGate>>) -> Self {
        self.response_gate = gate;
        self
    }

    /// Passes every write through `gate`.
    #[must_use]
    pub fn with_write_gate(mut self, gate: Arc<dyn WriteGate>) -> Self {
        self.gate = Some(gate);
        self
    }

    /// Limits the memory and the descriptors that clients can occupy. By default they are unlimited.
    #[must_use]
    pub fn with_resources(mut self, resources: Arc<ResourceBudget>) -> Self {
        self.resources = resources;
        self
    }

    /// Receives request bodies into `spool` before forwarding them, if there is one.
    #[must_use]
    pub fn with_spool(mut self, spool: Option<Spool>) -> Self {
        self.spool = spool.map(Arc::new);
        self
    }

    /// A handle to the ports for HTTP and HTTPS, which stays valid while the proxy runs.
    pub fn ports(&self) -> Ports {
        self.ports.clone()
    }

    /// A handle to the page for browsers and the maintenance mode, which stays valid while the proxy runs.
    pub fn error_page(&self) -> ErrorPage {
        self.error_page.clone()
    }

    /// A handle to the proxy's own responses, which stays valid while the proxy runs.
    pub fn own_responses(&self) -> OwnResponses {
        self.own_responses.clone()
    }

    /// The listening address, with the assigned port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Starts the threads. When this returns, requests are served.
    ///
    /// # Errors
    /// A thread or its runtime cannot be started, or the access log cannot be opened; then nothing is left
    /// running.
    pub fn run(self) -> Result<RunningProxy, StartError> {
        let lifecycle = self.lifecycle;
        let observer = lifecycle.subscribe();
        let routes = Routes::new(self.config.hash.clone(), &self.config.routes);
        let mut running = RunningProxy {
            local_addr: self.local_addr,
            routes: routes.clone(),
            untrusted: UntrustedForwarder::default(),
            metrics: Arc::new(ProxyMetrics {
                routes: self.config.routes.iter().map(RouteCounters::new).collect(),
                ..ProxyMetrics::default()
            }),
            lifecycle,
            timeouts: Arc::new(ArcSwap::from_pointee(self.config.timeouts)),
            threads: Vec::new(),
            finished: Vec::new(),
        };
        let permits = Arc::new(Semaphore::new(
            self.config.connections_max.clamp(1, Semaphore::MAX_PERMITS),
        ));
        let client_connections = ClientConnections::new(
            self.config.client_connections_max,
            self.config.trusted.clone(),
        );
        let limits = Limits {
            permits,
            client_connections,
            resources: self.resources,
        };
        let log = self.config.access_log.clone().map(|config| {
            let path = config.path.clone();
            AccessLog::open(config, Arc::clone(&running.metrics))
                .map_err(|source| StartError::AccessLog { path, source })
        });
        let log = log.transpose()?;
        let config = Arc::new(self.config);
        let count = self.listeners.len();
        let (peer_workers, inboxes): (Vec<_>, Vec<_>) = (0..count)
            .map(|_| {
                let (sender, inbox) = mpsc::channel(HANDOVERS_MAX);
                let load = Arc::default();
                (PeerWorker { sender, load }, inbox)
            })
            .unzip();
        for (index, (listener, inbox)) in self.listeners.into_iter().zip(inboxes).enumerate() {
            let mut others = peer_workers.clone();
            let own = others.swap_remove(index);
            let context = worker::Context {
                balancer: self.balancer.clone(),
                config: Arc::clone(&config),
                metrics: Arc::clone(&running.metrics),
                lifecycle: observer.clone(),
                log: log.clone(),
                gate: self.gate.clone(),
                response_gate: self.response_gate.clone(),
                tracer: self.tracer.clone(),
                error_page: self.error_page.clone(),
                own_responses: self.own_responses.clone(),
                routes: routes.clone(),
                timeouts: Arc::clone(&running.timeouts),
                ports: self.ports.clone(),
                untrusted: running.untrusted.clone(),
                limits: limits.clone(),
                spool: self.spool.clone(),
                load: own.load,
                others,
            };
            running.start(format!("proxy-{index}"), move |runtime| {
                worker::run(runtime, context, listener, inbox)
            })?;
        }
        tracing::info!(address = %self.local_addr, workers = count, "proxy started");
        Ok(running)
    }
}

/// A running proxy. Dropping it stops it immediately and aborts requests in flight.
#[derive(Debug)]
pub struct RunningProxy {
    untrusted: UntrustedForwarder,
    local_addr: SocketAddr,
    routes: Routes,
    metrics: Arc<ProxyMetrics>,
    lifecycle: watch::Sender<Lifecycle>,
    timeouts: Arc<ArcSwap<Timeouts>>,
    threads: Vec<JoinHandle<()>>,
    /// The number of requests that each thread aborted, sent when it exits.
    finished: Vec<oneshot::Receiver<usize>>,
}

/// Changes the settings of a running proxy, without closing connections.
#[derive(Clone, Debug)]
pub struct Reconfigure {
    routes: Routes,
    timeouts: Arc<ArcSwap<Timeouts>>,
    lifecycle: watch::Sender<Lifecycle>,
}

impl Reconfigure {
    /// Applies the routes, hash key and timeouts of `config`. A request in flight keeps its route.
    pub fn apply(&self, config: &ProxyConfig) {
        self.routes.configure(config.hash.clone(), &config.routes);
        self.timeouts.store(Arc::new(config.timeouts));
        // The workers already wait for this signal; a second one would be polled for every connection.
        self.lifecycle.send_modify(|_| {});
    }
}

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drained {
    /// Requests that were aborted because they were still in flight after the grace period.
    pub cut: usize,
}

impl RunningProxy {
    /// A client that seems to be a load balancer, but is not trusted.
    pub fn untrusted_forwarder(&self) -> UntrustedForwarder {
        self.untrusted.clone()
    }

    /// The listening address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The per-path rules.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// A handle that changes its settings.
    pub fn reconfigure(&self) -> Reconfigure {
        Reconfigure {
            routes: self.routes.clone(),
            timeouts: Arc::clone(&self.timeouts),
            lifecycle: self.lifecycle.clone(),
        }
    }

    /// The proxy's metrics.
    pub fn metrics(&self) -> &Arc<ProxyMetrics> {
        &self.metrics
    }

    /// Shuts down gracefully. Requests that finish within `grace` are not lost.
    ///
    /// Connected clients are served, including those in the listen backlog, and new ones are
    /// refused. Every response now carries `Connection: close`. An idle connection is closed after
    /// [`ProxyConfig::drain_idle`], so that a request in transit still gets a response. Returns
    /// when no connection is left, or when `grace` expires and the remaining requests are aborted.
    pub async fn shutdown(mut self, grace: Duration) -> Drained {
        self.lifecycle.send_replace(Lifecycle::Draining);
        let deadline = tokio::time::Instant::now() + grace;
        let mut cut = 0;
        for finished in std::mem::take(&mut self.finished) {
            cut += self.await_finish(finished, deadline).await;
        }
        tracing::info!(address = %self.local_addr, cut, "proxy stopped");
        Drained { cut }
    }

    async fn await_finish(
        &self,
        mut finished: oneshot::Receiver<usize>,
        deadline: tokio::time::Instant,
    ) -> usize {
        let cut = match tokio::time::timeout_at(deadline, &mut finished).await {
            Ok(cut) => cut,
            Err(_) => {
                self.lifecycle.send_replace(Lifecycle::Stopped);
                finished.await
            }
        };
        // A thread that panicked has already logged it and dropped its connections.
        cut.unwrap_or(0)
    }

    fn start(
        &mut self,
        name: String,
        work: impl FnOnce(&LocalRuntime) -> usize + Send + 'static,
    ) -> Result<(), StartError> {
        let (started, is_started) = blocking::sync_channel::<io::Result<()>>(1);
        let (finish, finished) = oneshot::channel();
        let thread = thread::Builder::new().name(name.clone()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build_local(LocalOptions::default());
            let (runtime, outcome) = match runtime {
                Ok(runtime) => (Some(runtime), Ok(())),
                Err(error) => (None, Err(error)),
            };
            let is_awaited = started.send(outcome).is_ok();
            if let (Some(runtime), true) = (runtime, is_awaited) {
                // There is no receiver if the proxy was dropped.
                let _ = finish.send(work(&runtime));
            }
        });
        let thread = thread.map_err(|source| StartError::Thread { name, source })?;
        self.threads.push(thread);
        self.finished.push(finished);
        let outcome = is_started
            .recv()
            .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()));
        outcome.map_err(|source| StartError::Runtime { source })
    }
}

impl Drop for RunningProxy {
    fn drop(&mut self) {
        self.lifecycle.send_replace(Lifecycle::Stopped);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a proxy thread panicked");
            }
        }
    }
}

/// Binds `count` listeners to one address, exclusively for this process.
fn listen(address: SocketAddr, count: usize) -> io::Result<(Vec<TcpListener>, SocketAddr)> {
    let listeners = basic_os::listeners::tcp_group(address, count, || bind(address, count))?;
    let local_addr = listeners[0].local_addr()?;
    Ok((listeners, local_addr))
}

fn bind(address: SocketAddr, count: usize) -> io::Result<Vec<TcpListener>> {
    let first = socket(address)?;
    first.bind(&address.into())?;
    first.listen(BACKLOG)?;
    // Set only after listening. Set earlier, it would let the bind succeed on an address that
    // another process of the same user shares.
    first.set_reuse_port(true)?;
    let first = TcpListener::from(first);
    let local_addr = first.local_addr()?;
    let mut listeners = vec![first];
    while listeners.len() < count {
        let next = socket(address)?;
        next.set_reuse_port(true)?;
        next.bind(&local_addr.into())?;
        next.listen(BACKLOG)?;
        listeners.push(next.into());
    }
    Ok(listeners)
}

fn socket(address: SocketAddr) -> io::Result<Socket> {
    let family = Domain::for_address(address);
    let socket = Socket::new(family, Type::STREAM, Some(Protocol::TCP))?;
    // A restart must not wait for the previous process's connections to leave `TIME_WAIT`.
    socket.set_reuse_address(true)?;
    // Accepted sockets inherit this option.
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZeroUsize::get)
}
