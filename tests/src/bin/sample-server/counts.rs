//! Counts the arrivals of each request id, so that tests can detect duplicate requests.
//!
//! An id is counted when the head of its request arrives, before its body is read and before any
//! switch may delay or abort the response, so that an attempt whose response was lost counts as
//! well. A server that is given a file persists the ids there, so they survive a kill.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use futures_util::StreamExt;
use serde_json::{Value, json};

use crate::routes::Server;

/// The maximum number of distinct ids. Beyond it, `/count` responds with 507.
const IDS_MAX: usize = 1_000_000;
/// The maximum length of an id, in bytes. A longer one gets a 400 response.
const ID_LENGTH_MAX: usize = 128;

/// The number of requests received with each id.
#[derive(Default)]
pub(crate) struct Counts {
    seen: Mutex<HashMap<String, u64>>,
    /// Persists the counts as one line per request.
    file: Option<File>,
}

/// The table is full: the caller should `DELETE /counts` first.
#[derive(Debug, PartialEq)]
struct Full;

impl Counts {
    /// Loads the counts from a file, creating it if necessary, and appends new ids to it.
    pub(crate) fn kept_in(path: &std::path::Path) -> io::Result<Self> {
        let mut options = File::options();
        let mut file = options.read(true).append(true).create(true).open(path)?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        let mut seen = HashMap::new();
        for id in text.lines() {
            *seen.entry(id.to_owned()).or_default() += 1;
        }
        Ok(Self {
            seen: Mutex::new(seen),
            file: Some(file),
        })
    }

    fn seen(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, id: &str) -> Result<u64, Full> {
        let mut seen = self.seen();
        if !seen.contains_key(id) && seen.len() >= IDS_MAX {
            return Err(Full);
        }
        if let Some(mut file) = self.file.as_ref() {
            // A failed write shows up in the test as a count that is too low.
            let _ = file.write_all(format!("{id}\n").as_bytes());
        }
        let count = seen.entry(id.to_owned()).or_default();
        *count += 1;
        Ok(*count)
    }

    fn of(&self, id: &str) -> u64 {
        self.seen().get(id).copied().unwrap_or(0)
    }

    /// The number of ids, the number of requests, and the ids seen more than once.
    fn totals(&self) -> Value {
        let counts = self.seen();
        let mut repeated: Vec<_> = counts.iter().filter(|(_, count)| **count > 1).collect();
        repeated.sort();
        let repeated: Vec<_> = repeated
            .iter()
            .map(|(id, count)| json!({ "id": id, "count": count }))
            .collect();
        json!({
            "ids": counts.len(),
            "requests": counts.values().sum::<u64>(),
            "duplicates": repeated,
        })
    }

    fn clear(&self) {
        self.seen().clear();
        if let Some(file) = &self.file {
            let _ = file.set_len(0);
        }
    }
}

type Refusal = (StatusCode, Json<Value>);

pub(crate) async fn count(
    State(server): State<Arc<Server>>,
    request: Request,
) -> Result<Json<Value>, Refusal> {
    let id = request_id(request.headers())?.to_owned();
    let count = server.counts.add(&id).map_err(|Full| {
        refuse(
            StatusCode::INSUFFICIENT_STORAGE,
            "too many ids; DELETE /counts starts anew",
        )
    })?;
    drain(request.into_body()).await;
    Ok(Json(
        json!({ "id": id, "count": count, "port": server.address.port() }),
    ))
}

pub(crate) async fn seen(State(server): State<Arc<Server>>, Path(id): Path<String>) -> Json<Value> {
    let count = server.counts.of(&id);
    Json(json!({ "id": id, "count": count }))
}

pub(crate) async fn totals(State(server): State<Arc<Server>>) -> Json<Value> {
    Json(server.counts.totals())
}

pub(crate) async fn clear(State(server): State<Arc<Server>>) -> StatusCode {
    server.counts.clear();
    StatusCode::NO_CONTENT
}

fn request_id(headers: &HeaderMap) -> Result<&str, Refusal> {
    let id = headers
        .get("x-request-id")
        .and_then(|id| id.to_str().ok())
        .unwrap_or_default();
    match id.len() {
        0 => Err(refuse(
            StatusCode::BAD_REQUEST,
            "the header X-Request-Id is missing",
        )),
        1..=ID_LENGTH_MAX => Ok(id),
        _ => Err(refuse(
            StatusCode::BAD_REQUEST,
            "X-Request-Id is longer than 128 bytes",
        )),
    }
}

fn refuse(status: StatusCode, error: &str) -> Refusal {
    (status, Json(json!({ "error": error })))
}

/// Reads and discards a body.
async fn drain(body: Body) {
    let mut chunks = body.into_data_stream();
    while let Some(Ok(_)) = chunks.next().await {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_seen_more_than_once_are_duplicates() {
        let counts = Counts::default();
        assert_eq!(counts.add("a"), Ok(1));
        assert_eq!(counts.add("b"), Ok(1));
        assert_eq!(counts.add("a"), Ok(2));
        let totals = counts.totals();
        assert_eq!(totals["ids"], 2);
        assert_eq!(totals["requests"], 3);
        assert_eq!(totals["duplicates"], json!([{ "id": "a", "count": 2 }]));
        assert_eq!((counts.of("a"), counts.of("c")), (2, 0));
    }

    #[test]
    fn counts_survive_a_kill() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("counts");
        assert_eq!(Counts::kept_in(&path).unwrap().add("a"), Ok(1));
        let counts = Counts::kept_in(&path).unwrap();
        assert_eq!((counts.add("a"), counts.add("b")), (Ok(2), Ok(1)));
        counts.clear();
        assert_eq!(Counts::kept_in(&path).unwrap().of("a"), 0);
    }
}
