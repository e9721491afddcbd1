//! Connects Redis and its writer record to membership and the peer port.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, fs, io};

use basic_agent_config::{Config, RedisConfig};
use basic_agent_types::candidacy::{ConditionKind, Duty, Rank};
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::finding::{Finding, Kind, Severity};
use basic_database::Launcher;
use basic_database_types::State;
use basic_os::paths::if_present;
use basic_redis::Redis;
use basic_writer::Voter;
use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::sync::Notify;
use tracing::warn;

use crate::conditions::Conditions;
use crate::instrumentation::{Encoder, Monitored};
use crate::records::Records;
use crate::rpc::Rpc;
use crate::stores::voting::Ballot;
use crate::stores::{self, database, isolation, multiplex, pause};

const FILE_NAME: &str = "redis-writer.json";
/// The file in the data directory that names the node whose Redis `configure` is adding, until that node runs it.
pub const AWAITED_SOURCE_FILE: &str = "redis-awaited-source";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const VOTES_METHOD: &str = "redis.votes.1";
const METHOD: &str = "redis.1";
const CLIENTS_METHOD: &str = "redis.clients.1";

/// This node's part in the cluster's Redis. It does nothing in a cluster without one.
#[derive(Clone, Debug, Default)]
pub struct RedisNode {
    redis: Option<Redis>,
    /// A node without `[redis]` votes as a witness, once another has asked for its votes.
    voter: Arc<OnceLock<Voter>>,
    is_starting: Arc<Notify>,
    /// The agent has started before the node whose data is to become the cluster's.
    awaits_source: bool,
}

/// What Redis is connected to.
pub struct Parts {
    /// The members and their conditions.
    pub conditions: Conditions,
    /// This node's peer address.
    pub address: SocketAddr,
    /// The connections between agents.
    pub rpc: Rpc,
    /// The records, which name the removed members and pause the failover.
    pub records: Records,
    /// The voter of the cluster's writer record.
    pub cluster_voter: Option<Voter>,
    /// Starts the server.
    pub launcher: Launcher,
    /// What the commands of this node's clients wait for.
    pub barrier: Option<basic_database_types::Barrier>,
}

impl RedisNode {
    /// Returns the handle and its task.
    ///
    /// # Errors
    /// If the stored record cannot be read.
    pub fn open(settings: &Config, parts: Parts) -> io::Result<(Self, BoxFuture<'static, ()>)> {
        let Parts {
            conditions,
            address,
            rpc,
            records,
            cluster_voter,
            launcher,
            barrier,
        } = parts;
        let cluster = conditions.cluster().clone();
        let mut node = Self::default();
        let mut ballot = Ballot {
            path: settings.node.data_dir.join(FILE_NAME),
            method: VOTES_METHOD,
            subject: None,
            incoming: rpc.accept(VOTES_METHOD),
            is_witness: settings.redis.is_none(),
            disks: vec![settings.node.data_dir.clone()],
            records: records.clone(),
        };
        let Some(own) = &settings.redis else {
            let slot = node.voter.clone();
            let task = async move {
                if ballot.incoming.recv().await.is_some() {
                    match ballot.open(&cluster, &rpc) {
                        Ok((voter, voting)) => {
                            slot.get_or_init(|| voter);
                            return voting.await;
                        }
                        Err(error) => warn!(%error, "cannot vote for the writer of Redis"),
                    }
                }
                std::future::pending::<()>().await;
            };
            return Ok((node, task.boxed()));
        };
        let seed = isolation::unmet_seed(settings, &cluster);
        let marker = settings.node.data_dir.join(AWAITED_SOURCE_FILE);
        // A host that is set up anew as the first node may still have the file.
        let source =
            if_present(fs::read_to_string(&marker))?.filter(|_| cluster.roster().len() > 1);
        node.awaits_source = source.is_some();
        let is_starting = node.is_starting.clone();
        ballot.disks.push(own.data_dir.clone());
        let (voter, voting) = ballot.open(&cluster, &rpc)?;
        let incoming = rpc.accept(METHOD);
        let incoming_clients = rpc.accept(CLIENTS_METHOD);
        let connect = stores::connect(rpc.clone(), METHOD);
        let own = self::settings(own, cluster.identity().id.as_str());
        let connect_client = stores::connect_clients(rpc, CLIENTS_METHOD);
        let redis = Redis::new(
            own,
            voter.clone(),
            connect,
            connect_client,
            barrier,
            launcher,
        );
        node.redis = Some(redis.clone());
        node.voter = Arc::new(voter.clone().into());
        let task = async move {
            let set_members = || {
                let is_drained = conditions.candidacy(Duty::Redis).rank < Rank::Fit;
                redis.set_lossy(conditions.has(ConditionKind::PacketLoss));
                redis.set_members(database::others(&cluster, &records), is_drained);
            };
            let serving = stores::serve("Redis for peers", incoming, |peer, stream| {
                stream.allow_unread_data().ok()?;
                Some(redis.clone().serve(peer, stream))
            });
            let next_runtime = || redis.next_runtime();
            let serving_clients = stores::serve_on(
                "Redis for peers",
                next_runtime,
                incoming_clients,
                |peer, socket| {
                    socket.limit_unsent_data().ok()?;
                    let redis = redis.clone();
                    let serve = move |stream| redis.clone().serve(peer.clone(), stream);
                    Some(multiplex::serve(socket, serve))
                },
            );
            let discovering = async {
                is_starting.notified().await;
                if let Some(seed) = seed {
                    isolation::await_seed(&seed, &cluster, address).await;
                }
                set_members();
                if let Some(source) = source {
                    await_source(&redis, &source).await;
                }
                if let Err(error) = if_present(fs::remove_file(&marker)) {
                    warn!(%error, ?marker, "cannot record that the added Redis has its data");
                }
                redis.allow_founding();
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = discovering => {}
                () = stores::follow_conditions(&conditions, &records, set_members) => {}
                () = pause::follow(records.clone(), voter) => {}
                () = voting => {}
                () = serving => {}
                () = serving_clients => {}
                () = redis.run(cluster_voter) => {}
            }
        };
        Ok((node, task.boxed()))
    }

    /// `None` on a node without `[redis]`.
    pub fn status(&self) -> Option<DatabaseStatus> {
        let (report, failover) = self.redis.as_ref()?.report();
        Some(DatabaseStatus::new(report, failover))
    }

    /// `None` on a node without `[redis]`.
    pub fn store(&self) -> Option<&Redis> {
        self.redis.as_ref()
    }

    /// Waits until the app can use Redis.
    pub async fn started(&self) {
        self.is_starting.notify_one();
        if let Some(redis) = self.redis.as_ref().filter(|_| !self.awaits_source) {
            redis.started().await;
        }
    }

    /// See [`Voter::stops_with_all`].
    pub async fn stops_with_all(&self) -> bool {
        match self.voter.get() {
            Some(voter) => voter.stops_with_all().await,
            None => false,
        }
    }

    /// Gives up the roles and the vote, unless all nodes stop together.
    pub async fn leave(&self, is_joint: bool) {
        if let Some(redis) = self.redis.as_ref().filter(|_| !is_joint) {
            redis.leave().await;
        }
        if let Some(voter) = self.voter.get() {
            voter.leave().await;
        }
    }

    /// Stops the server.
    pub async fn stop(&self) {
        if let Some(redis) = &self.redis {
            redis.stop().await;
        }
    }
}

impl Monitored for RedisNode {
    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for report in self
            .status()
            .into_iter()
            .flat_map(|status| status.report.nodes)
        {
            for problem in report.problems {
                let severity = match problem.is_warning() {
                    true => Severity::Warning,
                    false => Severity::Error,
                };
                let fact = format!(
                    "Redis on {} needs attention ({})",
                    report.node, problem.code
                );
                let finding = Finding::new(severity, Kind::of_redis(problem.code), fact)
                    .about(&report.node)
                    .subject("redis")
                    .evidence("`redis` in GET /v1/safety has every node's state");
                findings.push(finding.cause(problem.message).next(problem.next));
            }
        }
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        self.status().map_or(Ok(()), |status| {
            let help = "The in-sync standbys of Redis.";
            encoder.gauge("redis_standbys", help, status.failover.standbys.len())
        })
    }
}

/// Waits until `source` takes part in the choice of the founder, or one has been chosen. That choice ignores a node that has
/// left, as the source does for a moment when it restarts.
async fn await_source(redis: &Redis, source: &str) {
    loop {
        let (report, _) = redis.report();
        let mut nodes = report.nodes.iter();
        if report.writer.is_some()
            || nodes.any(|node| node.node == source && node.state != State::Unreachable)
        {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The store's settings for the named node.
pub fn settings(own: &RedisConfig, node: &str) -> basic_redis::Config {
    let (mut settings, own) = (basic_redis::Config::default(), own.clone());
    (settings.node, settings.command) = (node.to_owned(), own.command.words().to_vec());
    (settings.host, settings.port) = (own.url.host, own.url.port);
    (settings.user, settings.password) = (own.url.user, own.url.password);
    (settings.password_file, settings.socket) = (own.password_file, own.socket);
    settings.listen = own.listen;
    settings.data_dir = own.data_dir;
    settings
}
