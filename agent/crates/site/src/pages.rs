//! Requests some pages of the site, and compares them with another node's.
//!
//! Pages differ from one request to the next, by a time, a token or the host's name. So two pages count as the same if
//! they have the same status and type, and share most of their words. Words with digits are left out.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use basic_agent_cluster::instrumentation::logs;
use basic_agent_cluster::os::addresses;
use basic_agent_cluster::settings;
use basic_agent_config::{AppUrl, Config};
use basic_balancer::Target;
use basic_balancer::get::{GetError, HttpResponse, get};
use serde::{Deserialize, Serialize};

/// Some apps load their code on the first request.
const TIMEOUT: Duration = Duration::from_secs(20);
const NAMES_MAX: usize = 8;
const LINKS_MAX: usize = 6;
const WORDS_MAX: usize = 500;
const EXCERPT_CHARS_MAX: usize = 200;
/// Only this much of a page is examined.
const TEXT_MAX: usize = 256 << 10;

/// A page, as one node has served it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// One of `[public] names`. Without it, the request is made as a health check is.
    name: Option<String>,
    path: String,
    pub status: u16,
    media_type: String,
    words: BTreeSet<String>,
}

/// A way to the site.
pub struct Visitor<'a> {
    settings: &'a Config,
    target: Target,
}

impl<'a> Visitor<'a> {
    /// It reaches this node's `app`, even while the proxies keep other requests waiting.
    pub fn of_app(settings: &'a Config, app: &Target) -> Self {
        Self {
            settings,
            target: app.clone(),
        }
    }

    /// Surveys the site where visitors enter this node.
    pub async fn survey_public(settings: &'a Config) -> Result<(Self, Vec<Page>), String> {
        // A server that demands a client's certificate gives this one no response.
        if let Some(visitor) = Self::of_passed_port(settings)
            && let Ok(pages) = visitor.survey().await
        {
            return Ok((visitor, pages));
        }
        let visitor = Self::of_public_port(settings)?;
        let pages = visitor.survey().await?;
        Ok((visitor, pages))
    }

    /// Passthrough leaves loopback alone, so it uses the host's own address.
    fn of_passed_port(settings: &'a Config) -> Option<Self> {
        let port = [443, 80]
            .into_iter()
            .find(|port| settings.public.web_ports.contains(port))?;
        let own = addresses::outward(settings.peer.advertised(settings.peer.listen).ip())?;
        let address = SocketAddr::from((own, port));
        let target = if port == 443 {
            settings::own_tls(address, settings.public.names.first().map(String::as_str)).ok()?
        } else {
            address.into()
        };
        Some(Self { settings, target })
    }

    /// At the site's own port, or else at the proxy's.
    fn of_public_port(settings: &'a Config) -> Result<Self, String> {
        let own = settings.app.url.host_port().map(|address| address.port());
        let is_tls = matches!(settings.app.url, AppUrl::Https(_));
        let mut forwarded = settings.forwarded_ports();
        let passed_through = forwarded
            .find(|forwarded| is_tls && forwarded.local == own)
            .map(|forwarded| forwarded.port);
        let has = |port: &u16| {
            settings.public.ports.contains(port)
                || settings
                    .forwarded_ports()
                    .any(|forwarded| forwarded.port == *port)
        };
        let secure = passed_through.or(Some(443).filter(has));
        let plain = settings
            .public
            .ports
            .first()
            .copied()
            .or(Some(80).filter(has));
        let target = match (secure, plain) {
            (Some(port), _) => {
                let name = settings.public.names.first().map(String::as_str);
                settings::local_tls(port, name).map_err(|error| error.to_string())?
            }
            (None, Some(port)) => SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into(),
            (None, None) => settings.proxy.listen.into(),
        };
        Ok(Self { settings, target })
    }

    /// The health check, the front page with some of what it links to, and the front page of each of the site's names.
    pub async fn survey(&self) -> Result<Vec<Page>, String> {
        let front = self.get(None, "/").await?;
        let mut paths = links(&front);
        paths.push(self.settings.app.health.as_str().to_owned());
        paths.retain(|path| path != "/");
        let mut pages = vec![Page::of(None, "/", &front)];
        for path in paths {
            // A link may lead to a stream or a large download, which says nothing about another node.
            if let Ok(response) = self.get(None, &path).await {
                pages.push(Page::of(None, &path, &response));
            }
        }
        for name in self.settings.public.names.iter().take(NAMES_MAX) {
            if let Ok(response) = self.get(Some(name), "/").await {
                pages.push(Page::of(Some(name), "/", &response));
            }
        }
        Ok(pages)
    }

    /// Returns how the first page that differs from `expected` does so.
    pub async fn compare(&self, expected: &[Page]) -> Result<(), String> {
        for page in expected {
            let name = page.name.as_deref();
            let response = self.get(name, &page.path).await?;
            if let Some(difference) = page.difference(&Page::of(name, &page.path, &response)) {
                let request = request_line(name, &page.path);
                return Err(format!("{request} {difference}{}", excerpt(&response)));
            }
        }
        Ok(())
    }

    async fn get(&self, name: Option<&str>, path: &str) -> Result<HttpResponse, String> {
        let mut headers = self.settings.app.probe_options().headers;
        let mut target = self.target.clone();
        if let Some(name) = name {
            headers.remove("host");
            target = target.with_server_name(name);
        }
        let own = self.settings.app.url.host_port().map(ToString::to_string);
        let host = name
            .map(str::to_owned)
            .or(own)
            .unwrap_or_else(|| target.host());
        let failed = |error: GetError| format!("{} fails: {error}", request_line(name, path));
        get(&target, &host, path, headers, TIMEOUT)
            .await
            .map_err(failed)
    }
}

impl Page {
    fn of(name: Option<&str>, path: &str, response: &HttpResponse) -> Self {
        let media_type = response.header("content-type").unwrap_or_default();
        let media_type = media_type.split(';').next().unwrap_or_default().trim();
        Self {
            name: name.map(str::to_owned),
            path: path.to_owned(),
            status: response.status.as_u16(),
            media_type: media_type.to_ascii_lowercase(),
            words: words(&text_of(response)),
        }
    }

    /// `self` is the writer's.
    fn difference(&self, other: &Self) -> Option<String> {
        let shared = self.words.intersection(&other.words).count();
        if other.status != self.status {
            Some(format!(
                "returns {}, and {} on the writer",
                other.status, self.status
            ))
        } else if other.media_type != self.media_type {
            Some(format!(
                "returns {:?}, and {:?} on the writer",
                other.media_type, self.media_type
            ))
        } else if 2 * shared
            < self
                .words
                .len()
                .min(other.words.len())
                .max(self.words.len() / 2)
        {
            Some("returns another page than on the writer".to_owned())
        } else {
            None
        }
    }
}

fn request_line(name: Option<&str>, path: &str) -> String {
    format!("GET {}{path}", name.unwrap_or_default())
}

fn text_of(response: &HttpResponse) -> String {
    let body = &response.body;
    String::from_utf8_lossy(&body[..body.len().min(TEXT_MAX)]).into_owned()
}

/// What an error page says, which often names the cause. It is empty for other pages.
fn excerpt(response: &HttpResponse) -> String {
    let text = text_of(response);
    let words = Vec::from_iter(
        outside_tags(&text)
            .flat_map(str::split_whitespace)
            .take(WORDS_MAX),
    );
    if response.status.as_u16() < 400 || words.is_empty() {
        return String::new();
    }
    let said = String::from_iter(
        logs::redact(&words.join(" "))
            .chars()
            .take(EXCERPT_CHARS_MAX),
    );
    format!("; the page says: {said}")
}

fn outside_tags(text: &str) -> impl Iterator<Item = &str> {
    text.split('<')
        .enumerate()
        .map(|(index, part)| match index {
            0 => part,
            _ => part.split_once('>').map_or("", |(_, rest)| rest),
        })
}

/// The first words of a page, without its tags, which all pages share.
fn words(text: &str) -> BTreeSet<String> {
    let all = outside_tags(text).flat_map(|passage| passage.split(|c: char| !c.is_alphanumeric()));
    let plain =
        all.filter(|word| !word.is_empty() && word.len() <= 64 && !word.contains(char::is_numeric));
    plain.take(WORDS_MAX).map(str::to_owned).collect()
}

/// The paths of this site to which a page redirects, or that it links to or embeds.
fn links(page: &HttpResponse) -> Vec<String> {
    let text = text_of(page);
    let attributes = ["href=\"", "src=\""].into_iter();
    let values = attributes.flat_map(|name| text.split(name).skip(1).take(LINKS_MAX));
    let values = values.filter_map(|rest| rest.split(['"', '#']).next());
    let is_own =
        |link: &&str| link.starts_with('/') && !link.starts_with("//") && !link.contains('&');
    let all = page.header("location").into_iter().chain(values);
    let own = BTreeSet::from_iter(all.filter(is_own));
    own.into_iter().take(LINKS_MAX).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, text: &str) -> HttpResponse {
        HttpResponse {
            status: status.try_into().unwrap(),
            headers: Default::default(),
            body: text.to_owned().into(),
        }
    }

    fn differs(writers: &str, status: u16, other: &str) -> bool {
        let page = |status, text| Page::of(None, "/", &response(status, text));
        page(200, writers)
            .difference(&page(status, other))
            .is_some()
    }

    #[test]
    fn a_page_may_change_but_not_be_another() {
        let shop =
            "<html><title>The shop</title><p>Orders today: 17, on host alpha at 12:00</p></html>";
        assert!(!differs(
            shop,
            200,
            &shop.replace("17", "18").replace("alpha", "beta")
        ));
        assert!(!differs("v1 n1", 200, "v1 n2"));
        assert!(differs(shop, 500, shop));
        assert!(differs(
            shop,
            200,
            "<html><title>Welcome to nginx!</title><p>It is installed.</p></html>"
        ));
        assert!(differs(shop, 200, ""));
    }

    #[test]
    fn only_the_sites_own_paths_are_followed() {
        let page = r##"<a href="/about#team"></a><a href="//a.test/"></a><a href="https://b.test/"></a><img src="/a.png">"##;
        assert_eq!(links(&response(200, page)), ["/a.png", "/about"]);
    }
}
