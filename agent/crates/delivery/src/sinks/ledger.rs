//! The ledger: for each key of a sink's source, an [`Entry`] that describes what the receiver has.

use super::event::{Entry, Transition};
use super::source::Change;
use super::store::LEDGER;
use super::{Result, Sink, digest};

/// Longer keys are hashed. Others keep their order, which the store handles faster.
const KEY_BYTES_MAX: usize = 200;

impl Sink {
    /// What delivering this change would do.
    pub(super) fn plan(&self, change: Change) -> Result<Transition> {
        let mut before = self.entry(&change.key)?.unwrap_or_default();
        if !before.live {
            before.unconfirmed = self.store.get(LEDGER, &self.creation_id(&change.key))?;
        }
        Ok(self.transition(change, before))
    }

    /// Plans the delivery of a key's current state. `None` if neither the source nor the ledger has
    /// the key.
    pub(super) async fn plan_key(&self, key: &str, locator: &str) -> Result<Option<Transition>> {
        let change = match self.source.get(locator).await? {
            None => self.entry(key)?.map(|entry| entry.deletion()),
            found => found,
        };
        change.map(|change| self.plan(change)).transpose()
    }

    pub(super) fn remember(&self, entry: &Entry) {
        self.store
            .put_expiring(LEDGER, &self.ledger_id(&entry.key), entry, !entry.live);
    }

    /// Notes that the receiver may have this row from now on, so that it is deleted there if a filter excludes it or it
    /// vanishes from the source. The note stays until a delivery of the key is confirmed.
    pub(super) fn begin_creation(&self, entry: &Entry) {
        let id = self.creation_id(&entry.key);
        self.store.put(LEDGER, &id, &entry.without_hashes());
    }

    pub(super) fn end_creation(&self, key: &str) {
        self.store.delete(LEDGER, &self.creation_id(key));
    }

    /// The id prefixes of the ledger's entries and of the unconfirmed creations.
    pub(super) fn ledger_prefixes(&self) -> [String; 2] {
        [self.ledger_id(""), self.creation_id("")]
    }

    fn entry(&self, key: &str) -> Result<Option<Entry>> {
        Ok(self.store.get(LEDGER, &self.ledger_id(key))?)
    }

    /// Apart from the key's entry, which another owner may have confirmed meanwhile.
    fn creation_id(&self, key: &str) -> String {
        format!("sent-{}", self.ledger_id(key))
    }

    fn ledger_id(&self, key: &str) -> String {
        let source = &digest(&[&self.settings.source.to_string()])[..8];
        if key.len() > KEY_BYTES_MAX || key.starts_with('#') || key.contains(char::is_control) {
            format!("{source}#{}", digest(&[key]))
        } else {
            format!("{source}{key}")
        }
    }
}
