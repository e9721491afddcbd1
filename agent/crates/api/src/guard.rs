//! Protects against cross-site request forgery and DNS rebinding.
//!
//! The API listens on loopback and trusts any client that reaches it. Another site's page can reach it through the
//! visitor's browser, with a name that resolves to 127.0.0.1 (DNS rebinding) or with a form or script. So `Host`
//! must name the loopback interface, a foreign `Origin` is rejected, and writes need a JSON content type, which a
//! form cannot send. If the API is exposed to other hosts, `Host` may be any IP address, but not a name, which a
//! rebinding attack needs.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};

use super::problem::Problem;
use basic_agent_api_types::BACKUP_TYPE;

/// Why a request is not let through, if so; `local_only` where the API listens on loopback.
pub(super) fn refusal<B>(request: &Request<B>, local_only: bool) -> Option<Problem> {
    let headers = request.headers();
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let host = host.or_else(|| request.uri().authority().map(Authority::as_str));
    if !host.is_some_and(|host| is_own(host, local_only)) {
        return Some(Problem::new(
            StatusCode::MISDIRECTED_REQUEST,
            "the Host header must name localhost, 127.0.0.1 or [::1]: the API serves local requests only",
        ));
    }
    if let Some(origin) = headers.get(header::ORIGIN)
        && !origin
            .to_str()
            .is_ok_and(|origin| is_own_origin(origin, local_only))
    {
        return Some(Problem::new(
            StatusCode::FORBIDDEN,
            "cross-site requests are refused",
        ));
    }
    let writes = matches!(
        *request.method(),
        Method::PUT | Method::POST | Method::PATCH
    );
    // A form that sends nothing says its origin all the same.
    if writes && has_body(headers) && !is_ours(headers) {
        return Some(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!("set `content-type: application/json`, or `{BACKUP_TYPE}` for a backup"),
        ));
    }
    None
}

fn is_own_origin(origin: &str, local_only: bool) -> bool {
    let rest = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"));
    rest.is_some_and(|rest| is_own(rest, local_only))
}

fn is_own(authority: &str, local_only: bool) -> bool {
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

/// JSON, or a backup: kinds that a form cannot send.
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

    fn status(method: &str, headers: &[(&str, &str)]) -> Option<u16> {
        let mut request = Request::builder().method(method).uri("/v1/data/users/u1");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let problem = refusal(&request.body(Body::empty()).unwrap(), true)?;
        Some(problem.into_response().status().as_u16())
    }

    #[test]
    fn only_local_names_and_local_origins_pass() {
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
    fn an_api_open_to_other_hosts_takes_their_addresses_but_no_names() {
        for (host, passes) in [("10.0.0.1:9401", true), ("evil.example", false)] {
            let request = Request::builder()
                .header("host", host)
                .body(Body::empty())
                .unwrap();
            assert_eq!(refusal(&request, false).is_none(), passes, "{host}");
        }
    }

    #[test]
    fn writes_must_say_that_they_are_json() {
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
