//! `ETag`, `If-Match` and `If-None-Match` (RFC 9110, section 13.1).

use axum::http::{HeaderMap, HeaderName, header};
use basic_sync::model::document::Revision;
use basic_sync::protocol::Condition;

use super::problem::Problem;

/// The value of one of the two headers.
enum Tags {
    Any,
    /// Those of the listed tags that can match a document.
    Listed(Vec<Revision>),
}

impl Tags {
    fn of(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        if !headers.contains_key(name) {
            return Ok(None);
        }
        let lines: Result<Vec<_>, _> = headers
            .get_all(name)
            .iter()
            .map(|line| line.to_str())
            .collect();
        let tags = lines
            .ok()
            .and_then(|lines| Self::parse(lines.join(",").trim(), name == header::IF_NONE_MATCH));
        tags.map(Some).ok_or_else(|| {
            Problem::bad_request(format!("{name} must be * or a list of quoted ETags"))
        })
    }

    fn parse(mut text: &str, weak_matches: bool) -> Option<Self> {
        match (text, text.parse()) {
            ("", _) => return None,
            ("*", _) => return Some(Self::Any),
            (_, Ok(unquoted)) => return Some(Self::Listed(vec![unquoted])),
            _ => {}
        }
        let mut revisions = Vec::new();
        loop {
            text = text.trim_start_matches([',', ' ', '\t']);
            if text.is_empty() {
                return Some(Self::Listed(revisions));
            }
            let weak = text.strip_prefix("W/");
            let (tag, rest) = weak.unwrap_or(text).strip_prefix('"')?.split_once('"')?;
            // A client that quotes the wildcard must not overwrite what it meant to protect.
            if tag == "*" {
                return None;
            }
            if weak.is_none() || weak_matches {
                revisions.extend(tag.parse::<Revision>().ok());
            }
            text = rest;
        }
    }

    fn matches(&self, current: Option<Revision>) -> bool {
        current.is_some_and(|current| match self {
            Self::Any => true,
            Self::Listed(revisions) => revisions.contains(&current),
        })
    }
}

/// The preconditions of a request.
pub(super) struct Preconditions {
    required: Option<Tags>,
    excluded: Option<Tags>,
}

impl Preconditions {
    /// Only `If-Match`: on a read, `If-None-Match` leads to 304 instead.
    pub(super) fn of_read(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            required: Tags::of(headers, &header::IF_MATCH)?,
            excluded: None,
        })
    }

    pub(super) fn of_write(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            excluded: Tags::of(headers, &header::IF_NONE_MATCH)?,
            ..Self::of_read(headers)?
        })
    }

    /// The equivalent condition of the store, if there is one.
    pub(super) fn simple(&self) -> Option<Condition> {
        match (&self.required, &self.excluded) {
            (None, None) => Some(Condition::Always),
            (Some(Tags::Any), None) => Some(Condition::Exists),
            (None, Some(Tags::Any)) => Some(Condition::Absent),
            (Some(Tags::Listed(tags)), None) if tags.len() == 1 => Some(Condition::Is(tags[0])),
            _ => None,
        }
    }

    pub(super) fn hold(&self, current: Option<Revision>) -> bool {
        self.required
            .as_ref()
            .is_none_or(|tags| tags.matches(current))
            && self
                .excluded
                .as_ref()
                .is_none_or(|tags| !tags.matches(current))
    }
}

/// The `ETag` header of a document.
pub(super) fn etag(revision: &Revision) -> (HeaderName, String) {
    (header::ETAG, format!("\"{revision}\""))
}
