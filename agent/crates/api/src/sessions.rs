//! `Basic-Session`: a request with a session token runs once this node has everything that the client wrote or read
//! elsewhere. The response carries the next token.
//!
//! `Basic-Session: new` starts a session. [`basic_agent_cluster::sessions`] describes the token. A request waits
//! before it does anything, so writes are also ordered after everything that the client has seen.
//!
//! A client that cannot keep a token, such as a command, sends `Basic-Read: latest`. The node then asks the other
//! nodes what they have, and waits for that.

use std::time::{Duration, Instant};

use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::sessions::{self, TokenError};
use basic_sync::model::document::Revision;
use basic_sync::model::{Dot, Frontier};
use basic_sync::net::{Handle, Lacking, WaitError};
use basic_sync::protocol::Status;

use super::problem::Problem;
use super::state::Documents;

const HEADER: &str = "basic-session";
const READ_HEADER: &str = "basic-read";
/// The header value that starts a session.
const NEW: &str = "new";
/// Maximum number of origins listed in an error.
const NAMED_MAX: usize = 3;

/// Describes the headers.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "only for the OpenAPI document")]
pub(super) struct SessionHeader {
    /// `new`, or the token from the last response, to read your own writes on any node.
    #[param(rename = "Basic-Session", example = "new", nullable = false)]
    session: Option<String>,
    /// `latest`, to wait first for the writes that the other nodes have.
    #[param(rename = "Basic-Read", example = "latest", nullable = false)]
    read: Option<String>,
}

/// The session of one request.
#[derive(Debug)]
pub(super) struct Session {
    /// Whether the client asked for a session token.
    wanted: bool,
    /// The client's causal dependencies: those in its token, plus what this response reveals.
    rests_on: Frontier,
}

impl Session {
    /// Reads the request's session and waits until this node has all its dependencies. Also returns
    /// the remainder of `limit`.
    pub(super) async fn enter(
        store: &Documents,
        headers: &HeaderMap,
        limit: Duration,
    ) -> Result<(Self, Duration), Problem> {
        let session = Self::read(headers, &store.cluster)?;
        let limit = catch_up(store, headers, limit).await?;
        if session.rests_on.is_empty() {
            return Ok((session, limit));
        }
        let began = Instant::now();
        // Boxed, so that requests without a session do not pay for this future's size.
        let waited = Box::pin(store.replica.wait_for(&session.rests_on, limit)).await;
        waited.map_err(|error| not_here(&error, limit, &store.replica.status().borrow()))?;
        Ok((session, limit.saturating_sub(began.elapsed())))
    }

    fn read(headers: &HeaderMap, cluster: &str) -> Result<Self, Problem> {
        let mut tokens = headers.get_all(HEADER).into_iter();
        let mut session = Self {
            wanted: false,
            rests_on: Frontier::default(),
        };
        let Some(token) = tokens.next() else {
            return Ok(session);
        };
        if tokens.next().is_some() {
            return Err(Problem::bad_request(
                "the request has several Basic-Session headers; send only the one from the last response",
            ));
        }
        session.wanted = true;
        if token != NEW {
            let text = token.to_str().map_err(|_| TokenError::Garbled);
            let decoded = text.and_then(|text| sessions::decode(text.trim(), cluster));
            session.rests_on = decoded.map_err(refused)?;
        }
        Ok(session)
    }

    /// The frontier to which the response's dependencies are added.
    pub(super) fn seen(&mut self) -> &mut Frontier {
        &mut self.rests_on
    }

    /// Adds a revision that the response reveals: one that the request wrote, or that caused its
    /// rejection.
    pub(super) fn observe(&mut self, revision: &Revision) {
        if self.wanted {
            self.rests_on.note(revision.version.dot);
        }
    }

    /// Adds the next session token to the response, even if it is an error.
    pub(super) fn leave(mut self, store: &Documents, reply: Result<Response, Problem>) -> Response {
        let mut response = reply.into_response();
        if self.wanted {
            sessions::trim(&mut self.rests_on, everywhere(&store.replica));
            let token = sessions::encode(&self.rests_on, &store.cluster);
            // base64url is always a valid header value.
            if let Ok(token) = HeaderValue::try_from(token) {
                response.headers_mut().insert(HEADER, token);
            }
        }
        response
    }
}

/// Waits for the other nodes' writes if the request has `Basic-Read: latest`. Returns the remainder of `limit`.
pub(super) async fn catch_up(
    store: &Documents,
    headers: &HeaderMap,
    limit: Duration,
) -> Result<Duration, Problem> {
    let Some(value) = headers.get(READ_HEADER) else {
        return Ok(limit);
    };
    if value != "latest" {
        return Err(Problem::bad_request(
            "the Basic-Read header must be `latest`",
        ));
    }
    let began = Instant::now();
    Box::pin(store.replicas.catch_up(limit)).await?;
    Ok(limit.saturating_sub(began.elapsed()))
}

/// Whether every peer has reported having a write and all earlier ones of its origin.
fn everywhere(replica: &Handle) -> impl Fn(Dot) -> bool {
    let status = replica.status().borrow().clone();
    move |dot| {
        status.peers.iter().all(|peer| {
            let vector = peer.progress.vector.as_deref();
            let has = vector.and_then(|vector| vector.of(dot.origin));
            has.is_some_and(|has| has.contiguous() >= dot.seq)
        })
    }
}

fn refused(error: TokenError) -> Problem {
    let next = match error {
        TokenError::Garbled => {
            "send the Basic-Session header exactly as in the last response, or `Basic-Session: new` to start a session"
        }
        TokenError::TooNew => {
            "send it to an agent of the version that issued it, or start a new session with `Basic-Session: new`"
        }
        TokenError::OtherCluster => "start a session in this cluster with `Basic-Session: new`",
    };
    Problem::bad_request(format!("the Basic-Session header {error}"))
        .with_code("invalid-session")
        .with_next(next)
}

fn not_here(error: &WaitError, limit: Duration, status: &Status) -> Problem {
    let WaitError::Lacking(lacking) = error else {
        return Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
            .with_next("try another node");
    };
    let mut named: Vec<String> = lacking
        .iter()
        .take(NAMED_MAX)
        .map(|lacking| name(lacking, status))
        .collect();
    if lacking.len() > NAMED_MAX {
        named.push(format!("those of {} others", lacking.len() - NAMED_MAX));
    }
    let detail = format!(
        "this node did not catch up within {} with the session's reads and writes on other nodes: it lacks {}",
        humantime::format_duration(limit),
        named.join(", ")
    );
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).with_code("session-behind").with_next(
        "retry, or use the node that had the data; `basic-agent sync status` shows the lag. If a node has \
         since lost its disk or been restored from a backup, its last writes may never arrive: start a \
         new session with `Basic-Session: new`",
    )
}

/// Such as `writes of n2 (10 of 12 are here)`.
fn name(lacking: &Lacking, status: &Status) -> String {
    let Lacking { wanted, here } = lacking;
    let origin = wanted.origin;
    let peer = status.peers.iter().find(|peer| {
        let theirs = peer.progress.origin;
        theirs.is_some_and(|theirs| theirs.replica == origin.replica)
    });
    let whose = match peer {
        Some(peer) if peer.progress.origin == Some(origin) => peer.peer.to_string(),
        Some(peer) => format!("{} from before it was restarted", peer.peer),
        None if status.origin.replica == origin.replica => {
            "this node itself that it no longer has".to_owned()
        }
        None => "an unknown or unreachable node".to_owned(),
    };
    format!("writes of {whose} ({here} of {} are here)", wanted.seq)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(values: &[&'static str]) -> Result<Session, Problem> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(HEADER, HeaderValue::from_static(value));
        }
        Session::read(&headers, "c1")
    }

    #[test]
    fn only_a_request_with_a_session_gets_a_session_token() {
        assert!(!read(&[]).unwrap().wanted);
        let begun = read(&["new"]).unwrap();
        assert!(begun.wanted && begun.rests_on.is_empty());
        let token = sessions::encode(&begun.rests_on, "c1");
        assert!(read(&[token.leak()]).unwrap().wanted);
    }

    #[test]
    fn an_invalid_or_foreign_session_token_is_refused_with_advice() {
        let strange = sessions::encode(&Frontier::default(), "c2").leak();
        for (values, words) in [
            (&["new", "new"][..], "several Basic-Session headers"),
            (&[""], "not a valid session token"),
            (&["New"], "not a valid session token"),
            (&[strange], "belongs to another cluster"),
        ] {
            let problem = serde_json::to_value(read(values).unwrap_err()).unwrap();
            assert_eq!(problem["status"], 400, "{values:?}");
            let detail = problem["detail"].as_str().unwrap();
            assert!(detail.contains(words), "{detail}");
        }
    }
}
