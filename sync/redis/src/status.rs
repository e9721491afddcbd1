//! What a node reports to the others about its server, as JSON. No IO.

use std::collections::BTreeSet;

use basic_database_types::Error;
use basic_writer::{Health, Report, Version};
use serde::{Deserialize, Serialize};

use super::position::{Mark, Position};

/// The fields without a comment are those of [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) id: Option<u64>,
    pub(super) version: Option<Version>,
    /// `None` without a fresh observation.
    pub(super) position: Option<Position>,
    /// A server that has reached this has `position`, or with a writer's the same term at its own offset.
    pub(super) offer: Mark,
    /// The node that the server replicates from, or is about to.
    pub(super) source: Option<String>,
    /// The server may be the writer or a standby.
    pub(super) is_ready: bool,
    pub(super) is_leading: bool,
    /// The server has the data of the current term, and is connected to the writer's server.
    pub(super) is_streaming: bool,
    pub(super) is_drained: bool,
    /// The node loses many packets to the others.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_lossy: bool,
    pub(super) is_full: bool,
    pub(super) leaving: bool,
    pub(super) busy: bool,
    pub(super) waiting: bool,
    pub(super) sees_writer: bool,
    /// The status of the cluster's writer arrives, which may be another node than Redis's writer.
    pub(super) sees_cluster_writer: bool,
    /// The server is alive, but has not responded for some seconds.
    pub(super) is_stalled: bool,
    /// Upgrade from 0.2.0: always true, or that release skips the stages of a handover.
    pub(super) moves_clients: bool,
    /// This field and the next delay the stages of a handover.
    pub(super) is_sending: bool,
    pub(super) is_resuming: bool,
    /// The holders that were absent when this writer resumed after a restart.
    pub(super) passed_over: BTreeSet<String>,
    /// The product and its modules, in words.
    pub(super) server: String,
    pub(super) databases: u64,
    /// The digest of the profile that the writer offers, or that a standby has adopted.
    pub(super) profile: String,
    /// A digest of the ACL users, which Redis does not replicate.
    pub(super) users: String,
    pub(super) problems: Vec<Error>,
}

impl Status {
    /// `is_wanted` is false if another node is nearer to the cluster's writer.
    pub(super) fn report(&self, is_wanted: bool) -> Report<Position> {
        let mut report = Report {
            id: self.id,
            version: self.version,
            position: self.position.clone(),
            ..Report::default()
        };
        if self.is_ready {
            report.health = Health::Ready;
        }
        if let Some(position) = &self.position
            && let Some(version) = position.term
            && let Some(offset) = position.offset()
        {
            report.data_term = version.term;
            report.size = offset;
        }
        report.preferred = is_wanted && !self.is_drained && !self.is_full;
        report.has_backlog = !self.is_streaming && !self.is_leading;
        report.is_full = self.is_full;
        // A replica exits when it cannot write its log. Each time that it was a standby again, commands would wait for it.
        report.has_never_followed = self.is_full;
        report.lacks_storage = self.is_full && !self.is_streaming;
        report.is_leading = self.is_leading;
        report.leaving = self.leaving;
        report.busy = self.busy;
        report.waiting = self.waiting;
        report.sees_writer = self.sees_writer;
        report
    }
}
