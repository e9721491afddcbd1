//! A hook's payload: the record's JSON and a delivery id.

use crate::events::record::Record;

/// An event as it goes to a hook.
#[derive(Debug, Clone)]
pub(super) struct Payload {
    /// `NODE/NUMBER`, where `NODE` recorded the event. The same for every attempt.
    pub(super) event_id: String,
    /// The record as JSON.
    pub(super) body: Vec<u8>,
}

impl Payload {
    /// Serializes a record.
    ///
    /// # Errors
    /// The record's time is after the year 9999 and cannot be formatted.
    pub(super) fn of(record: &Record) -> Result<Payload, serde_json::Error> {
        Ok(Payload {
            event_id: format!("{}/{}", record.seen_by, record.id),
            body: serde_json::to_vec(record)?,
        })
    }
}
