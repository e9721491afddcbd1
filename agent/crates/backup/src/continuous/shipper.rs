//! Uploads the pieces of one chain, in order.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::capture::{Cutter, Mark};
use super::pieces::{self, Piece, Span};
use super::{Continuous, SPANS, STATE, Storage, other};
use crate::storage::Result;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// After this long the queue is dropped, and the credentials are read again.
const RETRY_MAX: Duration = Duration::from_secs(120);
/// The newest spans that are published. The storage's listing has all.
const SPANS_MAX: usize = 50;

/// Dropping it stops the chain's capture and uploads.
pub(super) struct Shipper {
    pub(super) chain: String,
    task: JoinSet<Result<()>>,
    has_mark: watch::Receiver<bool>,
}

impl Shipper {
    /// Continues a chain after a piece and its last mark, or writes its base copy.
    pub(super) fn start(
        continuous: &Arc<Continuous>,
        storage: &Storage,
        chain: String,
        last: Option<(Piece, Mark)>,
    ) -> Self {
        let (marked, has_mark) = watch::channel(false);
        let this = continuous.clone();
        let storage = storage.clone();
        let mut task = JoinSet::new();
        task.spawn(this.ship(storage, chain.clone(), last, marked));
        Self {
            chain,
            task,
            has_mark,
        }
    }

    /// `Ok` if the log has a gap, so that only a new chain can follow. It must not be awaited again once it has returned.
    pub(super) async fn end(&mut self) -> Result<()> {
        let ended = self.task.join_next().await;
        ended.map_or(Ok(()), |ended| ended.map_err(io::Error::from)?)
    }

    /// Waits until a moment of the chain can be restored.
    pub(super) async fn restorable(&mut self) -> Result<()> {
        if self.has_mark.wait_for(|has| *has).await.is_ok() {
            return Ok(());
        }
        self.end().await?;
        Err(other(
            "the server has discarded its log before the base copy was stored; raise [database] log_max",
        ))
    }
}

impl Continuous {
    async fn ship(
        self: Arc<Self>,
        storage: Storage,
        chain: String,
        last: Option<(Piece, Mark)>,
        marked: watch::Sender<bool>,
    ) -> Result<()> {
        let (previous, mark) = last.unzip();
        let mut previous = previous.unwrap_or_default();
        let (mut cutter, mut queue) = Cutter::new();
        let this = self.clone();
        let runtime = Handle::current();
        let stop = CancellationToken::new();
        let _stop = stop.clone().drop_guard();
        let capturing = spawn_blocking(move || {
            let capture = stop.run_until_cancelled(this.capture(mark, &mut cutter));
            let outcome = runtime.block_on(capture).unwrap_or(Ok(()));
            outcome.and(cutter.cut_at_mark().map_err(Into::into))
        });
        while let Some(queued) = queue.recv().await {
            let piece = Piece {
                number: previous.number + 1,
                id: getrandom::u64().map_err(other)?.max(1),
                previous: previous.id,
                marks: queued.marks,
            };
            let began = Instant::now();
            while let Err(error) = (storage.put_piece(&chain, piece, queued.packed.clone())).await {
                if began.elapsed() > RETRY_MAX || !self.primary.is_open_writer() {
                    return Err(error);
                }
                self.fail(&error);
                sleep(RETRY_INTERVAL).await;
            }
            previous = piece;
            if let Some(marks) = piece.marks {
                self.failure.send_replace(None);
                self.extend_spans(marks).await;
                marked.send_replace(true);
            }
        }
        capturing.await.map_err(io::Error::from)?
    }

    pub(super) fn fail(&self, error: &impl ToString) {
        self.failure.send_modify(|failure| {
            let known = failure.take();
            let error = error.to_string();
            if known.as_ref().is_none_or(|(known, _)| *known != error) {
                warn!(error, location = %self.location, "the continuous backup failed");
            }
            *failure = Some((error, known.map_or_else(Instant::now, |(_, since)| since)));
        });
    }

    async fn extend_spans(&self, marks: Span) {
        self.spans.send_modify(|spans| {
            let before = spans.len();
            *spans = pieces::join(spans.iter().copied().chain([marks]));
            if spans.len() > before.max(1) {
                let seconds = (marks.from - spans[before - 1].until) / 1000;
                warn!(seconds, "the continuous backup has a gap");
            }
        });
        self.publish_spans().await;
    }

    pub(super) async fn publish_spans(&self) {
        let mut spans = self.spans.borrow().clone();
        spans.drain(..spans.len().saturating_sub(SPANS_MAX));
        if let Err(error) = self.records.put(STATE, SPANS, &spans).await {
            debug!(%error, "the restorable spans cannot be published");
        }
    }
}
