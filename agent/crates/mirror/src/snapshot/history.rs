//! Which snapshots a host has had, and how they derive from each other. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{Blob, Digest};

const NEWEST_KEPT: usize = 10;
const HOUR_MS: u64 = 3_600_000;
/// The last snapshot of each such period is kept too, for this many periods.
const PERIODS_KEPT: [(u64, usize); 2] = [(HOUR_MS, 6), (24 * HOUR_MS, 7)];

/// A snapshot that a writer has published.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Head {
    pub index: Blob,
    /// The writer that has published it.
    pub node: String,
    /// In milliseconds since 1970. It is later than that of every snapshot from which this one derives.
    pub time: u64,
    /// A version vector: the time of each node's last snapshot from which this one derives.
    lineage: BTreeMap<String, u64>,
    /// When an operator or a deployment has last made the hosts equal. Local changes from before then are replaced.
    pub(crate) equalized: u64,
    /// The same for the rest of the server. A rollback and a deployment concern only the app's trees.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wholly_equalized: Option<u64>,
    /// The newest deployment at that time.
    pub(crate) deployment: Option<String>,
    /// For a snapshot of the whole server, the digest of the app's trees in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trees: Option<Digest>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The newest comes first, and is the one that the host has.
    pub(crate) history: Vec<Head>,
    /// While this is set, the host may have a mixture of this snapshot and the previous one.
    pub(crate) pending: Option<Head>,
    /// Until when the changes that this host made as the writer count as withheld, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) withheld_until: Option<u64>,
    /// The packages of the newest snapshot that the host did not have when it got that snapshot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) lacking_packages: BTreeSet<String>,
    /// The paths that the installation of packages has changed since the last snapshot. Those are no changes by hand.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) touched_by_apt: BTreeSet<PathBuf>,
}

impl Head {
    /// What operators call it. Snapshots of the same files have the same id.
    pub fn id(&self) -> String {
        self.index.digest.to_string()[..12].to_owned()
    }

    pub(crate) fn after(
        previous: Option<&Self>,
        index: Blob,
        node: &str,
        now: u64,
        deployment: Option<String>,
    ) -> Self {
        let time = previous.map_or(now, |previous| now.max(previous.time + 1));
        let mut lineage = previous.map_or_else(BTreeMap::new, |previous| previous.lineage.clone());
        lineage.insert(node.to_owned(), time);
        // A deployment has built each host's files separately.
        let equalized = previous
            .filter(|previous| previous.deployment == deployment)
            .map_or(time, |previous| previous.equalized);
        Self {
            index,
            node: node.to_owned(),
            time,
            lineage,
            equalized,
            wholly_equalized: previous.and_then(|previous| previous.wholly_equalized),
            deployment,
            trees: None,
        }
    }

    /// Whether both have the same files in the app's trees.
    pub(crate) fn has_trees_of(&self, other: &Self) -> bool {
        self.index == other.index || self.trees.is_some() && self.trees == other.trees
    }

    /// Whether it is `other`, or derives from it.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other
            .lineage
            .iter()
            .all(|(node, time)| self.lineage.get(node) >= Some(time))
    }

    /// Leaves the snapshots that were taken back out of a history. Those lie between two with the same files.
    pub(crate) fn without_rejected(mut history: &[Self]) -> Vec<Self> {
        let mut kept = Vec::new();
        while let [newest, older @ ..] = history {
            kept.push(newest.clone());
            let repeated = older.iter().rposition(|head| head.has_trees_of(newest));
            history = &older[repeated.map_or(0, |position| position + 1)..];
        }
        kept
    }
}

impl State {
    pub(crate) fn current(&self) -> Option<&Head> {
        self.history.first()
    }

    /// The newest snapshot that this host has in common with `target`. A writer that returns may have later ones, which
    /// no other host has received.
    pub(super) fn base_of(&self, target: &Head) -> Option<&Head> {
        self.history.iter().find(|head| target.includes(head))
    }

    pub(super) fn is_equalized_by(&self, head: &Head) -> bool {
        self.current()
            .is_none_or(|current| current.equalized < head.equalized)
    }

    pub(super) fn is_wholly_equalized_by(&self, head: &Head) -> bool {
        self.current()
            .is_none_or(|current| current.wholly_equalized < head.wholly_equalized)
    }

    pub(crate) fn push(&mut self, head: Head) {
        self.pending = None;
        self.touched_by_apt.clear();
        self.history.insert(0, head);
        let mut kept =
            BTreeSet::from_iter(self.history.iter().take(NEWEST_KEPT).map(|head| head.time));
        // Changes elsewhere on the server must not displace what a rollback returns to.
        let versions = self.history.chunk_by(Head::has_trees_of);
        kept.extend(versions.take(NEWEST_KEPT).map(|heads| heads[0].time));
        for (period, count) in PERIODS_KEPT {
            let periods = self
                .history
                .chunk_by(|one, other| one.time / period == other.time / period);
            kept.extend(periods.take(count).map(|heads| heads[0].time));
        }
        self.history.retain(|head| kept.contains(&head.time));
    }
}
