//! The log store: this agent's and its app's lines, searchable across the cluster.
//!
//! Lines come from a process-wide queue (`intake`) and from the app's files (`tail`). One thread (`writer`) redacts
//! them (`clean`) and appends them to segment files (`store`). A query scans each node's segments (`search`) and
//! merges the results by time (`merge`). `intake` and `clean` are in `basic_agent_cluster::instrumentation::logs`.

mod merge;
mod search;
mod store;
mod tail;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::LogStoreConfig;
use basic_agent_types::finding::Finding;
use basic_agent_types::logs::LogPage;
use basic_membership::Cluster;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::fan_out;
pub use merge::parse_cursor;
pub use search::Search;

/// All other sources.
const APP: &str = "app";
const METHOD: &str = "logs.search";
/// How long a node works on one search, including the wait for its turn.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Searches that a node runs at once.
const SEARCHES_MAX: usize = 2;

/// The logs of the cluster. Clones share the store.
#[derive(Clone, Debug)]
pub struct Logs {
    shared: Arc<Shared>,
    cluster: Cluster,
    rpc: Rpc,
}

/// Why a query was not run.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The pattern is malformed or too large.
    // The library's message starts with lines that quote the pattern; they are omitted.
    #[error("invalid grep pattern: {}", .0.to_string().lines().last().unwrap_or_default().trim_start_matches("error: "))]
    Pattern(#[from] regex::Error),
    /// The cluster has no such node.
    #[error("the cluster has no node {0:?}")]
    UnknownNode(String),
}

#[derive(Debug, Default)]
struct Shared {
    node: String,
    directory: PathBuf,
    /// Every line up to this time has been written.
    written: AtomicU64,
    stored: AtomicU64,
    bytes: AtomicU64,
    dropped: AtomicU64,
    truncated: AtomicU64,
    invalid: AtomicU64,
    failed_searches: AtomicU64,
    findings: Mutex<Vec<Finding>>,
}

impl Logs {
    /// Starts storing lines and serving searches. A disk failure is a finding, not an error.
    pub fn start(
        data_dir: &Path,
        config: &LogStoreConfig,
        cluster: Cluster,
        rpc: Rpc,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            node: cluster.identity().id.to_string(),
            directory: data_dir.join("logs"),
            ..Shared::default()
        });
        writer::spawn(&shared, config)?;
        let (store, turns) = (Arc::clone(&shared), Arc::new(Semaphore::new(SEARCHES_MAX)));
        rpc.handle(METHOD, move |search: Search| {
            let (store, turns) = (Arc::clone(&store), Arc::clone(&turns));
            let deadline = Instant::now() + SEARCH_TIMEOUT;
            async move {
                let turn = turns.acquire_owned().await;
                let scan = tokio::task::spawn_blocking(move || {
                    let _turn = turn;
                    let found = search.run(&store, deadline);
                    store
                        .failed_searches
                        .fetch_add(found.is_err().into(), SeqCst);
                    found.map_err(|error| error.to_string())
                });
                scan.await.map_err(|error| error.to_string())?
            }
        });
        Ok(Self {
            shared,
            cluster,
            rpc,
        })
    }

    /// Searches `node` if given, otherwise `all` nodes or this one.
    pub async fn query(
        &self,
        search: &Search,
        node: Option<&str>,
        all: bool,
    ) -> Result<LogPage, QueryError> {
        search.pattern()?;
        let limit = SEARCH_TIMEOUT + Duration::from_secs(2);
        let results = if all && node.is_none() {
            self.rpc.call_all(METHOD, search, limit).await
        } else {
            let node = node.unwrap_or(&self.shared.node);
            let members = self.cluster.members();
            let member = members.iter().find(|member| member.id.as_str() == node);
            let member = member.ok_or_else(|| QueryError::UnknownNode(node.to_owned()))?;
            vec![(
                member.id.clone(),
                self.rpc.call(member, METHOD, search, limit).await,
            )]
        };
        let (found, unreachable) = fan_out::split(results);
        Ok(LogPage {
            unreachable,
            ..merge::merge(search, found)
        })
    }
}

impl Monitored for Logs {
    fn findings(&self) -> Vec<Finding> {
        self.shared.findings.lock().clone()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let shared = &self.shared;
        for (name, help, counter) in [
            ("log_lines", "Log lines stored.", &shared.stored),
            (
                "log_lines_dropped",
                "Log lines lost to a full queue or a disk error.",
                &shared.dropped,
            ),
            (
                "log_lines_truncated",
                "Log lines cut at 16 KiB.",
                &shared.truncated,
            ),
            (
                "log_lines_invalid",
                "Log lines that were not valid UTF-8.",
                &shared.invalid,
            ),
            (
                "log_searches_failed",
                "Log searches that timed out or could not read the store.",
                &shared.failed_searches,
            ),
        ] {
            encoder.counter(name, help, counter.load(SeqCst))?;
        }
        encoder.gauge(
            "log_store_bytes",
            "Size of the log store.",
            shared.bytes.load(SeqCst),
        )
    }
}
