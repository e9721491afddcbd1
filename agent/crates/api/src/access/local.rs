//! Whether the API is closed to this host's accounts: by the node's settings, or on all nodes by `access close`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, io};

use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::{Auth, CLOSED_FILE_NAME, Loaded, STATUS_TOKEN_FILE_NAME};
use basic_agent_types::access::{AccessPolicy, AccessPolicyOutcome};
use basic_os::atomic;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::accounts::Accounts;

const TABLE: Table = Table::new("agent.state.access");
/// Its value is a boolean.
const KEY: &str = "closed";
const METHOD: &str = "access.closed.1";
/// How long the other nodes may take to follow a change.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How soon a failed read of the record, or write of the file, is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The API's rules for the accounts of this host.
pub struct LocalAccess {
    pub(super) accounts: Accounts,
    loaded: Arc<Loaded>,
    records: Records,
    rpc: Rpc,
    is_closed_by_command: AtomicBool,
    /// Keeps an older read of the record from replacing a newer one.
    refreshing: Mutex<()>,
    status_token: Option<String>,
}

impl LocalAccess {
    /// Also serves the other nodes' question whether this one is closed.
    pub fn open(
        reloaded: tokio::sync::watch::Receiver<Loaded>,
        records: Records,
        rpc: &Rpc,
    ) -> io::Result<Arc<Self>> {
        let loaded = Arc::new(reloaded.borrow().clone());
        let this = Arc::new(Self {
            accounts: Accounts::new(reloaded),
            is_closed_by_command: loaded.is_closed_by_command().into(),
            refreshing: Mutex::default(),
            status_token: write_status_token(&loaded)?,
            loaded,
            records,
            rpc: rpc.clone(),
        });
        let weak = Arc::downgrade(&this);
        rpc.handle(METHOD, move |()| {
            let is_closed = weak.upgrade().map(|this| this.is_closed());
            std::future::ready(is_closed.ok_or_else(|| "the agent is stopping".to_owned()))
        });
        Ok(this)
    }

    /// Whether requests without a token are judged by their account. `auth = "always"` is stricter, and stays.
    pub(super) fn goes_by_accounts(&self) -> bool {
        match self.loaded.config.access.auth {
            Auth::Accounts => true,
            Auth::Always => false,
            Auth::Auto | Auth::Remote => self.is_closed_by_command.load(Relaxed),
        }
    }

    /// Whether this is the token with which a set-up on this host reads the status.
    pub(super) fn is_status_token(&self, secret: &str) -> bool {
        // The comparison of hashes takes constant time.
        let hash = |text: &str| blake3::hash(text.as_bytes());
        self.status_token
            .as_deref()
            .is_some_and(|own| hash(own) == hash(secret))
    }

    pub(super) fn policy(&self) -> AccessPolicy {
        AccessPolicy {
            closed: self.is_closed(),
            warnings: self.loaded.access_warnings(),
        }
    }

    /// Closes or opens all nodes, and waits until they have followed.
    pub(super) async fn set(&self, is_closed: bool) -> Result<AccessPolicyOutcome, RecordError> {
        self.records.put(TABLE, KEY, &is_closed).await?;
        self.refresh();
        let began = Instant::now();
        loop {
            let mut outcome = AccessPolicyOutcome::default();
            for (node, response) in self.rpc.call_all::<bool>(METHOD, &(), FOLLOW_TIMEOUT).await {
                let nodes = match response {
                    Ok(true) => &mut outcome.closed,
                    Ok(false) => &mut outcome.open,
                    Err(_) => &mut outcome.unreachable,
                };
                nodes.push(node.to_string());
            }
            let behind = if is_closed {
                &outcome.open
            } else {
                &outcome.closed
            };
            if behind.is_empty() || began.elapsed() > FOLLOW_TIMEOUT {
                return Ok(outcome);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Follows the record. Never returns.
    pub(super) async fn follow(&self) {
        let mut changes = self.records.changes(TABLE);
        loop {
            if self.refresh() {
                changes.changed().await;
            } else {
                let _ = timeout(RETRY_INTERVAL, changes.changed()).await;
            }
        }
    }

    fn is_closed(&self) -> bool {
        self.loaded.config.access.auth.is_closed() || self.goes_by_accounts()
    }

    /// Applies the record, and copies it to a file for `doctor`, joining nodes and backups. Returns whether that worked.
    fn refresh(&self) -> bool {
        let _refreshing = self.refreshing.lock();
        let is_closed = match self.records.get::<bool>(TABLE, KEY) {
            Ok(Some(is_closed)) => is_closed,
            // A node that has not caught up stays as it was.
            Ok(None) => return true,
            Err(error) => {
                warn!(%error, "cannot read whether the API is closed");
                return false;
            }
        };
        self.is_closed_by_command.store(is_closed, Relaxed);
        if is_closed == self.loaded.is_closed_by_command() {
            return true;
        }
        let path = self.loaded.config.node.data_dir.join(CLOSED_FILE_NAME);
        let written = if is_closed {
            atomic::replace(&path, b"")
        } else {
            fs::remove_file(&path)
        };
        written
            .inspect_err(|error| warn!(%error, "cannot update {}", path.display()))
            .is_ok()
    }
}

impl std::fmt::Debug for LocalAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalAccess").finish_non_exhaustive()
    }
}

/// With `auth = "always"`, `init` and `join` have no other way to see whether the agent has started well.
fn write_status_token(loaded: &Loaded) -> io::Result<Option<String>> {
    if loaded.config.access.auth != Auth::Always {
        return Ok(None);
    }
    let token = blake3::Hash::from_bytes(rand::random()).to_string();
    let path = loaded.config.node.data_dir.join(STATUS_TOKEN_FILE_NAME);
    atomic::replace(&path, token.as_bytes())?;
    Ok(Some(token))
}
