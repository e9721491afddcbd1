//! The records of the last few commits, so that a peer that keeps up is served without a query.

use std::collections::{BTreeMap, VecDeque};

use tempfile::SpooledTempFile;

use super::Head;
use super::delta::Header;
use super::shadow::table_of;
use crate::Config;
use crate::error::Result;

use crate::value::Value;
use crate::vector::{Dot, Vector};

const COMMITS_MAX: usize = 16;
const COMMIT_BYTES_MAX: usize = 256 << 10;

/// The encoded records that one transaction has stored, by id.
#[derive(Default)]
pub(super) struct Written {
    records: BTreeMap<Vec<u8>, (Dot, Value)>,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Recent {
    head: Head,
    /// Consecutive commits, each with the vector before it.
    commits: VecDeque<(Vector, Written)>,
}

impl Written {
    pub(super) fn add(&mut self, id: &[u8], dot: Dot, record: &Value) {
        self.bytes += record.bytes().len();
        if self.bytes <= COMMIT_BYTES_MAX {
            self.records.insert(id.to_vec(), (dot, record.clone()));
        }
    }
}

impl Recent {
    pub(super) fn commit(&mut self, before: Head, written: Written, head: &Head) {
        let ordinary = before == self.head
            && before.schema_dots == head.schema_dots
            && before.lineage.is_some()
            && before.migrating.is_none()
            && head.migrating.is_none();
        if !ordinary || written.bytes > COMMIT_BYTES_MAX {
            self.commits.clear();
        } else if before.vector != head.vector {
            self.commits.truncate(COMMITS_MAX - 1);
            self.commits.push_front((before.vector, written));
        }
        self.head.clone_from(head);
    }

    /// The delta from `base`, if the commits reach back that far.
    pub(crate) fn export(&self, config: &Config, base: &Vector) -> Result<Option<SpooledTempFile>> {
        let Some(oldest) = self
            .commits
            .iter()
            .position(|(before, _)| base.covers(before))
        else {
            return Ok(None);
        };
        let mut records = BTreeMap::new();
        records.extend(
            self.commits
                .range(..=oldest)
                .rev()
                .flat_map(|(_, written)| &written.records),
        );
        let mut delta = Header::new(config, self.head.clone()).start(config)?;
        for (id, (dot, record)) in records
            .into_iter()
            .filter(|(_, (dot, _))| !base.contains(*dot))
        {
            delta.push(&(table_of(id), dot, record.bytes()))?;
        }
        delta.finish().map(Some)
    }
}
