//! Keeps clients from seeing a commit whose wait for a standby was cancelled.
//!
//! Such a commit becomes visible and reports success, and TLS hides which response that is. So a new
//! connection, which is how drivers cancel, waits until the commits before it are confirmed. And
//! while the standbys confirm nothing, every response waits until they have all that the server has written.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_sql::Stream;
use basic_writer::Confirmation;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::io::InspectReader;

use crate::server::ReconnectingSession;
use crate::{Primary, Result};

/// Waiting for every confirmation would make all queries as slow as commits.
const SILENCE_MAX: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Confirmations {
    /// When the last completed wait began.
    awaited: tokio::sync::Mutex<Option<Instant>>,
    /// When log was first and last sent, since an in-sync standby has responded. Each standby's
    /// connection holds a reference.
    unanswered: Arc<Mutex<Option<(Instant, Instant)>>>,
    responded: Notify,
}

impl Confirmations {
    pub(crate) fn are_overdue(&self) -> bool {
        self.are_missing_for(SILENCE_MAX)
    }

    /// Makes them overdue at once, because a commit is known to have stopped waiting.
    pub(crate) fn expire(&self) {
        let now = Instant::now();
        *self.unanswered.lock() = Some((now - SILENCE_MAX, now));
    }

    fn are_missing_for(&self, time: Duration) -> bool {
        let is_connected = Arc::strong_count(&self.unanswered) > 1;
        !is_connected || (self.unanswered.lock()).is_some_and(|(first, _)| first.elapsed() >= time)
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
        let (this, node) = (self.clone(), node.to_owned());
        let is_postgres = self.0.config.endpoint().is_postgres;
        let standby = InspectReader::new(standby, move |read: &[u8]| {
            let confirms = if is_postgres {
                ends_with_flush(read)
            } else {
                !read.is_empty()
            };
            if confirms && this.0.access.borrow().may_confirm(&node) {
                // It may have confirmed only the first of what was sent. PostgreSQL can be asked.
                let mut unanswered = this.0.confirmations.unanswered.lock();
                let later = unanswered.filter(|(first, last)| is_postgres && first != last);
                *unanswered = later.map(|(_, last)| (Instant::now(), last));
                this.0.confirmations.responded.notify_waiters();
            }
        });
        let unanswered = self.0.confirmations.unanswered.clone();
        let server = InspectReader::new(server, move |_: &[u8]| {
            let now = Instant::now();
            unanswered.lock().get_or_insert((now, now)).1 = now;
        });
        (Box::new(standby), Box::new(server))
    }

    /// Returns once the commits so far have been confirmed.
    pub(crate) async fn await_commits_in_flight(&self) -> Result<()> {
        let (arrived, confirmations) = (Instant::now(), &self.0.confirmations);
        if self.0.access.borrow().confirmers == Confirmation::NotRequired {
            return Ok(());
        }
        let Some(session) = self.view().local.relay_session.clone() else {
            return Ok(());
        };
        // One wait serves all that arrived before it began.
        let mut awaited = confirmations.awaited.lock().await;
        if *awaited < Some(arrived) {
            let began = Instant::now();
            self.await_standbys(&session).await?;
            *awaited = Some(began);
            // A heartbeat gets no response, but a commit may have followed it during the wait.
            let mut unanswered = confirmations.unanswered.lock();
            *unanswered = unanswered.and_then(|(_, last)| (last >= began).then_some((began, last)));
        }
        Ok(())
    }

    async fn await_standbys(&self, session: &ReconnectingSession) -> Result<()> {
        let responded = self.0.confirmations.responded.notified();
        session
            .with(|it| async move { it.await_confirmations().await })
            .await?;
        // A commit is sent before it begins to wait, and may already have stopped.
        if !self.0.confirmations.are_missing_for(Duration::ZERO) {
            return Ok(());
        }
        let observe = || session.with(|it| async move { it.observe().await });
        let mut seen = observe().await?;
        let written = seen.received.take().unwrap_or_default();
        while let Some(confirmed) = &seen.confirmed {
            if confirmed.covers(&written) || self.view().is_durable(&written) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
            seen = observe().await?;
        }
        tokio::select! {
            () = responded => {}
            () = self.until(|view| view.is_durable(&written)) => {}
        }
        Ok(())
    }
}

/// Whether a PostgreSQL standby's last message says that it has synced all that it has written. It
/// also reports before each sync. The message has three positions, a time and a flag.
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
