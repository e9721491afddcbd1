//! Records about once a second how far a standby has come, because its append-only file does not store the offset.
//!
//! One standby may be seconds behind the other. If both restart and the writer does not return, their checkpoints
//! decide whose data the cluster continues with.

use basic_database::data::directory::Directory;
use basic_writer::Version;
use serde::{Deserialize, Serialize};

use super::position::{Extent, Position};
use super::view::is_same_term;
use crate::Result;

const FILE: &str = "basic-agent-offset.json";

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    term: Version,
    offset: u64,
}

impl Checkpoint {
    pub(super) fn of(position: &Position) -> Option<Self> {
        Some(Self {
            term: position.term?,
            offset: position.offset()?,
        })
    }

    /// Blocks. A server whose file is corrupt ranks like one that has none.
    pub(super) fn read(directory: &Directory) -> Result<Option<Self>> {
        Ok(directory
            .read(FILE)?
            .and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// Blocks.
    pub(super) fn write(self, directory: &Directory) -> Result<()> {
        directory.write(FILE, &serde_json::to_vec(&self)?)
    }

    /// Refines the position of a server that has just loaded its files.
    pub(super) fn apply(self, position: &mut Position) {
        if position.extent == Extent::RestartedStandby
            && is_same_term(Some(self.term), position.term)
        {
            position.checkpoint = self.offset;
        }
    }
}
