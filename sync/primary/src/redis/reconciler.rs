//! Keeps the server running, observes it, and brings it to the view's goal after each observation.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use basic_sql::{Code, Error};
use basic_writer::Version;
use tokio::net::TcpListener;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::position::{Mark, Position, Stored};
use super::server::{self, Plan};
use super::session::{Info, Session};
use super::view::{Goal, Local, Observation};
use super::{Redis, blocking};
use crate::data::directory::Directory;
use crate::process::server::Process;
use crate::reconciler::control_loop::{BACKOFF, STABLE_AFTER};
use crate::state::view::Shutdown;
use crate::{Result, TICK};

/// How often memory, disk, settings and users are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A server whose script runs for this long is restarted.
const BUSY_MAX: Duration = Duration::from_secs(60);
/// How long a server whose session has failed gets to exit by itself.
const EXIT_TIME: Duration = Duration::from_millis(500);

/// One run of the server.
struct Reconciler<'a> {
    redis: &'a Redis,
    session: Session,
    directory: Directory,
    stored: Stored,
    /// The port through which the server replicates.
    port: String,
    next_check: Instant,
    /// The position at which the server's own data was saved.
    saved: Option<Position>,
}

impl Redis {
    /// Runs the server. Returns only if no loopback port is available.
    pub(super) async fn reconcile(self) {
        // The server keeps connecting to this port, so no other process must get it.
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let Ok((port, listener)) = bound.and_then(|it| Ok((it.local_addr()?.port(), it))) else {
            return tracing::error!("cannot listen on the loopback interface");
        };
        let mut process = None;
        tokio::select! {
            () = self.until_access(|access| access.is_stopping) => {}
            () = self.tunnel(&listener) => {}
            () = self.restart_server(&mut process, port) => {}
        }
        self.stop_server(&mut process).await;
        self.update(|view| view.shutdown = Some(Shutdown::Done));
        std::future::pending::<()>().await;
    }

    async fn restart_server(&self, process: &mut Option<Process>, port: u16) {
        // The system's own service may still have the port, and with it the directory.
        self.until(|view| view.listening == Some(Ok(()))).await;
        let mut backoff = BACKOFF;
        loop {
            let began = Instant::now();
            let Err(mut error) = self.run_server(process, port).await;
            error.next = error.next.replace("[database]", "[redis]");
            self.update(|view| {
                if view.failure.as_ref() != Some(&error) {
                    warn!(%error, next = error.next, "this node's Redis is not available");
                }
                view.failure = Some(error);
            });
            self.stop_server(process).await;
            if began.elapsed() >= STABLE_AFTER {
                backoff.reset();
            }
            sleep(backoff.advance()).await;
        }
    }

    async fn stop_server(&self, process: &mut Option<Process>) {
        self.update(|view| view.local = Local::default());
        if let Some(process) = process {
            let _ = process.stop().await;
        }
        *process = None;
    }

    async fn run_server(&self, process: &mut Option<Process>, port: u16) -> Result<Infallible> {
        debug_assert!(process.is_none(), "the last server has stopped");
        if server::open(&self.0.config).await.is_ok() {
            let message = format!("another server uses {}", self.0.config.data_dir.display());
            let next = "give each agent its own [redis] data_dir; the server of a crashed agent exits by itself";
            return Err(Error::new(Code::Server, message).next(next));
        }
        let config = self.0.config.clone();
        let node = self.view().quorum.node.id;
        let Plan {
            directory,
            launch,
            stored,
            password,
        } = blocking(move || server::plan(&config, node)).await??;
        let process = process.insert(Process::start(&self.0.launcher, launch));
        let running = async {
            let (session, info) = server::connect(&self.0.config, password.as_deref()).await?;
            self.update(|view| {
                view.local.position = Position::restarted(&stored, info.keys());
                view.local.promoted = stored.promoted;
                view.failure = None;
            });
            let reconciler = Reconciler {
                redis: self,
                session,
                directory,
                stored,
                port: port.to_string(),
                next_check: Instant::now(),
                saved: None,
            };
            reconciler.run().await
        };
        let failure = tokio::select! {
            biased;
            error = process.exit() => return Err(server::advise(error)),
            Err(error) = running => error,
        };
        // A server that exits closes the session first, but only its output has the cause.
        self.update(|view| view.local = Local::default());
        let exit = timeout(EXIT_TIME, process.exit()).await;
        Err(exit.map_or(failure, server::advise))
    }
}

impl Reconciler<'_> {
    async fn run(mut self) -> Result<Infallible> {
        let mut last_step = Instant::now();
        let mut misses = 0;
        loop {
            match self.step().await {
                Ok(()) => last_step = Instant::now(),
                Err(error) if error.code == Code::Busy && last_step.elapsed() < BUSY_MAX => {}
                Err(error) => return Err(error),
            }
            // The writer waits for this node's report, and the server does not announce its progress.
            let is_behind = self.redis.view().is_behind();
            misses = if is_behind { misses + 1 } else { 0 };
            let delay = match misses {
                0 => TICK,
                1 => continue,
                _ => Duration::from_millis(misses / 2).min(TICK / 5),
            };
            let _ = timeout(delay, self.redis.0.observation_wanted.notified()).await;
            // Other connections read their replies first, so that one observation covers them all.
            yield_now().await;
        }
    }

    async fn step(&mut self) -> Result<()> {
        if Instant::now() >= self.next_check {
            self.check().await?;
        }
        let Some(seen) = self.observe().await? else {
            return Ok(());
        };
        let (goal, term) = {
            let view = self.redis.view();
            (view.goal(), view.term)
        };
        match goal {
            Goal::Follow(source) => self.follow(&seen, term.map(|term| (term, source))).await?,
            Goal::Offer | Goal::Promote(_) if !seen.is_master => {
                self.session.call(&["REPLICAOF", "NO", "ONE"]).await?;
                self.redis.0.observation_wanted.notify_one();
            }
            Goal::Promote(term) => self.promote(term, seen.mark.offset).await?,
            _ => {}
        }
        self.record_term().await
    }

    /// Returns `None` while the server replaces its data with a copy.
    async fn observe(&mut self) -> Result<Option<Observation>> {
        let number = self.redis.0.observations.fetch_add(1, SeqCst) + 1;
        let at = Instant::now();
        let info = self.session.info("replication").await?;
        if info.text("master_link_status") == "down" && self.is_loading_copy().await? {
            return Ok(None);
        }
        let seen = Observation {
            at,
            mark: mark(&info)?,
            is_master: info.text("role") == "master",
            is_linked: info.text("master_link_status") == "up",
        };
        let is_promoted = self.redis.view().goal() == Goal::Lead;
        if !seen.is_master && (is_promoted || info.text("master_port") != self.port) {
            let message = "a client has made the Redis server a replica of another";
            return Err(Error::new(Code::Server, message)
                .next("stop Sentinel, or whatever sent REPLICAOF; the agent restarts the server"));
        }
        self.redis.observe(number, &seen);
        Ok(Some(seen))
    }

    /// A server that has failed to load a copy is empty, but reports its old offset. Only its log, which
    /// stays suspended, shows that. A restart loads its own files again.
    async fn is_loading_copy(&mut self) -> Result<bool> {
        let info = self.session.info("persistence").await?;
        let is_loading = info.number("loading") == 1;
        if is_loading || info.number("aof_enabled") == 1 {
            return Ok(is_loading);
        }
        let message = "the Redis server has failed to load a copy of the writer's data";
        Err(Error::new(Code::Server, message)
            .next("install the writer's version of the server, and read the agent's output"))
    }

    async fn check(&mut self) -> Result<()> {
        let info = self.session.info("default").await?;
        // The server suspends its log while it loads a copy.
        if info.number("aof_enabled") == 0 && info.text("master_link_status") != "down" {
            (self.session.call(&["CONFIG", "SET", "appendonly", "yes"])).await?;
        }
        let users = blake3::hash(self.session.call(&["ACL", "LIST"]).await?.as_bytes());
        let directory = self.directory.clone();
        let warnings = blocking(move || server::warnings(&directory, &info)).await?;
        self.redis.update(|view| {
            view.local.is_full = warnings.iter().any(|it| it.code == Code::Full);
            view.local.users = users.to_hex()[..16].to_owned();
            view.local.warnings = warnings;
        });
        self.next_check = Instant::now() + CHECK_INTERVAL;
        Ok(())
    }

    async fn follow(
        &mut self,
        seen: &Observation,
        upstream: Option<(Version, String)>,
    ) -> Result<()> {
        let (own_data, is_following) = {
            let view = self.redis.view();
            let own_data = view.has_own_data().then(|| view.local.position.clone());
            (own_data, view.local.upstream == upstream)
        };
        if own_data.is_some() && own_data != self.saved {
            if self.session.info("keyspace").await?.keys() > 0 {
                server::save(&mut self.session, &self.directory).await?;
            }
            self.saved = own_data;
        }
        if seen.is_master {
            (self.session.call(&["REPLICAOF", "127.0.0.1", &self.port])).await?;
        }
        if !is_following {
            self.redis.update(|view| view.local.upstream = upstream);
        }
        Ok(())
    }

    /// A writer may have no standby, so its append-only file must be complete first.
    async fn promote(&mut self, term: Version, offset: u64) -> Result<()> {
        if self.session.info("persistence").await?.is_logged() {
            let promoted = Some(term);
            self.store(Stored {
                promoted,
                ..self.stored
            })
            .await?;
            self.redis.update(|view| view.promote(term, offset));
            info!(term = term.term, "this node's Redis is the writer");
        }
        Ok(())
    }

    /// Records whose data the append-only file has.
    async fn record_term(&mut self) -> Result<()> {
        let wanted = self.redis.view().to_store(&self.stored);
        if wanted != self.stored && self.session.info("persistence").await?.is_logged() {
            self.store(wanted).await?;
        }
        Ok(())
    }

    async fn store(&mut self, stored: Stored) -> Result<()> {
        let directory = self.directory.clone();
        let copy = stored.clone();
        blocking(move || server::store(&directory, &copy)).await??;
        self.stored = stored;
        Ok(())
    }
}

/// A missing offset must not be mistaken for one that every standby has.
fn mark(info: &Info) -> Result<Mark> {
    let id = info.text("master_replid");
    let offset = info.text("master_repl_offset");
    let offset = offset.parse().ok().filter(|_| !id.is_empty());
    let missing = || {
        Error::new(
            Code::Server,
            "the Redis server reports no replication offset",
        )
    };
    Ok(Mark {
        id: id.to_owned(),
        offset: offset.ok_or_else(missing)?,
    })
}
