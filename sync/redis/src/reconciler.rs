//! Observes a running server, and brings it to the view's goal after each observation.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use basic_database::TICK;
use basic_database::data::directory::Directory;
use basic_database_types::{Code, Error};
use basic_os::pace;
use basic_writer::Version;
use tokio::task::yield_now;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tracing::info;

use super::checkpoint::Checkpoint;
use super::growing_logs::{GrowingLogs, REWRITE_FIELDS};
use super::position::{Mark, Position, Stored};
use super::profile::Profile;
use super::session::{Info, Session};
use super::settings::Keeper;
use super::stored::store;
use super::view::handover::Stage;
use super::view::{BUSY_MAX, Goal, Observation};
use super::{Redis, blocking, server};
use crate::Result;

/// How often memory, disk, settings and users are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A restart of a writer without a standby would only lose its command.
const BUSY_ALONE_MAX: Duration = Duration::from_secs(24 * 3600);

/// One run of the server.
pub(super) struct Reconciler<'a> {
    redis: &'a Redis,
    session: Session,
    keeper: Keeper,
    directory: Directory,
    stored: Stored,
    /// The port through which the server replicates.
    port: String,
    next_check: Instant,
    logs: GrowingLogs,
    /// The position at which the server's own data was saved.
    saved: Option<Position>,
    /// The server has had a replication backlog.
    had_backlog: bool,
    /// The last checkpoint, and the task that writes it.
    checkpoint: Option<(Checkpoint, JoinHandle<()>)>,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(
        redis: &'a Redis,
        session: Session,
        keeper: Keeper,
        directory: Directory,
        stored: Stored,
        port: u16,
    ) -> Self {
        Self {
            redis,
            session,
            keeper,
            directory,
            stored,
            port: port.to_string(),
            next_check: Instant::now(),
            logs: GrowingLogs::default(),
            saved: None,
            had_backlog: false,
            checkpoint: None,
        }
    }

    pub(super) async fn run(mut self) -> Result<!> {
        let mut last_step = Instant::now();
        let mut misses = 0;
        loop {
            let is_alone = self.redis.view().is_alone();
            self.session.timeout = if is_alone { BUSY_ALONE_MAX } else { BUSY_MAX };
            match self.step().await {
                Ok(()) => last_step = Instant::now(),
                Err(error)
                    if error.code == Code::Busy && last_step.elapsed() < self.session.timeout => {}
                Err(error) => return Err(error),
            }
            // Clients wait for this node's report, and the server does not announce its progress.
            let is_awaited = {
                let view = self.redis.view();
                view.is_behind() || view.awaits_log()
            };
            misses = if is_awaited { misses + 1 } else { 0 };
            let wanted = self.redis.0.observation_wanted.notified();
            match misses {
                0 => tokio::select! {
                    () = wanted => {}
                    () = self.redis.tick() => {}
                },
                1 => continue,
                _ => drop(timeout(Duration::from_millis(misses / 2).min(TICK / 5), wanted).await),
            }
            // Other connections read their replies first, so that one observation covers them all.
            yield_now().await;
        }
    }

    async fn step(&mut self) -> Result<()> {
        let is_quiet = self.redis.0.access.borrow().stage == Stage::Quiet;
        let is_closing = is_quiet && self.redis.view().is_leading();
        if is_closing {
            self.unblock_clients().await?;
        }
        let is_due = {
            let view = self.redis.view();
            is_closing && !view.local.is_profile_final
                || (view.followed_profile())
                    .is_some_and(|profile| profile.digest != view.local.adopted)
        };
        if is_due || Instant::now() >= self.next_check {
            self.check(is_closing).await?;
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
                self.set_crash_log("yes").await?;
                self.redis.0.observation_wanted.notify_one();
            }
            Goal::Promote(term) => self.promote(term, seen.mark.offset).await?,
            _ => {}
        }
        self.record_term().await
    }

    /// Returns `None` while the server replaces its data with a copy.
    async fn observe(&mut self) -> Result<Option<Observation>> {
        let is_alone = self.redis.view().is_alone();
        let sections = if is_alone {
            "replication persistence"
        } else {
            "replication"
        };
        let number = self.redis.0.observations.fetch_add(1, SeqCst) + 1;
        let at = Instant::now();
        let info = self.session.info(sections).await?;
        self.had_backlog |= info.number("repl_backlog_active") == 1;
        if info.text("master_link_status") == "down" && self.is_loading_copy().await? {
            return Ok(None);
        }
        let seen = Observation {
            at,
            mark: mark(&info)?,
            is_master: info.text("role") == "master",
            is_linked: info.text("master_link_status") == "up",
            is_written: info.is_written(),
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
    /// stays suspended, shows that, or in a cache the backlog that it has freed. A restart loads its own files again.
    async fn is_loading_copy(&mut self) -> Result<bool> {
        let info = self.session.info("persistence replication").await?;
        let is_loading = info.number("loading") == 1;
        let is_intact = match self.keeper.is_cache() {
            true => !self.had_backlog || info.number("repl_backlog_active") == 1,
            false => info.number("aof_enabled") == 1,
        };
        if is_loading || is_intact {
            return Ok(is_loading);
        }
        let message = "the Redis server has failed to load a copy of the writer's data";
        Err(Error::new(Code::Server, message)
            .next("install the writer's version of the server, and read the agent's output"))
    }

    /// Unlike closing their connections, this cannot lose an element that was just popped. Their relays repeat the commands.
    async fn unblock_clients(&mut self) -> Result<()> {
        let clients = self
            .session
            .attempt(&["CLIENT", "LIST", "TYPE", "normal"])
            .await?;
        for client in clients.unwrap_or_default().lines() {
            let field = |name: &str| client.split(' ').find_map(|pair| pair.strip_prefix(name));
            if let Some(id) =
                field("id=").filter(|_| field("flags=").is_some_and(|flags| flags.contains('b')))
            {
                let _ = self
                    .session
                    .attempt(&["CLIENT", "UNBLOCK", id, "ERROR"])
                    .await?;
            }
        }
        Ok(())
    }

    /// `is_final` is true once the writer's clients have stopped for a handover.
    async fn check(&mut self, is_final: bool) -> Result<()> {
        let info = self.session.info("default").await?;
        // The server suspends its log while it loads a copy.
        let is_copying = info.text("master_link_status") == "down";
        let profile = self.align_settings().await?;
        let is_cache = self.keeper.is_cache();
        if info.number("aof_enabled") == 0 && !is_copying && !is_cache {
            (self.session.call(&["CONFIG", "SET", "appendonly", "yes"])).await?;
        }
        let mut users = self.session.call(&["ACL", "LIST"]).await?;
        // Later servers always list the flag, and the digests of all nodes must be comparable.
        if info.text("redis_version").starts_with("7.0.") {
            users = super::profile::without_default_flag(&users);
        }
        let users = blake3::hash(users.as_bytes());
        let product = info.server();
        let directory = self.directory.clone();
        let mut known = self.logs.clone();
        let checking = blocking(move || {
            match known.find(&directory, REWRITE_FIELDS.map(|field| info.number(field))) {
                Ok(logs) => logs.iter().for_each(|log| directory.reserve_space(log)),
                Err(error) => tracing::debug!(%error, "cannot list Redis's append-only files"),
            }
            (server::warnings(&directory, &info), known)
        });
        let (mut warnings, known) = checking.await?;
        self.logs = known;
        warnings.extend(self.keeper.warnings());
        if self.redis.0.remote_clients.available_permits() == 0 {
            let message = "it has as many connections from other nodes as it allows, and refuses further ones";
            warnings
                .push(Error::new(Code::Advice, message).next("shrink the apps' connection pools"));
        }
        self.redis.update(|view| {
            if let Some(profile) = profile {
                view.local.adopted.clone_from(&profile.digest);
                if view.is_leading() {
                    view.local.profile = profile;
                }
            }
            view.local.is_profile_final |= is_final;
            view.local.is_cache = is_cache;
            view.local.is_full = warnings.iter().any(|warning| warning.code == Code::Full);
            view.local.server = product;
            view.local.users = users.to_hex()[..16].to_owned();
            view.local.warnings = warnings;
        });
        self.next_check = Instant::now() + pace::remaining(CHECK_INTERVAL);
        self.record_offset().await
    }

    /// The writer's clients wait for this node's next observation, so the write runs beside it.
    async fn record_offset(&mut self) -> Result<()> {
        let reached = {
            let view = self.redis.view();
            Checkpoint::of(&view.local.position)
                .filter(|_| view.own.is_streaming && !view.local.is_cache)
        };
        let is_due = |reached: &Checkpoint| {
            self.checkpoint
                .as_ref()
                .is_none_or(|(last, task)| last != reached && task.is_finished())
        };
        if let Some(reached) = reached.filter(is_due)
            && self.is_logged().await?
        {
            let directory = self.directory.clone();
            let task = spawn_blocking(move || {
                // A disk that fails has its own report.
                if let Err(error) = reached.write(&directory) {
                    tracing::debug!(%error, "cannot record the offset of Redis");
                }
            });
            self.checkpoint = Some((reached, task));
        }
        Ok(())
    }

    /// Returns the profile that the server now has, as the writer or from it.
    async fn align_settings(&mut self) -> Result<Option<Arc<Profile>>> {
        let scripts = &self.redis.0.scripts;
        let is_leading = self.redis.view().is_leading();
        if is_leading {
            let settings = self.keeper.lead(&mut self.session).await?;
            return Ok(Some(Arc::new(Profile::new(settings, scripts.texts()))));
        }
        let profile = self.redis.view().followed_profile().cloned();
        if let Some(profile) = &profile {
            self.keeper.follow(&mut self.session, profile).await?;
            scripts.replace(&profile.scripts);
        }
        Ok(profile)
    }

    /// A replica exits when it rejects a command, and a crash report would bury that cause under the command's data.
    async fn set_crash_log(&mut self, value: &str) -> Result<()> {
        let words = ["CONFIG", "SET", "crash-log-enabled", value];
        self.session.call(&words).await.map(drop)
    }

    async fn follow(
        &mut self,
        seen: &Observation,
        upstream: Option<(Version, String)>,
    ) -> Result<()> {
        let missing = {
            let view = self.redis.view();
            let databases = view.source().map(|source| source.databases);
            databases.filter(|count| *count > view.local.databases)
        };
        if let Some(databases) = missing {
            self.keeper.raise_databases(databases).await?;
            // Without a record, the next start could not choose between the log and the snapshot.
            self.store(self.stored.clone()).await?;
            let message = format!(
                "the Redis server restarts, to have {databases} databases like the writer's"
            );
            return Err(Error::new(Code::Advice, message).next("wait"));
        }
        let (own_data, is_following) = {
            let view = self.redis.view();
            let own_data = view.has_own_data().then(|| view.local.position.clone());
            (own_data, view.local.upstream == upstream)
        };
        if own_data.is_some() && own_data != self.saved {
            if self.session.info("keyspace").await?.keys() > 0 {
                let is_displaced = self.stored.led && self.redis.view().is_overridden();
                let prefix = if is_displaced {
                    server::DISPLACED_PREFIX
                } else {
                    server::SAVED_PREFIX
                };
                server::save(&mut self.session, &self.directory, prefix).await?;
            }
            self.saved = own_data;
        }
        if seen.is_master {
            self.set_crash_log("no").await?;
            (self.session.call(&["REPLICAOF", "127.0.0.1", &self.port])).await?;
        }
        if !is_following {
            self.redis.update(|view| view.local.upstream = upstream);
        }
        Ok(())
    }

    /// A writer may have no standby, so its append-only file must be complete first.
    async fn promote(&mut self, term: Version, offset: u64) -> Result<()> {
        if self.is_logged().await? {
            let promoted = Some(term);
            self.store(Stored {
                promoted,
                ..self.stored
            })
            .await?;
            self.redis.update(|view| view.promote(term, offset));
            self.next_check = Instant::now();
            info!(term = term.term, "this node's Redis is the writer");
        }
        Ok(())
    }

    /// Records whose data the append-only file has.
    async fn record_term(&mut self) -> Result<()> {
        let wanted = self.redis.view().to_store(&self.stored);
        if wanted != self.stored && self.is_logged().await? {
            self.store(wanted).await?;
        }
        Ok(())
    }

    async fn is_logged(&mut self) -> Result<bool> {
        Ok(self.keeper.is_cache() || server::is_logged(&mut self.session, &self.directory).await?)
    }

    async fn store(&mut self, stored: Stored) -> Result<()> {
        let directory = self.directory.clone();
        let copy = stored.clone();
        blocking(move || store(&directory, &copy)).await??;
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
