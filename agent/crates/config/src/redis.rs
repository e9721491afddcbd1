//! The `[redis]` settings.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use toml_edit::Value;

use crate::hook::CommandLine;
use crate::value::{Setting, ValueError};

const PORT_DEFAULT: u16 = 6379;

/// The Redis server that the agent runs.
#[derive(Debug, Clone, PartialEq)]
pub struct RedisConfig {
    /// Where the relay listens, and an administrator's account.
    pub url: RedisUrl,
    /// A file that contains the password for `url`.
    pub password_file: Option<PathBuf>,
    /// The server's directory.
    pub data_dir: PathBuf,
    /// The server and its options. Empty for the installed one.
    pub command: CommandLine,
    /// A Unix socket that also leads to the writer.
    pub socket: Option<PathBuf>,
    /// Further addresses that lead to the writer.
    pub listen: Vec<SocketAddr>,
}

/// `redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`. `Debug` and `Display` hide its password.
#[derive(Clone, PartialEq, Eq, PartialOrd)]
pub struct RedisUrl {
    text: String,
    /// A loopback address, or `localhost`.
    pub host: String,
    /// Not zero.
    pub port: u16,
    /// An ACL user other than the default one.
    pub user: Option<String>,
    /// Never log it.
    pub password: Option<String>,
}

impl RedisUrl {
    fn parse(text: &str) -> Option<Self> {
        let rest = (text.strip_prefix("redis://")).or_else(|| text.strip_prefix("valkey://"))?;
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)?),
            None => (address, PORT_DEFAULT),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let decode = |part: &str| {
            (!part.is_empty()).then(|| percent_decode_str(part).decode_utf8_lossy().into_owned())
        };
        (is_local && database.bytes().all(|it| it.is_ascii_digit())).then(|| Self {
            text: text.to_owned(),
            host: host.to_owned(),
            port,
            user: decode(user).filter(|user| user != "default"),
            password: decode(password),
        })
    }
}

impl Setting for RedisUrl {
    const EXPECTED: &'static str = "a URL with a loopback address and without TLS or options, such as \"redis://127.0.0.1:6379\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::parse(text).ok_or_else(|| ValueError::malformed::<Self>(&redact(text)))
    }

    fn to_text(&self) -> String {
        self.text.clone()
    }

    fn to_redacted_toml(&self) -> Value {
        Value::from(self.to_string())
    }
}

impl fmt::Display for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact(&self.text))
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&redact(&self.text), f)
    }
}

/// Some clients take the password from the place of the user, or from an option.
fn redact(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + 3));
    let (hidden, rest) = rest
        .rsplit_once('@')
        .map_or(("", rest), |(_, rest)| ("***@", rest));
    let (rest, options) = rest
        .split_once('?')
        .map_or((rest, ""), |(rest, _)| (rest, "?***"));
    format!("{scheme}{hidden}{rest}{options}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_local_and_shows_no_password() {
        let url = RedisUrl::from_text("redis://admin:p%40s:s@[::1]/2").unwrap();
        assert_eq!(url.to_string(), "redis://***@[::1]/2");
        assert_eq!((&*url.host, url.port), ("::1", 6379));
        assert_eq!(
            url.user.zip(url.password),
            Some(("admin".into(), "p@s:s".into()))
        );
        for text in [
            "redis://:secret@10.0.0.1",
            "rediss://:secret@localhost",
            "redis://localhost:0",
            "redis://localhost/0?password=secret",
        ] {
            let error = RedisUrl::from_text(text).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
