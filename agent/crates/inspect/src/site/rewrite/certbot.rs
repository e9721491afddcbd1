//! The changes to certbot's files.
//!
//! Its plugins for nginx and Apache look for the sites of ports 80 and 443, and add those ports if they find none. That
//! would fail, because the proxy has them. Two options tell certbot where the sites are now.

use super::{line_break, map_lines};
use crate::site::server::Moved;

pub const DIRECTORY: &str = "/etc/letsencrypt";
/// In that directory.
pub const OPTIONS: &str = "cli.ini";
pub const RENEWALS: &str = "renewal";
const COMMENT: &str = "# basic-agent has ports 80 and 443, and passes the requests to these.";

pub fn to_loopback(text: &str, moved: Moved) -> String {
    let rest = to_public(text, moved);
    let end = line_break(text);
    let separator = if rest.is_empty() || rest.ends_with('\n') {
        ""
    } else {
        end
    };
    format!(
        "{rest}{separator}{COMMENT}{end}http-01-port = {}{end}https-port = {}{end}",
        moved.http, moved.https
    )
}

/// It is for the file of each certificate too, in which a renewal has recorded the option.
pub fn to_public(text: &str, moved: Moved) -> String {
    let own = [
        COMMENT.to_owned(),
        format!("http-01-port = {}", moved.http),
        format!("http01_port = {}", moved.http),
        format!("https-port = {}", moved.https),
    ];
    map_lines(text, |line| {
        if own.iter().any(|it| it == line.trim()) {
            String::new()
        } else {
            line.to_owned()
        }
    })
}

/// How the certificate with this file is renewed.
pub fn authenticator(renewal: &str) -> Option<&str> {
    let values = renewal.lines().filter_map(|it| it.split_once('='));
    values
        .into_iter()
        .find(|(key, _)| key.trim() == "authenticator")
        .map(|(_, value)| value.trim())
}
