//! Keeps clients from seeing a commit whose wait for a standby was cancelled.
//!
//! Such a commit becomes visible and reports success, and TLS hides which response that is. So once a
//! wait may have been cancelled, every response waits until the standbys have all that the server has
//! written. New connections always do, and so does every response while the standbys confirm nothing:
//! an administrator may have switched the waiting off.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use basic_database_types::Stream;
use basic_writer::Confirmation;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::io::InspectReader;

use crate::engine::Session;
use crate::engine::confirmed_log::{ConfirmedLog, FilePosition};
use crate::engine::guard::{Evidence, Guard};
use crate::{Primary, Result};

/// How long the standbys may be silent before responses wait. Waiting for every confirmation would make all queries as slow as commits.
const SILENCE_MAX: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Confirmations {
    /// When the last completed wait began.
    awaited: tokio::sync::Mutex<Option<Instant>>,
    /// When log was first and last sent, since an in-sync standby has responded. Each standby's
    /// connection holds a reference.
    unanswered: Arc<Mutex<Option<(Instant, Instant)>>>,
}

impl Confirmations {
    fn are_overdue(&self) -> bool {
        let is_connected = Arc::strong_count(&self.unanswered) > 1;
        !is_connected
            || (self.unanswered.lock()).is_some_and(|(first, _)| first.elapsed() >= SILENCE_MAX)
    }
}

impl Primary {
    /// Notes the traffic of a standby's connection, and returns its two sides.
    pub(crate) fn watch_standby(
        &self,
        node: &str,
        standby: Box<dyn Stream>,
        server: TcpStream,
    ) -> (Box<dyn Stream>, Box<dyn Stream>) {
        let this = self.clone();
        let node = node.to_owned();
        let is_postgres = self.0.config.endpoint().is_postgres;
        let standby = InspectReader::new(standby, move |read: &[u8]| {
            let confirms = if is_postgres {
                ends_with_flush(read)
            } else {
                !read.is_empty()
            };
            if confirms && this.0.access.borrow().may_confirm(&node) {
                if let Some(position) = FilePosition::last_in(read)
                    && let Some(guard) = this.guard()
                    && let Some(log) = &guard.log
                {
                    log.confirm(position);
                }
                // The standby may have confirmed only the first of what was sent.
                let mut unanswered = this.0.confirmations.unanswered.lock();
                let later = unanswered.filter(|(first, last)| first != last);
                *unanswered = later.map(|(_, last)| (Instant::now(), last));
            }
        });
        let unanswered = self.0.confirmations.unanswered.clone();
        let this = self.clone();
        let server = InspectReader::new(server, move |_: &[u8]| {
            this.0.activity.note();
            let now = Instant::now();
            unanswered.lock().get_or_insert((now, now)).1 = now;
        });
        (Box::new(standby), Box::new(server))
    }

    pub(crate) fn guard(&self) -> Option<Arc<Guard>> {
        self.view().local.guard.clone()
    }

    /// Returns once the response that has just been read cannot depend on a cancelled wait.
    pub(crate) async fn check_response(&self, guard: &Guard) -> Result<()> {
        if self.0.confirmations.are_overdue() {
            return self.await_commits_in_flight().await;
        }
        match (&guard.evidence, &guard.log) {
            (
                Evidence::File {
                    events,
                    is_reliable,
                },
                _,
            ) => {
                if !is_reliable.load(Relaxed) {
                    events.raise();
                }
                events.handle(self.await_commits_in_flight()).await
            }
            (Evidence::Position(checked), Some(log)) => {
                let arrived = Instant::now();
                let mut checked = tokio::select! {
                    biased;
                    () = log.until_complete() => return Ok(()),
                    checked = checked.lock() => checked,
                };
                // One check serves all that arrived before it began.
                if *checked < Some(arrived) && self.needs_confirmations() {
                    let began = Instant::now();
                    let visible = guard
                        .asking
                        .with(|it| async move { it.visible_end().await });
                    if !visible.await?.is_some_and(|visible| log.covers(visible)) {
                        self.await_commits_in_flight().await?;
                    }
                    *checked = Some(began);
                }
                Ok(())
            }
            (Evidence::Position(_), None) => self.await_commits_in_flight().await,
        }
    }

    /// Returns once the standbys have all that the server has written so far.
    pub(crate) async fn await_commits_in_flight(&self) -> Result<()> {
        let arrived = Instant::now();
        let confirmations = &self.0.confirmations;
        if !self.needs_confirmations() {
            return Ok(());
        }
        let Some(guard) = self.guard() else {
            return Ok(());
        };
        // One wait serves all that arrived before it began.
        let mut awaited = confirmations.awaited.lock().await;
        if *awaited < Some(arrived) {
            let began = Instant::now();
            match &guard.log {
                Some(log) => self.await_binary_log(&guard, log).await?,
                None => self.await_wal(&guard).await?,
            }
            *awaited = Some(began);
            // A heartbeat gets no response, but a commit may have followed it during the wait.
            let mut unanswered = confirmations.unanswered.lock();
            *unanswered = unanswered.and_then(|(_, last)| (last >= began).then_some((began, last)));
        }
        Ok(())
    }

    pub(super) fn needs_confirmations(&self) -> bool {
        self.0.access.borrow().confirmers != Confirmation::NotRequired
    }

    async fn await_wal(&self, guard: &Guard) -> Result<()> {
        let observe = || guard.waiting.with(|it| async move { it.observe().await });
        let mut seen = observe().await?;
        let written = seen.received.take().unwrap_or_default();
        while !seen.confirmed.is_some_and(|it| it.covers(&written))
            && !self.view().is_durable(&written)
        {
            sleep(POLL_INTERVAL).await;
            seen = observe().await?;
        }
        Ok(())
    }

    async fn await_binary_log(&self, guard: &Guard, log: &ConfirmedLog) -> Result<()> {
        if timeout(SILENCE_MAX, log.until_complete()).await.is_ok() {
            return Ok(());
        }
        // Standbys confirm only transactions. Their statuses also cover a log that ends otherwise.
        let read =
            |it: Arc<dyn Session>| async move { Ok((it.log_end().await?, it.observe().await?)) };
        let (end, seen) = guard.waiting.with(read).await?;
        let written = seen.received.unwrap_or_default();
        if !end.is_some_and(|end| log.covers(end)) {
            tokio::select! {
                () = log.until_complete() => {}
                () = self.until(|view| view.is_durable(&written)) => {}
            }
        }
        if let Some(end) = end {
            log.confirm(end);
        }
        Ok(())
    }
}

/// Whether a PostgreSQL standby's last message says that it has synced all that it has written. A
/// standby also reports before each sync. The message has three positions, a time and a flag.
fn ends_with_flush(read: &[u8]) -> bool {
    match read.last_chunk::<39>() {
        Some([b'd', 0, 0, 0, 38, b'r', positions @ ..]) => positions[..8] == positions[8..16],
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_report_after_a_sync_is_a_confirmation() {
        let report = |written: u64, flushed: u64| {
            let numbers = [written, flushed, 0, 0].map(u64::to_be_bytes).concat();
            [b"d\0\0\0\x26r", &numbers[..], &[0]].concat()
        };
        assert!(ends_with_flush(&[report(9, 5), report(9, 9)].concat()));
        assert!(!ends_with_flush(&report(9, 5)) && !ends_with_flush(&[]));
    }
}
