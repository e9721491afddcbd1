//! Per-request options for endpoint selection and timeouts.
//!
//! [`RequestOptions`] are derived from the request head and the client address. Values that cannot
//! be parsed are ignored.

use std::sync::Arc;
use std::time::Duration;

use super::affinity::Affinity;
use crate::endpoint::EndpointId;
use crate::http1::Framing;
use crate::http1::{Field, Request};
use crate::retry;
use crate::routes::{Access, HashKey, Repeat, Route, Routes, path_of};
use crate::strategy::{Spread, seed};

/// From this size on, a slow link to another node costs more than balancing gains.
const LARGE_BODY: u64 = 1 << 20;

/// The options that control endpoint selection and timeouts for one request.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestOptions {
    /// The configured route for the path.
    pub(super) route: Option<Arc<Route>>,
    /// The path's strategy override, if any.
    pub(super) spread: Option<Arc<Spread>>,
    /// The client's sticky endpoint.
    pub(super) stay: Option<EndpointId>,
    /// The method is safe (RFC 9110, 9.2.1).
    pub(super) is_safe: bool,
    /// The request announces a body of at least [`LARGE_BODY`] bytes.
    pub(super) is_large: bool,
    /// The affinity cookie was signed with an old key and must be replaced.
    pub(super) is_cookie_stale: bool,
    /// The hash key. Requests with the same key go to the same endpoint.
    pub(super) key: u64,
    /// How long the client waits for the head of a response once its request has been sent.
    pub(super) timeout: Option<Duration>,
}

impl RequestOptions {
    pub(super) fn route(&self) -> Option<&Route> {
        self.route.as_deref()
    }

    /// Whether the request may change the database.
    pub(super) fn is_write(&self) -> bool {
        let access = self.route().and_then(|route| route.config.access);
        access.map_or(!self.is_safe, |access| access == Access::Write)
    }

    /// The remaining time to send to the endpoint, if it is less than the client's original timeout.
    pub(super) fn time_to_forward(&self, left: Option<Duration>) -> Option<Duration> {
        left.filter(|left| Some(*left) < self.timeout)
    }
}

/// The affinity and route settings from which request options are derived.
#[derive(Debug, Default)]
pub(super) struct RequestPolicy {
    affinity: Option<Affinity>,
    routes: Routes,
}

impl RequestPolicy {
    pub(super) fn new(affinity: Option<Affinity>, routes: Routes) -> Self {
        Self { affinity, routes }
    }

    /// Derives a request's options. `client` is the key used when hashing by client.
    pub(super) fn options(&self, request: &Request<'_, '_>, client: u64) -> RequestOptions {
        let fields = &request.fields;
        let rules = self.routes.now();
        let (rule, hash) = rules.find(request.target);
        let hash_input = match hash {
            HashKey::Client => None,
            HashKey::Path => Some(path_of(request.target).as_bytes()),
            HashKey::Header(name) => fields
                .iter()
                .find(|(_, line)| line.name.eq_ignore_ascii_case(name))
                .map(|(_, line)| line.value),
            HashKey::Cookie(name) => fields.cookie(name),
        };
        let stay = self.affinity.as_ref().filter(|_| fields.has(Field::Cookie));
        let stay = stay.and_then(|affinity| affinity.read(fields));
        RequestOptions {
            route: rule.and_then(|rule| rule.route.clone()),
            spread: rule.and_then(|rule| rule.spread.clone()),
            is_safe: matches!(request.method, "GET" | "HEAD" | "OPTIONS" | "TRACE"),
            is_large: matches!(request.framing, Framing::Length(LARGE_BODY..)),
            is_cookie_stale: stay.as_ref().is_some_and(|stay| stay.is_old),
            stay: stay.map(|stay| stay.endpoint),
            key: hash_input.map_or(client, seed),
            timeout: fields.only(Field::BasicTimeout).and_then(seconds),
        }
    }

    /// Whether the request is idempotent, according to its route or else its method.
    pub(super) fn is_idempotent(
        &self,
        request: &Request<'_, '_>,
        options: &RequestOptions,
    ) -> bool {
        match options.route().map(|route| route.config.repeat) {
            Some(Repeat::Never) => false,
            Some(Repeat::Always) => true,
            Some(Repeat::Idempotent) | None => retry::is_idempotent(request.method),
        }
    }

    /// The signer, if the client needs a new cookie for `node` because its cookie is missing, names
    /// another node or uses an old key.
    pub(super) fn move_to(&self, node: &EndpointId, options: &RequestOptions) -> Option<&Affinity> {
        let affinity = self.affinity.as_ref();
        affinity.filter(|_| options.is_cookie_stale || options.stay.as_ref() != Some(node))
    }
}

/// Parses a `Basic-Timeout` value: seconds, with optional decimals.
fn seconds(value: &[u8]) -> Option<Duration> {
    let is_number = value.iter().all(|c| c.is_ascii_digit() || *c == b'.');
    let seconds = str::from_utf8(value).ok().filter(|_| is_number)?;
    Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http1::HeaderSlots;
    use crate::routes::RouteConfig;

    fn options(guide: &RequestPolicy, target: &str, lines: &str) -> (RequestOptions, bool) {
        let head = format!("POST {target} HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
        let mut slots = HeaderSlots::new();
        let (request, _) = Request::parse(head.as_bytes(), &mut slots)
            .unwrap()
            .unwrap();
        let options = guide.options(&request, 7);
        let is_idempotent = guide.is_idempotent(&request, &options);
        (options, is_idempotent)
    }

    #[test]
    fn requests_are_hashed_by_their_rules_key() {
        let rule = |path, hash: &str| RouteConfig {
            hash: Some(hash.parse().unwrap()),
            ..RouteConfig::new(path)
        };
        let routes = [
            rule("/header", "header:X-Tenant"),
            rule("/cookie", "cookie:sid"),
            rule("/path", "path"),
        ];
        let guide = RequestPolicy::new(None, Routes::new(HashKey::Client, &routes));
        let key = |target, lines| options(&guide, target, lines).0.key;
        assert_eq!(key("/", "X-Tenant: a\r\n"), 7);
        assert_eq!(key("/header", "x-tenant: a\r\n"), seed(b"a"));
        assert_eq!(key("/header", ""), 7);
        assert_eq!(key("/cookie", "Cookie: x=sid; sid=a\r\n"), seed(b"a"));
        assert_eq!(key("/cookie", "Cookie: xsid=a; sid2=b\r\n"), 7);
        assert_eq!(key("/path/a?b", ""), seed(b"/path/a"));
    }

    #[test]
    fn a_rule_can_override_idempotency() {
        let rule = |path, repeat| RouteConfig {
            repeat,
            ..RouteConfig::new(path)
        };
        let routes = [
            rule("/search", Repeat::Always),
            rule("/once", Repeat::Never),
        ];
        let guide = RequestPolicy::new(None, Routes::new(HashKey::Client, &routes));
        let is_idempotent = |target, lines| options(&guide, target, lines).1;
        let with_key = "Idempotency-Key: a\r\n";
        assert!(is_idempotent("/search", ""));
        assert!(!is_idempotent("/once", with_key));
        assert!(!is_idempotent("/", ""));
        assert!(!is_idempotent("/", with_key));
    }

    #[test]
    fn a_client_sets_its_timeout_in_seconds() {
        let timeout = |value: &str| seconds(value.as_bytes());
        assert_eq!(timeout("2"), Some(Duration::from_secs(2)));
        assert_eq!(timeout("0.25"), Some(Duration::from_millis(250)));
        for value in ["", ".", "2s", "-1", "1e3", "inf", "1.2.3", &"9".repeat(400)] {
            assert_eq!(timeout(value), None, "{value}");
        }
    }
}
