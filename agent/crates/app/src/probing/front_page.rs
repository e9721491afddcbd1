//! The kind of response that the healthy site gives at `/`. No IO.
//!
//! An app that lacks its settings, or whose schema is not its code's, often redirects every page to an installer. A
//! redirect is a healthy status, so only the comparison with earlier responses shows that.

use std::time::{Duration, Instant};

use http::Uri;
use http::header::{ACCEPT_RANGES, HeaderName, LAST_MODIFIED, LOCATION};
use serde::{Deserialize, Serialize};

use super::{Head, header};

/// A new redirect that lasts this long is intended.
const ADOPTION_TIME: Duration = Duration::from_secs(600);
/// After a change, the front page must keep its kind for this long before that is expected again.
const SETTLING_TIME: Duration = Duration::from_secs(24 * 3600);
const PATH_BYTES_MAX: usize = 200;

/// A kind of response. The cluster stores the usual one as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PageKind {
    Page,
    /// A redirect to this path of the same site.
    Redirect(String),
    /// As the usual kind: it has changed lately, so any is accepted.
    Varying,
}

/// Compares one process's responses with the usual kind.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The kind of the last responses, and the time of the first of them.
    streak: Option<(PageKind, Instant)>,
    diverted_since: Option<Instant>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Judgement {
    Usual,
    /// The response is acceptable, and this is the usual kind from now on.
    Learn(PageKind),
    /// The front page redirects to this path, and should not.
    Diverted(String),
}

impl PageKind {
    /// The kind of the response to a request for `path` at `host`. `None` for an error, and for a redirect to HTTPS or
    /// to another name, which says nothing about the app.
    pub(crate) fn of(head: &Head, host: &str, path: &str) -> Option<Self> {
        if head.status().is_success() {
            return Some(Self::Page);
        }
        let location = header(head, LOCATION).filter(|_| head.status().is_redirection())?;
        let location = location.split(['?', '#', ';']).next()?;
        let target = if let Some((_, rest)) = location.split_once("//") {
            let url: Uri = format!("http://{rest}").parse().ok()?;
            let own: Uri = format!("http://{host}").parse().ok()?;
            (url.host() == own.host()).then(|| url.path().to_owned())?
        } else if location.starts_with('/') {
            location.to_owned()
        } else {
            format!(
                "{}/{}",
                path.rsplit_once('/')?.0,
                location.trim_start_matches("./")
            )
        };
        (target != path && target.len() <= PATH_BYTES_MAX).then_some(Self::Redirect(target))
    }
}

/// The query of a redirect's target with its `?`, or nothing. The page may fail without it.
pub(crate) fn redirect_query(head: &Head) -> &str {
    let location = header(head, LOCATION).unwrap_or_default();
    let url = location.split_once('#').map_or(location, |(url, _)| url);
    url.find('?').map_or("", |start| &url[start..])
}

/// Whether a web server may have sent the page from a file, as for a single-page app. It then shows nothing about the app.
pub(crate) fn is_file(head: &Head) -> bool {
    let has = |name: HeaderName| head.headers().contains_key(name);
    has(LAST_MODIFIED) && (has(ACCEPT_RANGES) || has(http::header::ETAG))
}

impl Comparison {
    /// Makes the current kind count from `now`.
    pub(crate) fn begin_anew(&mut self, now: Instant) {
        if let Some((_, since)) = &mut self.streak {
            *since = now;
        }
    }

    pub(crate) fn has_seen_any(&self) -> bool {
        self.streak.is_some()
    }
    /// `usual` is `None` until a node has learnt it. A redirect is not adopted while `others_serve` the usual page.
    pub(crate) fn judge(
        &mut self,
        seen: PageKind,
        usual: Option<&PageKind>,
        others_serve: bool,
        now: Instant,
    ) -> Judgement {
        self.streak.take_if(|(kind, _)| *kind != seen);
        let is_repeated = self.streak.is_some();
        let since = self.streak.get_or_insert((seen.clone(), now)).1;
        let diverted_since = self.diverted_since.take().unwrap_or(now);
        match (usual, seen) {
            (None, seen) if is_repeated => Judgement::Learn(seen),
            (Some(PageKind::Varying), seen) if now >= since + SETTLING_TIME => {
                Judgement::Learn(seen)
            }
            (None | Some(PageKind::Varying), _) => Judgement::Usual,
            (Some(usual), seen) if *usual == seen => Judgement::Usual,
            (_, PageKind::Redirect(path))
                if others_serve || now < diverted_since + ADOPTION_TIME =>
            {
                self.diverted_since = Some(diverted_since);
                Judgement::Diverted(path)
            }
            _ => Judgement::Learn(PageKind::Varying),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::head;
    use super::*;

    fn redirect(path: &str) -> PageKind {
        PageKind::Redirect(path.to_owned())
    }

    #[test]
    fn a_redirect_keeps_its_query_and_loses_its_fragment() {
        for (location, query) in [
            ("/login?next=/a?b#top", "?next=/a?b"),
            ("/app#/list?page=2", ""),
            ("/login", ""),
        ] {
            assert_eq!(redirect_query(&head(302, &[("location", location)])), query);
        }
    }

    #[test]
    fn only_a_redirect_to_another_path_of_the_site_has_a_kind() {
        let kind =
            |location| PageKind::of(&head(302, &[("location", location)]), "shop.test:8080", "/");
        for location in [
            "install.php",
            "./install.php",
            "/install.php?from=https://a/",
            "https://shop.test/install.php",
            "//shop.test/install.php",
        ] {
            assert_eq!(kind(location), Some(redirect("/install.php")), "{location}");
        }
        for location in [
            "https://shop.test/",
            "https://shop.test",
            "https://login.test/sso",
            "?lang=en",
            "",
            "http://[",
        ] {
            assert_eq!(kind(location), None, "{location}");
        }
    }

    #[test]
    fn a_kind_is_learnt_only_once_it_repeats() {
        let mut comparison = Comparison::default();
        let mut judge = |seen| comparison.judge(seen, None, false, Instant::now());
        assert_eq!(judge(redirect("/pad/a")), Judgement::Usual);
        assert_eq!(judge(redirect("/pad/b")), Judgement::Usual);
        assert_eq!(
            judge(redirect("/pad/b")),
            Judgement::Learn(redirect("/pad/b"))
        );
    }

    #[test]
    fn a_new_redirect_is_a_fault_until_it_has_lasted_with_no_alternative() {
        let now = Instant::now();
        for usual in [PageKind::Page, redirect("/login")] {
            let mut comparison = Comparison::default();
            let mut judge = |others_serve, now| {
                comparison.judge(redirect("/setup"), Some(&usual), others_serve, now)
            };
            let diverted = Judgement::Diverted("/setup".to_owned());
            assert_eq!(judge(false, now), diverted);
            assert_eq!(judge(true, now + ADOPTION_TIME), diverted);
            assert_eq!(
                judge(false, now + ADOPTION_TIME),
                Judgement::Learn(PageKind::Varying)
            );
        }
    }

    #[test]
    fn a_page_in_place_of_a_redirect_does_not_make_that_redirect_a_fault() {
        let now = Instant::now();
        let mut comparison = Comparison::default();
        assert_eq!(
            comparison.judge(PageKind::Page, Some(&redirect("/login")), false, now),
            Judgement::Learn(PageKind::Varying)
        );
        assert_eq!(
            comparison.judge(redirect("/login"), Some(&PageKind::Varying), false, now),
            Judgement::Usual
        );
    }
}
