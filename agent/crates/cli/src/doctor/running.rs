//! Detects a running agent at the configured API address.

use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_cluster::client::local::{API_TIMEOUT, understood};
use basic_agent_types::finding::Finding;
use basic_agent_types::https::{CertificateList, CertificateStatus};
use basic_agent_types::inspection::Inspection;
use basic_agent_types::members::{Member, Members};
use basic_agent_types::problem::MEDIA_TYPE;
use basic_agent_types::status::Status;
use basic_balancer::Target;
use basic_balancer::get::{self, GetError, HttpResponse};
use http::HeaderMap;
use serde::de::DeserializeOwned;

use super::report::Check;
use basic_agent_config::{Config, HttpUrl};

const NAME: &str = "agent";

/// What responds at the API's address.
#[derive(Clone, Debug)]
pub(super) enum AtApi {
    /// Nothing listens.
    Nobody,
    /// An agent that rejects the credentials.
    Denied,
    /// An agent, of whatever cluster.
    Agent(Box<Running>),
    /// A listener that does not respond.
    Silent {
        /// How it failed.
        reason: String,
    },
    /// A server that is not an agent.
    Foreign {
        /// Its response.
        response: String,
    },
}

/// What a running agent reports.
#[derive(Clone, Debug)]
pub(super) struct Running {
    pub(super) status: Status,
    pub(super) members: Vec<Member>,
    pub(super) inspection: Option<Inspection>,
    pub(super) certificates: Option<Vec<CertificateStatus>>,
    /// One check for each request that has failed, because the other checks then know less.
    pub(super) unread: Vec<Check>,
}

impl Running {
    /// Whether it is the agent that this configuration describes; `id` is its name, if it has one yet.
    pub(super) fn is_of(&self, config: &Config, id: Option<&str>) -> bool {
        self.status.cluster == config.node.cluster.as_str()
            && id.is_none_or(|id| id == self.status.own_id)
    }

    /// The number of other live members that it reports.
    pub(super) fn others_live(&self) -> usize {
        let others = self
            .members
            .iter()
            .filter(|member| member.id != self.status.own_id);
        others.filter(|member| member.live != Some(false)).count()
    }

    /// The body of a successful response. Any other outcome is added to `unread`.
    fn read<T: DeserializeOwned>(
        &mut self,
        subject: &str,
        response: Result<HttpResponse, GetError>,
    ) -> Option<T> {
        let reason = match response {
            Ok(response) if response.status.is_success() => {
                match serde_json::from_slice(&response.body) {
                    Ok(value) => return Some(value),
                    Err(error) => error.to_string(),
                }
            }
            Ok(response) => format!("it returned {}", response.status),
            Err(error) => error.to_string(),
        };
        let fact = format!("cannot read its {subject}: {reason}");
        self.unread.push(Check::unknown(NAME, fact));
        None
    }
}

/// Asks whatever listens where the API should be.
pub(super) async fn probe(listen: SocketAddr, credentials: &HeaderMap) -> AtApi {
    let url = HttpUrl::of_listener(listen);
    let Some(address) = url.host_port().socket_address() else {
        return AtApi::Nobody;
    };
    let (address, host) = (Target::Tcp(address), url.host_port().to_string());
    let get = |path| get::get(&address, &host, path, credentials.clone(), API_TIMEOUT);
    let mut running = match get("/v1/status").await {
        Ok(response)
            if matches!(response.status.as_u16(), 401 | 403)
                && response.header("content-type") == Some(MEDIA_TYPE) =>
        {
            return AtApi::Denied;
        }
        Ok(response) => match understood(&response) {
            Some(status) => Running {
                inspection: None,
                certificates: None,
                unread: Vec::new(),
                status,
                members: Vec::new(),
            },
            None => {
                let response = format!("it returned {} for GET /v1/status", response.status);
                return AtApi::Foreign { response };
            }
        },
        Err(GetError::Refused { .. } | GetError::Connect { .. }) => return AtApi::Nobody,
        Err(error @ GetError::TimedOut(_)) => {
            let reason = error.to_string();
            return AtApi::Silent { reason };
        }
        Err(error) => {
            let response = error.to_string();
            return AtApi::Foreign { response };
        }
    };
    let members: Option<Members> = running.read("members", get("/v1/members").await);
    running.members = members.unwrap_or_default().members;
    let certificates: Option<CertificateList> =
        running.read("certificates", get("/v1/certificates").await);
    running.certificates = certificates.map(|list| list.items);
    running.inspection = running.read("inspection of the app", get("/v1/inspection").await);
    AtApi::Agent(Box::new(running))
}

/// Checks whether the agent of this configuration is running, and what state it reports.
pub(super) fn examine(at_api: &AtApi, config: &Config, id: Option<&str>) -> Check {
    let listen = config.api.listen;
    match at_api {
        AtApi::Nobody => Check::ok(
            NAME,
            format!("not running: nothing responds at http://{listen}"),
        ),
        AtApi::Denied => Check::warning(
            NAME,
            format!("the agent on {listen} needs a valid token to report its state"),
            "pass a cluster-wide token with --token-file or BASIC_AGENT_TOKEN",
        ),
        AtApi::Silent { reason } => Check::failure(
            NAME,
            format!("a process listens on {listen} ([api] listen) but does not respond"),
            "if it is the agent, it is stopped or overloaded: check its process and its log",
        )
        .seen(reason.clone()),
        AtApi::Foreign { response } => Check::failure(
            NAME,
            format!("the process on {listen} ([api] listen) is not an agent"),
            "stop it, or change [api] listen",
        )
        .seen(response.clone()),
        AtApi::Agent(running) if running.is_of(config, id) => own(running, listen),
        AtApi::Agent(running) => Check::failure(
            NAME,
            format!(
                "another agent is running on {listen} ([api] listen): node {} of cluster {}",
                running.status.own_id, running.status.cluster
            ),
            "give this agent ports of its own ([peer], [api] and [proxy] listen), or stop the other one",
        ),
    }
}

fn own(running: &Running, listen: SocketAddr) -> Check {
    let up = Duration::try_from_secs_f64(running.status.uptime_seconds).unwrap_or_default();
    let up = humantime::format_duration(Duration::from_secs(up.as_secs()));
    let state = &running.status.state;
    let pid = running
        .status
        .process
        .pid
        .map_or_else(String::new, |pid| format!("process {pid}, "));
    let fact = format!(
        "running: {}, {state}, {pid}up for {up}",
        running.status.own_id
    );
    let errors: Vec<&Finding> = running
        .status
        .findings
        .iter()
        .filter(|finding| finding.is_error())
        .collect();
    let check = match errors.as_slice() {
        [] => Check::ok(NAME, fact),
        errors => Check::warning(
            NAME,
            match errors.len() {
                1 => format!("{fact}; it reports an error"),
                count => format!("{fact}; it reports {count} errors"),
            },
            format!("basic-agent status --api http://{listen}"),
        ),
    };
    errors
        .into_iter()
        .fold(check, |check, error| check.seen(error.fact.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    use http::{HeaderMap, StatusCode};

    fn response(status: StatusCode, body: &'static str) -> HttpResponse {
        HttpResponse {
            status,
            headers: HeaderMap::new(),
            body: body.into(),
        }
    }

    #[test]
    fn an_agent_is_recognized_only_by_its_response() {
        let body = r#"{"cluster":"c1","self":"n1","new":[1]}"#;
        assert_eq!(
            understood(&response(StatusCode::OK, body)).unwrap().own_id,
            "n1"
        );
        assert!(understood(&response(StatusCode::NOT_FOUND, body)).is_none());
        for body in ["", "{}", "<html>", r#"{"self":"n1"}"#, "[]"] {
            assert!(
                understood(&response(StatusCode::OK, body)).is_none(),
                "{body}"
            );
        }
    }

    #[test]
    fn failed_members_do_not_count_as_live() {
        let member = |id: &str, live| Member {
            id: id.to_owned(),
            live,
            ..Member::default()
        };
        let running = Running {
            inspection: None,
            certificates: None,
            unread: Vec::new(),
            status: Status {
                own_id: "n1".to_owned(),
                ..Status::default()
            },
            members: vec![
                member("n1", Some(true)),
                member("n2", Some(true)),
                member("n3", Some(false)),
                member("n4", None),
            ],
        };
        assert_eq!(running.others_live(), 2);
    }

    #[test]
    fn a_refusal_is_not_read_as_an_empty_list() {
        let mut running = Running {
            inspection: None,
            certificates: None,
            unread: Vec::new(),
            status: Status::default(),
            members: Vec::new(),
        };
        let refusal = response(StatusCode::UNAUTHORIZED, r#"{"status":401}"#);
        let members: Option<Members> = running.read("members", Ok(refusal));
        assert!(members.is_none());
        assert_eq!(running.unread.len(), 1);
    }
}
