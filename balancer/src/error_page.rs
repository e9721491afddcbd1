//! The HTML page that browsers get instead of problem+json, and the switch that shows it for every request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwapOption;

use crate::http1::Request;

const BUILT_IN: &str = include_str!("error_page.html");
pub(crate) const MAINTENANCE_MESSAGE: &str =
    "This site is down for maintenance. Please try again later.";

/// A proxy's error page and maintenance mode. Clones share them, and a change applies to the next request.
#[derive(Clone, Debug, Default)]
pub struct ErrorPage(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    template: ArcSwapOption<String>,
    is_in_maintenance: AtomicBool,
}

impl ErrorPage {
    /// Replaces the page; `None` restores the built-in one.
    ///
    /// `{{status}}`, `{{title}}`, `{{message}}` and `{{request_id}}` are filled in. Other text stays as it is.
    pub fn set_template(&self, template: Option<String>) {
        self.0.template.store(template.map(Arc::new));
    }

    /// During maintenance every new request gets a 503 response, and none reaches an endpoint.
    pub fn set_maintenance(&self, is_on: bool) {
        self.0.is_in_maintenance.store(is_on, Relaxed);
    }

    /// Whether the maintenance mode is on.
    pub fn is_in_maintenance(&self) -> bool {
        self.0.is_in_maintenance.load(Relaxed)
    }

    /// The page of the maintenance mode, for a caller that responds without the proxy.
    pub fn maintenance_html(&self) -> String {
        self.render(&[
            ("{{status}}", "503"),
            ("{{title}}", "Service Unavailable"),
            ("{{message}}", MAINTENANCE_MESSAGE),
            ("{{request_id}}", ""),
        ])
    }

    /// Replaces each placeholder with its escaped value.
    pub(crate) fn render(&self, values: &[(&str, &str)]) -> String {
        let template = self.0.template.load();
        let template = template.as_deref().map_or(BUILT_IN, String::as_str);
        let fill = |page: String, (name, value): &(&str, &str)| page.replace(name, &escape(value));
        values.iter().fold(template.to_owned(), fill)
    }
}

/// Whether a browser loads a page. A script's `fetch` or XHR call may ask for HTML too, but it reads errors itself.
pub(crate) fn is_page_load(request: &Request<'_, '_>) -> bool {
    let has = |name: &str, test: fn(&[u8]) -> bool| {
        let mut lines = request.fields.iter();
        lines.any(|(_, line)| line.name.eq_ignore_ascii_case(name) && test(line.value))
    };
    has("accept", prefers_html)
        && !has("sec-fetch-mode", |mode| mode == b"cors")
        && !has("x-requested-with", |client| client == b"XMLHttpRequest")
}

/// Whether HTML comes first in an `Accept` header.
fn prefers_html(accept: &[u8]) -> bool {
    // Java's HttpURLConnection sends this by default, also to an API.
    const JAVA: &[u8] = b"text/html, image/gif, image/jpeg, *";
    let first = accept.split(|byte| *byte == b',').next().unwrap_or(accept);
    first.trim_ascii().eq_ignore_ascii_case(b"text/html") && !accept.starts_with(JAVA)
}

/// A request id can come from the client, so nothing in it may act as markup or as a placeholder.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii_alphanumeric() || " .,-_".contains(c) {
            escaped.push(c);
        } else {
            escaped.push_str(&format!("&#{};", u32::from(c)));
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_asks_for_html_first_gets_it() {
        assert!(prefers_html(b"text/html"));
        assert!(prefers_html(b"text/html,application/xhtml+xml,*/*;q=0.8"));
        for other in [
            "",
            "*/*",
            "application/json, text/html",
            "text/html;q=0, */*",
            "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",
        ] {
            assert!(!prefers_html(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn values_stay_text() {
        let page = ErrorPage::default();
        page.set_template(Some("{{a}} {{b}} {{c}}".into()));
        let rendered = page.render(&[("{{a}}", "<{{b}}"), ("{{b}}", "x")]);
        assert_eq!(rendered, "&#60;&#123;&#123;b&#125;&#125; x {{c}}");
    }
}
