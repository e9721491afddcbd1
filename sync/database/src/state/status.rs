//! What a node streams to its peers, as JSON, and what the state machine learns from it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use basic_database_types::{Error, State};
use basic_writer::{Health, Record, Report, Version};
use serde::{Deserialize, Serialize};

use crate::data::directory::Former;
use crate::data::history::{Lineage, Log, Position};
use crate::engine::Contents;
use crate::engine::behavior::Behavior;

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// A peer that is silent for this long counts as disconnected.
pub const SILENCE_MAX: Duration = Duration::from_millis(1500);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    /// The voter's id, or `None` while the node cannot store the writer record.
    pub(crate) id: Option<u64>,
    /// The newest record against whose predecessors the node was fenced when it read `log`.
    pub(crate) version: Option<Version>,
    pub(crate) state: State,
    pub(crate) engine: String,
    pub(crate) has_snapshots: bool,
    pub(crate) contents: Option<Contents>,
    /// See [`crate::Config::is_disposable`].
    pub(crate) disposable: bool,
    /// `None` unless the node's data directory is part of a cluster.
    pub(crate) lineage: Option<Lineage>,
    /// The role of the data before its node lost the writer record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<Former>,
    pub(crate) responds: bool,
    pub(crate) log: Option<Log>,
    /// The part of `log` that the server has applied.
    pub(crate) applied: Option<Log>,
    /// For how many seconds the server has been applying what it had received.
    pub(crate) backlog: u64,
    pub(crate) oldest: Log,
    pub(crate) intact: bool,
    /// The server's role in the term of `version`.
    #[serde(flatten)]
    pub(crate) role: Role,
    #[serde(flatten)]
    pub(crate) candidacy: Candidacy,
    /// The disk of the data is full.
    pub(crate) full: bool,
    #[serde(skip_serializing_if = "HostReport::is_default")]
    pub(crate) host: HostReport,
    pub(crate) waiting: bool,
    pub(crate) sees_writer: bool,
    /// The node's app can reach the writer's server.
    pub(crate) relaying: bool,
    /// SQLite only: the node's proxy has requests at a draining writer.
    pub(crate) busy: bool,
    /// Processes that run only on the writer still use its server, so this node admits clients even during a handover.
    pub(crate) keeps_open: bool,
    /// SQLite only: the proxy's last ticket, and on the writer the tickets that are durable.
    pub(crate) ticket: u64,
    pub(crate) acknowledged: BTreeMap<String, u64>,
    /// Only a writer reports it, and each standby compares its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) behavior: Option<Arc<Behavior>>,
    pub(crate) problems: Vec<Error>,
}

/// What the agent knows about its node beyond the database, and the election must respect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostReport {
    /// See [`Report::is_starting`].
    #[serde(skip)]
    pub is_starting: bool,
    /// See [`Report::is_second_choice`].
    pub is_second_choice: bool,
    /// The node is not preferred as a successor, but is as the writer, because no other would do better.
    #[serde(skip)]
    pub keeps_role: bool,
    /// See [`Report::lacks_storage`].
    pub lacks_storage: bool,
    /// The node's app cannot create files.
    pub is_unwritable: bool,
    /// The proxies avoid the node's app, because it is unhealthy or drained.
    pub is_out_of_rotation: bool,
    /// Its app passes its health check, but would serve visitors badly.
    pub is_impaired: bool,
    /// It loses many packets to the other nodes.
    #[serde(skip)]
    pub is_lossy: bool,
    /// The nodes that lose many packets and run an app that others run too. A node reports that with several copies, so
    /// this is known before its status arrives.
    #[serde(skip)]
    pub lossy_apps: std::collections::BTreeSet<String>,
    /// It runs the site's only app, which has stopped responding.
    #[serde(skip)]
    pub has_hung_app: bool,
    /// The other nodes that lack files of this one, and that its responses do not wait for.
    pub lagging: std::collections::BTreeSet<String>,
}

impl HostReport {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "RoleFields", into = "RoleFields")]
pub(crate) enum Role {
    #[default]
    Standby,
    /// The writer, before it has opened or during a handover.
    Closed,
    /// The writer, while it accepts new clients.
    Open,
}

/// Whether a node wants to be the writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "CandidacyFields", into = "CandidacyFields")]
pub(crate) enum Candidacy {
    Preferred,
    /// The node is drained, or its disk is full.
    #[default]
    LastResort,
    Leaving,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RoleFields {
    leading: bool,
    open: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct CandidacyFields {
    preferred: bool,
    leaving: bool,
}

impl Status {
    pub(crate) fn position(&self) -> Option<Position> {
        Some(self.lineage.as_ref()?.position(self.log.as_ref()?))
    }

    pub(crate) fn is_leading(&self) -> bool {
        self.role != Role::Standby
    }

    pub(crate) fn is_in(&self, record: &Record) -> bool {
        self.version
            .is_some_and(|version| version.same_term(&record.version))
    }

    pub(crate) fn report(&self) -> Report<Position> {
        let mut report = Report {
            id: self.id,
            version: self.version,
            position: self.position(),
            ..Report::default()
        };
        if self.responds && self.lineage.is_some() {
            report.health = Health::Ready;
        }
        if let Some(position) = &report.position {
            report.data_term = if self.intact { position.term } else { 0 };
            report.size = position.log.total();
        }
        report.is_empty = self.contents.is_some_and(|it| it != Contents::Tables);
        report.has_lost_data = report.is_empty && self.lineage.is_none();
        report.is_leading = self.is_leading();
        report.has_never_followed = !self.intact;
        report.has_backlog = self.backlog > 0;
        report.preferred = self.candidacy == Candidacy::Preferred;
        report.is_full = self.full;
        report.is_unwritable = self.host.is_unwritable;
        report.is_second_choice = self.host.is_second_choice;
        report.lacks_storage = self.host.lacks_storage;
        report.leaving = self.candidacy == Candidacy::Leaving;
        report.sees_writer = self.sees_writer;
        report.waiting = self.waiting;
        report
    }
}

impl From<RoleFields> for Role {
    fn from(fields: RoleFields) -> Self {
        match (fields.leading, fields.open) {
            (false, _) => Self::Standby,
            (true, false) => Self::Closed,
            (true, true) => Self::Open,
        }
    }
}

impl From<Role> for RoleFields {
    fn from(role: Role) -> Self {
        Self {
            leading: role != Role::Standby,
            open: role == Role::Open,
        }
    }
}

impl From<CandidacyFields> for Candidacy {
    fn from(fields: CandidacyFields) -> Self {
        match (fields.leaving, fields.preferred) {
            (true, _) => Self::Leaving,
            (false, true) => Self::Preferred,
            (false, false) => Self::LastResort,
        }
    }
}

impl From<Candidacy> for CandidacyFields {
    fn from(candidacy: Candidacy) -> Self {
        Self {
            preferred: candidacy == Candidacy::Preferred,
            leaving: candidacy == Candidacy::Leaving,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_states_are_sent_as_the_fields_of_the_wire_format() {
        let fields = json!({"leading": true, "open": false, "preferred": false, "leaving": true});
        let status: Status = serde_json::from_value(fields.clone()).unwrap();
        assert_eq!(
            (status.role, status.candidacy),
            (Role::Closed, Candidacy::Leaving)
        );
        let sent = serde_json::to_value(status).unwrap();
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(sent[name], *value, "{name}");
        }
    }
}
