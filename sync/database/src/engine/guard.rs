//! What a writer's relay knows about its server, to decide whether a client's bytes may pass.
//!
//! TLS hides those bytes, so each decision rests on something that the server does before it sends them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use parking_lot::Mutex;

use crate::Result;
use crate::engine::confirmed_log::{ConfirmedLog, LOG_PREFIX};
use crate::engine::connection::ReconnectingSession;
use crate::engine::file_events::{Event, FileEvents};
use crate::engine::{Cancellation, Engine, Session};

/// A guard lives for one term of a writer.
pub(crate) struct Guard {
    pub(crate) evidence: Evidence,
    /// The confirmed part of the binary log of MySQL or MariaDB.
    pub(crate) log: Option<ConfirmedLog>,
    replicas: Option<Replicas>,
    /// Only PostgreSQL lets a session commit without waiting.
    pub(crate) weak_commits: Option<WeakCommits>,
    /// The session for statements that can wait behind commits.
    pub(crate) waiting: GuardSession,
    /// The session for statements that never wait behind commits.
    pub(crate) asking: GuardSession,
}

/// How the relay finds out that a wait for a standby was cancelled. See [`Cancellation`].
pub(crate) enum Evidence {
    File {
        events: FileEvents,
        /// While this is false, every response waits for the standbys.
        is_reliable: AtomicBool,
    },
    /// The server is asked for its position. The value is when the last completed check began.
    Position(tokio::sync::Mutex<Option<Instant>>),
}

/// What is known about the commits for which `synchronous_commit` may be lowered.
pub(crate) struct WeakCommits {
    /// A role or a database lowered it at the last check.
    pub(crate) has_weak_defaults: AtomicBool,
    /// The last scan of the catalogs has found the setting, or there was none yet.
    pub(crate) is_suspected: AtomicBool,
    pub(crate) last_check: tokio::sync::Mutex<Check>,
}

/// A completed check, after which the standbys had the commits of [`super::Commits::ended`].
#[derive(Default)]
pub(crate) struct Check {
    pub(crate) began: Option<Instant>,
    pub(crate) ended: String,
}

/// The connections that read the binary log. Their threads open its files before they send any of it.
struct Replicas {
    opens: FileEvents,
    keys: Mutex<BTreeSet<ConnectionKey>>,
}

/// How the relay and the server both know a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionKey {
    /// The port from which it comes, over TCP.
    Port(u16),
    /// The id in the server's greeting, on the server's own socket.
    Id(u32),
}

pub(crate) struct GuardSession(ReconnectingSession);

impl Guard {
    pub(crate) fn new(engine: &Arc<dyn Engine>, port: u16, pid: Option<i32>) -> Self {
        let directory = &engine.directory().path;
        let has_binary_log = engine.has_relay_log();
        let session = || GuardSession(ReconnectingSession::new(engine.clone(), port));
        // All processes of the server share its standard error, also if it leads to the logging collector.
        let output = format!("/proc/{}/fd/2", pid.unwrap_or(0));
        let watch = |path: &Path, event| Evidence::File {
            events: FileEvents::watch(path, event),
            is_reliable: AtomicBool::new(false),
        };
        Self {
            evidence: match engine.cancellation() {
                Cancellation::Logged => watch(Path::new(&output), Event::Write),
                Cancellation::Silent => Evidence::Position(tokio::sync::Mutex::default()),
                Cancellation::ByReplica => watch(directory, Event::Open(LOG_PREFIX)),
            },
            log: has_binary_log.then(|| ConfirmedLog::new(directory.clone())),
            replicas: has_binary_log.then(|| Replicas {
                opens: FileEvents::watch(directory, Event::Open(LOG_PREFIX)),
                keys: Mutex::default(),
            }),
            weak_commits: (!has_binary_log).then(|| WeakCommits {
                has_weak_defaults: AtomicBool::new(false),
                is_suspected: AtomicBool::new(true),
                last_check: tokio::sync::Mutex::default(),
            }),
            waiting: session(),
            asking: session(),
        }
    }

    /// Sets whether the server is known to log every cancellation that it can.
    pub(crate) fn set_reliable(&self, value: bool) {
        if let Evidence::File { is_reliable, .. } = &self.evidence {
            is_reliable.store(value, Relaxed);
        }
    }

    /// Whether what has just arrived for that connection may be a replica's confirmation.
    pub(crate) async fn is_replica(&self, key: ConnectionKey) -> Result<bool> {
        let Some(Replicas { opens, keys }) = &self.replicas else {
            return Ok(false);
        };
        // A port may have been an earlier connection's.
        if keys.lock().contains(&key) {
            opens.raise();
        }
        let listing = async {
            let listed = self.asking.with(|it| async move { it.replicas().await });
            *keys.lock() = listed.await?;
            Ok(())
        };
        opens.handle(listing).await?;
        Ok(keys.lock().contains(&key))
    }
}

impl GuardSession {
    /// An administrator may have ended the session, which must not end a client's too.
    pub(crate) async fn with<T, F>(&self, work: impl Fn(Arc<dyn Session>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        if let Ok(value) = self.0.with(&work).await {
            return Ok(value);
        }
        self.0.with(&work).await
    }
}
