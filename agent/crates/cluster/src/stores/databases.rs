//! The servers of `[databases.NAME]`. Each is one more instance of topology `primary`, with a writer record of its own.
//!
//! So one server's failure stops no other. The node that is the writer of `[database]` takes the others' roles over
//! whenever it can, because the app's queries are fastest there.
//!
//! The SQLite files beside those servers are one more such instance; see `sqlite_files`.

mod restart;
mod source;
mod sqlite_files;
mod votes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_config::Config;
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::finding::{Finding, Kind, Severity};
use basic_database::{Launcher, Primary};
use basic_database_types::{Barrier, Consent, Error, Primary as _};
use basic_os::backoff::Backoff;
use basic_rows::Database;
use basic_writer::Voter;
use futures_util::future::{BoxFuture, FutureExt as _, join_all, select_all};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

pub use self::source::AWAITED_SOURCE_FILE;
use self::source::AwaitedSource;
pub use self::sqlite_files::{SQLITE_FILES, SqliteFiles};
use self::votes::Votes;
use crate::conditions::Conditions;
use crate::instrumentation::{Encoder, Monitored};
use crate::records::Records;
use crate::rpc::Rpc;
use crate::stores::primary::OpenedPrimary;
use crate::stores::{adoption, database, directories, pause};

/// How long a starting agent waits for the servers before it starts the app. One that is broken must not keep the site down.
const START_MAX: Duration = Duration::from_secs(15);
/// How long a new writer's app waits for the other roles to follow. A handover would close the connections that it has opened.
const GATHERING_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the writer looks whether its server can have a role that another node holds.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A role that keeps leaving the writer is taken back less and less often, until it has stayed for this long.
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// This node's further database servers, by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Databases {
    node: String,
    servers: BTreeMap<String, Server>,
    sqlite_files: Option<SqliteFiles>,
    restarts: Option<restart::Restarts>,
    /// Also those with which this node only votes.
    voters: watch::Sender<Vec<Voter>>,
    is_running: watch::Sender<bool>,
}

/// One further server.
#[derive(Clone, Debug)]
pub struct Server {
    name: String,
    /// Dumps, restores and the operators' commands go through this, as for `[database]`.
    pub database: Database,
    pub primary: Primary,
    voter: Voter,
    /// `configure` is adding it, and it has no writer until the last node has restarted.
    awaits_source: bool,
}

/// The parts of the agent that the servers use.
pub struct Parts {
    pub conditions: Conditions,
    pub rpc: Rpc,
    pub records: Records,
    /// This node's peer address.
    pub address: SocketAddr,
    /// The server of `[database]`.
    pub first: Option<Primary>,
    pub launcher: Launcher,
}

/// What [`Databases::leave`] needs to know from before the drain.
#[derive(Debug)]
pub struct Departure {
    /// The servers whose nodes all stop together, so that no role moves.
    joint: Vec<String>,
}

impl Databases {
    /// Returns the handle and its task. The task votes at once, and runs the servers after [`Databases::allow_start`].
    ///
    /// # Errors
    /// If a stored writer record cannot be read.
    pub fn open(settings: &Config, parts: &Parts) -> io::Result<(Self, BoxFuture<'static, ()>)> {
        let cluster = parts.conditions.cluster();
        let mut this = Self {
            node: cluster.identity().id.to_string(),
            ..Self::default()
        };
        let mut votes = Votes::new(settings, parts, this.voters.clone());
        let mut tasks = Vec::new();
        for (name, own) in settings.further_databases() {
            let (voter, voting) = votes.open(name, Some(&own))?;
            let Some((server, running)) =
                Server::open(name, &own, &settings.node.data_dir, voter, parts)
            else {
                continue;
            };
            let mut is_running = this.is_running.subscribe();
            let running = async move {
                let _ = is_running.wait_for(|is_running| *is_running).await;
                running.await;
            };
            tasks.extend([voting, running.boxed()]);
            this.servers.insert(name.to_owned(), server);
        }
        if settings.replicates_sqlite_beside_server() && directories::settings(settings).is_some() {
            let vote = votes.open_for_sqlite_files(settings)?;
            let opened = SqliteFiles::open(settings, parts, vote, this.is_running.subscribe());
            if let Some((files, running)) = opened {
                this.sqlite_files = Some(files);
                tasks.push(running.boxed());
            }
        }
        this.serve_restarts(parts);
        tasks.push(votes.serve().boxed());
        Ok((this, select_all(tasks).map(drop).boxed()))
    }

    /// Call it once the other members have been discovered.
    pub fn allow_start(&self) {
        self.is_running.send_replace(true);
    }

    /// Makes the commits wait for the files that precede them. Call it before [`Databases::allow_start`].
    pub fn set_barrier(&self, barrier: &Barrier) {
        for server in self.servers.values() {
            server.primary.set_barrier(barrier.clone());
        }
    }

    /// A further server, or the store of the SQLite files.
    pub fn get(&self, name: &str) -> Option<&Server> {
        let mut reported = self.with_files(SqliteFiles::is_reported);
        reported.find_map(|(own, server)| (own == name).then_some(server))
    }

    pub fn sqlite_files(&self) -> Option<&SqliteFiles> {
        self.sqlite_files.as_ref()
    }

    /// The further servers, and the store of the SQLite files once that has a writer record.
    pub(crate) fn roles(&self) -> impl Iterator<Item = (&str, &Server)> {
        self.with_files(|files| files.pages().is_in_force())
    }

    fn with_files(
        &self,
        counts: fn(&SqliteFiles) -> bool,
    ) -> impl Iterator<Item = (&str, &Server)> {
        let files = self.sqlite_files.iter().filter(move |files| counts(files));
        self.iter()
            .chain(files.map(|files| (SQLITE_FILES, &files.server)))
    }

    /// Extends an operator's override of the cluster's voters to the stores without which the app cannot start.
    ///
    /// # Errors
    /// If `node` cannot take such a role.
    pub async fn follow_override(&self, node: &str, consent: Consent) -> Result<(), Error> {
        let Some(files) = &self.sqlite_files else {
            return Ok(());
        };
        let followed = files.follow_override(node, consent).await;
        followed.map_err(|error| not_yet_writer(node, SQLITE_FILES, error))
    }

    /// The further servers.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Server)> {
        self.servers
            .iter()
            .map(|(name, server)| (name.as_str(), server))
    }

    pub fn statuses(&self) -> BTreeMap<String, DatabaseStatus> {
        self.with_files(SqliteFiles::is_reported)
            .map(|(name, server)| (name.to_owned(), server.status()))
            .collect()
    }

    /// The logical replication slots of all servers, each with its server's name.
    pub fn logical_slots(&self) -> Vec<String> {
        let mut slots = Vec::new();
        for (name, server) in self.iter() {
            let own = server.database.logical_slots().into_iter();
            slots.extend(own.map(|slot| format!("{slot} in the database {name}")));
        }
        slots
    }

    /// Waits, for a limited time, until the app can use every server.
    pub async fn started(&self) {
        let expected = self.iter().filter(|(_, server)| !server.awaits_source);
        let starts = expected.map(|(name, server)| async move {
            if timeout(START_MAX, server.database.started()).await.is_err() {
                warn!(name, "going on without this database, which is not ready");
            }
        });
        join_all(starts).await;
    }

    /// Waits, for a limited time, until this node is the writer of every server.
    pub async fn gathered(&self) {
        let servers = self.servers.values();
        let waits = servers.map(|server| server.primary.until_open_writer());
        let _ = timeout(GATHERING_MAX, join_all(waits)).await;
    }

    /// Refuses a planned change of the writer to a node that could not have every server's role.
    pub(crate) fn check_successor(&self, node: &str) -> Result<(), Error> {
        match self.roles().find(|(_, server)| !server.can_lead(node)) {
            None => Ok(()),
            Some((name, _)) => Err(Error::new(
                basic_database_types::Code::Redundancy,
                format!("the database {name} is not in sync on {node}"),
            )
            .next(format!(
                "see `basic-agent database --name {name} status`, and repeat the command once the cause is gone"
            ))),
        }
    }

    /// Moves the roles that `node` can have to it, by a vote. It takes the others once it can.
    pub(crate) async fn hand_over(&self, node: &str) -> Result<(), Error> {
        for (name, server) in self.roles().filter(|(_, server)| server.can_lead(node)) {
            let moved = server.primary.change_writer(node, Consent::Vote).await;
            moved.map_err(|error| not_yet_writer(node, name, error))?;
        }
        Ok(())
    }

    /// See [`Voter::stops_with_all`].
    pub async fn announce_stop(&self) -> Departure {
        let asked = self.roles().map(|(name, server)| async move {
            server.voter.stops_with_all().await.then(|| name.to_owned())
        });
        let voters = self.voters.borrow().clone();
        // A node that only votes takes part in a joint stop too.
        let is_only_voter = self.servers.is_empty() && self.sqlite_files.is_none();
        let voting = voters.iter().filter(|_| is_only_voter);
        let (joint, _) = tokio::join!(join_all(asked), join_all(voting.map(Voter::stops_with_all)));
        Departure {
            joint: joint.into_iter().flatten().collect(),
        }
    }

    /// Gives up the roles and the votes.
    pub async fn leave(&self, departure: &Departure) {
        let moving = self
            .roles()
            .filter(|(name, _)| !departure.joint.iter().any(|joint| joint == name));
        join_all(moving.map(|(_, server)| server.primary.leave())).await;
        let voters = self.voters.borrow().clone();
        join_all(voters.iter().map(Voter::leave)).await;
    }

    /// Stops the servers.
    pub async fn stop(&self) {
        // A server that was never started would not confirm its stop.
        if *self.is_running.borrow() {
            let servers = self.servers.values().map(|server| server.database.stop());
            let files = self.sqlite_files.iter().filter(|files| files.is_awake());
            tokio::join!(
                join_all(servers),
                join_all(files.map(|files| files.pages().stop()))
            );
        }
    }
}

impl Server {
    /// `settings` are those in which this server is `[database]`, and `data_dir` is the agent's own.
    fn open(
        name: &str,
        settings: &Config,
        data_dir: &Path,
        voter: Voter,
        parts: &Parts,
    ) -> Option<(Self, impl Future<Output = ()> + Send + use<>)> {
        let node = parts.conditions.cluster().identity().id.to_string();
        let opened = OpenedPrimary::further(
            name,
            settings,
            &parts.conditions,
            &parts.rpc,
            voter.clone(),
            parts.launcher.clone(),
        )?;
        let primary = opened.primary.clone();
        let (database, working) = database::without_peers(settings, &node, primary.clone())?;
        let adopting =
            adoption::task_below(data_dir, settings, database.clone(), Some(primary.clone()));
        let running = opened.run(parts.address, parts.records.clone(), None);
        let pausing = pause::follow(parts.records.clone(), voter.clone());
        let source = AwaitedSource::find(settings);
        let awaits_source = source.is_some();
        let awaiting = source::hold(source, primary.clone(), parts.first.clone()?);
        let server = Self {
            name: name.to_owned(),
            awaits_source,
            database,
            primary,
            voter,
        };
        let following = server
            .clone()
            .follow_first(node, parts.first.clone()?, BACKOFF_MAX);
        let task = async move {
            tokio::select! {
                () = running => {}
                () = working => {}
                () = adopting => {}
                () = pausing => {}
                () = awaiting => {}
                () = following => {}
            }
        };
        Some((server, task))
    }

    pub fn status(&self) -> DatabaseStatus {
        let mut report = self.database.report();
        for problem in report.nodes.iter_mut().flat_map(|node| &mut node.problems) {
            problem.message = advice_for(&self.name, &problem.message);
            problem.next = advice_for(&self.name, &problem.next);
        }
        DatabaseStatus::new(report, self.database.failover())
    }

    fn writer(&self) -> Option<String> {
        self.primary.report().writer
    }

    fn can_lead(&self, node: &str) -> bool {
        self.writer().as_deref() == Some(node)
            || self.primary.successors().iter().any(|able| able == node)
    }

    /// Takes this server's role whenever this node is the writer of `first`, and can. Never returns.
    async fn follow_first(self, node: String, first: Primary, backoff_max: Duration) {
        let name = &self.name;
        let mut writer = self.database.writer_changes();
        let mut backoff = Backoff::new(RETRY_INTERVAL, backoff_max);
        let mut last_attempt: Option<(Instant, u64)> = None;
        let mut apart_since = None;
        loop {
            if !first.is_open_writer() || self.writer().as_ref() == Some(&node) {
                apart_since = None;
            }
            let is_elsewhere =
                |writer: &Option<String>| writer.as_ref().is_some_and(|writer| *writer != node);
            let _ = writer.wait_for(is_elsewhere).await;
            first.until_open_writer().await;
            let term = first.failover().term;
            // The delay is for a role that has left again while this node stayed the writer.
            let is_repeated = |(at, then): &(Instant, u64)| {
                *then == term && at.elapsed() < backoff.delay() + BACKOFF_MAX
            };
            let repeated = last_attempt.filter(is_repeated);
            let is_due = repeated.is_none_or(|(at, _)| at.elapsed() >= backoff.delay());
            let is_in_sync = self.primary.failover().standbys.contains(&node);
            if !(is_due && is_in_sync && self.primary.successors().contains(&node)) {
                // A new writer's app is waiting at first.
                let is_urgent =
                    apart_since.get_or_insert_with(Instant::now).elapsed() < GATHERING_MAX;
                sleep(if is_urgent {
                    POLL_INTERVAL
                } else {
                    RETRY_INTERVAL
                })
                .await;
                continue;
            }
            match repeated {
                Some(_) => backoff.double(),
                None => backoff.reset(),
            }
            last_attempt = Some((Instant::now(), term));
            info!(
                name,
                "moving the writer of this database to the cluster's writer"
            );
            if let Err(error) = self.primary.change_writer(&node, Consent::Vote).await {
                warn!(name, %error, "the writer of this database stays on another node");
            }
        }
    }
}

fn not_yet_writer(node: &str, name: &str, error: Error) -> Error {
    let message = format!("{node} is the writer, but not yet of the database {name}: {error}");
    Error::new(error.code, message).next(format!(
        "it takes that role once it can; see `basic-agent database --name {name} status`"
    ))
}

/// Makes the advice of topology `primary` fit a further server. Unchanged, it would act on the first one.
pub fn advice_for(name: &str, advice: &str) -> String {
    advice
        .replace(
            "basic-agent database ",
            &format!("basic-agent database --name {name} "),
        )
        .replace("[database]", &format!("[databases.{name}]"))
}

impl Monitored for Databases {
    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (name, server) in self.with_files(SqliteFiles::is_reported) {
            for report in server.status().report.nodes {
                for problem in report.problems {
                    let severity = match problem.is_warning() {
                        true => Severity::Warning,
                        false => Severity::Error,
                    };
                    let fact = format!(
                        "the database {name} on {} needs attention ({})",
                        report.node, problem.code
                    );
                    let finding = Finding::new(severity, Kind::of_database(problem.code), fact)
                        .about(&report.node)
                        .subject(format!("databases.{name}"))
                        .cause(problem.message)
                        .evidence(format!("its state is {}", report.state));
                    findings.push(finding.next(problem.next));
                }
            }
        }
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let statuses = self.statuses();
        if statuses.is_empty() {
            return Ok(());
        }
        let series = |value: &dyn Fn(&DatabaseStatus) -> usize| {
            let labelled = statuses
                .iter()
                .map(|(name, status)| ([("database", name.as_str())], value(status)));
            Vec::from_iter(labelled)
        };
        encoder.gauges(
            "databases_standbys",
            "The in-sync standbys of each further database server.",
            series(&|status| status.failover.standbys.len()),
        )?;
        encoder.gauges(
            "databases_is_writer",
            "Whether this node is the writer of each further database server.",
            series(&|status| usize::from(status.report.writer.as_ref() == Some(&self.node))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_never_leads_to_the_first_server() {
        assert_eq!(
            advice_for(
                "ai",
                "raise [database] log_max, or run `basic-agent database adopt --as-source`"
            ),
            "raise [databases.ai] log_max, or run `basic-agent database --name ai adopt --as-source`"
        );
    }
}
