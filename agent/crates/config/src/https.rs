//! The keys of `[proxy]` for certificates from an ACME authority.

use std::net::SocketAddr;
use std::path::PathBuf;

use http::Uri;

use crate::address::Listed;
use crate::value::{Setting, ValueError};

/// The public names of the site, and the authority that certifies them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HttpsConfig {
    /// The address for challenges and the redirect to HTTPS.
    pub http_listen: Option<SocketAddr>,
    /// The address that it redirects to, if that is not the proxy's main one.
    pub https_listen: Option<SocketAddr>,
    /// In lower case, each once. Without any, no authority is contacted.
    pub domains: Vec<String>,
    /// The https URL of the authority's directory.
    pub directory: String,
    /// The account's contact address.
    pub email: Option<String>,
    /// The roots that verify the directory's server, instead of the system's.
    pub ca_file: Option<PathBuf>,
}

impl HttpsConfig {
    /// The most domains in one list.
    pub const DOMAINS_MAX: usize = <Domain as Listed>::MAX;

    /// Checks a domain as the setting does. The error says what is expected.
    pub fn parse_domain(text: &str) -> Result<String, &'static str> {
        let domain = Domain::from_text(text).map(|domain| domain.0);
        domain.map_err(|_| <Domain as Setting>::EXPECTED)
    }
}

#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(crate) struct Domain(pub(crate) String);

#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(crate) struct Directory(pub(crate) String);

#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(crate) struct Email(pub(crate) String);

impl Setting for Domain {
    const EXPECTED: &'static str = "a DNS name such as \"www.example.org\", not a wildcard or an IP address; write an international name in its xn-- form";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let domain = is_domain(text).then(|| Self(text.to_ascii_lowercase()));
        domain.ok_or_else(|| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

impl Listed for Domain {
    const EXPECTED: &'static str = "an array of DNS names such as [\"www.example.org\"]";
    /// Let's Encrypt issues 50 new certificates per registered domain and week.
    const MAX: usize = 50;
}

impl Setting for Directory {
    const EXPECTED: &'static str =
        "an https URL without a user name, such as \"https://acme.example.org/directory\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        if text.contains('@') {
            return Err(ValueError::malformed::<Self>("***"));
        }
        // RFC 8555, section 6.1, requires HTTPS.
        match text.parse::<Uri>() {
            Ok(url) if url.scheme_str() == Some("https") => Ok(Self(text.to_owned())),
            _ => Err(ValueError::malformed::<Self>(text)),
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

impl Setting for Email {
    const EXPECTED: &'static str = "one email address, such as \"ops@example.org\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        // Other characters would have a meaning in a `mailto:` URL (RFC 8555, section 7.3).
        let is_plain = |c: char| c.is_ascii_alphanumeric() || ".+-_'".contains(c);
        match text.split_once('@') {
            Some((user, host))
                if !user.is_empty() && user.chars().all(is_plain) && is_domain(host) =>
            {
                Ok(Self(text.to_owned()))
            }
            _ => Err(ValueError::malformed::<Self>(text)),
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let last = text.rsplit('.').next().unwrap_or(text);
    text.len() <= 253 && text.split('.').all(is_label) && !last.chars().all(|c| c.is_ascii_digit())
}
