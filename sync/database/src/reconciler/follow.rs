//! A standby: streams the log of another node's server, or replaces its own data with a copy.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_os::pace;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{MAINTENANCE_INTERVAL, Reconciler, Server, delete, listen, stage};
use crate::Result;
use crate::data::directory::{Directory, Member, Previous};
use crate::data::history::{Lineage, Log};
use crate::engine::connection::ReconnectingSession;
use crate::engine::{Engine, Observation, Source};
use crate::reconciler::control_loop::{Reconcile as _, different_data};
use crate::relay::peers::Purpose;
use crate::state::replacement::{Decision, Obstacle, ServerFacts};
use crate::state::status::Status;
use crate::state::view::View;

/// A standby that receives nothing for this long is reported.
const INTERRUPTION_NOTICE: Duration = Duration::from_secs(5);
/// Two nodes observe their servers at different times, so only a difference that lasts is real.
const DIFFERENCE_MIN: Duration = Duration::from_secs(5);

/// A standby that makes changes of its own again within this time is stopped, not copied again.
const OWN_CHANGES_INTERVAL: Duration = Duration::from_secs(24 * 3600);

impl Reconciler {
    pub(super) async fn follow(
        &mut self,
        engine: Arc<dyn Engine>,
        source: &str,
        replace: bool,
    ) -> Result<()> {
        let (theirs, lineage) = self
            .primary
            .found(|view| {
                view.peers
                    .get(source)
                    .and_then(|peer| Some((peer.clone(), peer.lineage.clone()?)))
            })
            .await;
        if theirs.engine != engine.version() {
            let message = format!(
                "this node runs {}, but {source} runs {}",
                engine.version(),
                theirs.engine
            );
            return Err(Error::new(Code::Server, message)
                .next("install the same major version on all nodes"));
        }
        if engine.use_standby_account(&lineage.password) {
            self.stop().await;
        }
        let is_rewinding = engine.directory().rewinding().path.exists();
        let mut facts = {
            let view = self.primary.view();
            ServerFacts {
                origin: view.origin(&lineage),
                contents: view.local.contents,
                replace,
                is_rewinding,
                obstacle: None,
            }
        };
        let previous = loop {
            match facts.decide() {
                Decision::Follow => {
                    let server = self.start_standby(&engine, source, &lineage).await?;
                    facts.obstacle = self.stream(&server, source, &lineage).await?;
                    if facts.obstacle.is_none() {
                        return Ok(());
                    }
                }
                Decision::Replace(previous) => break previous,
                Decision::Leave => {
                    self.stop().await;
                    return engine.directory().set_member(None);
                }
                Decision::Refuse => return Err(different_data(&engine.directory().path, source)),
                Decision::Halt => {
                    let message = "this standby keeps making changes that the writer has not";
                    let next = "stop what writes to this node's own server, such as its init_file, and run `basic-agent database adopt`";
                    return Err(Error::new(Code::Server, message).next(next));
                }
            }
        };
        if let Some(Obstacle::OwnChanges { .. }) = facts.obstacle {
            warn!(
                source,
                "this standby has changes that the writer has not; saving its data, and making a new copy"
            );
            self.own_changes_replaced = Some(Instant::now());
        }
        self.replace(&*engine, source, &theirs, previous).await
    }

    async fn start_standby(
        &mut self,
        engine: &Arc<dyn Engine>,
        source: &str,
        lineage: &Lineage,
    ) -> Result<Server> {
        let primary = self.primary.clone();
        let upstream = self.upstream.clone();
        let is_current =
            (primary.view().member()).is_some_and(|own| own.lineage.epochs == lineage.epochs);
        // PostgreSQL may need more of the log before it accepts connections.
        tokio::select! {
            biased;
            server = self.start(engine.clone(), true) => server,
            error = primary.tunnel(&upstream, source, Purpose::Replicate), if is_current => Err(error),
        }
    }

    /// Rewinds the data directory, or replaces it with a copy. `theirs` is the status on which `previous` was decided.
    async fn replace(
        &mut self,
        engine: &dyn Engine,
        source: &str,
        theirs: &Status,
        previous: Previous,
    ) -> Result<()> {
        let (end, fork) = {
            let view = self.primary.view();
            let lineages = view.member().zip(theirs.lineage.as_ref());
            let fork = lineages.and_then(|(own, source)| own.lineage.fork(source));
            (view.own.log.clone(), fork.cloned())
        };
        self.stop().await;
        self.primary.update(|view| view.local.is_copying = true);
        // The source's lineage changes with a reset of its log.
        let current = |view: &View| view.peers.get(source)?.lineage.clone();
        let lineage = self.primary.found(current).await;
        engine.use_standby_account(&lineage.password);
        if previous == Previous::Unacknowledged {
            delete(engine.directory().diverged()).await?;
            if let Some((fork, end)) = fork
                .zip(end)
                .filter(|_| theirs.is_leading() && engine.can_rewind())
            {
                match self.rewind(engine, source, &lineage, &fork, &end).await {
                    Ok(()) => return Ok(()),
                    Err(error) => warn!(%error, "cannot rewind the database; making a new copy"),
                }
            }
        }
        let target = stage(engine.directory()).await?;
        let copied = self
            .copy(engine, source, theirs, &target)
            .await
            .and_then(|()| {
                let member = Member::new(self.primary.view().quorum.node.id, lineage);
                target.set_member(Some(&member))?;
                debug_assert!(
                    self.server.is_none(),
                    "only a stopped server's data is replaced"
                );
                engine.directory().replace(&target, previous)?;
                engine.directory().rewinding().delete()?;
                info!(source, "the database was copied");
                let saved = engine.directory().saved();
                self.primary.update(|view| {
                    view.local.member = Some(member);
                    view.local.saved = saved;
                    view.local.failure = None;
                    view.adoption = None;
                });
                Ok(())
            });
        copied.and(delete(target.parent()).await)
    }

    /// Returns `None` once the source has created the account for standbys, so that following starts again.
    async fn stream(
        &self,
        server: &Server,
        source: &str,
        lineage: &Lineage,
    ) -> Result<Option<Obstacle>> {
        debug_assert!(
            server.as_standby,
            "a server that may be writable follows no source"
        );
        debug_assert_eq!(
            self.primary.view().local.promoted,
            None,
            "a former writer restarts first"
        );
        let primary = &self.primary;
        let connection = server.connection();
        let streaming = async {
            let log = primary
                .found(|view| view.local.current()?.received.clone())
                .await;
            let own = primary.view().member().cloned().unwrap_or_default();
            let is_writer = primary
                .view()
                .peers
                .get(source)
                .is_some_and(Status::is_leading);
            if let Some(obstacle) = Obstacle::find(&own, &log, lineage, is_writer) {
                warn!(source, "this node's data does not lead to the writer's");
                return Ok(Some(obstacle));
            }
            if server.engine.has_relay_log() {
                // A source that is a standby would take this position for one that never existed.
                let applied =
                    |view: &View| Some(view.peers.get(source)?.applied.as_ref()?.covers(&log));
                primary
                    .until(|view| is_writer || applied(view) != Some(false))
                    .await;
            }
            self.update_member(server.engine.directory(), |member| {
                member.lineage = lineage.clone();
                member.led = false;
                // A successor may collect from this server, so it must not offer a role that it has yet to replay.
                if own.lineage.password != lineage.password && !server.engine.has_relay_log() {
                    member.lineage.password.clear();
                }
            })?;
            let upstream = self.upstream.local_addr()?.port();
            connection
                .with(|session| async move { session.follow(upstream, lineage).await })
                .await?;
            primary.update(|view| {
                view.local.restamp(|_| {});
                view.local.failure = None;
                view.local.is_copying = false;
            });
            let has_new_account = |view: &View| {
                let theirs = view.peers.get(source).and_then(|it| it.lineage.as_ref());
                theirs.is_some_and(|theirs| theirs.password != lineage.password)
            };
            tokio::select! {
                error = primary.tunnel(&self.upstream, source, Purpose::Replicate) => Err(error),
                error = self.catch_up(server, source) => Err(error),
                error = self.await_account(server, source, lineage) => Err(error),
                () = primary.until(has_new_account) => Ok(None),
                () = self.report_interruptions(source) => pending().await,
                error = self.keep_receiving(&connection, upstream, lineage) => Err(error),
                () = self.until_ahead_of(source) => {
                    let is_repeated = self.own_changes_replaced.is_some_and(|at| at.elapsed() < OWN_CHANGES_INTERVAL);
                    Ok(Some(Obstacle::OwnChanges { is_repeated }))
                }
                () = primary.until_lasting(DIFFERENCE_MIN, |view| view.lacks_purged_log(source)) => {
                    warn!(source, "the writer has changes that are not in its log; making a new copy");
                    Ok(Some(Obstacle::Behind))
                }
                cause = primary.found(|view| view.needs_copy(source)) => {
                    warn!(source, cause, "the standby cannot catch up; making a new copy");
                    Ok(Some(Obstacle::Behind))
                }
            }
        };
        self.supervise(server, streaming).await
    }

    /// Returns if this standby has applied something that the writer never reports.
    async fn until_ahead_of(&self, source: &str) {
        loop {
            pace::tick(MAINTENANCE_INTERVAL).await;
            let applied = self.primary.found(|view| view.own.applied.clone()).await;
            // Only a writer with standbys reports fresh observations.
            let may_have_it = |view: &View| {
                let log = view.peers.get(source).and_then(|peer| peer.log.as_ref());
                !view.is_standby()
                    || view.quorum.is_paused
                    || log.is_none_or(|log| log.covers(&applied))
            };
            if timeout(DIFFERENCE_MIN, self.primary.until(may_have_it))
                .await
                .is_err()
            {
                return;
            }
        }
    }

    async fn rewind(
        &self,
        engine: &dyn Engine,
        source: &str,
        lineage: &Lineage,
        fork: &Log,
        end: &Log,
    ) -> Result<()> {
        debug_assert!(self.server.is_none(), "only a stopped server is rewound");
        info!(source, "rewinding the database");
        let directory = engine.directory();
        // A directory whose rewind is interrupted is no node's, and gets a new copy.
        directory.rewinding().delete()?;
        directory.rewinding().create()?;
        self.update_member(directory, Member::disown)?;
        let disowned = directory.member()?;
        directory.rewinding().set_member(disowned.as_ref())?;
        let (listener, port) = listen().await?;
        tokio::select! {
            outcome = engine.rewind(port, fork, end) => outcome?,
            error = self.primary.tunnel(&listener, source, Purpose::Copy) => return Err(error),
        }
        let rewound = Member::new(self.primary.view().quorum.node.id, lineage.clone());
        info!(source, log = ?directory.diverged_log().path, "the database was rewound");
        self.update_member(directory, |member| *member = rewound)?;
        directory.rewinding().delete()
    }

    /// Notes when the server has all that it may have confirmed earlier, and keeps the lists of events and slots.
    async fn catch_up(&self, server: &Server, source: &str) -> Error {
        let primary = &self.primary;
        let directory = server.engine.directory();
        let following = async {
            primary
                .until(|view| view.local.current().is_some_and(|seen| seen.streaming))
                .await;
            let target = |view: &View| {
                view.peers
                    .get(source)?
                    .log
                    .clone()
                    .filter(|_| view.has_all_acknowledged(source))
            };
            let target = primary.found(target).await;
            primary
                .until(|view| view.own.log.as_ref().is_some_and(|log| log.covers(&target)))
                .await;
            self.update_member(directory, |member| member.intact = true)?;
            loop {
                let changed = primary.found(|view| {
                    let theirs = view.peers.get(source)?.lineage.as_ref()?;
                    let own = &view.member()?.lineage;
                    (theirs.events != own.events || theirs.slots != own.slots)
                        .then(|| theirs.clone())
                });
                let theirs = changed.await;
                self.update_member(directory, |member| {
                    member.lineage.events = theirs.events;
                    member.lineage.slots = theirs.slots;
                })?;
            }
        };
        let Err::<!, _>(error) = following.await;
        error
    }

    /// Stores the source's password once this server has applied the account. Returns only on failure.
    async fn await_account(&self, server: &Server, source: &str, lineage: &Lineage) -> Error {
        let primary = &self.primary;
        let password = &lineage.password;
        if (primary.view().member()).is_some_and(|member| member.lineage.password != *password) {
            let target = primary
                .found(|view| view.peers.get(source)?.log.clone())
                .await;
            primary
                .until(|view| {
                    view.own
                        .applied
                        .as_ref()
                        .is_some_and(|it| it.covers(&target))
                })
                .await;
            let store = |member: &mut Member| member.lineage.password.clone_from(password);
            if let Err(error) = self.update_member(server.engine.directory(), store) {
                return error;
            }
        }
        pending().await
    }

    async fn keep_receiving(
        &self,
        connection: &ReconnectingSession,
        upstream: u16,
        lineage: &Lineage,
    ) -> Error {
        let is_stuck = |seen: &&Observation| {
            seen.is_paused
                || (seen.has_given_up || seen.has_stopped_applying) && seen.broken.is_none()
        };
        loop {
            let is_paused = self.primary.found(|view| {
                view.local
                    .current()
                    .filter(is_stuck)
                    .map(|seen| seen.is_paused)
            });
            if is_paused.await {
                return Error::new(
                    Code::Busy,
                    "the standby is restarted, because its replay was paused or the writer has raised a limit",
                );
            } else if let Err(error) = connection
                .with(|session| async move { session.follow(upstream, lineage).await })
                .await
            {
                return error;
            }
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    async fn report_interruptions(&self, source: &str) {
        let is_streaming = |view: &View| view.local.current().is_some_and(|seen| seen.streaming);
        loop {
            while timeout(INTERRUPTION_NOTICE, self.primary.until(is_streaming))
                .await
                .is_err()
            {
                self.primary.update(|view| {
                    let cause = view
                        .local
                        .current()
                        .and_then(|seen| seen.interruption.as_deref());
                    let message = format!(
                        "it receives no log from {source}: {}",
                        cause.unwrap_or("its server's output says why")
                    );
                    let next = "see the agent's output on both nodes";
                    view.local.interruption = Some(Error::new(Code::Server, message).next(next));
                });
            }
            self.primary.update(|view| view.local.interruption = None);
            self.primary.until(|view| !is_streaming(view)).await;
        }
    }

    async fn copy(
        &self,
        engine: &dyn Engine,
        source: &str,
        theirs: &Status,
        target: &Directory,
    ) -> Result<()> {
        info!(source, "copying the database");
        let (listener, port) = listen().await?;
        let snapshot = if theirs.has_snapshots && engine.snapshot(0).is_some() {
            Some(self.primary.open(source, Purpose::Snapshot).await?)
        } else {
            None
        };
        let node = self.primary.view().quorum.node.clone();
        let launcher = &self.primary.0.launcher;
        let copying = engine.copy(
            Source {
                port,
                snapshot,
                node: &node,
                launcher,
            },
            target,
        );
        let copied = tokio::select! {
            copied = copying => copied,
            error = self.primary.tunnel(&listener, source, Purpose::Copy) => Err(error),
        };
        copied.map_err(|error| Error {
            message: format!("cannot copy the database of {source}: {error}"),
            ..error
        })
    }
}

impl View {
    fn needs_copy(&self, source: &str) -> Option<String> {
        let seen = self.local.current()?;
        let theirs = self.peers.get(source)?.lineage.as_ref()?;
        let own = &self.member()?.lineage;
        if own.epochs != theirs.epochs && !own.can_follow(seen.received.as_ref()?, theirs) {
            return Some(format!("the log of {source} was reset"));
        }
        let is_too_old = !seen.streaming && self.lacks_purged_log(source);
        let too_old = || format!("{source} no longer has the log that it needs");
        seen.broken.clone().or_else(|| is_too_old.then(too_old))
    }

    fn lacks_purged_log(&self, source: &str) -> bool {
        let both = self.own.log.as_ref().zip(self.peers.get(source));
        both.is_some_and(|(log, peer)| !log.covers(&peer.oldest))
    }
}
