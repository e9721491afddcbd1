//! Addresses: `host:port`, URLs of host and port, socket files, networks, and the path of a health check.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use http::uri::{PathAndQuery, Scheme, Uri};
use ipnet::IpNet;
use toml_edit::{Array, Value};

use super::value::{FlagShape, Setting, UrlFault, ValueError};

/// Longest DNS name in text form (RFC 1035, section 2.3.4).
const HOST_MAX: usize = 253;
/// Maximum length of a socket path in bytes: the kernel's limit, without the terminating NUL
/// (unix(7)).
const SOCKET_PATH_MAX: usize = 107;
/// Maximum number of seeds. Any one leads to the whole cluster, so a longer list is a mistake.
const SEEDS_MAX: usize = 256;

/// A host, by address or by name, and a port other than 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    host: String,
    port: u16,
}

impl HostPort {
    /// The host: a DNS name, or an address without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The address, if the host is one and no name has to be resolved.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        self.host
            .parse::<IpAddr>()
            .ok()
            .map(|ip| SocketAddr::new(ip, self.port))
    }

    /// Whether the host surely is this machine: a loopback address, or `localhost` (RFC 6761, section 6.3).
    pub fn is_loopback(&self) -> bool {
        match self.host.parse::<IpAddr>() {
            Ok(ip) => ip.is_loopback(),
            Err(_) => self.host.eq_ignore_ascii_case("localhost"),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        // Digits only: the parser of integers would take a sign.
        let digits = Some(port).filter(|port| port.bytes().all(|b| b.is_ascii_digit()))?;
        let port = digits.parse().ok().filter(|port| *port != 0)?;
        let host = match host.strip_prefix('[') {
            Some(rest) => rest
                .strip_suffix(']')?
                .parse::<Ipv6Addr>()
                .ok()?
                .to_string(),
            None if is_host_name(host) => host.to_owned(),
            None => return None,
        };
        let host_port = Self { host, port };
        let unspecified = host_port
            .socket_address()
            .is_some_and(|a| a.ip().is_unspecified());
        (!unspecified).then_some(host_port)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for HostPort {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        <Self as Setting>::from_text(text)
    }
}

impl Setting for HostPort {
    const EXPECTED: &'static str =
        "host:port such as \"10.0.0.2:9400\" or \"basic.example.org:9400\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::parse(text).ok_or_else(|| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

/// A value type that a key can hold a list of.
pub(super) trait Listed: Setting {
    /// The description used in "expected …" errors.
    const EXPECTED: &'static str;
    /// The maximum length of the list.
    const MAX: usize;
}

/// Another agent's peer address. The port defaults to 9400.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(super) struct Seed(pub(super) HostPort);

impl Setting for Seed {
    const EXPECTED: &'static str = HostPort::EXPECTED;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        // An IPv6 address needs its brackets: `::1:9400` could be read both ways.
        let seed = HostPort::parse(text).or_else(|| HostPort::parse(&format!("{text}:9400")));
        seed.map(Self)
            .ok_or_else(|| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.0.to_string()
    }
}

impl Listed for Seed {
    const EXPECTED: &'static str =
        "an array of host:port such as [\"10.0.0.2:9400\", \"basic.example.org:9400\"]";
    const MAX: usize = SEEDS_MAX;
}

impl Listed for IpNet {
    const EXPECTED: &'static str = "an array of networks such as [\"10.0.0.0/8\"]";
    const MAX: usize = 1000;
}

impl Setting for IpNet {
    const EXPECTED: &'static str = "a network such as \"10.0.0.0/8\", or an address";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let network = text
            .parse()
            .or_else(|_| text.parse().map(|one: IpAddr| one.into()));
        network.map_err(|_| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

impl<T: Listed> Setting for Vec<T> {
    const EXPECTED: &'static str = <T as Listed>::EXPECTED;
    const FLAG_SHAPE: FlagShape = FlagShape::Many;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        // A flag may spell a list as the file does. As one item, that text would be a pattern that matches nothing.
        if let Ok(Value::Array(array)) = text.parse()
            && array.iter().all(Value::is_str)
        {
            return Self::from_toml(&Value::Array(array));
        }
        let texts: Vec<_> = text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect();
        listed(texts.into_iter().map(T::from_text))
    }

    fn to_text(&self) -> String {
        let texts: Vec<_> = self.iter().map(T::to_text).collect();
        texts.join(",")
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        if let Some(text) = value.as_str() {
            return Self::from_text(text);
        }
        let array = value
            .as_array()
            .ok_or_else(|| ValueError::wrong_type::<Self>(value))?;
        listed(
            array
                .iter()
                .map(T::from_toml)
                .collect::<Vec<_>>()
                .into_iter(),
        )
    }

    fn to_redacted_toml(&self) -> Value {
        Value::from(self.iter().map(T::to_redacted_toml).collect::<Array>())
    }

    fn to_toml(&self) -> Value {
        Value::from(self.iter().map(T::to_text).collect::<Array>())
    }
}

/// A server's base URL: `http://host:port`, without a path or query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HttpUrl(HostPort, &'static str);

impl HttpUrl {
    /// Host and port; the port of a URL without one is 80.
    pub fn host_port(&self) -> &HostPort {
        &self.0
    }

    /// The URL of a server on this host that listens at `address`: a server on every interface is reached by loopback.
    pub fn of_listener(address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        Self(
            HostPort {
                host: ip.to_string(),
                port: address.port(),
            },
            "http",
        )
    }

    /// Parses a URL.
    ///
    /// # Errors
    /// The URL is anything other than `http` with a host and port.
    pub fn parse(text: &str) -> Result<Self, UrlFault> {
        host_port_of(text, &Scheme::HTTP, ":80").map(|address| Self(address, "http"))
    }

    /// Like [`HttpUrl::parse`], but also accepts `https`.
    pub fn parse_api(text: &str) -> Result<Self, UrlFault> {
        match host_port_of(text, &Scheme::HTTPS, ":443") {
            Err(UrlFault::Scheme) => Self::parse(text),
            address => Ok(Self(address?, "https")),
        }
    }

    /// Whether the scheme is `https`.
    pub fn is_https(&self) -> bool {
        self.1 == "https"
    }
}

/// Host and port of a URL that has this scheme and nothing more.
fn host_port_of(text: &str, scheme: &Scheme, port_default: &str) -> Result<HostPort, UrlFault> {
    let uri: Uri = text.parse().map_err(|_| UrlFault::Malformed)?;
    let authority = uri.authority().ok_or(UrlFault::Malformed)?;
    if uri.scheme().ok_or(UrlFault::Malformed)? != scheme {
        return Err(UrlFault::Scheme);
    }
    if authority.as_str().contains('@') {
        return Err(UrlFault::UserInfo);
    }
    if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
        return Err(UrlFault::Path);
    }
    // An authority without a port, or with an empty one, has the port of the scheme (RFC 9110, section 4.2.1).
    let host = authority.host();
    let port = authority
        .as_str()
        .strip_prefix(host)
        .ok_or(UrlFault::Host)?;
    let port = if matches!(port, "" | ":") {
        port_default
    } else {
        port
    };
    HostPort::parse(&format!("{host}{port}")).ok_or(UrlFault::Host)
}

impl fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.1, self.0)
    }
}

impl Setting for HttpUrl {
    const EXPECTED: &'static str = "a URL such as \"http://127.0.0.1:8080\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::parse(text).map_err(|fault| ValueError::Url {
            value: text.to_owned(),
            fault,
        })
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

/// The address of the local app.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum AppUrl {
    /// At `http://host:port`.
    Http(HttpUrl),
    /// At `https://host:port`.
    Https(HostPort),
    /// At a socket file of this host, `unix:/path`.
    Unix(PathBuf),
}

impl AppUrl {
    /// Host and port, unless it is a socket file.
    pub fn host_port(&self) -> Option<&HostPort> {
        match self {
            Self::Http(url) => Some(url.host_port()),
            Self::Https(host) => Some(host),
            Self::Unix(_) => None,
        }
    }

    /// Describes `path` on the app, for messages.
    pub fn at(&self, path: &str) -> String {
        match self {
            Self::Http(_) | Self::Https(_) => format!("{self}{path}"),
            Self::Unix(_) => format!("{path} at {self}"),
        }
    }

    /// A `curl` command that requests `path` from the app.
    pub fn curl(&self, path: &str) -> String {
        match self {
            Self::Http(url) => format!("curl -i {url}{path}"),
            Self::Https(_) => format!("curl -ik {self}{path}"),
            Self::Unix(file) => {
                let file = file.display();
                format!("curl -i --unix-socket '{file}' http://localhost{path}")
            }
        }
    }
}

impl fmt::Display for AppUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(url) => url.fmt(f),
            Self::Https(host) => write!(f, "https://{host}"),
            Self::Unix(file) => write!(f, "unix:{}", file.display()),
        }
    }
}

impl Setting for AppUrl {
    const EXPECTED: &'static str = "a URL such as \"http://127.0.0.1:8080\", \"https://127.0.0.1:8443\" or \"unix:/run/app.sock\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let local = text
            .strip_prefix(':')
            .map(|port| format!("127.0.0.1:{port}"));
        if let Some(host) =
            HostPort::parse(local.as_deref().unwrap_or(text)).filter(|host| host.host != "unix")
        {
            return Ok(Self::Http(HttpUrl(host, "http")));
        }
        let Some(path) = text.strip_prefix("unix:") else {
            let encrypted = host_port_of(text, &Scheme::HTTPS, ":443").map(Self::Https);
            let url = match encrypted {
                Err(UrlFault::Scheme) => HttpUrl::parse(text).map(Self::Http),
                other => other,
            };
            return url.map_err(|fault| match fault {
                UrlFault::Scheme => ValueError::malformed::<Self>(text),
                fault => ValueError::Url {
                    value: text.to_owned(),
                    fault,
                },
            });
        };
        let is_plain = !path.contains(|c: char| c.is_control() || c == '\'');
        if path.starts_with('/') && path.len() <= SOCKET_PATH_MAX && is_plain {
            Ok(Self::Unix(path.into()))
        } else {
            Err(ValueError::malformed::<Self>(text))
        }
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

/// The path of a health check, with an optional query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HealthPath(String);

impl HealthPath {
    /// The path; it begins with `/`.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for HealthPath {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        <Self as Setting>::from_text(text)
    }
}

impl Setting for HealthPath {
    const EXPECTED: &'static str = "a path such as \"/health\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        // With a colon it may be a URL or an address.
        let is_relative = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && !text.contains(':');
        let path = if is_relative {
            format!("/{text}")
        } else {
            text.to_owned()
        };
        let valid = path.starts_with('/')
            && !path.contains(|c: char| c == '#' || c.is_whitespace())
            && path
                .parse::<PathAndQuery>()
                .is_ok_and(|parsed| parsed.as_str() == path);
        if valid {
            Ok(Self(path))
        } else {
            Err(ValueError::malformed::<Self>(text))
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

fn listed<T: Listed>(
    items: impl ExactSizeIterator<Item = Result<T, ValueError>>,
) -> Result<Vec<T>, ValueError> {
    if items.len() > T::MAX {
        return Err(ValueError::TooMany {
            count: items.len(),
            max: T::MAX,
        });
    }
    items.collect()
}

/// Letters, digits, hyphens and underscores in labels of 1 to 63, as resolvers take them. A name of digits and dots
/// alone has to be an IPv4 address: some resolvers would read `10.1` as 10.0.0.1.
fn is_host_name(host: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    let only_digits = host.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    if only_digits {
        return host.parse::<Ipv4Addr>().is_ok();
    }
    host.len() <= HOST_MAX
        && host
            .strip_suffix('.')
            .unwrap_or(host)
            .split('.')
            .all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_names_or_addresses_with_a_port() {
        for good in [
            "10.0.0.2:9400",
            "basic.example.org:1",
            "[::1]:65535",
            "my_host:80",
            "a.b.:7",
        ] {
            assert_eq!(
                HostPort::from_text(good).map(|h| h.to_string()).as_deref(),
                Ok(good)
            );
        }
        for bad in [
            "",
            ":9400",
            "host",
            "host:",
            "host:0",
            "host:65536",
            "host:+1",
            "::1:9400",
            "[::1]",
            "[x]:1",
            "10.1:9400",
            "999.0.0.1:1",
            "a b:1",
            "-:x",
            "a..b:1",
            "http://a:1",
            "0.0.0.0:1",
            "[::]:1",
        ] {
            assert!(
                HostPort::from_text(bad).is_err(),
                "{bad:?} was taken for host:port"
            );
        }
    }

    #[test]
    fn loopback_is_distinguished_from_other_hosts() {
        for (text, loopback) in [
            ("127.0.0.2:1", true),
            ("[::1]:1", true),
            ("LocalHost:1", true),
            ("10.0.0.1:1", false),
        ] {
            assert_eq!(
                HostPort::from_text(text).map(|h| h.is_loopback()),
                Ok(loopback),
                "{text}"
            );
        }
    }

    #[test]
    fn an_app_url_without_a_port_has_port_80() {
        assert_eq!(
            HttpUrl::from_text("http://[::1]").unwrap().to_string(),
            "http://[::1]:80"
        );
        assert_eq!(
            HttpUrl::from_text("http://app/").unwrap().to_string(),
            "http://app:80"
        );
        assert_eq!(
            HttpUrl::from_text("HTTP://app:8080").unwrap().to_string(),
            "http://app:8080"
        );
    }

    #[test]
    fn an_invalid_app_url_is_refused_with_the_reason() {
        for (text, fault) in [
            ("", UrlFault::Malformed),
            ("127.0.0.1:8080", UrlFault::Malformed),
            ("/health", UrlFault::Malformed),
            ("https://127.0.0.1:8080", UrlFault::Scheme),
            ("http://user@127.0.0.1:8080", UrlFault::UserInfo),
            ("http://127.0.0.1:8080/api", UrlFault::Path),
            ("http://127.0.0.1:8080/?a=b", UrlFault::Path),
            ("http://0.0.0.0:8080", UrlFault::Host),
            ("http://127.0.0.1:0", UrlFault::Host),
            ("http://127.0.0.1:99999", UrlFault::Host),
        ] {
            let expected = ValueError::Url {
                value: text.to_owned(),
                fault,
            };
            assert_eq!(HttpUrl::from_text(text), Err(expected));
        }
    }

    #[test]
    fn an_app_address_is_a_url_or_an_absolute_socket_path() {
        let app = AppUrl::from_text("http://127.0.0.1:80").unwrap();
        assert_eq!(app.curl("/up"), "curl -i http://127.0.0.1:80/up");
        let app = AppUrl::from_text("https://app").unwrap();
        assert_eq!(app.at("/up"), "https://app:443/up");
        let app = AppUrl::from_text("unix:/run/app.sock").unwrap();
        assert_eq!(app, AppUrl::Unix("/run/app.sock".into()));
        assert_eq!(app.to_text(), "unix:/run/app.sock");
        assert_eq!(app.at("/up"), "/up at unix:/run/app.sock");
        assert!(app.curl("/up").contains("--unix-socket '/run/app.sock'"));
        let long = format!("unix:/{}", "x".repeat(SOCKET_PATH_MAX));
        for bad in [
            "unix:",
            "unix:app.sock",
            "unix:/a\nb",
            long.as_str(),
            "app.sock",
            "ftp://127.0.0.1:80",
            "https://127.0.0.1/up",
        ] {
            assert!(AppUrl::from_text(bad).is_err(), "{bad:?} was taken");
        }
    }

    #[test]
    fn a_health_path_may_have_a_query() {
        for good in ["/", "/health", "/health?deep=1"] {
            assert_eq!(
                HealthPath::from_text(good).map(|p| p.0).as_deref(),
                Ok(good)
            );
        }
        for bad in ["", "a:80/health", "http://a/", "/a b", "/a#b", "/a\r\nX: y"] {
            assert!(
                HealthPath::from_text(bad).is_err(),
                "{bad:?} was taken for a path"
            );
        }
    }
}
