//! The agent's own connection to its server: as much of RESP2 as its few commands need.

use std::io;
use std::time::Duration;

use basic_database_types::{Code, Error};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::view::BUSY_MAX;
use crate::Result;

const REPLY_BYTES_MAX: u64 = 16 << 20;

pub(super) struct Session {
    stream: BufReader<UnixStream>,
    /// A server that does not reply for this long is restarted.
    pub(super) timeout: Duration,
}

/// The reply to `INFO`.
pub(super) struct Info(pub(super) String);

impl Session {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream: BufReader::new(stream),
            timeout: BUSY_MAX,
        }
    }

    /// The id of the server's process.
    pub(super) fn process(&self) -> Option<i32> {
        self.stream.get_ref().peer_cred().ok()?.pid()
    }

    /// The elements of an array are returned as lines.
    pub(super) async fn call(&mut self, words: &[&str]) -> Result<String> {
        self.attempt(words).await?
    }

    /// Like [`Session::call`]. The inner error is a refusal of just this command.
    pub(super) async fn attempt(&mut self, words: &[&str]) -> Result<Result<String>> {
        let failed = |code, cause: &str| {
            let message = format!("the Redis server failed to run {}: {cause}", words[0]);
            Error::new(code, message)
        };
        let refusal = match timeout(self.timeout, self.exchange(words)).await {
            Ok(Ok(Ok(reply))) => return Ok(Ok(reply)),
            Ok(Ok(Err(refusal))) => refusal,
            Ok(Err(error)) => return Err(failed(Code::Server, &error.to_string())),
            Err(_) => return Err(failed(Code::Server, "it does not respond")),
        };
        Ok(Err(match refusal.split(' ').next() {
            Some("BUSY" | "LOADING") => return Err(failed(Code::Busy, &refusal)),
            Some("NOAUTH" | "WRONGPASS" | "NOPERM") => failed(Code::Authentication, &refusal).next(
                "correct the user and password in [redis] url or password_file; the user must be allowed every command",
            ),
            // The server quotes the arguments, which may be a password.
            _ if refusal.starts_with("ERR unknown command") => failed(Code::Server, "it has no such command")
                .next("remove rename-command for it from the server's configuration; restrict the app with an ACL user instead"),
            _ => failed(Code::Server, &refusal),
        }))
    }

    /// The value of a setting.
    pub(super) async fn setting(&mut self, name: &str) -> Result<String> {
        let reply = self.call(&["CONFIG", "GET", name]).await?;
        Ok(reply.lines().nth(1).unwrap_or_default().to_owned())
    }

    /// `sections` are separated by spaces.
    pub(super) async fn info(&mut self, sections: &str) -> Result<Info> {
        let words = Vec::from_iter(["INFO"].into_iter().chain(sections.split(' ')));
        self.call(&words).await.map(Info)
    }

    async fn exchange(&mut self, words: &[&str]) -> io::Result<Result<String, String>> {
        self.stream.write_all(&encode(words)).await?;
        let mut input = (&mut self.stream).take(REPLY_BYTES_MAX);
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

    /// Whether the append-only file has the data, unless its first rewrite is running.
    pub(super) fn is_logging(&self) -> bool {
        self.number("aof_enabled") == 1
            && self.number("loading") == 0
            && self.number("aof_rewrite_scheduled") == 0
            && self.text("aof_last_bgrewrite_status") == "ok"
    }

    /// Whether a crash of the server would lose nothing that it has run. The server writes its log before it replies,
    /// except that it postpones the write for up to 2 s while a sync is running.
    pub(super) fn is_written(&self) -> bool {
        let is_postponed =
            self.number("aof_buffer_length") > 0 && self.number("aof_pending_bio_fsync") > 0;
        !self.text("aof_enabled").is_empty() && !is_postponed
    }

    /// The product, its version without the patch level, and its modules. They decide which commands it has.
    pub(super) fn server(&self) -> String {
        let (product, version) = match self.text("valkey_version") {
            "" => ("Redis", self.text("redis_version")),
            version => ("Valkey", version),
        };
        let version = version
            .rsplit_once('.')
            .map_or(version, |(major_minor, _)| major_minor);
        let modules = self
            .0
            .lines()
            .filter_map(|line| line.strip_prefix("module:name=")?.split(',').next());
        let mut modules = Vec::from_iter(modules);
        modules.sort_unstable();
        match modules.is_empty() {
            true => format!("{product} {version}"),
            false => format!("{product} {version} with {}", modules.join(", ")),
        }
    }
}

pub(crate) fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut command = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        command.extend(format!("${}\r\n", word.len()).as_bytes());
        command.extend(word);
        command.extend(b"\r\n");
    }
    command
}
