//! Runs the database server of topology `primary`, under the same reaper as the app.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basic_agent_cluster::instrumentation::logs;
use basic_database::{Launch, Launcher};
use basic_os::process::{Options, Process};
use rustix::process::{Signal, kill_process_group};
use tokio::sync::watch;
use tokio::time::timeout;

/// A server that takes longer to write its pages is killed, and recovers from its log.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// A server that has not finished starting has little to write, and may hang instead of stopping.
const STARTING_STOP_TIMEOUT: Duration = Duration::from_secs(5);
const FAILURES: [&str; 6] = [
    "FATAL",
    "PANIC",
    "[ERROR]",
    "for parameter",
    "configuration parameter",
    "setpriv",
];
const LAST_LINES: usize = 4;
const LINE_CHARS_MAX: usize = 300;

/// Passes the server's output to standard output, and its errors to the log store.
pub fn launcher() -> Launcher {
    let is_failure = |text: &str| FAILURES.iter().any(|mark| text.contains(mark));
    Arc::new(move |launch| Box::pin(run(launch, "database", is_failure)))
}

/// The same for Redis, which marks warnings with `#`, and starts no error in its configuration with a process id.
pub fn redis_launcher() -> Launcher {
    let is_failure = |text: &str| match text.starts_with(|c: char| c.is_ascii_digit()) {
        true => text.contains(" # ") && !text.contains(" # WARNING"),
        // The advice that ends a crash report would displace its cause.
        false if text.starts_with(' ') || text.starts_with("===") => false,
        // It quotes the line, which may have a password.
        false => !text.trim().is_empty() && !text.starts_with(">>>") && !text.contains("argv["),
    };
    Arc::new(move |launch| Box::pin(run(launch, "redis", is_failure)))
}

async fn run(launch: Launch, source: &'static str, is_failure: fn(&str) -> bool) -> (i32, String) {
    let (lines, last_lines) = watch::channel(VecDeque::new());
    let on_line = move |line: &[u8]| {
        let text = String::from_utf8_lossy(line);
        // The other lines may quote statements and rows, which only administrators may see.
        if text.to_lowercase().contains("ready to accept") || text.contains("ready for connections")
        {
            lines.send_modify(VecDeque::clear);
        } else if is_failure(&text) {
            logs::append(source, line);
            lines.send_modify(|lines| {
                if lines.len() == LAST_LINES {
                    lines.pop_front();
                }
                lines.push_back(
                    logs::redact(&text)
                        .chars()
                        .take(LINE_CHARS_MAX)
                        .collect::<String>(),
                );
            });
        }
        let _ = io::stdout().write_all(&[line, b"\n"].concat());
    };
    let options = Options {
        interrupt: launch.interrupt,
        ..Options::new(STOP_TIMEOUT)
    };
    let spawned = Process::spawn_with(&launch.words, launch.variables, options, on_line);
    let mut process = match spawned {
        Ok(process) => process,
        Err(error) => return (1, error.to_string()),
    };
    let code = tokio::select! {
        code = process.wait() => code,
        () = launch.stop.cancelled() => match launch.is_starting.load(Relaxed) {
            true => end_starting(&mut process).await,
            false => process.end().await,
        },
    };
    let mut lines = Vec::from(last_lines.borrow().clone());
    lines.push("see the agent's output and the server's own log".to_owned());
    (code, lines.join(" | "))
}

async fn end_starting(process: &mut Process) -> i32 {
    let pid = process.pid().await;
    if let Ok(code) = timeout(STARTING_STOP_TIMEOUT, process.end()).await {
        return code;
    }
    tracing::warn!("killing the database server, which was still starting and does not stop");
    if let Some(pid) = pid {
        let _ = kill_process_group(pid, Signal::KILL);
    }
    process.wait().await
}
