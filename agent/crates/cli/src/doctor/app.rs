//! Checks that the local app responds and is the intended server.

use std::time::{Duration, Instant};

use basic_agent_cluster::client::local;
use basic_agent_types::app_reason::AppReason;
use basic_balancer::get::{GetError, HttpResponse, get};
use basic_balancer::{HttpVersion, Target};
use http::{HeaderMap, StatusCode};

use super::holder::Holder;
use super::report::Check;
use super::running::AtApi;
use super::{Subject, blocking};
use basic_agent_cluster::settings;
use basic_agent_config::{AppConfig, AppUrl, HttpUrl};
use basic_os::host::sockets::tcp_holder;

const NAME: &str = "app";
const ADVERTISED: &str = "app as advertised";
/// The timeout of a health check.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The header in which an agent's proxy names the node that responded.
const BASIC_NODE: &str = "basic-node";

/// Checks the app at `[app] url`, and at the address that `[app] advertise` announces to other
/// nodes.
pub(super) async fn examine(subject: &Subject) -> Vec<Check> {
    if subject.config.node.is_witness() {
        return vec![Check::ok(NAME, "this node is a witness, and has no app")];
    }
    if let Some(check) = stopped_by_agent(subject).await {
        return vec![check];
    }
    let app = &subject.config.app;
    let own = match settings::app(&subject.config).await {
        Ok(target) => examine_at(NAME, target, &app.url, app).await,
        Err(error) => Check::failure(
            NAME,
            error.to_string(),
            "correct [app] url, or the name server",
        )
        .seen_if(std::error::Error::source(&error).map(ToString::to_string)),
    };
    let reported = subject
        .own_agent()
        .filter(|running| running.status.app.healthy == Some(false))
        .and_then(|running| running.status.app.reason.clone());
    let mut checks =
        vec![own.seen_if(reported.map(|reason| format!("the running agent reports: {reason}")))];
    if let Some(advertised) = app.advertise.as_ref()
        && Some(advertised) != app.url.host_port()
        && let Some(address) = advertised.socket_address()
    {
        let url = AppUrl::Http(HttpUrl::of_listener(address));
        checks.push(examine_at(ADVERTISED, address.into(), &url, app).await);
    }
    checks
}

/// An app that the agent launches is meant to be down on a standby, during its start, and without the agent.
async fn stopped_by_agent(subject: &Subject) -> Option<Check> {
    if subject.config.launch.command.words().is_empty() {
        return None;
    }
    if matches!(subject.at_api, AtApi::Nobody) {
        let target = settings::app(&subject.config).await.ok()?;
        let is_down = target.connect(HttpVersion::Http1).await.is_err();
        return is_down.then(|| Check::ok(NAME, "not running: the agent launches it"));
    }
    let app = &subject.own_agent()?.status.app;
    let reason = app.waiting.as_deref().or_else(|| {
        // Upgrade from 0.2.0: the status of that release has only the sentence.
        let parsed = AppReason::parse(app.reason.as_deref()?);
        parsed.is_waiting.then_some(parsed.text)
    })?;
    Some(match app.healthy {
        Some(true) => Check::ok(
            NAME,
            format!("it runs only on the writer, and is {reason} on this node"),
        ),
        _ => Check::failure(
            NAME,
            format!("this standby may be unable to run it: {reason}"),
            "`basic-agent status` has the details",
        ),
    })
}

async fn examine_at(name: &str, target: Target, url: &AppUrl, app: &AppConfig) -> Check {
    let options = app.probe_options();
    if options.connect_only {
        return match target.connect(HttpVersion::Http1).await {
            Ok(_) => Check::ok(name, format!("{url} accepts connections")),
            Err(source) => unanswered(
                name,
                &url.to_string(),
                &GetError::Connect {
                    address: target,
                    source,
                },
            ),
        };
    }
    let path = app.health.as_str();
    let host = url
        .host_port()
        .map_or_else(|| target.host(), ToString::to_string);
    let began = Instant::now();
    let asked = get(
        &target,
        &host,
        path,
        options.headers.clone(),
        RESPONSE_TIMEOUT,
    )
    .await;
    let took = began.elapsed();
    let is_agent = match &asked {
        // An agent may not serve the configured health path, so request a path that only agents
        // have.
        Ok(response) if !response.status.is_success() => {
            let status = get(
                &target,
                &host,
                "/v1/status",
                HeaderMap::new(),
                RESPONSE_TIMEOUT,
            )
            .await;
            status
                .ok()
                .and_then(|response| local::understood(&response))
        }
        _ => None,
    };
    let url = url.at(path);
    let check = match (asked, is_agent) {
        (_, Some(agent)) => Check::failure(
            name,
            format!(
                "{url} is the API of agent {} of cluster {}, not an app",
                agent.own_id, agent.cluster
            ),
            "set [app] url to this node's app",
        ),
        (Ok(response), None) => {
            let fact = format!("{url} returns {}", response.status);
            match (options.accepts(response.status), response.status.as_u16()) {
                (true, 400..) if response.header(BASIC_NODE).is_none() => {
                    Check::ok(name, format!("{fact}, which [app] probe_statuses accepts"))
                }
                (false, ..400) => {
                    Check::failure(name, fact, "add that status to [app] probe_statuses")
                }
                _ => evaluate(name, &url, &response, took),
            }
        }
        (Err(error), None) => unanswered(name, &url, &error),
    };
    let Target::Tcp(address) = target else {
        return check;
    };
    let holder = blocking(move || tcp_holder(address).map(Holder::from)).await;
    check.seen_if(holder.map(|holder| format!("{address} is held by {holder}")))
}

fn unanswered(name: &str, url: &str, error: &GetError) -> Check {
    let (fact, next) = match error {
        GetError::Refused { .. } => (
            format!("the server is not running: nothing responds at {url}"),
            "start it, or correct [app] url",
        ),
        GetError::NotHttp(_) | GetError::TooLarge => (
            format!("the service at {url} is not an HTTP server, or not the intended one"),
            "correct [app] url, or stop what has taken the server's port",
        ),
        GetError::TimedOut(_) => (
            format!("the server at {url} accepts connections but does not respond"),
            "check its log; it may be stopped or overloaded",
        ),
        GetError::Connect { .. } | GetError::Request(_) => (
            format!("the server at {url} cannot be reached"),
            "correct [app] url",
        ),
    };
    Check::failure(name, fact, next).seen(error.to_string())
}

fn evaluate(name: &str, url: &str, response: &HttpResponse, took: Duration) -> Check {
    let status = response.status;
    let kind = response.header("content-type").unwrap_or("no content type");
    let is_page = kind.starts_with("text/html");
    // Many servers respond to any path. One that was chosen may well be a page.
    let is_default_path = url.ends_with("/health") || url.starts_with("/health at");
    let check = if let Some(node) = response.header(BASIC_NODE) {
        Check::failure(
            name,
            format!("{url} is an agent's proxy (node {node} responded): requests would loop"),
            "set [app] url to the server itself",
        )
    } else if status.is_success() && is_page && is_default_path {
        Check::warning(
            name,
            format!("{url} returns a web page; is it the intended server?"),
            "set [app] health to a path that reports the server's health, and [app] url to the right server",
        )
    } else if status.is_success() || status.is_redirection() && !is_default_path {
        Check::ok(name, format!("{url} returns {status} in {took:.1?}"))
    } else if status.is_redirection() {
        Check::warning(
            name,
            format!(
                "{url} returns {status}, a redirect, which does not indicate the server's health"
            ),
            "set [app] health to a path that returns 200 directly",
        )
    } else if status.is_server_error() {
        Check::failure(
            name,
            format!("the server reports that it is unhealthy: {status}"),
            format!("`curl -i {url}` shows the response; see also the server's log"),
        )
    } else {
        Check::failure(
            name,
            format!("{url} returns {status}: wrong server or wrong path"),
            match status {
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                    "set [app] health to a path that needs no login, send credentials with [app] probe_headers, or correct [app] url"
                }
                StatusCode::BAD_REQUEST
                | StatusCode::NOT_FOUND
                | StatusCode::MISDIRECTED_REQUEST => {
                    "correct [app] health or [app] url. If the server checks the Host header, set [app] probe_host; \
                     if it has no health path, set [app] probe_statuses or probe = \"tcp\""
                }
                _ => "correct [app] health or [app] url, or stop what has taken the server's port",
            },
        )
    };
    let server = response
        .header("server")
        .map(|server| format!(", server {server}"));
    check.seen(format!(
        "GET {url}: {status}, {kind}{}",
        server.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::super::report::Verdict;
    use super::*;

    fn evaluated(status: u16, headers: &[(&'static str, &'static str)]) -> Check {
        evaluated_at("/health", status, headers)
    }

    fn evaluated_at(path: &str, status: u16, headers: &[(&'static str, &'static str)]) -> Check {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, HeaderValue::from_static(value));
        }
        let response = HttpResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers: map,
            body: bytes::Bytes::new(),
        };
        evaluate(
            NAME,
            &format!("http://127.0.0.1:8080{path}"),
            &response,
            Duration::ZERO,
        )
    }

    #[test]
    fn a_chosen_health_path_may_return_a_page() {
        let check = evaluated_at("/admin/login/", 200, &[("content-type", "text/html")]);
        assert_eq!(check.verdict, Verdict::Ok, "{check:?}");
    }

    #[test]
    fn the_app_is_judged_by_the_response_to_its_health_path() {
        let json = ("content-type", "application/json");
        let page = ("content-type", "text/html; charset=utf-8");
        for (status, headers, verdict) in [
            (200, vec![json], Verdict::Ok),
            (204, vec![], Verdict::Ok),
            (200, vec![page], Verdict::Warning),
            (302, vec![], Verdict::Warning),
            (404, vec![page], Verdict::Failure),
            (401, vec![json], Verdict::Failure),
            (503, vec![json], Verdict::Failure),
            (200, vec![json, ("basic-node", "n2")], Verdict::Failure),
        ] {
            let check = evaluated(status, &headers);
            assert_eq!(check.verdict, verdict, "{check:?}");
            assert_eq!(
                check.next.is_some(),
                verdict > Verdict::Unknown,
                "{check:?}"
            );
        }
    }

    #[test]
    fn an_agents_proxy_is_no_server() {
        let check = evaluated(404, &[("basic-node", "n2"), ("server", "x")]);
        assert!(check.fact.contains("node n2"), "{check:?}");
        assert!(check.evidence[0].contains("server x"), "{check:?}");
    }

    #[tokio::test]
    async fn a_closed_port_and_a_silent_server_are_distinguished() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().into();
        let limit = Duration::from_millis(50);
        let request = || get(&address, "h", "/", HeaderMap::new(), limit);
        let silent = request().await.unwrap_err();
        assert!(matches!(silent, GetError::TimedOut(_)), "{silent}");
        drop(listener);
        let refused = request().await.unwrap_err();
        assert!(matches!(refused, GetError::Refused { .. }), "{refused}");
        let check = unanswered(NAME, "u", &refused);
        assert!(check.fact.contains("is not running"), "{check:?}");
    }
}
