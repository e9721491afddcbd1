//! `GET /v1/backup` streams a consistent copy of all documents, and `POST /v1/restore` merges one.
//!
//! A backup is streamed from the store with backpressure, and holds nothing open while waiting for the client. A
//! restore verifies each frame before merging it, so a corrupt frame changes nothing. Earlier frames stay merged,
//! as if a peer had sent them. A partial restore is safe to leave or to retry from the start, and the response
//! reports its progress.
//!
//! Records about one cluster's nodes and secrets ([`records::is_bound`]) are not restored: "n2 is removed" would
//! stop a new n2, and no node could decrypt the keys. These writes are not marked as seen either, so a returning
//! node of the old cluster still replicates them.
//!
//! The audit log records the request before any change and the result afterwards, even if the client disconnects. A
//! client that rolls back with ordinary writes records both through `/v1/restore/as-new`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use basic_sync::backup::{About, Backup, BackupError, BackupFailed, Item, Manifest, Reader};
use basic_sync::model::{Collection, Delta, VersionVector};
use basic_sync::net::WriteError;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::Api;
use super::data;
use super::database::Admin;
use super::extract::Params;
use super::members::rfc3339;
use super::operations::{BODY_MAX, actor, decode, words_of};
use super::problem::Problem;
use super::server::ClientAddress;
use basic_agent_control::operations::Actor;
use basic_agent_control::records::{self, RecordError};

/// The media type of a backup. A page of another site cannot send it without asking, as with JSON.
const MEDIA_TYPE: &str = basic_agent_api_types::BACKUP_TYPE;

/// Backups and restores under way at once, each with some megabytes of memory.
pub(super) const TRANSFERS_MAX: usize = 2;
/// How long the next bytes of an upload may take.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Writes that are left out, of which it is remembered which.
const LEFT_OUT_MAX: u64 = 65_536;

/// `?collections=users,orders` of a backup.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupQuery {
    collections: Option<String>,
}

/// `?by=&why=` of a restore, whose body is the backup.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RestoreQuery {
    by: Option<String>,
    why: Option<String>,
}

/// What a client tells of a restore that it does by ordinary writes.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Told {
    stage: Stage,
    by: Option<String>,
    why: Option<String>,
}

/// How far it is.
#[derive(Debug, Deserialize, Serialize)]
#[serde(tag = "restore", deny_unknown_fields)]
enum Stage {
    /// Nothing is changed yet.
    #[serde(rename = "begun")]
    Begun {
        /// Of which cluster and node the backup is, and when it was begun.
        cluster: String,
        node: String,
        taken: String,
        /// What was made since is deleted.
        delete_newer: bool,
    },
    /// All is done that the agent did not refuse.
    #[serde(rename = "ended")]
    Ended {
        written: u64,
        deleted: u64,
        refused: u64,
    },
    /// So much was done before something failed.
    #[serde(rename = "broken off")]
    BrokenOff {
        written: u64,
        deleted: u64,
        refused: u64,
    },
}

/// What became of a restore.
#[derive(Default, Serialize)]
struct Restored {
    /// Of which cluster and node the backup is.
    cluster: String,
    node: String,
    /// As of when it is.
    taken: String,
    /// Writes in it.
    writes: u64,
    /// Of them: new here, with a say.
    taken_in: u64,
    /// New here, while what is here is newer.
    superseded: u64,
    /// Here before, they or their successors.
    known: u64,
    /// Of those, writes of documents that were deleted since. They stay deleted, whether the deletion is still
    /// remembered or not.
    deleted: u64,
    /// Of a node that was given up, and so old that nobody can tell whether they were deleted since: kept aside
    /// (`/v1/sync/exported`).
    exported: u64,
    /// About nodes and secrets, and not restored.
    left_out: u64,
}

/// `GET /v1/backup`.
pub(super) async fn backup(
    State(api): State<Api>,
    Params(query): Params<BackupQuery>,
    Extension(client): Extension<ClientAddress>,
) -> Result<Response, Problem> {
    let permit = transfer(&api.transfers)?;
    let mut rows = None;
    if api.database().is_some() && query.collections.is_none() {
        rows = Some(Admin::new(&api, client)?.database.backup().await?);
    }
    let about = About {
        cluster: api.config.node.cluster.to_string(),
        node: api.cluster.identity().id.to_string(),
        agent: env!("CARGO_PKG_VERSION").to_owned(),
        collections: query.collections.as_deref().map(collections).transpose()?,
    };
    let begun = api.replica.backup(about);
    let backup = begun.map_err(|failed| match failed {
        BackupFailed::Filling => Problem::new(StatusCode::SERVICE_UNAVAILABLE, failed.to_string()),
        other => Problem::internal(&other),
    })?;
    info!("backup started");
    let headers = [
        (header::CONTENT_TYPE, MEDIA_TYPE),
        (header::CACHE_CONTROL, "no-store"),
        (
            header::CONTENT_DISPOSITION,
            "attachment; filename=\"basic-agent.backup\"",
        ),
    ];
    Ok((headers, Body::from_stream(pieces(backup, rows, permit))).into_response())
}

fn collections(text: &str) -> Result<BTreeSet<Collection>, Problem> {
    let names = text.split(',').map(|name| {
        data::readable(name)?;
        Collection::new(name).map_err(|error| Problem::bad_request(error.to_string()))
    });
    names.collect()
}

/// One of the places there are.
pub(super) fn transfer(transfers: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Problem> {
    transfers.clone().try_acquire_owned().map_err(|_| {
        let detail =
            format!("{TRANSFERS_MAX} backups or restores are already running on this node");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
            .with_next("wait for one to finish, or use another node")
    })
}

/// The backup as it is asked for. One that fails is cut off, which its reader cannot take for its end.
fn pieces(
    backup: Backup,
    rows: Option<impl io::Read + Send + 'static>,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Bytes, io::Error>> {
    stream::unfold(Some((backup, rows, permit)), |state| async {
        let (mut backup, mut rows, permit) = state?;
        let read = tokio::task::spawn_blocking(move || {
            let bytes = match rows.as_mut().map(|rows| backup.attach(rows)) {
                None | Some(Ok(None)) => backup.next_bytes(now_ms()).map_err(broken_off),
                Some(attached) => attached,
            };
            (bytes, backup, rows)
        });
        let (bytes, backup, rows) = match read.await {
            Ok(read) => read,
            Err(panicked) => return Some((Err(io::Error::other(panicked)), None)),
        };
        match bytes {
            Ok(Some(bytes)) => Some((Ok(bytes), Some((backup, rows, permit)))),
            Ok(None) => {
                info!(writes = backup.totals().writes, "backup completed");
                None
            }
            Err(failed) => Some((Err(failed), None)),
        }
    })
}

fn broken_off(failed: BackupFailed) -> io::Error {
    error!(reason = %failed, source = ?std::error::Error::source(&failed), "backup aborted");
    io::Error::other(failed)
}

/// `POST /v1/restore`.
pub(super) async fn restore(
    State(api): State<Api>,
    Params(query): Params<RestoreQuery>,
    Extension(client): Extension<ClientAddress>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let kind = headers.get(header::CONTENT_TYPE);
    if kind.is_none_or(|kind| kind != MEDIA_TYPE) {
        let detail = format!("send the backup with `content-type: {MEDIA_TYPE}`");
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    let actor = actor(&words_of(query.why, query.by), client)?;
    let permit = transfer(&api.transfers)?;
    // It comes to its end, and is recorded, also when the client is gone.
    let restoring = tokio::spawn(async move {
        let _permit = permit;
        Restore::new(api, actor).run(body).await
    });
    let restored = restoring
        .await
        .map_err(|error| Problem::internal(&error))??;
    Ok(Json(restored).into_response())
}

/// `POST /v1/restore/as-new`: puts on record what a client tells of a restore that it does by ordinary writes.
pub(super) async fn told(
    State(api): State<Api>,
    Extension(client): Extension<ClientAddress>,
    body: Body,
) -> Result<Response, Problem> {
    let Told { stage, by, why } = decode(&data::collect(body, BODY_MAX).await?)?;
    let actor = actor(&words_of(why, by), client)?;
    let audit = api.operations.audit();
    let recorded = audit.note("restore-as-new", &actor, json!(stage)).await;
    recorded.map_err(data::record_failed)?;
    Ok(Json(stage).into_response())
}

/// A restore under way.
struct Restore {
    api: Api,
    actor: Actor,
    reader: Reader,
    restored: Restored,
    left_out: VersionVector,
    /// That it has begun is on record.
    is_recorded: bool,
}

impl Restore {
    fn new(api: Api, actor: Actor) -> Self {
        Self {
            api,
            actor,
            reader: Reader::new(None),
            restored: Restored::default(),
            left_out: VersionVector::default(),
            is_recorded: false,
        }
    }

    async fn run(mut self, body: Body) -> Result<Restored, Problem> {
        let outcome = self.merge(body).await;
        if self.is_recorded {
            let after = json!({
                "restore": if outcome.is_ok() { "ended" } else { "broken off" },
                "taken_in": self.restored.taken_in,
                "superseded": self.restored.superseded,
                "exported": self.restored.exported,
            });
            if let Err(error) = self.record(after).await {
                // That it was begun is recorded, and what it did is done.
                warn!(%error, "cannot record the result of a restore");
            }
        }
        outcome?;
        let restored = self.restored;
        info!(cluster = %restored.cluster, node = %restored.node, taken = %restored.taken, taken_in = restored.taken_in, known = restored.known, deleted = restored.deleted, exported = restored.exported, superseded = restored.superseded, left_out = restored.left_out, "backup restored");
        Ok(restored)
    }

    async fn record(&self, after: Value) -> Result<(), RecordError> {
        let audit = self.api.operations.audit();
        audit.note("restore", &self.actor, after).await
    }

    async fn merge(&mut self, body: Body) -> Result<(), Problem> {
        let mut body = body.into_data_stream();
        loop {
            let Ok(next) = timeout(PAUSE_MAX, body.next()).await else {
                let detail = self.so_far("timed out receiving the backup");
                return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, detail));
            };
            match next {
                None => return self.reader.finish().map_err(|error| self.unsound(&error)),
                Some(Err(_)) => {
                    let detail = self.so_far("the backup ended before it was complete");
                    return Err(Problem::bad_request(detail));
                }
                Some(Ok(bytes)) => self.reader.push(&bytes),
            }
            while let Some(piece) = self.next_piece()? {
                self.take(piece).await?;
            }
        }
    }

    fn next_piece(&mut self) -> Result<Option<Item>, Problem> {
        let piece = self.reader.next_piece();
        let piece = piece.map_err(|error| self.unsound(&error))?;
        Ok(piece.map(|piece| piece.item))
    }

    async fn take(&mut self, item: Item) -> Result<(), Problem> {
        match item {
            Item::Manifest(Manifest {
                cluster,
                node,
                began_ms,
                ..
            }) => {
                let begun = json!({
                    "restore": "begun",
                    "cluster": cluster,
                    "node": node,
                    "taken": moment(began_ms),
                });
                match self.record(begun).await {
                    // That is for new writes. What is merged here was written long ago.
                    Err(RecordError::Write(WriteError::HeldBack(reason))) => {
                        warn!(%reason, "cannot write a restore to the audit log");
                    }
                    recorded => {
                        recorded.map_err(data::record_failed)?;
                        self.is_recorded = true;
                    }
                }
                info!(%cluster, %node, "restore started");
                self.restored.cluster = cluster;
                self.restored.node = node;
                Ok(())
            }
            Item::Writes(writes) => {
                self.restored.writes += writes.len() as u64;
                let (bound, restorable) = writes.into_iter().partition(is_bound);
                self.leave_out(bound)?;
                self.take_in(restorable, None).await
            }
            Item::Claim(claim) => {
                let mut rest = VersionVector::default();
                for (origin, range) in self.left_out.missing_from(&claim) {
                    rest.insert_range(origin, range);
                }
                self.take_in(Vec::new(), Some(rest)).await
            }
            Item::End(totals) => {
                self.restored.taken = moment(totals.ended_ms);
                Ok(())
            }
        }
    }

    fn leave_out(&mut self, writes: Vec<Delta>) -> Result<(), Problem> {
        self.restored.left_out += writes.len() as u64;
        if self.restored.left_out > LEFT_OUT_MAX {
            let what = format!("the backup contains more than {LEFT_OUT_MAX} node records");
            return Err(Problem::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                self.so_far(&what),
            ));
        }
        for delta in writes {
            self.left_out.insert(delta.dot());
        }
        Ok(())
    }

    async fn take_in(
        &mut self,
        writes: Vec<Delta>,
        claim: Option<VersionVector>,
    ) -> Result<(), Problem> {
        let taken = self.api.replica.take_in(writes, claim).await;
        let taken = taken.map_err(|error| {
            let next = "retry the restore when this node accepts writes again; data already restored is skipped";
            data::write_failed(error).with_next(next)
        })?;
        self.restored.taken_in += taken.taken_in;
        self.restored.superseded += taken.superseded;
        self.restored.known += taken.repeated;
        self.restored.deleted += taken.deleted;
        self.restored.exported += taken.exported;
        Ok(())
    }

    fn unsound(&self, error: &BackupError) -> Problem {
        Problem::bad_request(self.so_far(&error.to_string()))
    }

    /// What has been done by now.
    fn so_far(&self, what: &str) -> String {
        match self.restored.taken_in {
            0 => format!("{what}; nothing was changed"),
            taken => format!(
                "{what}; {taken} earlier writes were merged, no newer data was overwritten, and the restore is safe to retry"
            ),
        }
    }
}

fn is_bound(delta: &Delta) -> bool {
    records::is_bound(delta.key.collection().as_str())
}

/// A moment that a backup tells of, as text.
fn moment(ms: u64) -> String {
    let moment = UNIX_EPOCH.checked_add(Duration::from_millis(ms));
    moment.map_or_else(String::new, rfc3339)
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
