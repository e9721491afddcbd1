//! What the writer of one log has published about it, so that every node knows it without asking the storage.

use basic_agent_cluster::records::{Changes, RecordError, Records, Table};
use jiff::Timestamp;
use tracing::warn;

use super::AGE_MAX;
use super::pieces::Span;

const STATE: Table = Table::new("agent.state.continuous-backup");
const SPANS: &str = "spans";
/// The location to which the spans belong.
const PLACE: &str = "place";
/// The moment that a drill has failed to restore, until the writer has withdrawn its chain.
const FAILED: &str = "failed";

#[derive(Clone, Copy)]
pub(crate) struct Claims<'a> {
    records: &'a Records,
    database: Option<&'a str>,
}

impl<'a> Claims<'a> {
    /// `database` is the name of a further one, or `None` for `[database]`.
    pub(crate) fn new(records: &'a Records, database: Option<&'a str>) -> Self {
        Self { records, database }
    }

    /// The newest moment that can be restored.
    pub(crate) fn newest_moment(self) -> Option<Timestamp> {
        last_moment(self.claimed())
    }

    /// Like [`Self::newest_moment`], even if the last drill has failed on it.
    pub(crate) fn stored_moment(self) -> Option<Timestamp> {
        last_moment(self.published())
    }

    /// Withdraws the claim to a moment that a drill has failed to restore, or notes that one has passed.
    pub(crate) async fn note_drill(self, failed: Option<Timestamp>) {
        let key = self.key(FAILED);
        let noted = match failed {
            Some(moment) => {
                self.records
                    .put(STATE, &key, &moment.as_millisecond())
                    .await
            }
            None => self.records.delete(STATE, &key).await.map(drop),
        };
        if let Err(error) = noted {
            warn!(%error, "the writer cannot be told the result of the drill");
        }
    }

    pub(super) fn changes(self) -> Changes {
        self.records.changes(STATE)
    }

    pub(super) fn failed_moment(self) -> Option<i64> {
        self.records.get(STATE, &self.key(FAILED)).ok().flatten()
    }

    /// The published spans, without one that has failed a drill.
    pub(super) fn claimed(self) -> Vec<Span> {
        let failed = self.failed_moment();
        let mut spans = self.published();
        spans.retain(|span| failed.is_none_or(|moment| !span.contains(moment)));
        spans
    }

    pub(super) fn published(self) -> Vec<Span> {
        let spans = self.records.get(STATE, &self.key(SPANS));
        spans.ok().flatten().unwrap_or_default()
    }

    pub(super) async fn publish(self, spans: &[Span]) -> Result<(), RecordError> {
        self.records.put(STATE, &self.key(SPANS), &spans).await
    }

    pub(super) fn place(self) -> Option<String> {
        self.records.get(STATE, &self.key(PLACE)).ok().flatten()
    }

    pub(super) async fn set_place(self, place: &str) -> Result<(), RecordError> {
        self.records.put(STATE, &self.key(PLACE), &place).await
    }

    fn key(self, subject: &str) -> String {
        match self.database {
            Some(name) => format!("{subject}.{name}"),
            None => subject.to_owned(),
        }
    }
}

fn last_moment(spans: Vec<Span>) -> Option<Timestamp> {
    // A span from a clock that was far ahead must not hide that the backup has stopped.
    let limit = (Timestamp::now() + AGE_MAX).as_millisecond();
    let newest = spans.into_iter().rfind(|span| span.from <= limit)?;
    Timestamp::from_millisecond(newest.until).ok()
}
