//! Keeps the server running.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use basic_database::data::directory::Directory;
use basic_database::process::server::{Process, is_suspended};
use basic_database::reconciler::control_loop::{BACKOFF, STABLE_AFTER};
use basic_database::state::view::Shutdown;
use basic_database_types::{Code, Error};
use basic_os::pace;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::checkpoint::Checkpoint;
use super::position::Position;
use super::reconciler::Reconciler;
use super::server;
use super::settings::{self, Keeper};
use super::stored::read_stored;
use super::view::Local;
use super::{Redis, blocking, files};
use crate::Result;

/// How long a server whose session has failed gets to exit by itself.
const EXIT_TIME: Duration = Duration::from_millis(500);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// What the node's own configuration says.
struct Configured {
    keeper: Keeper,
    databases: u64,
}

impl Redis {
    /// Runs the server. Returns only if no loopback port is available.
    pub(super) async fn reconcile(self) {
        // The server keeps connecting to this port, so no other process must get it.
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let Ok((port, listener)) =
            bound.and_then(|listener| Ok((listener.local_addr()?.port(), listener)))
        else {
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
            let rejection = server::rejection(&error);
            let is_unreadable = server::is_unreadable(&error);
            self.update(|view| {
                if let Some(rejection) = rejection {
                    view.rejection = Some((rejection, Instant::now()));
                }
                if view.failure.as_ref() != Some(&error) {
                    warn!(%error, next = error.next, "this node's Redis is not available");
                }
                view.failure = Some(error);
            });
            self.stop_server(process).await;
            let is_replaced = is_unreadable && self.replace_files().await;
            if is_replaced || began.elapsed() >= STABLE_AFTER {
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

    async fn run_server(&self, process: &mut Option<Process>, port: u16) -> Result<!> {
        debug_assert!(process.is_none(), "the last server has stopped");
        if server::open(&self.0.config).await.is_ok() {
            let message = format!("another server uses {}", self.0.config.data_dir.display());
            let next = "give each agent its own [redis] data_dir; the server of a crashed agent exits by itself";
            return Err(Error::new(Code::Server, message).next(next));
        }
        let config = self.0.config.clone();
        let password = blocking(move || server::password(&config)).await??;
        let password = password.as_deref();
        let Configured {
            mut keeper,
            databases,
        } = self.probe(process, password).await?;
        let databases = databases.max(keeper.databases());
        let config = self.0.config.clone();
        let node = self.view().quorum.node.id;
        let plan = blocking(move || server::plan(&config, node, databases)).await??;
        let directory = plan.directory.clone();
        let checkpoint = blocking(move || Checkpoint::read(&directory)).await??;
        let process = process.insert(Process::start(&self.0.launcher, plan.launch));
        let running = async {
            let config = &self.0.config;
            let mut session =
                server::connect(config, password, &plan.directory, &mut keeper).await?;
            let info = session.info("default").await?;
            self.update(|view| {
                view.local.position = Position::restarted(&plan.stored, info.keys());
                if let Some(checkpoint) = checkpoint {
                    checkpoint.apply(&mut view.local.position);
                }
                view.local.promoted = plan.stored.promoted;
                view.local.is_cache = keeper.is_cache();
                view.local.databases = databases;
                view.failure = None;
            });
            let id = session.process();
            let reconciler =
                Reconciler::new(self, session, keeper, plan.directory, plan.stored, port);
            tokio::select! {
                outcome = reconciler.run() => outcome,
                outcome = self.watch_process(id) => outcome,
            }
        };
        self.until_exit(process, running).await
    }

    /// The server's options hide some of its configuration, and it cannot load its data with too few databases. So a
    /// server without data reads the configuration first.
    async fn probe(
        &self,
        slot: &mut Option<Process>,
        password: Option<&str>,
    ) -> Result<Configured> {
        let config = self.0.config.clone();
        let (directory, launch) = blocking(move || server::plan_probe(&config)).await??;
        let process = slot.insert(Process::start(&self.0.launcher, launch));
        let asking = async {
            let mut session = server::connect_probe(&self.0.config, password).await?;
            let databases = session.setting("databases").await?.parse().unwrap_or(1);
            let own = settings::read(&mut session).await?;
            let user = self.0.config.user.clone();
            let keeper = blocking(move || Keeper::open(directory, user.as_deref(), own)).await??;
            Ok(Configured { keeper, databases })
        };
        let configured = self.until_exit(process, asking).await?;
        self.stop_server(slot).await;
        Ok(configured)
    }

    async fn until_exit<T>(
        &self,
        process: &Process,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let failure = tokio::select! {
            biased;
            error = process.exit() => return Err(server::advise(error)),
            outcome = work => match outcome {
                Ok(result) => return Ok(result),
                Err(error) => error,
            },
        };
        // A server that exits closes the session first, but only its output has the cause.
        self.update(|view| view.local = Local::default());
        let exit = timeout(EXIT_TIME, process.exit()).await;
        Err(exit.map_or(failure, server::advise))
    }

    /// Distinguishes a server that is stopped from one that is busy.
    async fn watch_process(&self, id: Option<i32>) -> Result<!> {
        loop {
            pace::tick(WATCH_INTERVAL).await;
            let seen = self
                .view()
                .local
                .observation
                .as_ref()
                .map(|observation| observation.at);
            let is_suspended =
                match id.filter(|_| seen.is_none_or(|at| at.elapsed() > WATCH_INTERVAL)) {
                    Some(id) => blocking(move || is_suspended(id)).await?,
                    None => false,
                };
            if self.view().local.is_suspended != is_suspended {
                self.update(|view| view.local.is_suspended = is_suspended);
            }
        }
    }

    /// Lets a server that cannot read its files start empty, if another holder has the data. Returns whether it may.
    async fn replace_files(&self) -> bool {
        let redis = self.clone();
        let replacing = blocking(move || -> Result<bool> {
            let directory = Directory::open(&redis.0.config.data_dir)?;
            let term = read_stored(&directory)?.and_then(|stored| stored.term);
            let has_other_copy = redis.view().has_other_copy(term);
            Ok(has_other_copy && files::set_aside(&directory, "dump.rdb")?)
        });
        (replacing.await.flatten())
            .inspect_err(|error| warn!(%error, "cannot move the files that Redis cannot read"))
            .unwrap_or(false)
    }
}
