//! Shared helpers for querying nodes and waiting for membership views.

use std::time::Duration;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::{Answer, Client};
use basic_tests::harness::process::ProcessId;
use basic_tests::harness::wait::wait_until;
use bytes::Bytes;
use http::Request;
use serde_json::Value;

/// The timeout for any wait. It guards against hangs and is not a performance bound: on an idle
/// machine, conditions hold within a second or two.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// The process of a node's agent.
pub(crate) async fn agent(cluster: &Cluster, node: u16) -> ProcessId {
    let env = cluster.command(&["env"]).await.unwrap();
    let pid = env.variable(&format!("PID_{node}")).unwrap();
    ProcessId::of(pid.parse().unwrap()).unwrap()
}

/// The state of member `id` as the agent with this API sees it.
pub(crate) async fn member(client: &Client, api: &str, id: &str) -> Result<Value, String> {
    let answer = client
        .get(&format!("{api}/v1/members"))
        .await
        .map_err(|e| e.to_string())?;
    let members = answer.json();
    let found = members["members"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|m| m["id"] == id);
    found
        .cloned()
        .ok_or_else(|| format!("{id} is not among the members: {members}"))
}

/// Waits until `observer` sees member `id` in this state.
pub(crate) async fn wait_for_state(cluster: &Cluster, observer: u16, id: &str, state: &str) {
    let client = Client::default();
    let api = cluster.api(observer, "");
    wait_until(
        format!("node {observer} to see {id} {state}"),
        LIMIT,
        || async {
            let member = member(&client, &api, id).await?;
            match member["state"] == state {
                true => Ok(()),
                false => Err(format!("it sees {member}")),
            }
        },
    )
    .await
    .unwrap();
}

/// Waits until a GET returns 200, and returns that response.
pub(crate) async fn wait_for_document(client: &Client, url: &str) -> Answer {
    wait_until(format!("a document at {url}"), LIMIT, || async {
        let answer = client.get(url).await.map_err(|error| error.to_string())?;
        match answer.status.as_u16() {
            200 => Ok(answer),
            status => Err(format!("it answers {status}: {}", answer.text())),
        }
    })
    .await
    .unwrap()
}

/// Waits until a GET returns 404.
pub(crate) async fn wait_for_loss(client: &Client, url: &str) {
    wait_until(format!("no document at {url}"), LIMIT, || async {
        let answer = client.get(url).await.map_err(|error| error.to_string())?;
        match answer.status.as_u16() {
            404 => Ok(()),
            status => Err(format!("it answers {status}")),
        }
    })
    .await
    .unwrap();
}

/// PUTs a document and asserts that it is acknowledged.
pub(crate) async fn put(client: &Client, url: &str, document: &Value) -> Answer {
    let answer = client.put_json(url, document).await.unwrap();
    assert!(
        answer.status.is_success(),
        "PUT {url}: {} {}",
        answer.status,
        answer.text()
    );
    answer
}

/// PATCHes a document and asserts that it is acknowledged.
pub(crate) async fn patch(client: &Client, url: &str, change: &Value) -> Answer {
    let request = Request::patch(url)
        .header("content-type", "application/json")
        .body(Bytes::from(change.to_string()));
    let answer = client.send(request.unwrap()).await.unwrap();
    assert!(
        answer.status.is_success(),
        "PATCH {url}: {} {}",
        answer.status,
        answer.text()
    );
    answer
}

/// Asserts that the response is a problem document (RFC 9457) with this status and an actionable
/// detail.
pub(crate) fn assert_problem(answer: &Answer, status: u16) {
    let text = answer.text();
    assert_eq!(answer.status.as_u16(), status, "{text}");
    let kind = answer.header("content-type").unwrap_or_default();
    assert!(
        kind.starts_with("application/problem+json"),
        "{kind}: {text}"
    );
    let problem = answer.json();
    assert_eq!(problem["status"], status, "{text}");
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert!(
        detail.split_whitespace().count() >= 3,
        "no detail to act on: {text}"
    );
}
