//! Whether a standby keeps its data, or replaces it with a copy and saves or deletes it. No IO.
//!
//! Data is deleted only if it is empty, or if the source is known to have its acknowledged writes.
//! Tables that were never this cluster's are replaced only on an operator's command.

#[cfg(test)]
mod tests;

use super::view::View;
use crate::data::directory::{Member, Previous};
use crate::data::history::{Lineage, Log};
use crate::engine::Contents;

/// Whose data a node has, compared with its source.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Origin {
    /// This voter's copy of the source's cluster.
    Member,
    /// This voter's copy of another cluster.
    OtherCluster,
    /// A copy of the source's cluster that is incomplete, or was another voter's.
    Disowned,
    /// Data that is neither this voter's nor the source's cluster's.
    Foreign,
}

/// Why a member's running server cannot follow its source.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Obstacle {
    /// The standby has commits that the source lacks, and the source is known to have all acknowledged ones.
    Superseded,
    /// The standby has commits that the source lacks, and they may have been acknowledged.
    Diverged,
    /// The same, and an override of the voters is the cause.
    Displaced,
    /// The standby has followed the source, but cannot get or apply the rest of the log, or a rollback has ended that.
    Behind,
    /// The standby has made changes of its own.
    OwnChanges {
        /// A copy has recently replaced such changes.
        is_repeated: bool,
    },
}

/// What a node knows about its server's data directory.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ServerFacts {
    pub(crate) origin: Origin,
    /// `None` until the directory has been read.
    pub(crate) contents: Option<Contents>,
    /// An operator has asked for a new copy.
    pub(crate) replace: bool,
    /// A rewind has begun, and has not ended.
    pub(crate) is_rewinding: bool,
    /// `None` until the server has tried to follow.
    pub(crate) obstacle: Option<Obstacle>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Decision {
    /// Keep the data, and stream the source's log.
    Follow,
    Replace(Previous),
    /// Keep the data but end its membership, so that it is never elected.
    Leave,
    /// Keep the data, and wait for an operator's `adopt`.
    Refuse,
    /// Stop the server, because every new copy would be changed again.
    Halt,
}

/// What a node knows about its SQLite files.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct FilesFacts {
    pub(crate) origin: Origin,
    /// An operator has asked for a new copy, or the files cannot be read.
    pub(crate) replace: bool,
    /// The source's log continues this node's.
    pub(crate) can_follow: bool,
    /// The files were saved for a copy that has not ended.
    pub(crate) is_saved: bool,
    /// The URL names a file, and that file has tables.
    pub(crate) has_tables: bool,
}

/// A copy overwrites SQLite files in place, so nothing is decided about deleting them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FilesDecision {
    /// Let the source's pages overwrite the files.
    Follow,
    /// Save the files first.
    Save,
    /// Keep the files but end any membership, and wait for an operator's `adopt`.
    Refuse,
}

impl View {
    pub(crate) fn origin(&self, source: &Lineage) -> Origin {
        let stored = self.local.member.as_ref();
        let is_related = stored.is_some_and(|member| member.lineage.cluster == source.cluster);
        match self.member() {
            Some(_) if is_related => Origin::Member,
            Some(_) => Origin::OtherCluster,
            None if is_related => Origin::Disowned,
            None => Origin::Foreign,
        }
    }
}

impl Obstacle {
    /// Compares a member whose log ends at `log` with its source. Only a writer is known to have all acknowledged writes.
    pub(crate) fn find(own: &Member, log: &Log, source: &Lineage, is_writer: bool) -> Option<Self> {
        if own.lineage.can_follow(log, source) && !(own.has_unlogged_changes && is_writer) {
            None
        } else if is_writer && own.lineage.is_rolled_back_by(source) {
            Some(Self::Behind)
        } else if is_writer && own.lineage.is_superseded_by(source) {
            Some(Self::Superseded)
        } else if own.lineage.is_overridden_by(source) {
            Some(Self::Displaced)
        } else {
            Some(Self::Diverged)
        }
    }
}

impl ServerFacts {
    pub(crate) fn decide(self) -> Decision {
        use Decision::Replace;
        match self.origin {
            Origin::Member | Origin::OtherCluster if self.replace => Replace(Previous::Unique),
            Origin::Member => match self.obstacle {
                None => Decision::Follow,
                Some(Obstacle::Superseded) => Replace(Previous::Unacknowledged),
                Some(Obstacle::Displaced) => Replace(Previous::Displaced),
                Some(Obstacle::Behind) => Replace(Previous::Redundant),
                Some(Obstacle::OwnChanges { is_repeated: true }) => Decision::Halt,
                Some(Obstacle::Diverged | Obstacle::OwnChanges { .. }) => Replace(Previous::Unique),
            },
            Origin::OtherCluster => Decision::Leave,
            // Only a superseded member is rewound.
            Origin::Disowned if self.is_rewinding => Replace(Previous::Unacknowledged),
            Origin::Disowned | Origin::Foreign => match self.contents {
                Some(Contents::Nothing) => Replace(Previous::Redundant),
                Some(Contents::Empty) => Replace(Previous::WithoutTables),
                _ if self.replace || self.origin == Origin::Disowned => Replace(Previous::Unique),
                _ => Decision::Refuse,
            },
        }
    }
}

impl FilesFacts {
    pub(crate) fn decide(self) -> FilesDecision {
        match self.origin {
            _ if self.replace => FilesDecision::Save,
            _ if self.is_saved => FilesDecision::Follow,
            Origin::Member if self.can_follow => FilesDecision::Follow,
            Origin::OtherCluster | Origin::Foreign if self.has_tables => FilesDecision::Refuse,
            _ => FilesDecision::Save,
        }
    }
}
