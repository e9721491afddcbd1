//! The thread that moves lines from the queue and the app's files into the store.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant, SystemTime};
use std::{io, mem, thread};

use basic_agent_cluster::instrumentation::logs::AGENT;
use basic_agent_cluster::instrumentation::logs::clean::{self, MASK};
use basic_agent_cluster::instrumentation::logs::intake::Queue;
use basic_agent_cluster::os::resources::DiskSpace;
use basic_agent_config::{LogStoreConfig, Printable};
use basic_agent_types::finding::{Finding, Kind};
use basic_os::lines::LINE_BYTES_MAX;
use regex::Regex;

use super::store::{Line, Store};
use super::tail::Tail;
use super::{APP, Shared};
use crate::micros;

/// How often idle files are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Without files, how often the thread checks whether it is still needed.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const SLEEP_MIN: Duration = Duration::from_millis(10);

struct Writer {
    shared: Arc<Shared>,
    /// The pattern of `[log] redact`.
    hidden: Option<Regex>,
    /// Separate, so that a flood from the app does not evict the agent's lines.
    agent: Store,
    app: Store,
    last_time: u64,
}

/// Starts the thread. It ends once nothing else holds `shared`.
pub(super) fn spawn(shared: &Arc<Shared>, config: &LogStoreConfig) -> io::Result<()> {
    let eighth = config.store_max.as_u64() / 8;
    let agent = Store::open(shared.directory.join(AGENT), eighth);
    let app = Store::open(shared.directory.join(APP), 7 * eighth);
    let writer = Writer {
        shared: Arc::clone(shared),
        hidden: config
            .redact
            .as_deref()
            .map(Regex::new)
            .transpose()
            .map_err(io::Error::other)?,
        last_time: agent.last_time().max(app.last_time()).unwrap_or(0),
        agent,
        app,
    };
    shared.written.store(writer.last_time, SeqCst);
    let files = config.files.clone();
    thread::Builder::new()
        .name("logs".to_owned())
        .spawn(move || writer.run(files))
        .map(drop)
}

impl Writer {
    fn run(mut self, files: Vec<std::path::PathBuf>) {
        let interval = if files.is_empty() {
            IDLE_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let mut tail = Tail::resume(files, self.shared.directory.join("positions.json"));
        let mut behind = true;
        let mut retried = Instant::now();
        while Arc::strong_count(&self.shared) > 1 {
            let queue = Queue::take(if behind { Duration::ZERO } else { interval });
            let began = Instant::now();
            if began >= retried + IDLE_INTERVAL {
                retried = began;
                self.retry();
            }
            self.shared.dropped.fetch_add(queue.dropped, SeqCst);
            for (source, line) in queue.lines {
                self.add(&source, &line);
            }
            behind = tail.poll(&mut |source, line| self.add(source, line));
            self.publish(&tail);
            tail.save();
            // Sleeping as long as the work took limits a flood to half a core.
            thread::sleep(began.elapsed().clamp(SLEEP_MIN, IDLE_INTERVAL));
        }
    }

    fn retry(&mut self) {
        // Each attempt on a full disk would leave an empty segment, which displaces an old one.
        let has_space =
            || DiskSpace::at(&self.shared.directory).is_ok_and(|disk| disk.free > 1 << 20);
        for store in [&mut self.agent, &mut self.app]
            .into_iter()
            .filter(|store| store.error.is_some() && has_space())
        {
            self.last_time = micros(SystemTime::now()).max(self.last_time.saturating_add(1));
            store.retry(self.last_time);
        }
    }

    fn add(&mut self, source: &str, line: &[u8]) {
        let decoded = String::from_utf8_lossy(line);
        if source != AGENT && basic_agent_cluster::instrumentation::logs::probes::is_probe(&decoded)
        {
            return;
        }
        let mut text = clean::redact(&decoded);
        if let Some(hidden) = &self.hidden {
            text = hidden.replace_all(&text, MASK).into_owned();
        }
        if line.len().max(text.len()) > LINE_BYTES_MAX {
            text.truncate(text.floor_char_boundary(LINE_BYTES_MAX));
            text.push_str(" [truncated]");
            self.shared.truncated.fetch_add(1, SeqCst);
        } else if matches!(decoded, Cow::Owned(_)) {
            self.shared.invalid.fetch_add(1, SeqCst);
        } else if text.is_empty() {
            return;
        }
        self.last_time = micros(SystemTime::now()).max(self.last_time.saturating_add(1));
        let store = if source == AGENT {
            &mut self.agent
        } else {
            &mut self.app
        };
        store.push(&Line {
            time: self.last_time,
            level: clean::level(&text),
            source: &Printable::short(source).to_string(),
            text: &text,
        });
    }

    /// Makes the lines visible to searches, and updates the metrics and findings.
    fn publish(&mut self, tail: &Tail) {
        let shared = &self.shared;
        for store in [&mut self.agent, &mut self.app] {
            store.flush();
            shared
                .stored
                .fetch_add(mem::take(&mut store.stored), SeqCst);
            shared
                .dropped
                .fetch_add(mem::take(&mut store.dropped), SeqCst);
        }
        shared
            .bytes
            .store(self.agent.bytes() + self.app.bytes(), SeqCst);
        shared.written.store(self.last_time, SeqCst);
        let unwritten = self
            .agent
            .error
            .as_ref()
            .or(self.app.error.as_ref())
            .map(|error| {
                Finding::warning(Kind::LogsLost, "log lines cannot be stored")
                    .cause(error.to_string())
                    .evidence(format!(
                        "the last write to {} failed",
                        shared.directory.display()
                    ))
                    .next("basic-agent doctor")
            });
        let unread = tail.errors.first().map(|(path, error)| {
            Finding::warning(
                Kind::LogFileUnreadable,
                format!("{} cannot be read", path.display()),
            )
            .cause(error.to_string())
            .evidence(format!("unreadable log files: {}", tail.errors.len()))
            .next("correct [log] files, or give the agent's user read access")
        });
        *shared.findings.lock() = unwritten.into_iter().chain(unread).collect();
    }
}
