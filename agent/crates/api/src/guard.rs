//! Protects against cross-site request forgery and DNS rebinding.
//!
//! Loopback clients usually need no token. Another site's page can reach the API through the visitor's browser, with
//! a name that resolves to 127.0.0.1 (DNS rebinding) or with a form or script. So `Host` must be an address or a
//! configured name, a foreign `Origin` is rejected, and writes need a method or content type that a form cannot send.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};

use super::problem::Problem;
use basic_agent_config::HostName;
use basic_agent_types::BACKUP_TYPE;

/// The hosts that the API responds to.
pub(super) struct Guard {
    /// The API listens on loopback, so no other IP address can be its own.
    pub(super) local_only: bool,
    pub(super) hosts: Vec<HostName>,
}

impl Guard {
    /// Why a request is rejected, if it is.
    pub(super) fn refusal<B>(&self, request: &Request<B>) -> Option<Problem> {
        let headers = request.headers();
        let host = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        let host = host.or_else(|| request.uri().authority().map(Authority::as_str));
        let Some(host) = host.filter(|host| self.is_own(host)) else {
            return Some(Problem::new(
                StatusCode::MISDIRECTED_REQUEST,
                "the Host header must be localhost, the API's IP address or a name in [api] hosts",
            ));
        };
        if let Some(origin) = headers.get(header::ORIGIN)
            && !origin
                .to_str()
                .is_ok_and(|origin| is_own_origin(origin, host))
        {
            return Some(Problem::new(
                StatusCode::FORBIDDEN,
                "cross-site requests are refused",
            ));
        }
        let needs_json = match *request.method() {
            // A shared file can have any content type. Browsers send a cross-site PUT only after a
            // preflight, which fails.
            Method::PUT => !request.uri().path().starts_with("/v1/config/"),
            // Its preview is a POST, but changes nothing.
            Method::POST => !is_config_preview(request.uri().path()),
            Method::PATCH => true,
            _ => false,
        };
        // A form with an empty body still sends `Origin`.
        if needs_json && has_body(headers) && !is_ours(headers) {
            return Some(Problem::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                format!("set `content-type: application/json`, or `{BACKUP_TYPE}` for a backup"),
            ));
        }
        None
    }

    fn is_own(&self, authority: &str) -> bool {
        let is_listed =
            |authority: Authority| self.hosts.iter().any(|name| name.matches(authority.host()));
        is_literal(authority, self.local_only) || authority.parse().is_ok_and(is_listed)
    }
}

fn is_config_preview(path: &str) -> bool {
    path.starts_with("/v1/config/") && path.ends_with("/diff")
}

/// The dashboard's own origin, or a page on the browser's machine.
fn is_own_origin(origin: &str, host: &str) -> bool {
    let rest = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"));
    rest.is_some_and(|rest| rest.eq_ignore_ascii_case(host) || is_literal(rest, true))
}

/// Whether it is `localhost` or an IP address, which cannot be rebound.
fn is_literal(authority: &str, local_only: bool) -> bool {
    let Ok(authority) = authority.parse::<Authority>() else {
        return false;
    };
    let host = authority.host();
    let literal = host.trim_start_matches('[').trim_end_matches(']');
    match literal.parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || !local_only,
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

fn has_body(headers: &HeaderMap) -> bool {
    let length = headers.get(header::CONTENT_LENGTH);
    headers.contains_key(header::TRANSFER_ENCODING) || length.is_some_and(|length| length != "0")
}

/// Whether the content type is JSON or a backup, neither of which a form can send.
fn is_ours(headers: &HeaderMap) -> bool {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    let essence = kind
        .and_then(|kind| kind.split(';').next())
        .unwrap_or_default()
        .trim();
    essence.eq_ignore_ascii_case("application/json")
        || essence.to_ascii_lowercase().ends_with("+json")
        || essence == BACKUP_TYPE
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::response::IntoResponse;

    use super::*;

    fn refusal(request: &Request<Body>, local_only: bool) -> Option<Problem> {
        let hosts = Vec::new();
        Guard { local_only, hosts }.refusal(request)
    }

    fn status(method: &str, headers: &[(&str, &str)]) -> Option<u16> {
        let mut request = Request::builder().method(method).uri("/v1/data/users/u1");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let problem = refusal(&request.body(Body::empty()).unwrap(), true)?;
        Some(problem.into_response().status().as_u16())
    }

    #[test]
    fn only_local_hosts_and_origins_are_allowed() {
        for host in [
            "localhost",
            "LocalHost:9401",
            "127.0.0.1:9401",
            "127.8.8.8",
            "[::1]:9401",
        ] {
            assert_eq!(status("GET", &[("host", host)]), None, "{host}");
        }
        for host in [
            "evil.example",
            "localhost.evil.example",
            "192.0.2.1",
            "",
            "a b",
            "127.0.0.1.evil.example",
        ] {
            assert_eq!(status("GET", &[("host", host)]), Some(421), "{host}");
        }
        assert_eq!(status("GET", &[]), Some(421));
        let local = ("host", "localhost");
        for origin in [
            "http://evil.example",
            "null",
            "http://localhost.evil.example",
        ] {
            assert_eq!(
                status("GET", &[local, ("origin", origin)]),
                Some(403),
                "{origin}"
            );
        }
        assert_eq!(
            status("GET", &[local, ("origin", "http://localhost:9401")]),
            None
        );
    }

    #[test]
    fn a_non_loopback_api_accepts_ip_addresses_but_no_host_names() {
        for (host, passes) in [("10.0.0.1:9401", true), ("evil.example", false)] {
            let request = Request::builder()
                .header("host", host)
                .body(Body::empty())
                .unwrap();
            assert_eq!(refusal(&request, false).is_none(), passes, "{host}");
        }
    }

    #[test]
    fn writes_need_a_json_content_type() {
        let local = ("host", "localhost");
        assert_eq!(status("POST", &[local]), None, "it says nothing");
        assert_eq!(status("POST", &[local, ("content-length", "0")]), None);
        let chunked = ("transfer-encoding", "chunked");
        assert_eq!(status("POST", &[local, chunked]), Some(415));
        let form = [
            local,
            ("content-length", "2"),
            ("content-type", "text/plain"),
        ];
        assert_eq!(status("PUT", &form[..2]), Some(415));
        assert_eq!(status("PUT", &form), Some(415));
        assert_eq!(
            status(
                "PUT",
                &[local, ("content-type", "application/json; charset=utf-8")]
            ),
            None
        );
        let backup = ("content-type", BACKUP_TYPE);
        assert_eq!(status("POST", &[local, backup]), None);
        assert_eq!(status("DELETE", &[local]), None);
    }
}
