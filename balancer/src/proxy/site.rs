//! The requests that the proxy responds to itself: ACME challenges (RFC 8555, 8.3) and the redirect to HTTPS.
//!
//! A challenge is answered on every port, because an authority follows redirects. An unknown one reaches the app,
//! since another ACME client may have put it there.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::StatusCode;
use http::uri::Authority;

use super::headers::{self, Client};
use super::problem::RequestInfo;
use crate::http1::{Request, percent_encode};
use crate::tls::ServerTls;

const CHALLENGES: &str = "/.well-known/acme-challenge/";

/// What the proxy needs to know about the certificates. The methods must return promptly.
pub trait Site: fmt::Debug + Send + Sync {
    /// The response to the challenge with this token.
    fn challenge(&self, token: &str) -> Option<String>;

    /// Whether HTTPS works for `host`, which is in lower case.
    fn has_certificate(&self, host: &str) -> bool;
}

/// How the proxy serves HTTPS.
#[derive(Clone, Debug)]
pub struct Https {
    /// For clients on every port. It takes precedence over the proxy's configuration.
    pub tls: ServerTls,
    /// The listener that redirects.
    pub http_address: Option<SocketAddr>,
    /// The port that it redirects to.
    pub port: u16,
    /// The certificates.
    pub site: Arc<dyn Site>,
}

/// A response that involves no endpoint.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SiteResponse {
    Challenge(String),
    Redirect {
        status: StatusCode,
        location: String,
    },
}

/// Whether [`Https::response`] must be asked. This is all that other requests pay.
#[inline]
pub(super) fn is_concerned(request: &Request<'_, '_>, client: &Client) -> bool {
    client.http_port.is_some() || request.target.starts_with(CHALLENGES)
}

impl Https {
    /// `None` if the request is for the app.
    pub(super) fn response(
        &self,
        request: &Request<'_, '_>,
        client: &Client,
    ) -> Option<SiteResponse> {
        let is_token = |token: &&str| {
            let is_base64url = |c: u8| c.is_ascii_alphanumeric() || c == b'-' || c == b'_';
            token.bytes().all(is_base64url)
        };
        if let Some(token) = request.target.strip_prefix(CHALLENGES).filter(is_token) {
            return self.site.challenge(token).map(SiteResponse::Challenge);
        }
        let http_port = client.http_port?;
        if client.has_terminated_tls(&request.fields) || request.target == "*" {
            return None;
        }
        let authority = Authority::try_from(request.host).ok()?;
        let host = authority.host();
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        if !self.site.has_certificate(&name) {
            return None;
        }
        // A client that named another port has come through a port mapping, and cannot reach the proxy's own port.
        let is_mapped = authority.port_u16().unwrap_or(80) != http_port;
        let port = if is_mapped || self.port == 443 {
            String::new()
        } else {
            format!(":{}", self.port)
        };
        let target = percent_encode(request.target.as_bytes());
        Some(SiteResponse::Redirect {
            // After a 301 a client may change the method to GET.
            status: match request.method {
                "GET" | "HEAD" => StatusCode::MOVED_PERMANENTLY,
                _ => StatusCode::PERMANENT_REDIRECT,
            },
            location: format!("https://{host}{port}{target}"),
        })
    }
}

impl SiteResponse {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Challenge(_) => StatusCode::OK,
            Self::Redirect { status, .. } => *status,
        }
    }

    /// Writes the complete response to `out`.
    pub(super) fn write(&self, out: &mut Vec<u8>, to: &RequestInfo<'_>) {
        let status = self.status();
        let reason = status.canonical_reason().unwrap_or_default();
        headers::write_status(out, to.is_http10, status.as_u16(), reason);
        let body = match self {
            Self::Challenge(body) => {
                out.extend_from_slice(b"Content-Type: application/octet-stream\r\n");
                body.as_str()
            }
            Self::Redirect { location, .. } => {
                out.extend_from_slice(format!("Location: {location}\r\n").as_bytes());
                ""
            }
        };
        headers::write_length(out, body.len() as u64);
        headers::write_connection(out, to.is_http10, to.closes);
        out.extend_from_slice(b"\r\n");
        if !to.is_head {
            out.extend_from_slice(body.as_bytes());
        }
    }
}
