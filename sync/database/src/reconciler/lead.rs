//! The writer: founds the cluster, promotes its server, makes commits wait for standbys, and hands over.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_writer::{Confirmation, Record};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::{Reconciler, Server, delete, process, stage};
use crate::data::directory::{Member, Previous};
use crate::data::history::{Lineage, Log};
use crate::engine::connection::ReconnectingSession;
use crate::engine::guard::Guard;
use crate::engine::{Contents, Engine, Occasion, logins};
use crate::reconciler::control_loop::random;
use crate::state::local::{Processes, Service};
use crate::state::status::Role;
use crate::state::view::View;
use crate::{Result, TICK};

/// Clients that have been silent for this long are between requests. A handover waits for such a pause.
const QUIET: Duration = Duration::from_millis(120);
/// How long a handover waits for that pause.
const QUIET_MAX: Duration = Duration::from_millis(360);
/// How long a handover waits for the transactions that were open when it began, and the requests of an app that runs on the writer.
const TRANSACTIONS_MAX: Duration = Duration::from_secs(5);
/// The same on a host that loses packets. Other nodes' transactions would not finish, and all visitors wait meanwhile.
const LOSSY_TRANSACTIONS_MAX: Duration = Duration::from_millis(500);
/// How long a handover keeps the server open for the writer's processes to stop. With the other waits, that is less than
/// the 30 s after which the election moves the role in any case.
const PROCESSES_MAX: Duration = Duration::from_secs(20);
/// How long the server may take to stop writing, and the successor to receive the rest.
const QUIESCE_MAX: Duration = Duration::from_secs(2);
/// The same on a host that loses packets. Its streams keep breaking, and its standbys have what it has acknowledged, ...
const LOSSY_QUIESCE_MAX: Duration = Duration::from_millis(500);
/// ... unless it has none.
const LOSSY_LONE_QUIESCE_MAX: Duration = Duration::from_secs(10);
/// A promotion that takes longer is reported.
const PROMOTION_NOTICE: Duration = Duration::from_secs(3);
const WARNINGS_INTERVAL: Duration = Duration::from_secs(30);
/// How long a writer reports the replication slots that were lost when it took over.
const LOST_SLOTS_NOTICE: Duration = Duration::from_secs(24 * 3600);
/// How often every database is searched for routines that lower `synchronous_commit`.
const ROUTINES_INTERVAL: Duration = Duration::from_secs(60);

impl Reconciler {
    pub(super) async fn found(&mut self, engine: Arc<dyn Engine>) -> Result<()> {
        let node = self.primary.view().quorum.node.clone();
        let contents = self.primary.view().local.contents;
        if contents == Some(Contents::Nothing) {
            logins::require_password(&self.primary.0.config)?;
            info!("creating a new database");
            let target = stage(engine.directory()).await?;
            let created = engine
                .initialize(&target, &node, &self.primary.0.launcher)
                .await;
            let created =
                created.and_then(|()| engine.directory().replace(&target, Previous::Redundant));
            return created.and(delete(target.parent()).await);
        }
        let server = self.start(engine, false).await?;
        let founding = async {
            self.primary.until(|view| view.local.sample.is_some()).await;
            let member = self.primary.found_record().await?;
            server.engine.directory().set_member(Some(&member))?;
            self.primary.update(|view| {
                view.local.member = Some(member);
                view.local.failure = None;
                view.adoption = None;
            });
            Ok(())
        };
        self.supervise(&server, founding).await
    }

    pub(super) async fn lead(&mut self, engine: Arc<dyn Engine>) -> Result<()> {
        let server = self.start(engine, false).await?;
        let connection = server.connection();
        let leading = async {
            let lost_slots = self.promote(&server, &connection).await?;
            tokio::select! {
                error = self.require_standbys(&connection) => Err(error),
                error = self.follow_resets(&server) => Err(error),
                () = self.collect_warnings(&server, lost_slots) => pending().await,
                () = self.scan_for_weak_commits(&server) => pending().await,
                may_keep_running = self.drain(&server, &connection) => Ok(may_keep_running),
            }
        };
        let may_keep_running = tokio::select! {
            outcome = self.supervise(&server, leading) => outcome?,
            // A server that was a standby may still be connecting to its last source.
            never = self.refuse_upstream() => never,
        };
        // On a full disk the server cannot finish its commits. The standbys have those that it acknowledged.
        if !may_keep_running && !self.primary.view().local.is_full {
            // The server sends the rest of its log to the standbys before it exits.
            tokio::select! {
                stopped = server.process.stop() => stopped?,
                () = self.await_final_record(&server) => {}
            }
        }
        self.primary
            .update(|view| view.local.service = Service::Closed);
        // If the handover is called off, this node restarts its server and takes over from itself.
        self.primary.until(|view| view.successor().is_none()).await;
        Ok(())
    }

    /// Returns the report about the replication slots that were lost, if there are any.
    async fn promote(
        &self,
        server: &Server,
        connection: &ReconnectingSession,
    ) -> Result<Option<Error>> {
        debug_assert_eq!(
            self.primary.view().local.promoted,
            None,
            "one run of a server is promoted once"
        );
        let primary = &self.primary;
        // Once this node leads, its lineage lists its own slots.
        let former_slots = (primary.view().member()).map(|member| member.lineage.slots.clone());
        let (version, start) = primary
            .found(|view| {
                view.election
                    .preparing()
                    .zip(view.local.current()?.received.clone())
            })
            .await;
        let securing = connection.with(|session| async move { session.secure().await });
        (self.explain_delay("applying the log that it has received", securing)).await?;
        // A founder's first standbys begin their copies as soon as it leads.
        if (primary.view().local.current()).is_some_and(|seen| seen.writable) {
            self.create_standby_role(server, connection).await?;
        }
        let id = random()?;
        let mut lineage = Lineage::default();
        let password = new_password()?;
        // The wait for a holder also ends when an operator removes it.
        let has_all = {
            let view = primary.view();
            let mut holders = view.record().into_iter().flat_map(Record::holders);
            !holders.any(|node| view.quorum.removed.contains(&node.name))
        };
        self.update_member(server.engine.directory(), |member| {
            // The standbys lack those changes, so none may follow without a new copy.
            if std::mem::take(&mut member.has_unlogged_changes) {
                member.lineage.epochs.clear();
            }
            member.lineage.begin(id, version.term, start.clone());
            if has_all {
                member.lineage.set_elected(version);
            }
            if member.lineage.password.is_empty() && server.engine.has_relay_log() {
                member.lineage.password = password;
            }
            member.intact = true;
            member.led = true;
            lineage.clone_from(&member.lineage);
        })?;
        primary.update(|view| view.local.promoted = view.term);
        let start = &start;
        let lineage = &lineage;
        let promoting =
            connection.with(|session| async move { session.promote(start, lineage).await });
        let step =
            "ending its replication, and rolling back a transaction that arrived only in part";
        self.explain_delay(step, promoting).await?;
        self.create_standby_role(server, connection).await?;
        let restoring = Self::restore_volatile_tables(connection);
        self.explain_delay("making tables unlogged again", restoring)
            .await;
        let lost_slots = Self::lost_slots(connection, &former_slots.unwrap_or_default()).await;
        if lineage.epochs.len() == 1 {
            connection
                .with(|session| async move { session.create_database().await })
                .await?;
        }
        info!(
            term = version.term,
            "this node's database server is the writer"
        );
        let pid = process::pid(server.engine.directory());
        let guard = Arc::new(Guard::new(&server.engine, server.port, pid));
        primary.update(|view| {
            view.local.restamp(|_| {});
            view.local.failure = None;
            view.local.guard = Some(guard);
            view.election.prepared(version);
        });
        Ok(lost_slots)
    }

    /// Reports a step of the promotion while it takes long.
    async fn explain_delay<T>(&self, step: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Ok(outcome) = timeout(PROMOTION_NOTICE, &mut work).await {
            return outcome;
        }
        let message = format!("writes wait for this node's server, which is still {step}");
        let next = "wait, because that takes longer after a large transaction; otherwise look for a lock on that server";
        let notice = Error::new(Code::Busy, message).next(next);
        self.primary
            .update(|view| view.local.interruption = Some(notice));
        let outcome = work.await;
        self.primary.update(|view| view.local.interruption = None);
        outcome
    }

    /// PostgreSQL's role is in the log, so only a writable server can create it. Then the standbys learn of it.
    async fn create_standby_role(
        &self,
        server: &Server,
        connection: &ReconnectingSession,
    ) -> Result<()> {
        let has_none = |member: &Member| member.lineage.password.is_empty();
        if server.engine.has_relay_log() || !self.primary.view().member().is_some_and(has_none) {
            return Ok(());
        }
        let password = &new_password()?;
        let creating = connection.with(|it| async move { it.create_standby_role(password).await });
        // Every successor would fail alike, and leave the cluster without a writer.
        if let Err(error) = creating.await {
            warn!(%error, "cannot create the account of the standbys; they log in as the administrator");
            return Ok(());
        }
        // A status that has the password must also have a position after the role.
        self.primary.update(|view| view.local.restamp(|_| {}));
        self.primary
            .until(|view| view.local.current().is_some())
            .await;
        server.engine.use_standby_account(password);
        self.update_member(server.engine.directory(), |member| {
            member.lineage.password.clone_from(password);
        })
    }

    /// Keeps the server's commits waiting for the standbys that the election requires.
    async fn require_standbys(&self, connection: &ReconnectingSession) -> Error {
        let wanted = |view: &View| {
            view.record()
                .map(|record| view.election.confirmation(record))
        };
        let mut was_overridden = false;
        loop {
            // Until the server has adopted the change, the election must not rely on either condition.
            let confirmation = self.primary.update(|view| {
                let confirmation = wanted(view).unwrap_or(Confirmation::ByOneOf([].into()));
                view.local.confirmers = confirmation.clone();
                view.local
                    .restamp(|stamp| stamp.confirmation = Confirmation::NotRequired);
                confirmation
            });
            let required = &confirmation;
            let requiring =
                connection.with(|session| async move { session.require(required).await });
            let requirement = match requiring.await {
                Ok(requirement) => requirement,
                Err(error) => return error,
            };
            self.primary.update(|view| {
                view.local
                    .restamp(|stamp| stamp.confirmation = confirmation.clone());
            });
            if was_overridden {
                // The commits of the meantime have not waited.
                self.primary
                    .until(|view| view.local.current().is_some())
                    .await;
                self.primary.update(View::hold);
                sleep(TICK).await;
            }
            let is_overridden = |view: &View| {
                let seen = view.local.current().filter(|seen| seen.writable);
                seen.is_some_and(|seen| seen.requirement != requirement)
            };
            self.primary
                .until(|view| wanted(view).as_ref() != Some(&confirmation) || is_overridden(view))
                .await;
            was_overridden = is_overridden(&self.primary.view());
            if was_overridden {
                warn!("the server's commits no longer wait as the agent requires; restoring that");
            }
        }
    }

    /// After a reset of the log, positions repeat. So every standby gets a new copy.
    async fn follow_resets(&self, server: &Server) -> Error {
        let following = async {
            loop {
                self.primary.until(|view| view.local.has_reset_log).await;
                warn!("the writer's binary log was reset; the standbys need new copies");
                let connection = server.connection();
                connection
                    .with(|session| async move { session.forget_position().await })
                    .await?;
                self.primary.update(|view| view.local.restamp(|_| {}));
                self.primary
                    .until(|view| view.local.current().is_some())
                    .await;
                let id = random()?;
                self.update_member(server.engine.directory(), |member| member.lineage.reset(id))?;
                self.primary.update(|view| {
                    view.hold();
                    view.local.has_reset_log = false;
                });
            }
        };
        let Err::<!, _>(error) = following.await;
        error
    }

    /// Returns once a stopping server has written its last record, and the successor has received it.
    async fn await_final_record(&self, server: &Server) {
        let end = loop {
            sleep(QUIESCE_MAX / 2).await;
            if let Some(end) = server.engine.final_position().await {
                break end;
            }
        };
        let _ = timeout(QUIESCE_MAX, self.until_successor_has(&end)).await;
    }

    async fn until_successor_has(&self, end: &Log) {
        let has_all = |view: &View| {
            let successor = view.peers.get(view.successor()?)?;
            successor.log.as_ref().map(|log| log.covers(end))
        };
        self.primary
            .until(|view| has_all(view) != Some(false))
            .await;
    }

    async fn collect_warnings(&self, server: &Server, lost_slots: Option<Error>) {
        let began = Instant::now();
        // The queries must not delay the failover itself, or use the connection that a handover needs.
        self.primary.until(|view| view.own.role == Role::Open).await;
        loop {
            let connection = server.connection();
            match connection
                .with(|session| async move { session.warnings().await })
                .await
            {
                Ok(mut warnings) => {
                    warnings.extend(
                        lost_slots
                            .clone()
                            .filter(|_| began.elapsed() < LOST_SLOTS_NOTICE),
                    );
                    self.primary.update(|view| view.local.warnings = warnings);
                }
                Err(error) => debug!(%error, "cannot examine the database"),
            }
            connection.close().await;
            sleep(WARNINGS_INTERVAL).await;
        }
    }

    /// Until the first scan has succeeded, the relay checks every response.
    async fn scan_for_weak_commits(&self, server: &Server) {
        self.primary.until(|view| view.own.role == Role::Open).await;
        let guard = self.primary.guard();
        let Some(weak) = guard.as_ref().and_then(|it| it.weak_commits.as_ref()) else {
            return pending().await;
        };
        loop {
            let connection = server.connection();
            let scanning = connection.with(|it| async move { it.may_weaken_commits().await });
            match scanning.await {
                Ok(is_suspected) => weak.is_suspected.store(is_suspected, Relaxed),
                Err(error) => debug!(%error, "cannot search the databases for synchronous_commit"),
            }
            connection.close().await;
            sleep(ROUTINES_INTERVAL).await;
        }
    }

    /// Waits for a handover, and ends the clients' work. Returns whether the role can move while the server runs.
    async fn drain(&self, server: &Server, connection: &ReconnectingSession) -> bool {
        let primary = &self.primary;
        loop {
            primary.until(|view| view.successor().is_some()).await;
            if !self.copy_volatile_tables(server).await {
                continue;
            }
            tokio::select! {
                biased;
                () = primary.until(|view| view.successor().is_none()) => {}
                () = self.finish_work(connection) => break,
            }
            primary.update(|view| view.local.processes = Processes::Permitted);
        }
        debug_assert_eq!(
            primary.view().local.service,
            Service::Serving,
            "a writer closes once"
        );
        primary.update(|view| view.local.service = Service::Closing);
        self.copy_last_volatile_tables(server, Occasion::Closed)
            .await;
        let quiescing = async {
            if !connection
                .with(|session| async move { session.quiesce().await })
                .await?
            {
                return Ok(false);
            }
            let end = connection
                .with(|session| async move { session.observe().await })
                .await?
                .received
                .unwrap_or_default();
            self.until_successor_has(&end).await;
            Ok::<_, Error>(true)
        };
        let (is_lossy, is_alone) = {
            let view = primary.view();
            let is_alone = view
                .record()
                .is_none_or(|record| record.standbys.is_empty());
            (view.host.is_lossy, is_alone)
        };
        let limit = match (is_lossy, is_alone) {
            (false, _) => QUIESCE_MAX,
            (true, false) => LOSSY_QUIESCE_MAX,
            (true, true) => LOSSY_LONE_QUIESCE_MAX,
        };
        match timeout(limit, quiescing).await {
            Ok(has_quiesced) => has_quiesced == Ok(true),
            // If its server stopped now, a host that loses packets would take the role again before the others noticed.
            Err(_) => is_lossy,
        }
    }

    /// Waits for the requests, then for the writer's processes, and then for the other clients' transactions.
    async fn finish_work(&self, connection: &ReconnectingSession) {
        let primary = &self.primary;
        let began = Instant::now();
        let limit = if primary.view().host.is_lossy {
            LOSSY_TRANSACTIONS_MAX
        } else {
            TRANSACTIONS_MAX
        };
        let of_requests = primary.view().requests_limit(limit);
        let _ = timeout(of_requests, primary.until(View::have_requests_ended)).await;
        let waited = began.elapsed();
        primary.update(|view| view.local.processes = Processes::Stopping);
        let stopping = primary.until(|view| !view.app_runs);
        if timeout(PROCESSES_MAX.saturating_sub(waited), stopping)
            .await
            .is_err()
        {
            warn!("closing the database although the writer's processes have not stopped yet");
        }
        primary.update(|view| view.local.processes = Processes::Dismissed);
        let finishing = async {
            let is_closed = |view: &View| view.peers.values().all(|peer| !peer.keeps_open);
            primary.until(is_closed).await;
            self.await_transactions(connection).await
        };
        let _ = timeout(limit.saturating_sub(waited), finishing).await;
    }

    async fn await_transactions(&self, connection: &ReconnectingSession) -> Result<()> {
        let transactions =
            || connection.with(|session| async move { session.transactions().await });
        let began = Instant::now();
        let mut open = transactions().await?;
        loop {
            let traffic = self.primary.0.traffic.load(Relaxed);
            // MySQL refreshes its list of transactions only if it was not read for 100 ms.
            sleep(QUIET).await;
            let current = transactions().await?;
            open.retain(|transaction| current.contains(transaction));
            let is_quiet = current.is_empty() && self.primary.0.traffic.load(Relaxed) == traffic;
            if is_quiet || open.is_empty() && began.elapsed() >= QUIET_MAX {
                return Ok(());
            }
        }
    }
}

/// Upper and lower case, a digit and a symbol satisfy MySQL's password policies.
fn new_password() -> Result<String> {
    Ok(format!(
        "Aa1-{:014x}{:014x}",
        random()? >> 8,
        random()? >> 8
    ))
}
