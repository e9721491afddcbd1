//! The agent's own connection to its server: as much of RESP2 as its few commands need.

use std::io;
use std::time::Duration;

use basic_sql::{Code, Error};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::Result;

/// A server that does not reply for this long is restarted.
const HANG_MAX: Duration = Duration::from_secs(60);
const REPLY_BYTES_MAX: u64 = 16 << 20;

pub(super) struct Session(BufReader<UnixStream>);

/// The reply to `INFO`.
pub(super) struct Info(String);

impl Session {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self(BufReader::new(stream))
    }

    /// The elements of an array are returned as lines.
    pub(super) async fn call(&mut self, words: &[&str]) -> Result<String> {
        self.call_within(HANG_MAX, words).await
    }

    pub(super) async fn call_within(&mut self, limit: Duration, words: &[&str]) -> Result<String> {
        let failed = |code, cause: &str| {
            let message = format!("the Redis server failed to run {}: {cause}", words[0]);
            Error::new(code, message)
        };
        let refusal = match timeout(limit, self.exchange(words)).await {
            Ok(Ok(Ok(reply))) => return Ok(reply),
            Ok(Ok(Err(refusal))) => refusal,
            Ok(Err(error)) => return Err(failed(Code::Server, &error.to_string())),
            Err(_) => return Err(failed(Code::Server, "it does not respond")),
        };
        Err(match refusal.split(' ').next() {
            Some("BUSY" | "LOADING") => failed(Code::Busy, &refusal),
            Some("NOAUTH" | "WRONGPASS" | "NOPERM") => failed(Code::Authentication, &refusal).next(
                "correct the user and password in [redis] url or password_file; the user must be allowed every command",
            ),
            // The server quotes the arguments, which may be a password.
            _ if refusal.starts_with("ERR unknown command") => failed(Code::Server, "it has no such command")
                .next("remove rename-command for it from the server's configuration; restrict the app with an ACL user instead"),
            _ => failed(Code::Server, &refusal),
        })
    }

    pub(super) async fn info(&mut self, section: &str) -> Result<Info> {
        self.call(&["INFO", section]).await.map(Info)
    }

    async fn exchange(&mut self, words: &[&str]) -> io::Result<Result<String, String>> {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        self.0.write_all(request.as_bytes()).await?;
        let mut input = (&mut self.0).take(REPLY_BYTES_MAX);
        let mut reply = Vec::new();
        let mut remaining = 1_u64;
        while remaining > 0 {
            let mut line = String::new();
            input.read_line(&mut line).await?;
            let parts = line.trim_end().split_at_checked(1);
            let (kind, rest) = parts.ok_or(io::ErrorKind::UnexpectedEof)?;
            remaining -= 1;
            match (kind, rest.parse::<u64>()) {
                ("-", _) => return Ok(Err(rest.to_owned())),
                ("*", Ok(count)) => remaining = remaining.saturating_add(count),
                ("$", Ok(length)) => {
                    let mut bulk = (&mut input).take(length.saturating_add(2));
                    bulk.read_to_end(&mut reply).await?;
                }
                _ => reply.extend(rest.as_bytes()),
            }
        }
        Ok(Ok(String::from_utf8_lossy(&reply).into_owned()))
    }
}

impl Info {
    /// The field's value, which is empty if there is no such field.
    pub(super) fn text(&self, name: &str) -> &str {
        let mut lines = self.0.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or_default()
    }

    /// The number of keys in all databases.
    pub(super) fn keys(&self) -> u64 {
        let keys = |line: &str| {
            let (_, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            rest.split(',').next()?.parse::<u64>().ok()
        };
        self.0.lines().filter_map(keys).sum()
    }

    /// Whether the append-only file has the data. After a copy, that takes a rewrite.
    pub(super) fn is_logged(&self) -> bool {
        self.number("aof_enabled") == 1
            && self.number("loading") == 0
            && self.number("aof_rewrite_in_progress") == 0
            && self.number("aof_rewrite_scheduled") == 0
            && self.text("aof_last_bgrewrite_status") == "ok"
    }
}
