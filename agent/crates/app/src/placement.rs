//! Runs the jobs, and the app and the services with `run_on = "writer"`, only while this node is the writer.
//!
//! Two nodes never run them together: [`Lease`] has the rules.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use basic_agent_cluster::rpc::Rpc;
use basic_database::Primary;
use basic_directories::Directories;
use basic_membership::{Cluster, Hold, Member, MemberState};
use basic_os::pace;
use basic_writer::{Clearance, Lease, Quorum, Version, Voter};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::jobs::Jobs;
use crate::service::Service;
use crate::supervisor::{Supervisor, is_kept};

// The reaper enforces the lease that the writer grants.
const _: () = assert!(basic_os::process::reaper::LEASE.as_nanos() == Lease::DURATION.as_nanos());

const HAS_STOPPED: &str = "placement.has-stopped";
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// Over a link that loses packets, few calls end within [`CALL_TIMEOUT`]. So further ones overlap, and get more time.
const HEDGE_INTERVAL: Duration = Duration::from_millis(100);
const HEDGE_TIMEOUT: Duration = Duration::from_secs(2);
/// A longer wait before the start is logged with its parts.
const SLOW_START: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whatever keeps the app's code and settings equal on the hosts. The mirror implements it.
#[async_trait::async_trait]
pub trait CodeReplica: std::fmt::Debug + Send + Sync {
    /// Completes this host's copy, once the app has stopped on all other nodes. The app may run here while the result
    /// exists. It is safe to cancel.
    async fn take_over(self: Arc<Self>) -> Box<dyn Send>;

    /// Sends the last changes to the standbys.
    async fn flush_before_stop(self: Arc<Self>);

    /// Stops those commands of cron and of timers that must not outlast the app.
    async fn stop_commands(self: Arc<Self>);
}

/// What runs only on the writer.
#[derive(Debug)]
pub struct Placement {
    cluster: Cluster,
    rpc: Rpc,
    voter: Voter,
    quorum: watch::Receiver<Quorum>,
    /// Its handover stops the processes first, while they can still use the database.
    primary: Option<Primary>,
    supervisor: Arc<Supervisor>,
    jobs: Arc<Jobs>,
    /// Set once the features run. The mirror is built from the deployments, which need the running proxy.
    code: OnceLock<Arc<dyn CodeReplica>>,
    lease: watch::Sender<Lease>,
    /// When it was last renewed, for the processes' reapers.
    renewed: watch::Sender<Instant>,
    started: CancellationToken,
    stopped: CancellationToken,
}

impl Placement {
    /// Also begins to serve other agents' calls.
    pub fn new(
        cluster: Cluster,
        rpc: Rpc,
        voter: &Voter,
        primary: Option<Primary>,
        supervisor: &Arc<Supervisor>,
        jobs: Arc<Jobs>,
    ) -> Arc<Self> {
        let (quorum, now) = (voter.quorum(), Instant::now());
        let lease = watch::Sender::new(Lease::new(now.into_std(), &quorum.borrow()));
        let renewed = watch::Sender::new(now);
        let _ = supervisor.context.lease.set(renewed.subscribe());
        let this = Arc::new(Self {
            code: OnceLock::new(),
            started: CancellationToken::new(),
            stopped: CancellationToken::new(),
            cluster,
            rpc,
            voter: voter.clone(),
            quorum,
            primary,
            supervisor: supervisor.clone(),
            jobs,
            lease,
            renewed,
        });
        let asked = Arc::downgrade(&this);
        this.rpc
            .handle(HAS_STOPPED, move |(term, has_heard): (Version, bool)| {
                std::future::ready(Ok(asked.upgrade().is_some_and(|this| {
                    this.update(|lease, now, quorum, _| {
                        lease.has_stopped(term, has_heard, now, quorum)
                    })
                })))
            });
        this
    }

    /// For a node on which nothing depends on the writer, so that a new one need not wait for it.
    pub fn serve_none(rpc: &Rpc) {
        rpc.handle(HAS_STOPPED, |_: (Version, bool)| {
            std::future::ready(Ok(true))
        });
    }

    /// Makes a new writer complete the mirror's snapshot before it starts anything.
    pub fn include_code(&self, code: Arc<dyn CodeReplica>) {
        self.code.get_or_init(|| code);
    }

    /// Sends the last changes of the code to the standbys, before this node stops.
    pub async fn flush_code(&self) {
        if let Some(code) = self.code.get() {
            code.clone().flush_before_stop().await;
        }
    }

    /// Lets the processes start, once this node has caught up.
    pub fn start(&self) {
        self.started.cancel();
    }

    /// Stops them for good.
    pub async fn stop(&self) {
        self.stopped.cancel();
        let _ = self
            .lease
            .subscribe()
            .wait_for(|lease| !lease.is_held())
            .await;
        let unsure_until = self.lease.borrow().unsure_until();
        sleep_until(unsure_until.into()).await;
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        let renewing = async {
            loop {
                let _ = self.lease.subscribe().wait_for(Lease::is_held).await;
                self.update(Lease::renew);
                pace::tick(RENEWAL_INTERVAL).await;
            }
        };
        let serving = async {
            self.started.cancelled().await;
            while let Some((term, tenure)) = self.stopped.run_until_cancelled(self.acquire()).await
            {
                self.serve(term).await;
                drop(tenure);
                self.update(|lease, now, _, _| lease.release(now));
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = renewing => {}
            () = serving => {}
        }
    }

    /// Waits until this node is the writer, and no other runs anything.
    async fn acquire(&self) -> (Version, Option<Box<dyn Send>>) {
        let idle = self.lease.borrow().clone();
        sleep_until(idle.idle_until().into()).await;
        loop {
            let mut quorum = self.quorum.clone();
            let wanted = quorum
                .wait_for(|quorum| idle.wanted(quorum).is_some())
                .await;
            let Some(term) = wanted.ok().and_then(|quorum| idle.wanted(&quorum)) else {
                return std::future::pending().await;
            };
            let cleared = async {
                let began = Instant::now();
                let members = self.cluster.members();
                let others = members
                    .iter()
                    .filter(|member| !member.is_self && member.state != MemberState::Left);
                // Gossip may have forgotten a node that is only cut off.
                let is_complete = (self.cluster.roster().iter()).all(|entry| {
                    members.find(&entry.id).is_some() || !entry.last_state.is_running()
                });
                let waits = join_all(others.map(|member| self.await_stopped(member, term)));
                tokio::join!(
                    waits,
                    sleep(if is_complete {
                        Duration::ZERO
                    } else {
                        Clearance::SILENCE_MIN
                    })
                );
                let stopped = began.elapsed();
                if let Some(directories) = &self.jobs.directories {
                    directories.take_over().await;
                }
                let code = self.code.get().cloned();
                let tenure =
                    futures_util::future::OptionFuture::from(code.map(CodeReplica::take_over))
                        .await;
                let fetched = began.elapsed();
                if let Some(primary) = &self.primary {
                    primary.app_permission_changes(false).await;
                }
                let databases = &self.supervisor.context.databases;
                databases.gathered().await;
                if let Some(files) = databases.sqlite_files() {
                    files.until_app_may_start().await;
                }
                while !self.update(|lease, now, quorum, age| lease.acquire(term, now, quorum, age))
                {
                    sleep(POLL_INTERVAL).await;
                }
                if began.elapsed() > SLOW_START {
                    info!(
                        other_nodes_ms = stopped.as_millis(),
                        files_ms = (fetched - stopped).as_millis(),
                        stores_ms = (began.elapsed() - fetched).as_millis(),
                        "the new writer had to wait before starting its processes"
                    );
                }
                tenure
            };
            tokio::select! {
                tenure = cleared => return (term, tenure),
                () = self.ends(term) => {}
            }
        }
    }

    /// Waits until a member runs nothing of an earlier term.
    async fn await_stopped(&self, member: &Member, term: Version) {
        tokio::select! {
            () = self.await_clearance(member, term) => {}
            () = self.hedge_clearance(member, term) => {}
        }
    }

    /// Returns if one of many overlapping calls says that the member has stopped. They may arrive late, so they do not
    /// claim to have heard it, and renew no lease.
    async fn hedge_clearance(&self, member: &Member, term: Version) {
        sleep(CALL_TIMEOUT / 2).await;
        let request = (term, false);
        let (mut calls, mut due) = (FuturesUnordered::new(), Instant::now());
        loop {
            tokio::select! {
                Some(response) = calls.next() => if let Ok(true) = response {
                    return;
                },
                () = sleep_until(due) => {
                    calls.push(self.rpc.call(member, HAS_STOPPED, &request, HEDGE_TIMEOUT));
                    due = Instant::now() + HEDGE_INTERVAL;
                }
            }
        }
    }

    async fn await_clearance(&self, member: &Member, term: Version) {
        let mut clearance = Clearance::new(Instant::now().into_std());
        loop {
            let request = (term, clearance.has_heard());
            let mut quorum = self.quorum.clone();
            let is_needless = |quorum: &Quorum| clearance.is_needless(member.id.as_str(), quorum);
            let response = tokio::select! {
                response = self.rpc.call(member, HAS_STOPPED, &request, CALL_TIMEOUT) => response,
                Ok(_) = quorum.wait_for(is_needless) => return,
            };
            if clearance.is_granted(response.ok(), Instant::now().into_std()) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The quorum is read under the lease's lock, so that no writer is told that this node has
    /// stopped while it starts in an earlier term.
    fn update<T>(
        &self,
        change: impl FnOnce(&mut Lease, std::time::Instant, &Quorum, Duration) -> T,
    ) -> T {
        let mut result = None;
        self.lease.send_modify(|lease| {
            let (now, age, before) = (Instant::now(), self.voter.age(), lease.renewed());
            lease.limit(self.voter.echoed());
            result = Some(change(lease, now.into_std(), &self.quorum.borrow(), age));
            if lease.renewed() != before {
                self.renewed.send_replace(lease.renewed().into());
            }
        });
        result.expect("send_modify calls its argument")
    }

    async fn ends(&self, term: Version) {
        let _ = self
            .quorum
            .clone()
            .wait_for(|quorum| !quorum.leads(&term))
            .await;
    }

    /// Returns once the processes have run and are gone.
    async fn serve(&self, term: Version) {
        let Some(files) = self.supervisor.context.databases.sqlite_files() else {
            return self.serve_until(term, std::future::pending()).await;
        };
        if let Some(revoked) = files.reserve() {
            self.serve_until(term, revoked).await;
            files.release();
        }
    }

    /// The processes also stop once `revoked` returns.
    async fn serve_until(&self, term: Version, revoked: impl Future<Output = ()>) {
        if (self.primary.as_ref()).is_none_or(|primary| primary.set_app_running(true)) {
            info!(term = term.term, "starting what runs only on the writer");
            let over = self.stopped.child_token();
            let watching = async {
                let refused = async {
                    match &self.primary {
                        Some(primary) => primary.app_permission_changes(true).await,
                        None => std::future::pending().await,
                    }
                };
                // Each attempt to renew the lease notifies its subscribers.
                let expired = async {
                    let is_over = |lease: &Lease| {
                        !lease.is_valid(Instant::now().into_std(), &self.quorum.borrow())
                    };
                    let _ = self.lease.subscribe().wait_for(is_over).await;
                };
                tokio::select! {
                    () = self.ends(term) => {}
                    () = refused => {}
                    () = revoked => {}
                    () = expired => {}
                    () = over.cancelled() => {}
                }
                over.cancel();
                if let Some(code) = self.code.get() {
                    code.clone().stop_commands().await;
                }
            };
            let running = async {
                let mut is_migrating = self.supervisor.context.is_migrating.subscribe();
                let migrated = async {
                    is_migrating
                        .wait_for(|is_migrating| !is_migrating)
                        .await
                        .is_ok()
                };
                if over.run_until_cancelled(migrated).await.is_some() {
                    tokio::join!(self.run_services(&over, term), self.jobs.run(&over));
                }
            };
            tokio::join!(watching, running);
            if self.renewed.borrow().elapsed() >= Lease::DURATION {
                warn!("the writer's lease has expired, so what still ran under it was killed");
            }
            info!("stopped what runs only on the writer");
            self.primary
                .as_ref()
                .map(|primary| primary.set_app_running(false));
        }
    }

    /// Where the code is in a replicated directory, another node's update script adds its files to this node's too.
    ///
    /// With the app on the writer, this does not wait: there the former writer's update follows every release's handover.
    async fn await_updates_of_shared_code(&self) {
        let context = &self.supervisor.context;
        let settings = context.settings.borrow().clone();
        let has_code = |directory| {
            let code = settings.process.working_dir.as_ref();
            code.is_none_or(|code| code.starts_with(directory))
        };
        let is_shared = settings.directories.paths.values().any(has_code);
        if !is_shared || context.is_app_on_writer() {
            return;
        }
        let mut members = self.cluster.watch();
        let ended = members.wait_for(|members| {
            members
                .iter()
                .filter(|member| member.live && !member.is_self)
                .all(|member| member.metadata.app.hold != Some(Hold::Update))
        });
        // A node whose script keeps failing stays in that state.
        let _ = tokio::time::timeout(context.start_timeout(), ended).await;
    }

    async fn run_services(&self, over: &CancellationToken, term: Version) {
        let run = |service: Arc<Service>, stop| async move {
            if is_kept(&service, true) {
                // Visitors must not wait for this. A container has its code in its image.
                if !service.is_app() && !service.delays_node() && service.container().is_none() {
                    over.run_until_cancelled(self.await_updates_of_shared_code())
                        .await;
                }
                // A service may empty a directory, as a job may.
                let directories = self.jobs.directories.as_ref().filter(|_| !service.is_app());
                let _writing = directories.map(Directories::begin_job);
                service.run(&stop).await;
            }
        };
        let stop = CancellationToken::new();
        // A handover waits for the proxies' requests, and knows nothing of the forwarded connections.
        let draining = async {
            over.cancelled().await;
            let drained = tokio::select! {
                biased;
                () = self.ends(term) => None,
                drained = self.supervisor.context.forwarded.drain() => Some(drained),
            };
            stop.cancel();
            drained
        };
        self.supervisor.is_placed.send_replace(true);
        tokio::join!(draining, self.supervisor.run_each(&stop, run));
        self.supervisor.is_placed.send_replace(false);
    }
}
