//! The access log: one line per request, written off the request path.
//!
//! Each worker formats lines into its own block ([`Journal`]). A thread appends full blocks to the
//! file, and partial ones at least once per second ([`AccessLog`]). At most [`BLOCKS_MAX`] blocks
//! are queued. If the disk is too slow, lines are dropped and counted instead of delaying clients.
//! The file is reopened when its path refers to a different file, so `logrotate` needs no signal.
//!
//! Failure to open the file at startup is an error. Later failures are counted and reported in the
//! agent's log. Values of query parameters with secret-like names are redacted.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, SystemTime};

use super::trace::RequestId;
use crate::config::{AccessLogConfig, AccessLogFormat};
use crate::endpoint::EndpointId;
use crate::http1::{Field, Request};
use crate::metrics::ProxyMetrics;
use crate::spans::RequestSpan;

/// The size in bytes at which a block is sent to the writer thread.
const BLOCK_BYTES: usize = 32 * 1024;

/// Maximum number of queued blocks.
const BLOCKS_MAX: usize = 64;

/// Maximum length of a client-supplied value, in bytes. Longer values are truncated.
const TEXT_BYTES_MAX: usize = 2048;

/// A handle to the log's writer thread, which exits when all journals are dropped.
#[derive(Clone, Debug)]
pub(super) struct AccessLog {
    config: Arc<AccessLogConfig>,
    blocks: SyncSender<Block>,
}

/// A batch of complete lines.
#[derive(Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    lines: u64,
}

impl AccessLog {
    /// Opens the file and starts the thread.
    pub(super) fn open(config: AccessLogConfig, metrics: Arc<ProxyMetrics>) -> io::Result<Self> {
        let file = LogFile::open(config.path.clone())?;
        let (blocks, inbox) = sync_channel(BLOCKS_MAX);
        thread::Builder::new()
            .name("proxy-log".to_owned())
            .spawn(move || write_blocks(file, &inbox, &metrics))?;
        Ok(Self {
            config: Arc::new(config),
            blocks,
        })
    }
}

fn write_blocks(mut file: LogFile, inbox: &Receiver<Block>, metrics: &ProxyMetrics) {
    let mut was_sound = true;
    while let Ok(block) = inbox.recv() {
        let written = file.append(&block.bytes);
        if let Err(error) = &written {
            metrics.log_lines_lost.add(block.lines);
            if was_sound {
                let path = file.path.display();
                tracing::warn!(%path, %error, "access log cannot be written; its lines are lost");
            }
        }
        was_sound = written.is_ok();
    }
}

/// An append-only file that is reopened after rotation.
struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    fn open(path: PathBuf) -> io::Result<Self> {
        let file = basic_os::paths::append(&path, 0o666)?;
        Ok(Self { path, file })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !is_at(&self.file, &self.path) {
            *self = Self::open(self.path.clone())?;
        }
        self.file.write_all(bytes)
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let place = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
    match (file.metadata(), std::fs::metadata(path)) {
        (Ok(open), Ok(there)) => place(open) == place(there),
        _ => false,
    }
}

/// The parts of a log line that come from the request head. Empty if logging is disabled.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// The line up to the status.
    before: Vec<u8>,
    /// The client-supplied fields that follow the status.
    behind: Vec<u8>,
}

/// Per-request logging and tracing state. A connection reuses one instance.
#[derive(Default)]
pub(super) struct LogContext {
    pub(super) id: RequestId,
    pub(super) entry: Entry,
    /// Present if the request is sampled for tracing.
    pub(super) span: Option<Box<RequestSpan>>,
}

/// A request's outcome, filled in as the request progresses.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// 0 until the client gets a response.
    pub(super) status: Cell<u16>,
    /// Bytes sent to the client, heads included.
    pub(super) bytes: Cell<u64>,
    pub(super) attempts: Cell<u32>,
    /// The endpoint of the last attempt.
    pub(super) node: RefCell<Option<EndpointId>>,
    /// When the response was held for replication.
    pub(super) held: RefCell<Option<Range<SystemTime>>>,
}

/// How a request ended.
pub(super) struct End<'a> {
    pub(super) account: &'a Account,
    pub(super) duration: Duration,
    /// The response was truncated or never arrived.
    pub(super) is_cut: bool,
}

/// One worker's buffer of log lines.
#[derive(Debug)]
pub(super) struct Journal {
    log: AccessLog,
    metrics: Arc<ProxyMetrics>,
    block: Block,
}

impl Journal {
    pub(super) fn new(log: AccessLog, metrics: Arc<ProxyMetrics>) -> Self {
        Self {
            log,
            metrics,
            block: Block::default(),
        }
    }

    /// Records the start of a request from `client` over this HTTP version.
    pub(super) fn begin(
        &self,
        entry: &mut Entry,
        client: &str,
        version: &str,
        request: &Request<'_, '_>,
    ) {
        let Entry { before, behind } = entry;
        before.clear();
        behind.clear();
        let now = SystemTime::now();
        let target = without_secrets(request.target);
        let [referer, agent] = [Field::Referer, Field::UserAgent]
            .map(|field| request.fields.only(field).unwrap_or_default());
        // The referrer is an earlier request's URL, so it can contain secrets too.
        let referer = without_secrets(&String::from_utf8_lossy(referer));
        let referer = referer.as_bytes();
        match self.log.config.format {
            AccessLogFormat::Combined => {
                let time = common_time(now);
                let method = request.method;
                before.extend_from_slice(format!("{client} - - [{time}] \"{method} ").as_bytes());
                push_escaped(before, target.as_bytes());
                before.extend_from_slice(format!(" HTTP/{version}\" ").as_bytes());
                for text in [referer, agent] {
                    behind.extend_from_slice(b" \"");
                    push_escaped(behind, if text.is_empty() { b"-" } else { text });
                    behind.push(b'"');
                }
            }
            AccessLogFormat::Json => {
                let time = humantime::format_rfc3339_millis(now);
                before.extend_from_slice(format!("{{\"time\":\"{time}\"").as_bytes());
                let texts = [
                    ("client", client.as_bytes()),
                    ("method", request.method.as_bytes()),
                    ("host", request.host),
                    ("target", target.as_bytes()),
                    ("version", version.as_bytes()),
                    ("referer", referer),
                    ("user_agent", agent),
                ];
                for (name, text) in texts {
                    push_member(before, name, text);
                }
            }
        }
    }

    /// Writes the line of a request that has ended. `dice` is random, for sampling.
    pub(super) fn end(&mut self, notes: &LogContext, end: &End<'_>, dice: f64) {
        let (entry, account) = (&notes.entry, end.account);
        let (status, bytes) = (account.status.get(), account.bytes.get());
        let has_failed = end.is_cut || status >= 500 || status == 0;
        if !has_failed && dice >= self.log.config.sample {
            return;
        }
        let line = &mut self.block.bytes;
        line.extend_from_slice(&entry.before);
        match self.log.config.format {
            AccessLogFormat::Combined => {
                line.extend_from_slice(format!("{status:03} {bytes}").as_bytes());
                line.extend_from_slice(&entry.behind);
            }
            AccessLogFormat::Json => {
                let (took, attempts) = (end.duration.as_micros(), account.attempts.get());
                let numbers = format!(
                    ",\"status\":{status},\"bytes\":{bytes},\"duration_us\":{took},\
                     \"attempts\":{attempts},\"cut\":{}",
                    end.is_cut
                );
                line.extend_from_slice(numbers.as_bytes());
                let node = account.node.borrow();
                let node = node.as_ref().map_or("", EndpointId::as_str);
                push_member(line, "node", node.as_bytes());
                push_member(line, "request_id", notes.id.as_bytes());
                line.push(b'}');
            }
        }
        self.end_line();
    }

    /// Logs a request with an invalid head, of which `seen` was received. Such lines bypass
    /// sampling and omit unknown fields.
    pub(super) fn refuse(&mut self, client: &str, seen: &[u8], status: u16, bytes: usize) {
        let now = SystemTime::now();
        let line_parts = asked(seen);
        let line = &mut self.block.bytes;
        match self.log.config.format {
            AccessLogFormat::Combined => {
                let time = common_time(now);
                line.extend_from_slice(format!("{client} - - [{time}] \"").as_bytes());
                if let Some((method, target)) = &line_parts {
                    push_escaped(line, method);
                    line.push(b' ');
                    push_escaped(line, target.as_bytes());
                } else {
                    line.push(b'-');
                }
                let rest = format!("\" {status:03} {bytes} \"-\" \"-\"");
                line.extend_from_slice(rest.as_bytes());
            }
            AccessLogFormat::Json => {
                let time = humantime::format_rfc3339_millis(now);
                line.extend_from_slice(format!("{{\"time\":\"{time}\"").as_bytes());
                push_member(line, "client", client.as_bytes());
                if let Some((method, target)) = &line_parts {
                    push_member(line, "method", method);
                    push_member(line, "target", target.as_bytes());
                }
                let rest = format!(",\"status\":{status},\"bytes\":{bytes}}}");
                line.extend_from_slice(rest.as_bytes());
            }
        }
        self.end_line();
    }

    fn end_line(&mut self) {
        self.block.bytes.push(b'\n');
        self.block.lines += 1;
        if self.block.bytes.len() >= BLOCK_BYTES {
            self.flush();
        }
    }

    /// Sends the buffered lines to the writer thread.
    pub(super) fn flush(&mut self) {
        if self.block.lines == 0 {
            return;
        }
        let block = std::mem::take(&mut self.block);
        let lines = block.lines;
        if self.log.blocks.try_send(block).is_err() {
            self.metrics.log_lines_lost.add(lines);
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Extracts the method and target from a partial request, if the target is a path. A fragment or
/// anything before the path is not logged, because it may be a secret that servers never see.
fn asked(seen: &[u8]) -> Option<(&[u8], String)> {
    let mut words = seen.split(|byte| matches!(byte, b' ' | b'#' | b'\r' | b'\n'));
    let (method, target) = (words.next()?, words.next()?);
    // Only this prefix is logged, so a longer target need not be complete.
    let written = &target[..target.len().min(TEXT_BYTES_MAX)];
    let is_whole = words.next().is_some() || target.len() > written.len();
    let is_sound = target.starts_with(b"/") && method.iter().all(u8::is_ascii_graphic);
    (is_whole && is_sound).then(|| (method, without_secrets(&String::from_utf8_lossy(written))))
}

/// Appends a string member to a non-empty JSON object.
fn push_member(line: &mut Vec<u8>, name: &str, text: &[u8]) {
    let text = &text[..text.len().min(TEXT_BYTES_MAX)];
    line.extend_from_slice(format!(",\"{name}\":").as_bytes());
    // Writing to memory does not fail.
    let _ = serde_json::to_writer(&mut *line, &String::from_utf8_lossy(text));
}

/// Appends text, escaped as nginx does so that it cannot break out of its line or quotes.
fn push_escaped(line: &mut Vec<u8>, text: &[u8]) {
    for byte in &text[..text.len().min(TEXT_BYTES_MAX)] {
        match byte {
            b'"' | b'\\' | ..0x20 | 0x7f.. => {
                line.extend_from_slice(format!("\\x{byte:02X}").as_bytes());
            }
            _ => line.push(*byte),
        }
    }
}

/// Formats a time for the Common Log Format.
fn common_time(now: SystemTime) -> String {
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    let text = humantime::format_rfc3339_seconds(now).to_string();
    let part = |range| text.get(range).unwrap_or_default();
    let month = part(5..7).parse::<usize>().unwrap_or(1);
    let month = MONTHS[month.clamp(1, 12) - 1];
    format!(
        "{}/{month}/{}:{} +0000",
        part(8..10),
        part(0..4),
        part(11..19)
    )
}

/// Redacts the values of query parameters with secret-like names.
fn without_secrets(target: &str) -> String {
    /// Matched as substrings of the name.
    const SECRETS: [&str; 10] = [
        "token",
        "passw",
        "pwd",
        "secret",
        "key",
        "signature",
        "session",
        "auth",
        "jwt",
        "credential",
    ];
    /// Matched only as whole names, because they also occur in harmless ones.
    const ALONE: [&str; 4] = ["pass", "sig", "code", "otp"];
    let Some((path, query)) = target.split_once('?') else {
        return target.to_owned();
    };
    let parameters = query.split('&').map(|parameter| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let lower = name.to_ascii_lowercase();
        let is_secret = SECRETS.iter().any(|secret| lower.contains(secret));
        if !value.is_empty() && (is_secret || ALONE.contains(&lower.as_str())) {
            format!("{name}=***")
        } else {
            parameter.to_owned()
        }
    });
    format!("{path}?{}", parameters.collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
mod tests;
