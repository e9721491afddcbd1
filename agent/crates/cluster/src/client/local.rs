//! Fetches the status and the safety report from the API of an agent on this host.

use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_config::{Config, HttpUrl, STATUS_TOKEN_FILE_NAME};
use basic_agent_types::safety::Safety;
use basic_agent_types::status::Status;
use basic_balancer::Target;
use basic_balancer::get::{HttpResponse, get};
use http::HeaderMap;
use http::header::AUTHORIZATION;

/// The response timeout of an agent's API. It is short because the API is on this host.
pub const API_TIMEOUT: Duration = Duration::from_secs(2);

/// The status of the agent whose API listens there, if one responds.
pub async fn status_at(listen: SocketAddr) -> Option<Status> {
    status_with(listen, HeaderMap::new()).await
}

/// The status of the agent that has these settings, also if its API needs a token.
pub async fn status_of(config: &Config) -> Option<Status> {
    status_with(config.api.listen, credentials(config)).await
}

/// Like [`status_at`], for the report on the data's safety.
pub async fn safety_at(listen: SocketAddr) -> Option<Safety> {
    safety_with(listen, HeaderMap::new()).await
}

/// Like [`status_of`], for the report on the data's safety.
pub async fn safety_of(config: &Config) -> Option<Safety> {
    safety_with(config.api.listen, credentials(config)).await
}

fn credentials(config: &Config) -> HeaderMap {
    let token = std::fs::read_to_string(config.node.data_dir.join(STATUS_TOKEN_FILE_NAME)).ok();
    let token = token.filter(|_| config.access.auth.is_closed());
    let value = token.and_then(|token| format!("Bearer {token}").parse().ok());
    let headers = value.map(|value| (AUTHORIZATION, value));
    HeaderMap::from_iter(headers)
}

async fn status_with(listen: SocketAddr, headers: HeaderMap) -> Option<Status> {
    understood(&ask_agent(listen, "/v1/status", headers).await?)
}

async fn safety_with(listen: SocketAddr, headers: HeaderMap) -> Option<Safety> {
    let response = ask_agent(listen, "/v1/safety", headers).await?;
    serde_json::from_slice(&response.body).ok()
}

async fn ask_agent(listen: SocketAddr, path: &str, headers: HeaderMap) -> Option<HttpResponse> {
    let url = HttpUrl::of_listener(listen);
    let address = Target::Tcp(url.host_port().socket_address()?);
    let host = url.host_port().to_string();
    get(&address, &host, path, headers, API_TIMEOUT).await.ok()
}

/// Parses the response as an agent's status, if it is one.
pub fn understood(response: &HttpResponse) -> Option<Status> {
    let status: Status = serde_json::from_slice(&response.body).ok()?;
    let is_agent = response.status.is_success() && !status.own_id.is_empty();
    (is_agent && !status.cluster.is_empty()).then_some(status)
}
