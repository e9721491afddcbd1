//! Recognizes an access log's lines about the agent's successful probes, which would displace those about visitors.
//!
//! Only the first method, path and status of a line count. They precede the headers that a visitor chooses, so nobody
//! can hide another request by imitating a probe.

use std::collections::BTreeMap;

use basic_balancer::probe::PROBE_AGENT;
use parking_lot::Mutex;

/// The path of each health check, by what it checks. It is process-wide, like the queue of lines.
static PATHS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// Keeps the successful requests for `path`, the health check of `source`, out of the store.
pub fn omit_checks(source: String, path: &str) {
    PATHS.lock().insert(source, path.to_owned());
}

pub fn is_probe(line: &str) -> bool {
    match successful_get(line) {
        // Visitors request the front page too.
        Some("/") => line.contains(PROBE_AGENT),
        Some(path) => PATHS.lock().values().any(|health| health == path),
        None => false,
    }
}

/// The URL of the request, without the parameter with which a probe passes a cache.
fn successful_get(line: &str) -> Option<&str> {
    let (before, after) = line.split_once("GET")?;
    let is_path = |word: &&str| word.starts_with('/');
    let url = after.split([' ', '\t', '"']).find(is_path)?;
    let words = || line.split([' ', '\t', '"', '=', ',', ':', ')', '}']);
    let mut numbers = words()
        .filter(|word| word.len() == 3)
        .filter_map(|word| word.parse::<u16>().ok());
    if before.split([' ', '"']).any(|word| is_path(&word)) || !(200..400).contains(&numbers.next()?)
    {
        return None;
    }
    let is_marker = |parameter: &str| {
        parameter.split_once('=').is_some_and(|(name, value)| {
            name == PROBE_AGENT && u64::from_str_radix(value, 16).is_ok()
        })
    };
    let plain = url
        .rsplit_once(['?', '&'])
        .filter(|(_, last)| is_marker(last));
    Some(plain.map_or(url, |(plain, _)| plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_successful_checks_are_recognized() {
        omit_checks("stdout".to_owned(), "/health");
        for line in [
            r#"[02/Jan/2027 09:00:00] "GET /health HTTP/1.1" 200 204"#,
            r#"[GIN] 2027/01/02 | 200 | 21µs | ::1 | GET      "/health""#,
            "GET /health => generated 2 bytes in 1 msecs (HTTP/1.1 200)",
            r#"127.0.0.1 - - "GET /health?basic-agent-probe=1f HTTP/1.1" 200 2"#,
        ] {
            assert!(is_probe(line), "{line}");
            assert!(!is_probe(&line.replace("200", "503")));
            assert!(!is_probe(&line.replace("/health", "/health/tips")));
        }
        assert!(is_probe(
            r#""GET / HTTP/1.1" 302 0 "-" "basic-agent-probe""#
        ));
    }

    #[test]
    fn a_visitors_request_is_kept_whatever_its_headers() {
        for line in [
            r#""GET / HTTP/1.1" 200 5 "-" "Firefox""#,
            r#""GET /admin HTTP/1.1" 200 5 "-" "basic-agent-probe""#,
            r#""GET /?id=1&basic-agent-probe=1 HTTP/1.1" 200 5"#,
            r#""POST /login HTTP/1.1" 200 5 "-" "GET / basic-agent-probe""#,
        ] {
            assert!(!is_probe(line), "{line}");
        }
    }
}
