//! One thread of the proxy: a current-thread runtime with the connections given to it.
//!
//! A worker serves connections from its listener and from other workers. It has its own upstream
//! pool, buffers, retry budget and random generator, so the request path synchronizes only on the
//! balancer's counts. It exits once accepting has stopped and its last connection has closed, and
//! returns the number of requests aborted at shutdown.

use std::cell::{Cell, RefCell};
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwap;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::LocalRuntime;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::MissedTickBehavior;

use super::Lifecycle;
use super::acceptor::{Accepted, Acceptor, HandedOver, Limits, PeerWorker};
use super::access_log::{AccessLog, End, Journal, LogContext};
use super::affinity::Affinity;
use super::buffer::{Buffer, Buffers};
use super::connection;
use super::headers::{Client, Hop};
use super::http2::Http2Pool;
use super::pool::Pool;
use super::ports::Ports;
use super::problem::{Failure, Problem, RequestInfo};
use super::request::ClientRequest;
use super::request_options::{RequestOptions, RequestPolicy};
use super::site::{self, Https};
use super::spool::Spool;
use super::timeouts::{SWEEP_INTERVAL, Sweep};
use super::trace::Randoms;
use super::untrusted::UntrustedForwarder;
use crate::balancer::{Balancer, Outcome, Picked};
use crate::config::{ProxyConfig, Timeouts};
use crate::error_page::ErrorPage;
use crate::gate::{ResponseGate, WriteGate};
use crate::http1::{Field, HeadRefusal, Request};
use crate::metrics::ProxyMetrics;
use crate::own_responses::OwnResponses;
use crate::resources::ResourceBudget;
use crate::retry::RetryBudget;
use crate::routes::Routes;
use crate::spans::{RequestSpan, RequestTracer, TraceContext};
use crate::tls::ServerTls;

/// How often idle upstream connections are evicted and the cached date is refreshed.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// What a worker shares with the others.
pub(super) struct Context {
    pub(super) balancer: Balancer,
    pub(super) config: Arc<ProxyConfig>,
    pub(super) metrics: Arc<ProxyMetrics>,
    pub(super) lifecycle: watch::Receiver<Lifecycle>,
    pub(super) log: Option<AccessLog>,
    pub(super) routes: Routes,
    /// Read again whenever `lifecycle` signals.
    pub(super) timeouts: Arc<ArcSwap<Timeouts>>,
    pub(super) gate: Option<Arc<dyn WriteGate>>,
    pub(super) response_gate: Option<Arc<dyn ResponseGate>>,
    pub(super) tracer: Option<Arc<dyn RequestTracer>>,
    pub(super) error_page: ErrorPage,
    pub(super) own_responses: OwnResponses,
    /// Read again whenever `lifecycle` signals.
    pub(super) ports: Ports,
    pub(super) untrusted: UntrustedForwarder,
    pub(super) limits: Limits,
    pub(super) spool: Option<Arc<Spool>>,
    /// Its own open connections.
    pub(super) load: Arc<AtomicUsize>,
    pub(super) others: Vec<PeerWorker>,
}

/// The state shared by a worker's connections.
pub(super) struct Worker {
    pub(super) balancer: Balancer,
    pub(super) config: Arc<ProxyConfig>,
    pub(super) metrics: Arc<ProxyMetrics>,
    pub(super) sweep: Rc<Sweep>,
    pub(super) buffers: Rc<Buffers>,
    pub(super) pool: Pool,
    pub(super) http2_pool: Http2Pool,
    pub(super) budget: RefCell<RetryBudget>,
    /// Scratch space for writing a head before it is copied into a buffer.
    pub(super) scratch: RefCell<Vec<u8>>,
    /// The cached `Date` header value.
    pub(super) date: RefCell<Vec<u8>>,
    pub(super) journal: Option<RefCell<Journal>>,
    pub(super) hop: Hop,
    pub(super) guide: RequestPolicy,
    pub(super) gate: Option<Arc<dyn WriteGate>>,
    pub(super) response_gate: Option<Arc<dyn ResponseGate>>,
    pub(super) tracer: Option<Arc<dyn RequestTracer>>,
    pub(super) error_page: ErrorPage,
    pub(super) own_responses: OwnResponses,
    pub(super) resources: Arc<ResourceBudget>,
    pub(super) spool: Option<Arc<Spool>>,
    ports: Ports,
    untrusted: UntrustedForwarder,
    /// A copy of what `ports` says about HTTPS.
    https: RefCell<Option<Https>>,
    /// A copy of the current timeouts, so that reading them needs no synchronization.
    timeouts: Cell<Timeouts>,
    /// Not cryptographic: ids must be unique, but not secret.
    random: RefCell<SmallRng>,
}

impl Worker {
    fn new(context: &Context) -> Self {
        let config = Arc::clone(&context.config);
        let budget = RetryBudget::new(Instant::now(), &config.retry.budget);
        Self {
            balancer: context.balancer.clone(),
            gate: context.gate.clone(),
            response_gate: context.response_gate.clone(),
            tracer: context.tracer.clone(),
            error_page: context.error_page.clone(),
            own_responses: context.own_responses.clone(),
            metrics: Arc::clone(&context.metrics),
            resources: Arc::clone(&context.limits.resources),
            spool: context.spool.clone(),
            ports: context.ports.clone(),
            untrusted: context.untrusted.clone(),
            https: RefCell::default(),
            sweep: Rc::new(Sweep::new()),
            buffers: Rc::default(),
            pool: Pool::new(config.pool.clone()),
            http2_pool: Http2Pool::new(&config.pool, &context.metrics),
            budget: RefCell::new(budget),
            scratch: RefCell::default(),
            date: RefCell::new(date()),
            journal: context
                .log
                .clone()
                .map(|log| RefCell::new(Journal::new(log, Arc::clone(&context.metrics)))),
            hop: Hop::new(&config.instance, config.trusted.clone()),
            guide: RequestPolicy::new(
                config.affinity.clone().map(Affinity::new),
                context.routes.clone(),
            ),
            random: RefCell::new(SmallRng::from_rng(&mut rand::rng())),
            timeouts: Cell::new(config.timeouts),
            config,
        }
    }

    /// The current timeouts; `config` has those from startup.
    pub(super) fn timeouts(&self) -> Timeouts {
        self.timeouts.get()
    }

    /// The TLS configuration for new clients.
    pub(super) fn tls(&self) -> Option<ServerTls> {
        let tls = self.https.borrow().as_ref().map(|https| https.tls.clone());
        tls.or_else(|| self.config.tls.clone())
    }

    fn follow_ports(&self, acceptor: Option<&mut Acceptor>) {
        let ports = self.ports.state();
        self.https.replace(ports.https.clone());
        if let Some(acceptor) = acceptor {
            acceptor.follow(&ports, self.tls().is_some());
        }
    }

    /// Parses the request at the front of `buffer` into `client_request` and `notes`. Returns false if its
    /// head is incomplete.
    pub(super) fn take_request(
        &self,
        client_request: &mut ClientRequest,
        buffer: &mut Buffer,
        client: &Client,
        notes: &mut LogContext,
    ) -> Result<bool, HeadRefusal> {
        let randoms = Randoms {
            trace: self.random.borrow_mut().random(),
        };
        let mut scratch = self.scratch.borrow_mut();
        let LogContext { id, entry, span } = notes;
        let mut site_response = None;
        let note = |request: &Request<'_, '_>| {
            if site::is_concerned(request, client)
                && let Some(https) = &*self.https.borrow()
            {
                site_response = https.response(request, client).map(Box::new);
            }
            if let Some(address) = client.untrusted_forwarder(&request.fields) {
                self.untrusted.note(address, Instant::now());
            }
            if let Some(tracer) = &self.tracer {
                let sent = request.fields.only(Field::Traceparent);
                *span = TraceContext::sample(sent, tracer.ratio(), randoms.trace)
                    .map(|parent| RequestSpan::begin(parent, request.method, request.target));
            }
            if let Some(journal) = &self.journal {
                let origin = self.hop.origin(client, &request.fields);
                journal
                    .borrow()
                    .begin(entry, &origin, client.version(request), request);
            }
        };
        let by = (&self.hop, &self.guide);
        let taken = client_request.take((buffer, &mut scratch), by, client, randoms, id, note)?;
        if site_response.is_some() {
            client_request.properties.site_response = site_response;
        }
        if let (Some(span), Some(tracer), true) = (span, &self.tracer, taken) {
            span.is_write = client_request.properties.options.is_write();
            client_request.payload.set_traceparent(buffer, span);
            tracer.begin(span);
        }
        Ok(taken)
    }

    /// A random number for endpoint selection.
    pub(super) fn draw(&self) -> u64 {
        self.random.borrow_mut().random()
    }

    /// Records a response at `now` to an attempt that started at `started`.
    pub(super) fn record_response(
        &self,
        now: Instant,
        picked: &Picked,
        started: Instant,
        options: &RequestOptions,
        status: u16,
    ) {
        let waited = now.saturating_duration_since(started);
        if let Some(route) = options.route() {
            route.counters.of(&self.metrics).answers.add(status, waited);
        }
        let outcome = Outcome::Answered { waited, status };
        self.balancer.record(now, picked, outcome);
    }

    /// Counts a request that gets a proxy error response.
    pub(super) fn count_failure(&self, failure: &Failure, options: &RequestOptions) {
        // Planned downtime must not raise the error rates that alerts watch.
        if matches!(failure, Failure::Maintenance) {
            return;
        }
        failure.count(&self.metrics);
        if let Some(route) = options.route() {
            route.counters.of(&self.metrics).failed.add_one();
        }
    }

    /// Reports a finished request to the tracer and the access log.
    pub(super) fn write_down(&self, notes: &LogContext, end: &End<'_>) {
        if let (Some(span), Some(tracer)) = (&notes.span, &self.tracer) {
            tracer.end(RequestSpan {
                time: span.time.start..SystemTime::now(),
                status: end.account.status.get(),
                is_cut: end.is_cut,
                attempts: end.account.attempts.get(),
                endpoint: end.account.node.borrow().clone(),
                held: end.account.held.take(),
                ..RequestSpan::clone(span)
            });
        }
        if let Some(journal) = &self.journal {
            let dice = self.random.borrow_mut().random();
            journal.borrow_mut().end(notes, end, dice);
        }
    }

    /// Builds and logs the error response for a request with an invalid head. `seen` holds the
    /// bytes received.
    pub(super) fn refuse(
        &self,
        client: &Client,
        seen: &[u8],
        problem: &Problem,
        info: &RequestInfo<'_>,
    ) -> Vec<u8> {
        let mut response_bytes = Vec::new();
        problem.write(&mut response_bytes, info);
        if let Some(journal) = &self.journal {
            let mut journal = journal.borrow_mut();
            journal.refuse(
                client.address(),
                seen,
                problem.status(),
                response_bytes.len(),
            );
        }
        response_bytes
    }

    fn maintain(&self) {
        if let Some(journal) = &self.journal {
            journal.borrow_mut().flush();
        }
        let now = Instant::now();
        self.resources.refresh();
        self.pool.evict_idle(now);
        self.http2_pool.evict_idle(now);
        *self.date.borrow_mut() = date();
    }
}

fn date() -> Vec<u8> {
    httpdate::fmt_http_date(SystemTime::now()).into_bytes()
}

/// Serves connections until shutdown, and returns the number of aborted requests.
// `scripts/bench proxy --instructions` finds this function by name to count its instructions.
#[inline(never)]
pub(super) fn run(
    runtime: &LocalRuntime,
    context: Context,
    listener: TcpListener,
    inbox: mpsc::Receiver<HandedOver>,
) -> usize {
    let worker = Rc::new(Worker::new(&context));
    runtime.block_on(async {
        let Context {
            metrics,
            limits,
            load,
            others,
            lifecycle,
            timeouts,
            ..
        } = context;
        let acceptor = Acceptor::new(listener, limits, metrics, Arc::clone(&load), others);
        let acceptor = acceptor.inspect_err(|error| {
            tracing::error!(%error, "a proxy worker cannot accept connections");
        });
        serve(worker, lifecycle, acceptor.ok(), inbox, &load, &timeouts).await
    })
}

async fn serve(
    worker: Rc<Worker>,
    mut lifecycle: watch::Receiver<Lifecycle>,
    mut acceptor: Option<Acceptor>,
    mut inbox: mpsc::Receiver<HandedOver>,
    load: &Arc<AtomicUsize>,
    timeouts: &ArcSwap<Timeouts>,
) -> usize {
    let counts = Rc::new(ConnectionCounts::default());
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    let mut maintenance = tokio::time::interval(MAINTENANCE_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    maintenance.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_open = true;
    let mut has_lifecycle = true;
    // Without connections there is nothing to sweep, and the worker need not wake up for it.
    let is_sweeping = Cell::new(false);
    let look = || {
        let now = Instant::now();
        worker.balancer.check_stalls(now);
        if worker.resources.is_full() {
            worker.pool.clear();
            worker.sweep.expire_clients(now);
        }
        worker.sweep.sweep(now);
    };
    worker.follow_ports(acceptor.as_mut());
    let take = |accepted| {
        if !is_sweeping.replace(true) {
            look();
        }
        let open = Open::new(&worker.metrics, load, &counts);
        // Spawning moves the future several times, which costs more than boxing its kilobytes.
        spawn_local(Box::pin(connection::serve(
            Rc::clone(&worker),
            accepted,
            open,
        )));
    };
    // The other workers close their ends of the inbox when they stop accepting.
    while acceptor.is_some() || is_open || counts.open.get() > 0 {
        tokio::select! {
            accepted = next(&mut acceptor) => take(accepted),
            accepted = inbox.recv(), if is_open => match accepted {
                Some(accepted) => match accepted.taken_over() {
                    Ok(accepted) => take(accepted),
                    Err(error) => {
                        load.fetch_sub(1, Ordering::Relaxed);
                        tracing::debug!(%error, "connection lost during handoff between workers");
                    }
                },
                None => is_open = false,
            },
            () = counts.all_closed.notified() => {}
            _ = sweep.tick(), if is_sweeping.get() => {
                look();
                is_sweeping.set(counts.open.get() > 0 || !worker.sweep.is_empty());
                if let Some(acceptor) = &mut acceptor {
                    acceptor.sample_lifetimes();
                }
            }
            _ = maintenance.tick() => worker.maintain(),
            changed = lifecycle.changed(), if has_lifecycle => {
                has_lifecycle = changed.is_ok();
                let now = if has_lifecycle { *lifecycle.borrow_and_update() } else { Lifecycle::Stopped };
                worker.follow_ports(acceptor.as_mut());
                let closed = acceptor.take_if(|_| now != Lifecycle::Serving);
                if let (Some(acceptor), Lifecycle::Draining) = (closed, now) {
                    let last = acceptor.close().into_iter();
                    last.for_each(&take);
                }
                worker.timeouts.set(**timeouts.load());
                worker.sweep.enter(now);
            }
        }
    }
    counts.cut.get()
}

/// The next connection, if there is an acceptor.
async fn next(acceptor: &mut Option<Acceptor>) -> Accepted {
    match acceptor {
        Some(acceptor) => acceptor.next().await,
        None => std::future::pending().await,
    }
}

/// Counts a worker's connections, which are too many and too short-lived to be joined individually.
#[derive(Default)]
struct ConnectionCounts {
    open: Cell<usize>,
    /// Requests that were in flight when their connections ended.
    cut: Cell<usize>,
    all_closed: Notify,
}

/// An open connection, counted until dropped.
pub(super) struct Open {
    metrics: Arc<ProxyMetrics>,
    load: Arc<AtomicUsize>,
    counts: Rc<ConnectionCounts>,
}

impl Open {
    fn new(
        metrics: &Arc<ProxyMetrics>,
        load: &Arc<AtomicUsize>,
        counts: &Rc<ConnectionCounts>,
    ) -> Self {
        metrics.connections.add_one();
        counts.open.update(|open| open + 1);
        Self {
            metrics: Arc::clone(metrics),
            load: Arc::clone(load),
            counts: Rc::clone(counts),
        }
    }

    /// Counts aborted requests of this connection.
    pub(super) fn count_cut(&self, requests: usize) {
        self.counts.cut.update(|cut| cut + requests);
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("serving a connection panicked");
            self.count_cut(1);
        }
        self.metrics.connections.subtract_one();
        self.load.fetch_sub(1, Ordering::Relaxed);
        self.counts.open.update(|open| open - 1);
        if self.counts.open.get() == 0 {
            self.counts.all_closed.notify_one();
        }
    }
}
