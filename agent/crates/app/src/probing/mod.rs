//! The requests with which the agent examines the app.
//!
//! - This file: one request, and how it can fail.
//! - `front_page`: the kind of response that the healthy site gives. No IO.

pub(crate) mod front_page;

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_types::candidacy::Symptom;
use basic_balancer::probe::{FailedCheck, PROBE_AGENT, ProbeConfig, request_once};
use http::header::{AGE, CONTENT_TYPE, COOKIE, HeaderName, SERVER, SET_COOKIE, VIA};

/// The bytes of cookies that a probe keeps. Servers refuse a header of twice that.
const COOKIE_BYTES_MAX: usize = 4096;

/// The head of a response.
pub(crate) type Head = http::Response<()>;

/// Why a check has failed.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) symptom: Symptom,
    pub(crate) message: String,
    /// The app itself responds, and not only a web server in front of it. Visitors then need not wait for its start.
    pub(crate) is_own: bool,
    /// The response has a status from 400 to 499.
    pub(crate) is_client_error: bool,
}

/// Makes requests as one returning visitor, so that an app does not open a session for each.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    cookies: BTreeMap<String, String>,
}

impl Fault {
    pub(crate) fn new(symptom: Symptom, message: impl ToString) -> Self {
        Self {
            symptom,
            message: message.to_string(),
            is_own: false,
            is_client_error: false,
        }
    }

    pub(crate) fn timed_out(limit: Duration) -> Self {
        Self::new(Symptom::Silent, FailedCheck::timed_out(limit))
    }

    /// A web server's own error pages are not JSON, and lack the `Retry-After` of a maintenance page.
    pub(crate) fn rejected(head: &Head) -> Self {
        let symptom = match head.status().as_u16() {
            502 => Symptom::Down,
            503 => Symptom::Unavailable,
            504 => Symptom::Silent,
            _ => Symptom::Error,
        };
        let is_json = header(head, CONTENT_TYPE).is_some_and(|kind| kind.contains("json"));
        let is_deliberate = is_json || head.headers().contains_key(http::header::RETRY_AFTER);
        Self {
            is_own: symptom == Symptom::Error || symptom == Symptom::Unavailable && is_deliberate,
            is_client_error: head.status().is_client_error(),
            ..Self::new(symptom, FailedCheck::rejected(head.status()))
        }
    }
}

impl Prober {
    /// `None` if the probe has passed, and is not of a kind that has a response.
    ///
    /// A request that is abandoned takes its cookies along, because a worker that hangs may keep their session locked.
    pub(crate) async fn request(&mut self, probe: &ProbeConfig) -> Result<Option<Head>, Fault> {
        let cookies = std::mem::take(&mut self.cookies);
        let mut probe = probe.clone();
        let line = Vec::from_iter(cookies.values().map(String::as_str)).join("; ");
        if !line.is_empty()
            && let Ok(value) = line.parse()
        {
            probe.options.headers.entry(COOKIE).or_insert(value);
        }
        let outcome = request_once(&probe).await;
        self.cookies = cookies;
        let head = outcome.map_err(|error| Fault::new(Symptom::Down, error))?;
        if let Some(head) = &head {
            self.keep_cookies(head);
        }
        Ok(head)
    }

    fn keep_cookies(&mut self, head: &Head) {
        let lines = head.headers().get_all(SET_COOKIE).iter();
        for pair in lines.filter_map(|line| line.to_str().ok()?.split(';').next()) {
            match pair.trim().split_once('=') {
                Some((name, "" | "\"\"" | "deleted")) => self.cookies.remove(name),
                Some((name, _)) => self.cookies.insert(name.to_owned(), pair.trim().to_owned()),
                None => None,
            };
        }
        if self.cookies.values().map(String::len).sum::<usize>() > COOKIE_BYTES_MAX {
            self.cookies.clear();
        }
    }
}

pub(crate) fn header(head: &Head, name: HeaderName) -> Option<&str> {
    head.headers().get(name)?.to_str().ok()
}

/// Whether the response has passed a server that can cache pages. nginx does not mark a response from its cache.
pub(crate) fn may_be_cached(head: &Head) -> bool {
    let is_web_server = |server: &str| {
        let server = server.to_ascii_lowercase();
        [
            "nginx",
            "openresty",
            "angie",
            "tengine",
            "apache",
            "caddy",
            "litespeed",
        ]
        .iter()
        .any(|name| server.contains(name))
    };
    [AGE, VIA]
        .iter()
        .any(|name| head.headers().contains_key(name))
        || header(head, SERVER).is_some_and(is_web_server)
}

/// The same probe with a URL that no cache has. nginx and Varnish ignore a request's `Cache-Control`.
pub(crate) fn uncached(probe: &ProbeConfig) -> ProbeConfig {
    let separator = if probe.path.query().is_some() {
        '&'
    } else {
        '?'
    };
    let path = format!(
        "{}{separator}{PROBE_AGENT}={:x}",
        probe.path,
        rand::random::<u64>()
    );
    ProbeConfig {
        path: path.parse().unwrap_or_else(|_| probe.path.clone()),
        ..probe.clone()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn head(status: u16, headers: &[(&str, &str)]) -> Head {
        let builder = http::Response::builder().status(status);
        headers
            .iter()
            .fold(builder, |builder, (name, value)| {
                builder.header(*name, *value)
            })
            .body(())
            .unwrap()
    }

    #[test]
    fn a_maintenance_page_is_the_apps_own_response() {
        assert!(Fault::rejected(&head(503, &[("retry-after", "600")])).is_own);
        assert!(!Fault::rejected(&head(503, &[])).is_own);
    }

    #[test]
    fn cookies_are_replaced_deleted_and_bounded() {
        let mut prober = Prober::default();
        let mut set = |line: &str| {
            prober.keep_cookies(&head(200, &[("set-cookie", line)]));
            Vec::from_iter(prober.cookies.values().cloned())
        };
        assert_eq!(set("id=1; Path=/"), ["id=1"]);
        assert_eq!(set("id=2=="), ["id=2=="]);
        assert_eq!(set("nonsense"), ["id=2=="]);
        assert!(set("id=; Max-Age=0").is_empty());
        assert!(set(&format!("id={}", "x".repeat(COOKIE_BYTES_MAX))).is_empty());
    }
}
