//! Counts the app's responses where its visitors' connections are passed on unread, so that a release can be judged.
//!
//! While a rollout watches this node, the agent requests some of the site's pages, and reads the statuses in the web
//! server's access logs. At other times it does neither.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_agent_app::responses::Responses;
use basic_agent_app::supervisor::Supervisor;
use basic_agent_config::Config;
use basic_agent_types::autopilot::Phase;
use basic_os::paths;
use rustix::fs::OFlags;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::pages::Visitor;
use crate::watch::SiteWatch;

const INTERVAL: Duration = Duration::from_millis(500);
/// A rollout asks more often than this while it watches.
const UNWATCHED_AFTER: Duration = Duration::from_secs(5);
/// Of what a log has gained in one interval, only this much is read.
const READ_MAX: u64 = 1 << 20;

/// Whether the site's visitors pass by the proxy.
pub fn is_needed(settings: &Config) -> bool {
    settings.public.is_passthrough()
        || settings
            .forwarded_ports()
            .any(|own| !own.is_loopback && matches!(own.port, 80 | 443))
}

/// Never returns.
pub async fn run(settings: Config, supervisor: Arc<Supervisor>, site: Arc<SiteWatch>) {
    let context = &supervisor.context;
    let mut watched = context.watched.subscribe();
    let count = |responses| {
        context
            .sampled
            .send_modify(|all| *all = all.plus(responses));
    };
    // The errors of a web server whose app is starting or stopping say nothing about a version.
    let process = || {
        Some(supervisor.app().part().life)
            .filter(|life| life.phase() == Phase::Ready)
            .map(|life| life.epoch())
    };
    while watched.changed().await.is_ok() {
        let mut offsets = BTreeMap::new();
        loop {
            let before = process();
            let mut responses = Responses::default();
            if before.is_some() {
                // The health check notices an app that does not respond.
                let pages = Visitor::of_app(&settings, &context.app)
                    .survey()
                    .await
                    .unwrap_or_default();
                responses = of_statuses(pages.iter().map(|page| page.status));
            }
            let logs = site.access_logs();
            let reading = spawn_blocking(move || (read_logs(&logs, &mut offsets), offsets)).await;
            let (logged, read) = reading.unwrap_or_default();
            offsets = read;
            if before.is_some() && process() == before {
                count(responses.plus(logged));
            }
            sleep(INTERVAL).await;
            if before.is_none() || process() != before {
                offsets.clear();
            }
            if timeout(UNWATCHED_AFTER, watched.changed()).await.is_err() {
                break;
            }
        }
    }
}

/// The responses since the previous call. It blocks.
fn read_logs(logs: &[PathBuf], offsets: &mut BTreeMap<PathBuf, u64>) -> Responses {
    let mut all = Responses::default();
    for log in logs {
        match read_from(log, offsets.get(log).copied()) {
            Ok((text, end)) => {
                offsets.insert(log.clone(), end);
                all = all.plus(of_statuses(text.lines().filter_map(status_in)));
            }
            Err(error) => {
                debug!(%error, ?log, "cannot read an access log, so only the agent's own requests are judged");
            }
        }
    }
    all
}

fn read_from(log: &Path, offset: Option<u64>) -> io::Result<(String, u64)> {
    let file = paths::open_with(log, OFlags::NONBLOCK, 0)?;
    let end = file.metadata()?.len();
    let length = offset.map_or(0, |offset| end.saturating_sub(offset).min(READ_MAX));
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, end - length)?;
    Ok((String::from_utf8_lossy(&bytes).into_owned(), end))
}

/// The status in a line of JSON, or after the quoted request of the common and the combined format.
fn status_in(line: &str) -> Option<u16> {
    let text = if line.starts_with('{') {
        serde_json::from_str::<serde_json::Value>(line).ok()?["status"].to_string()
    } else {
        // A client chooses its request's text, in which Apache escapes a quote with a backslash.
        line.replace("\\\\", "")
            .replace("\\\"", "")
            .split('"')
            .nth(2)?
            .split_whitespace()
            .next()?
            .to_owned()
    };
    text.trim_matches('"')
        .parse()
        .ok()
        .filter(|status| (100..600).contains(status))
}

fn of_statuses(statuses: impl Iterator<Item = u16>) -> Responses {
    statuses
        .map(|status| Responses {
            all: 1,
            errors: u64::from(status >= 500),
        })
        .fold(Responses::default(), Responses::plus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_lines_of_the_usual_formats_count() {
        let directory = tempfile::tempdir().unwrap();
        let logs = [
            directory.path().join("access.log"),
            directory.path().join("missing.log"),
        ];
        let failed =
            "10.0.0.7 - - [02/Jan/2027:10:00:00 +0000] \"GET / HTTP/1.1\" 500 12 \"-\" \"curl\"\n";
        let forged = "shop:80 10.0.0.7 - - [x] \"GET /\\\" 500 HTTP/1.1\" 404 12\r\n";
        let mut offsets = BTreeMap::new();
        let mut read = |text: &str| {
            std::fs::write(&logs[0], text).unwrap();
            let found = read_logs(&logs, &mut offsets);
            (found.all, found.errors)
        };
        assert_eq!(read(failed), (0, 0));
        assert_eq!(
            read(&format!(
                "{failed}{failed}{forged}{{\"status\":502}}\n{{\"status\":\"200\"}}\nother 500\n"
            )),
            (4, 2)
        );
        assert_eq!(read(""), (0, 0));
    }
}
