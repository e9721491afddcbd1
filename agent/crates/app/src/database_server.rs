//! Runs the database server of topology `primary`, under the same reaper as the app.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write as _};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basic_agent_cluster::instrumentation::logs;
use basic_agent_config::Config;
use basic_database::{Launch, Launcher};
use basic_os::process::{Options, Process};
use rustix::process::{Signal, geteuid, kill_process_group};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

use crate::usual_unit::{self, UsualUnit};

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
    Arc::new(|launch| Box::pin(run(launch, "database", is_failure, None)))
}

/// The same for a running agent. As root's service, it also lets the usual units of the servers in `settings` work.
pub fn launcher_with_units(settings: &Config) -> Launcher {
    if !has_usual_units() {
        return launcher();
    }
    let further = settings
        .databases
        .iter()
        .map(|(name, own)| (Some(name.clone()), own));
    let all = further.chain([(None, &settings.database)]);
    let names: BTreeMap<_, _> = all
        .filter_map(|(name, own)| Some((own.server.as_ref()?.data_dir.clone(), name)))
        .collect();
    Arc::new(move |launch| {
        let server = launch
            .data_dir
            .as_ref()
            .and_then(|path| names.get_key_value(path));
        let unit = server.and_then(|(path, name)| UsualUnit::find(path, name.as_deref()));
        Box::pin(async move {
            // The server does not wait for systemd. The task's result keeps the unit active until it is dropped.
            let _active = unit.clone().map(|unit| {
                spawn_blocking(move || {
                    let activated = unit.activate();
                    activated.inspect_err(
                        |error| warn!(%error, "cannot show the server under its usual unit"),
                    )
                })
            });
            run(launch, "database", is_failure, unit).await
        })
    })
}

/// Puts the masks of the usual units back in force, once the servers have stopped.
pub async fn remove_usual_units() {
    if has_usual_units()
        && let Ok(Err(error)) = spawn_blocking(|| usual_unit::remove(|_| true)).await
    {
        warn!(%error, "cannot remove the stand-ins for the database servers' units");
    }
}

fn has_usual_units() -> bool {
    basic_os::systemd::is_service() && geteuid().is_root()
}

fn is_failure(text: &str) -> bool {
    FAILURES.iter().any(|mark| text.contains(mark))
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
    Arc::new(move |launch| Box::pin(run(launch, "redis", is_failure, None)))
}

async fn run(
    launch: Launch,
    source: &'static str,
    is_failure: fn(&str) -> bool,
    unit: Option<UsualUnit>,
) -> (i32, String) {
    let journal = unit.and_then(|unit| Some((unit, UnixDatagram::unbound().ok()?)));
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
        let logged = journal
            .as_ref()
            .map(|(unit, socket)| unit.log(socket, line));
        if !matches!(logged, Some(Ok(()))) {
            let _ = io::stdout().write_all(&[line, b"\n"].concat());
        }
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
    warn!("killing the database server, which was still starting and does not stop");
    if let Some(pid) = pid {
        let _ = kill_process_group(pid, Signal::KILL);
    }
    process.wait().await
}
