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
use super::{Continuous, other};
use crate::storage::Result;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// After this long the queue is dropped.
const RETRY_MAX: Duration = Duration::from_secs(120);
/// A writer that continues a chain skips this many numbers, which is more than its predecessor can have queued. So
/// the highest number is always the latest writer's.
const NUMBERS_SKIPPED: u64 = 10_000;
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
        chain: String,
        last: Option<(Piece, Mark)>,
    ) -> Self {
        let (marked, has_mark) = watch::channel(false);
        let mut task = JoinSet::new();
        task.spawn(continuous.clone().ship(chain.clone(), last, marked));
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
        chain: String,
        last: Option<(Piece, Mark)>,
        marked: watch::Sender<bool>,
    ) -> Result<()> {
        let (previous, mark) = last.unzip();
        let mut number = previous.map_or(0, |piece| piece.number + NUMBERS_SKIPPED);
        let mut previous = previous.unwrap_or_default();
        let name = chain.clone();
        let (mut cutter, mut queue) = Cutter::new();
        let this = self.clone();
        let runtime = Handle::current();
        let stop = CancellationToken::new();
        let _stop = stop.clone().drop_guard();
        let capturing = spawn_blocking(move || {
            let capture = stop.run_until_cancelled(this.capture(&name, mark, &mut cutter));
            let outcome = runtime.block_on(capture).unwrap_or(Ok(()));
            outcome.and(cutter.cut_at_mark().map_err(Into::into))
        });
        while let Some(queued) = queue.recv().await {
            number += 1;
            let piece = Piece {
                number,
                id: getrandom::u64().map_err(other)?.max(1),
                previous: previous.id,
                marks: queued.marks,
            };
            let began = Instant::now();
            while let Err(error) = self.upload(&chain, piece, &queued.packed).await {
                if began.elapsed() > RETRY_MAX || !self.primary.is_open_writer() {
                    return Err(error);
                }
                self.fail(&error);
                sleep(RETRY_INTERVAL).await;
            }
            previous = piece;
            if let Some(marks) = piece.marks {
                self.failure.send_replace(None);
                let is_withdrawn = self.withdrawn.borrow().contains(&chain);
                if !is_withdrawn {
                    self.complete_at.send_replace(queued.complete_at);
                    self.extend_spans(marks).await;
                    self.flushed.send_modify(|it| *it = queued.flushed.max(*it));
                }
                marked.send_replace(true);
            }
        }
        capturing.await.map_err(io::Error::from)?
    }

    async fn upload(&self, chain: &str, piece: Piece, packed: &[u8]) -> Result<()> {
        let storage = self.storage().await?;
        storage.put_piece(chain, piece, packed.to_owned()).await
    }

    pub(super) fn fail(&self, error: &impl ToString) {
        self.failure.send_modify(|failure| {
            let known = failure.take();
            let error = error.to_string();
            if known.as_ref().is_none_or(|(known, _)| *known != error) {
                warn!(error, location = %self.place.access.location, "the continuous backup failed");
            }
            *failure = Some((error, known.map_or_else(Instant::now, |(_, since)| since)));
        });
    }

    async fn extend_spans(&self, marks: Span) {
        self.unlisted.send_modify(|spans| {
            *spans = pieces::join(spans.iter().copied().chain([marks]));
        });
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
        if let Some(complete_at) = *self.complete_at.borrow() {
            pieces::end_at(&mut spans, complete_at);
        }
        spans.drain(..spans.len().saturating_sub(SPANS_MAX));
        if let Err(error) = self.claims().publish(&spans).await {
            debug!(%error, "the restorable spans cannot be published");
        }
    }
}
