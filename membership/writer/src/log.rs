//! One node's Raft state. An entry is folded into the snapshot as soon as it is committed.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use serde::{Deserialize, Serialize};

use crate::record::Agreed;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    pub(crate) term: u64,
    pub(crate) vote: u64,
    /// `None` until the node has become a voter.
    pub(crate) applied: Option<Agreed>,
    applied_term: u64,
    /// The entries after `applied`.
    entries: VecDeque<Item>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    term: u64,
    changes_voters: bool,
    data: Vec<u8>,
}

impl Log {
    pub(crate) fn founded(agreed: Agreed) -> Self {
        Self {
            term: 1,
            applied: Some(agreed),
            applied_term: 1,
            ..Self::default()
        }
    }

    pub(crate) fn install(&mut self, snapshot: &Snapshot) {
        self.applied = serde_json::from_slice(&snapshot.data).ok();
        self.applied_term = snapshot.get_metadata().term;
        self.entries.clear();
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.entries.truncate(self.offset(entry.index));
            self.entries.push_back(Item {
                term: entry.term,
                changes_voters: entry.entry_type == EntryType::EntryConfChange,
                data: entry.data.to_vec(),
            });
        }
    }

    /// Removes the first entry, and returns the state to which the caller must apply it.
    pub(crate) fn fold(&mut self) -> &mut Agreed {
        let item = self.entries.pop_front();
        self.applied_term = item.expect("committed entries are stored").term;
        let applied = self.applied.as_mut().expect("a log begins with a snapshot");
        applied.index += 1;
        applied
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.applied.as_ref().map_or(0, |applied| applied.index)
    }

    fn offset(&self, index: u64) -> usize {
        usize::try_from(index - self.applied_index() - 1).unwrap_or(usize::MAX)
    }

    fn item(&self, index: u64) -> raft::Result<&Item> {
        if index <= self.applied_index() {
            return Err(StorageError::Compacted.into());
        }
        let item = self.entries.get(self.offset(index));
        Ok(item.ok_or(StorageError::Unavailable)?)
    }

    fn voters(&self) -> ConfState {
        let voters = self.applied.iter().flat_map(|applied| &applied.voters);
        ConfState::from((voters.map(|voter| voter.id), []))
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = HardState {
            term: self.term,
            vote: self.vote,
            commit: self.applied_index(),
            ..HardState::default()
        };
        Ok(RaftState::new(state, self.voters()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let entry = |index| {
            let item = self.item(index)?;
            Ok(Entry {
                entry_type: match item.changes_voters {
                    true => EntryType::EntryConfChange,
                    false => EntryType::EntryNormal,
                },
                term: item.term,
                index,
                data: item.data.clone().into(),
                ..Entry::default()
            })
        };
        (low..high).map(entry).collect()
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.applied_index() {
            return Ok(self.applied_term);
        }
        Ok(self.item(index)?.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.applied_index() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.applied_index() + self.entries.len() as u64)
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let mut snapshot = Snapshot {
            data: json(&self.applied).into(),
            ..Snapshot::default()
        };
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (self.applied_index(), self.applied_term);
        metadata.set_conf_state(self.voters());
        Ok(snapshot)
    }
}

pub(crate) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these types have no map with other keys than strings")
}
