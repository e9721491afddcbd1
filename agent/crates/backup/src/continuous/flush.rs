//! Completes the continuous backup before a planned stop or a handover, instead of waiting for its next piece.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Continuous, FAILURE_DELAY, other};
use crate::storage::Result;

/// Why the backup is completed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Occasion {
    /// The writer still accepts writes, and its successor continues the backup.
    Handover,
    /// No node succeeds the writer. It accepts no more writes, and the backup records that it is complete.
    End,
}

/// What the capture is asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Request {
    /// Grows with each request. A piece that answers one has all that was acknowledged before it.
    pub(super) serial: u64,
    /// The marks are to say that nothing follows them.
    pub(super) is_end: bool,
}

impl Occasion {
    /// How long the storage may delay the stop or the handover.
    pub fn limit(self) -> Duration {
        match self {
            Self::Handover => basic_agent_cluster::backups::HANDOVER_FLUSH_MAX,
            Self::End => Duration::from_secs(30),
        }
    }
}

impl Continuous {
    /// Like [`Self::flush`], with the logs of the further databases.
    pub(crate) async fn flush_all(&self, occasion: Occasion) -> Result<()> {
        let further = self.further.iter().map(|log| {
            // A standby of `[database]` stops without a handover, but hands a further server's role over.
            let goes_on = !self.primary.is_open_writer() && log.primary.can_hand_over();
            log.flush(if goes_on {
                Occasion::Handover
            } else {
                occasion
            })
        });
        let (own, further) = tokio::join!(self.flush(occasion), join_all(further));
        further.into_iter().fold(own, Result::and)
    }

    /// Returns once the storage has the log, the files and Redis as of this call. Only the writer has any to store.
    async fn flush(&self, occasion: Occasion) -> Result<()> {
        if !self.primary.is_open_writer() {
            return Ok(());
        }
        if occasion == Occasion::End {
            self.primary.refuse_clients();
        }
        let mut failure = self.failure.subscribe();
        let storing = async {
            self.place.enter().await?;
            let (redis, ()) = tokio::join!(self.flush_redis(), self.flush_log(false));
            redis?;
            // This mark claims that everything is stored, so it comes last.
            if occasion == Occasion::End {
                self.flush_log(true).await;
            }
            Ok(())
        };
        // A failure that has lasted will hardly end within the limit.
        let failed = failure.wait_for(|it| {
            it.as_ref()
                .is_some_and(|(_, since)| since.elapsed() >= FAILURE_DELAY)
        });
        let failed = async { failed.await.ok().and_then(|it| it.clone()) };
        let limit = occasion.limit();
        let too_late = |_| Err(other(format!("it has not been stored within {limit:?}")));
        tokio::select! {
            stored = timeout(limit, storing) => stored.unwrap_or_else(too_late),
            Some((cause, _)) = failed => Err(other(cause)),
        }
    }

    async fn flush_redis(&self) -> Result<()> {
        match &self.redis {
            Some(redis) => self.store_redis(redis).await,
            None if self.has_redis => Err(other("this agent cannot read Redis")),
            None => Ok(()),
        }
    }

    async fn flush_log(&self, is_end: bool) {
        let mut serial = 0;
        self.flush_request.send_modify(|request| {
            request.serial += 1;
            request.is_end |= is_end;
            serial = request.serial;
        });
        let _ = self
            .flushed
            .subscribe()
            .wait_for(|flushed| *flushed >= serial)
            .await;
    }
}
