//! `HTTPS_PROXY` and `NO_PROXY`: a CONNECT tunnel to an https webhook.

use std::io;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ipnet::IpNet;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use basic_agent_config::{HostPort, HttpUrl, WebhookUrl};

/// Longest response head of a proxy, in bytes.
const HEAD_MAX: u64 = 16 * 1024;

/// A proxy's URL. It may hold a password, so no error quotes it.
pub(super) struct Proxy(String);

impl Proxy {
    /// The proxy that the environment names for `url`. Loopback is always reached directly.
    pub(super) fn of(url: &WebhookUrl, variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let either = |names: [&str; 2]| {
            names
                .into_iter()
                .filter_map(&variable)
                .find(|value| !value.is_empty())
        };
        let target = url.host_port();
        let exempt = either(["no_proxy", "NO_PROXY"])
            .unwrap_or_default()
            .to_ascii_lowercase();
        if !url.is_https()
            || target.is_loopback()
            || exempt.split(',').any(|entry| covers(entry.trim(), target))
        {
            return None;
        }
        either(["https_proxy", "HTTPS_PROXY"]).map(Self)
    }

    pub(super) async fn connect(&self, target: &HostPort) -> io::Result<TcpStream> {
        self.tunnel(target)
            .await
            .map_err(|error| io::Error::other(format!("HTTPS_PROXY: {error}")))
    }

    async fn tunnel(&self, target: &HostPort) -> io::Result<TcpStream> {
        let (scheme, rest) = self.0.split_once("://").unwrap_or(("http", &self.0));
        let (login, host) = match rest.rsplit_once('@') {
            Some((login, host)) => {
                let login = BASE64_STANDARD.encode(unescape(login));
                (format!("Proxy-Authorization: Basic {login}\r\n"), host)
            }
            None => (String::new(), rest),
        };
        let url = HttpUrl::parse(&format!("{scheme}://{host}")).map_err(io::Error::other)?;
        let proxy = url.host_port();
        let mut stream = TcpStream::connect((proxy.host(), proxy.port())).await?;
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut head = Vec::new();
        let mut limited = (&mut stream).take(HEAD_MAX);
        while !head.ends_with(b"\r\n\r\n") {
            head.push(limited.read_u8().await?);
        }
        let status = head.get(9..12).unwrap_or_default();
        let status = http::StatusCode::from_bytes(status).map_err(io::Error::other)?;
        if !status.is_success() {
            return Err(io::Error::other(format!("answered {status}")));
        }
        Ok(stream)
    }
}

fn covers(entry: &str, target: &HostPort) -> bool {
    let host = target.host().to_ascii_lowercase();
    if let (Ok(network), Ok(ip)) = (entry.parse::<IpNet>(), host.parse::<IpAddr>()) {
        return network.contains(&ip);
    }
    let domain = entry
        .strip_suffix(&format!(":{}", target.port()))
        .unwrap_or(entry)
        .trim_start_matches(['*', '.']);
    entry == "*" || (!domain.is_empty() && format!(".{host}").ends_with(&format!(".{domain}")))
}

fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escape = part
            .split_at_checked(2)
            .and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend(rest.bytes());
    }
    bytes
}
