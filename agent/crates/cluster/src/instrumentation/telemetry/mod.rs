//! Telemetry: log output and formatting.
//!
//! Installs the global `tracing` subscriber from [`LogConfig`]. It writes one line per event to standard error, for
//! a service manager to collect, as JSON or text. Text is coloured only on a terminal and without `NO_COLOR`. Times
//! are RFC 3339 in UTC. Setup fails only if a subscriber is already installed.
//!
//! Log a state change once, where it is decided, with fields rather than prose. Never log secrets, documents or
//! request bodies: secret types redact their `Debug` output, and `expose()` must not appear in an event. An event
//! costs 13,000 to 22,000 instructions, so the request path has none.

use std::env;
use std::io::{self, IsTerminal as _};
use std::sync::OnceLock;

use tracing::Subscriber;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use basic_agent_config::{LogConfig, LogFilter, LogFormat};

use crate::instrumentation::logs::intake::OwnLines;

type Level = reload::Handle<EnvFilter, Registry>;

static LEVEL: OnceLock<Level> = OnceLock::new();

/// Why log lines cannot be written as configured.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The process has a subscriber, and can have only one.
    #[error("logging is set up already")]
    AlreadySetUp(#[source] tracing::subscriber::SetGlobalDefaultError),
}

/// Sends the log lines of the whole process to standard error.
///
/// # Errors
/// If the process has a subscriber already; that one stays.
pub fn init(config: &LogConfig) -> Result<(), TelemetryError> {
    let colour = io::stderr().is_terminal() && env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    let (subscriber, level) = subscriber(config, colour, io::stderr);
    tracing::subscriber::set_global_default(subscriber).map_err(TelemetryError::AlreadySetUp)?;
    LEVEL.get_or_init(|| level);
    Ok(())
}

/// Changes the log level of the running process. Does nothing before [`init`].
pub fn set_level(level: &LogFilter) {
    if let Some(handle) = LEVEL.get() {
        // It fails only once the subscriber is gone, and the global one never is.
        let _ = handle.reload(filter(level));
    }
}

/// A subscriber that writes lines to `writer` as configured, and to the log store.
fn subscriber<W>(
    config: &LogConfig,
    colour: bool,
    writer: W,
) -> (Box<dyn Subscriber + Send + Sync>, Level)
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let (filter, level) = reload::Layer::new(filter(&config.level));
    let stored = fmt::layer()
        .without_time()
        .with_ansi(false)
        .with_writer(|| OwnLines);
    let base = Registry::default().with(filter).with(stored);
    // A failed write would be reported with `eprintln!`, which panics when standard error is what failed.
    let lines = fmt::layer().log_internal_errors(false).with_writer(writer);
    match config.format {
        LogFormat::Text => (Box::new(base.with(lines.with_ansi(colour))), level),
        LogFormat::Json => (Box::new(base.with(lines.json().flatten_event(true))), level),
    }
}

fn filter(level: &LogFilter) -> EnvFilter {
    // The directives were parsed when the configuration was read, so none is lost here.
    EnvFilter::builder().parse_lossy(level.as_str())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basic_agent_config::{Config, FlagValue, PeerSecret, Sources};
    use parking_lot::Mutex;

    use super::*;

    /// What `log` writes under the given flags of the configuration.
    fn lines(flags: &[(&str, &str)], log: impl FnOnce()) -> String {
        let flags = flags.iter().map(|(flag, value)| FlagValue {
            flag: (*flag).to_owned(),
            value: (*value).to_owned(),
        });
        let sources = Sources {
            flags: flags.collect(),
            ..Sources::default()
        };
        let config = Config::load(&sources).unwrap().config.log;
        let written = Arc::new(Mutex::new(Vec::new()));
        let writer = Arc::clone(&written);
        let (subscriber, _) = subscriber(&config, false, move || Shared(Arc::clone(&writer)));
        tracing::subscriber::with_default(subscriber, log);
        let bytes = written.lock().clone();
        String::from_utf8(bytes).unwrap()
    }

    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_closed_standard_error_does_not_end_the_process() {
        const NAME: &str = "a_closed_standard_error_does_not_end_the_process";
        if env::var_os(NAME).is_some() {
            init(&Config::load(&Sources::default()).unwrap().config.log).unwrap();
            tracing::error!("lost");
            return;
        }
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let child = basic_os::program::Program::new(env::current_exe().unwrap())
            .args([NAME, "--nocapture"])
            .env(NAME, "child")
            .command()
            .stderr(writer)
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&child.stdout);
        assert!(report.contains("ok. 1 passed"), "{report}");
    }

    #[test]
    fn a_json_line_is_an_object_with_the_fields_and_a_time_in_utc() {
        let text = lines(&[("--log-format", "json")], || {
            tracing::info!(node = "n1", "joined");
        });
        let line: serde_json::Value = serde_json::from_str(text.trim()).unwrap();
        assert_eq!(line["message"], "joined");
        assert_eq!(line["node"], "n1");
        assert_eq!(line["level"], "INFO");
        let time = line["timestamp"].as_str().unwrap();
        assert!(
            time.ends_with('Z') && humantime::parse_rfc3339(time).is_ok(),
            "{time}"
        );
    }

    #[test]
    fn a_text_line_outside_a_terminal_has_no_escape_sequences() {
        let text = lines(&[], || tracing::warn!("slow"));
        assert!(text.contains("WARN") && text.contains("slow"), "{text}");
        assert!(!text.contains('\u{1b}'), "{text}");
    }

    #[test]
    fn events_below_the_log_level_are_not_written() {
        let log = || {
            tracing::debug!(target: "basic_sync", "wanted");
            tracing::debug!(target: "basic_balancer", "unwanted");
        };
        let text = lines(&[("--log-level", "info,basic_sync=debug")], log);
        assert!(
            text.contains("wanted") && !text.contains("unwanted"),
            "{text}"
        );
    }

    #[test]
    fn one_directive_covers_all_crates_of_the_agent() {
        let flags = [("--log-level", "off,basic_agent=debug")];
        assert!(lines(&flags, || tracing::debug!("wanted")).contains("wanted"));
    }

    #[test]
    fn a_secret_in_an_event_is_not_shown() {
        let variables = [(
            "BASIC_AGENT_PEER_SECRET".into(),
            "0123456789abcdef0123456789abcdef".into(),
        )];
        let sources = Sources {
            environment: variables.into_iter().collect(),
            ..Sources::default()
        };
        let loaded = Config::load(&sources).unwrap();
        let secret: PeerSecret = loaded.peer_secret.read().unwrap().unwrap();
        let text = lines(&[], || {
            tracing::info!(?secret, ?loaded, ?sources, "started");
        });
        assert!(text.contains("PeerSecret(redacted)"), "{text}");
        assert!(!text.contains("0123456789abcdef"), "{text}");
    }
}
