//! A replica among its peers: the handle that the agent holds, and the state behind it.

mod admin;
mod backup;
mod barrier;
mod bootstrap;
mod hold;
mod lifecycle;
mod link;
mod peers;
mod primary;
mod redundancy;
mod report;
mod schedule;
mod sharing;
#[cfg(test)]
mod simulation;
mod stray;
mod table_reader;
#[cfg(test)]
mod tests;
mod view;
mod wire;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::Thread;
use std::time::{Duration, Instant};

use basic_database_types::{Barrier, Code, Connect, Error, Primary};
use basic_os::pace;
use basic_writer::{Clock, Mesh, Voter, publish};
use parking_lot::Mutex;
use tempfile::SpooledTempFile;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep, timeout};

pub use admin::LostValues;
pub use backup::{Backup, extract_dump};
pub use hold::{Acknowledgement, Permit};
pub use link::{Joining, Link, Position, Transfer};
pub use table_reader::TableReader;
pub use view::{Membership, Remembered};

use self::view::{Isolation, Status, View};
use self::worker::{Job, Worker};
use crate::Config;
use crate::engine::{self, Engine, HasDialect};
use crate::error::Result;
use crate::replica::Recent;
use crate::vector::Vector;

/// Operator commands that may wait for the worker.
const JOBS_MAX: usize = 16;
/// Connections that read deltas.
const READERS_MAX: usize = 4;
/// A database that takes longer for a trivial query leaves rotation.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How often deadlines are checked.
const TICK: Duration = Duration::from_millis(100);

/// Database replication on one node. Clones share it.
#[derive(Clone)]
pub struct Database(Arc<Shared>);

struct Shared {
    config: Arc<Config>,
    connect: Connect,
    primary: Option<Arc<dyn Primary>>,
    barrier: Option<Barrier>,
    mesh: Arc<Mesh<View>>,
    serving: watch::Sender<Option<BTreeSet<String>>>,
    writer: watch::Sender<Option<String>>,
    jobs: mpsc::SyncSender<Job>,
    /// Set by the worker, which is built from this handle.
    worker: Arc<OnceLock<Thread>>,
    stopped: AtomicBool,
    capture_requests: AtomicU64,
    pending_responses: AtomicU64,
    queued_writes: Semaphore,
    started: basic_database_types::StartGrace,
    clients: Mutex<BTreeMap<String, Arc<peers::Client>>>,
    recent: Arc<Mutex<Recent>>,
    readers: Mutex<Vec<Box<dyn Engine>>>,
    reader_slots: Arc<Semaphore>,
    /// Keeps table readers from taking every reader slot from replication.
    table_slots: Semaphore,
}

/// Stops the worker thread when dropped.
struct Running(Database);

impl Database {
    /// Returns the handle and the task that replicates until it is dropped. The task outlasts any
    /// failure of the database, and ends only on a defect. Set the membership before polling it.
    ///
    /// With `primary`, a shared database leaves replication to it. The changes that peers pull from this node wait at
    /// `barrier`.
    pub fn new(
        config: Config,
        connect: Connect,
        primary: Option<Arc<dyn Primary>>,
        barrier: Option<Barrier>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (database, queue) =
            Self::with_clock(config, connect, primary, barrier, Box::new(Instant::now));
        (database.clone(), Running(database).run(queue))
    }

    fn with_clock(
        config: Config,
        connect: Connect,
        primary: Option<Arc<dyn Primary>>,
        barrier: Option<Barrier>,
        clock: Clock,
    ) -> (Self, mpsc::Receiver<Job>) {
        let config = Arc::new(config);
        let (jobs, queue) = mpsc::sync_channel(JOBS_MAX);
        let (serving, worker) = (watch::Sender::default(), Arc::<OnceLock<Thread>>::default());
        let writer = watch::Sender::default();
        let on_update = {
            let writer = writer.clone();
            let (serving, worker) = (serving.clone(), worker.clone());
            move |view: &View| {
                publish(&serving, &view.serving());
                publish(&writer, &view.own.writer().map(str::to_owned));
                if let Some(worker) = worker.get()
                    && view.fencing.election.preparing().is_some()
                {
                    worker.unpark();
                }
            }
        };
        let view = View::new(config.clone(), Membership::default());
        let database = Self(Arc::new(Shared {
            mesh: Mesh::new(view, clock, on_update),
            started: basic_database_types::StartGrace::begin(),
            config,
            connect,
            primary,
            barrier,
            serving,
            writer,
            jobs,
            worker,
            stopped: AtomicBool::new(false),
            capture_requests: AtomicU64::new(0),
            pending_responses: AtomicU64::new(0),
            queued_writes: Semaphore::new(hold::QUEUED_WRITES_MAX),
            clients: Mutex::default(),
            recent: Arc::default(),
            readers: Mutex::default(),
            reader_slots: Arc::new(Semaphore::new(READERS_MAX)),
            table_slots: Semaphore::new(READERS_MAX / 2),
        }));
        (database, queue)
    }

    /// Takes part in the writer record, until it is dropped. Poll it before the replicating task.
    pub async fn follow_voter(&self, voter: &Voter) {
        self.0.mesh.follow_voter(voter, || self.wake_worker()).await;
    }

    /// Notes that this node was the writer when its agent last stopped. Call it before the first round.
    pub fn note_was_writer(&self) {
        self.update(|view| view.was_writer = true);
    }

    /// Keeps this node from serving and from founding a cluster, for the given reason, until it has
    /// caught up with a database of the cluster.
    pub fn isolate(&self, reason: String) {
        let released = false;
        self.update(|view| view.isolation = Some(Isolation { reason, released }));
    }

    /// Lets an isolated node go on once it has heard from the members that run, if any.
    pub fn release(&self) {
        self.update(|view| match &mut view.isolation {
            Some(isolation) if view.own.lineage.is_some() => isolation.released = true,
            // It still has to found or join, which waits for every member.
            isolation => *isolation = None,
        });
    }

    /// Gives up the roles of writer and standby, and waits as long as the others can take them.
    pub async fn leave(&self) {
        if let Some(primary) = self.primary() {
            return primary.leave().await;
        }
        self.update(|view| view.fencing.leaving = true);
        self.until(View::has_left).await;
    }

    /// Updates what is known about the cluster.
    pub fn set_membership(&self, membership: Membership) {
        let others = membership.others.iter();
        let members = others.map(|(node, it)| (node.clone(), it.left)).collect();
        self.update(|view| view.membership = membership);
        self.0.mesh.set_members(&members);
    }

    /// The nodes whose application may be sent requests; `None` means all.
    pub fn serving(&self) -> watch::Receiver<Option<BTreeSet<String>>> {
        (self.primary()).map_or_else(|| self.0.serving.subscribe(), |primary| primary.serving())
    }

    /// The writer of [`Database::report`], as it changes.
    pub fn writer_changes(&self) -> watch::Receiver<Option<String>> {
        self.primary()
            .map(Primary::writer_changes)
            .unwrap_or_else(|| self.0.writer.subscribe())
    }

    /// What the agent should store for the cluster, if this node is the writer.
    pub fn remembered(&self) -> Option<Remembered> {
        let own = &self.view().own;
        Some(Remembered {
            claim: own.claim.clone().filter(|_| own.open)?,
            lineage: own.lineage?,
        })
    }

    /// The id offset that this node uses.
    pub fn id_offset(&self) -> Option<u32> {
        self.view().membership.id_offset
    }

    /// Waits until the database has caught up, or cannot without help.
    pub async fn started(&self) {
        if let Some(primary) = self.primary() {
            return primary.started().await;
        }
        self.until(View::has_started).await;
    }

    fn now(&self) -> Instant {
        self.0.mesh.now()
    }

    fn update<T>(&self, change: impl FnOnce(&mut View) -> T) -> T {
        self.0.mesh.update(change)
    }

    fn view(&self) -> watch::Ref<'_, View> {
        self.0.mesh.view()
    }

    async fn until(&self, condition: impl FnMut(&View) -> bool) {
        self.0.mesh.until(condition).await;
    }

    fn wake_worker(&self) {
        if let Some(worker) = self.0.worker.get() {
            worker.unpark();
        }
    }

    /// Runs `job` on the worker thread, between two rounds of replication.
    async fn on_worker<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let busy = || Error::new(Code::Busy, "too many database commands are waiting");
        let (done, result) = oneshot::channel();
        let job: Job = Box::new(move |worker| {
            if !done.is_closed() {
                drop(done.send(worker.run_job(job)));
            }
        });
        self.0.jobs.try_send(job).map_err(|_| busy())?;
        self.wake_worker();
        result.await.map_err(|_| busy())?
    }

    async fn export(&self, base: Vector) -> Result<SpooledTempFile> {
        if let Some(delta) = self.0.recent.lock().export(&self.0.config, &base)? {
            return Ok(delta);
        }
        self.read(move |db, config| crate::replica::export(db, config, &base, None))
            .await
    }

    /// Reads on a connection of its own, so that the worker goes on meanwhile.
    async fn read<T: Send + 'static>(
        &self,
        query: impl Fn(&mut dyn Engine, &Config) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (shared, slot) = (
            self.0.clone(),
            self.0.reader_slots.clone().acquire_owned().await,
        );
        blocking(move || {
            let _slot = slot;
            let read = |mut db: Box<dyn Engine>| {
                let result = query(&mut *db, &shared.config)?;
                shared.readers.lock().push(db);
                Ok(result)
            };
            let idle = shared.readers.lock().pop();
            // An idle connection may have gone stale.
            idle.and_then(|db| read(db).ok())
                .map_or_else(|| read(engine::connect(&shared.config.url)?), Ok)
        })
        .await
    }

    async fn pass_deadlines(&self) {
        loop {
            self.update(|_| {});
            sleep(TICK).await;
        }
    }

    /// The worker's statements have no timeout, as some take minutes. This notices a frozen server.
    async fn watch_for_stalls(&self) {
        let mut idle = None;
        loop {
            pace::tick(Duration::from_secs(1)).await;
            if self.0.config.url.dialect().is_embedded() {
                return std::future::pending().await;
            }
            let (config, db) = (self.0.config.clone(), idle.take());
            if self.captures_nothing() {
                drop(db);
                self.until(|view| view.sink_tables.as_ref().is_some_and(|it| !it.is_empty()))
                    .await;
                continue;
            }
            let mut ping = std::pin::pin!(blocking(move || {
                let mut db = db.map_or_else(|| engine::connect(&config.url), Ok)?;
                db.batch("SELECT 1").map(|()| db)
            }));
            let timely = timeout(STALL_TIMEOUT, &mut ping).await;
            self.update(|view| view.own.stalled = timely.is_err());
            idle = match timely {
                Ok(result) => result.ok(),
                Err(_) => ping.await.ok(),
            };
        }
    }
}

impl Running {
    async fn run(self, queue: mpsc::Receiver<Job>) {
        let database = &self.0;
        let (peers, runtime) = (database.clone(), Handle::current());
        let fetch = move |node: &str, base| runtime.block_on(peers.pull(node, base));
        let worker = Worker::new(database.clone(), Box::new(fetch));
        let (alive, ended) = oneshot::channel::<()>();
        let spawned = std::thread::Builder::new()
            .name("database".to_owned())
            .spawn(move || {
                worker.run(&queue);
                drop(alive);
            });
        match spawned {
            Ok(thread) => drop(database.0.worker.set(thread.thread().clone())),
            Err(error) => tracing::error!(%error, "cannot start the database thread"),
        }
        tokio::select! {
            _ = ended => {}
            () = database.0.mesh.follow_peers(|node| database.clone().follow(node)) => {}
            () = database.pass_deadlines(), if !database.0.config.shared => {}
            () = database.watch_for_stalls() => {}
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.0.stopped.store(true, Ordering::Relaxed);
        self.0.update(|view| view.peers.clear());
        self.0.wake_worker();
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(&self.0.config.url).finish()
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Error::new(Code::Other, error.to_string()))?
}
