//! What is the matter with a node, and what follows from that for each of its duties. No IO.
//!
//! Each part of the agent reports what it observes as a [`NodeCondition`], and decides nothing. [`candidacy`] is the one
//! place that weighs them. The election of every store, `handover`, `deploy`, `/readyz` and `status` all ask it.

use basic_membership::{AnnouncedState, AppInfo, Hold, Member};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One observation about a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeCondition {
    /// What was observed.
    pub kind: ConditionKind,
    /// The same in words, with its details.
    pub reason: String,
    /// When it began, in RFC 3339 format, if that is known.
    pub since: Option<String>,
    /// How the app fails, for a condition about that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<Symptom>,
    /// Only the node itself knows this.
    #[serde(skip)]
    pub cause: Option<AppCause>,
}

/// What is behind a condition of the app, where its kind leaves that open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppCause {
    /// The agent is replacing the app's processes.
    Restart,
    /// One of the app's services fails.
    Service,
    /// The health check gets a status from 400 to 499, so the server may not be the app.
    ClientError,
}

/// The kinds of conditions. Of two that weigh the same, the earlier one is named as the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ConditionKind {
    /// Its agent does not respond.
    Unreachable,
    /// It is a standby site, or a recovery has replaced its cluster.
    Dormant,
    /// It is new, and its settings lack a database, Redis or a directory that the cluster replicates.
    StoresMissing,
    /// Its agent has not caught up.
    Starting,
    /// Its agent is stopping.
    Stopping,
    /// An operator has drained it, or marked it as failed.
    Drained,
    /// Its weight is 0.
    WeightZero,
    /// The disk of its database is full.
    DiskFull,
    /// Its database does not follow the writer's.
    NotInSync,
    /// It loses many packets to all other hosts.
    PacketLoss,
    /// Its web server is down or hangs.
    WebServerDown,
    /// A visitor's connection cannot reach its server, although one from its own address does.
    PathBroken,
    /// Its firewall keeps everybody from the site. It keeps its duties, because another host might admit unwanted clients.
    PortsClosed,
    /// The file system of a replicated directory takes no new files.
    FilesUnwritable,
    /// It has failed to store other nodes' files, for lack of a usable file system.
    FilesNotStored,
    /// A replicated directory is unavailable, or is being refilled.
    FilesMissing,
    /// The writer no longer waits for it to receive files.
    FilesLagging,
    /// It has parts of two snapshots of the mirror.
    SnapshotIncomplete,
    /// A deployment is updating it.
    Updating,
    /// A deployment keeps it out of rotation for another reason.
    Withdrawn,
    /// Its app or a checked service fails.
    AppFailing,
    /// Its app has served, and was failing when the node last gave up the writer's role.
    AppFailedHere,
    /// Its app did not start when the node last was the writer, or lacks its unit.
    AppCannotStart,
    /// No health check has decided yet.
    AppUnchecked,
    /// Its app stands by, starts or restarts, so requests for it wait.
    AppWaiting,
    /// The app's trees differ from the writer's, and another standby's does not.
    CodeDiffers,
    /// Its packages, its settings or its mirrored files differ from the writer's, and another standby's do not.
    HostDiffers,
    /// It has failed `handover --test`, and another standby has not.
    TestFailed,
    /// The cause of the app's failure is being examined.
    Diagnosing,
    /// The app fails while a lock holds up the database's clients.
    LockWait,
    /// The app fails while a restore replaces its tables.
    Restoring,
    /// The health check fails, and visitors get their pages.
    OnlyCheckFails,
    /// The app fails as it did on the previous writer.
    SharedSymptom,
    /// Visitors get no page from its app. It has a symptom if the same process has served its front page before.
    PagesFail,
    /// Its front page has begun to redirect elsewhere.
    PageDiverted,
    /// A kind that only a newer agent knows.
    #[serde(other)]
    Unknown,
}

/// How an app fails. The same symptom on two writers in a row belongs to neither host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Symptom {
    /// Its process exits, or accepts no connections. A web server reports that with status 502.
    Down,
    /// It does not respond in time. A web server reports that with status 504.
    Silent,
    /// It responds with status 503.
    Unavailable,
    /// It responds with another status that does not count as healthy.
    Error,
    /// Its front page redirects to a place to which the healthy site's did not.
    Diverted,
    /// A symptom that only a newer agent knows.
    #[serde(other)]
    Unknown,
}

/// What a node is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Take visitors' connections. The proxy passes them on to a node whose app serves.
    Traffic,
    /// Be the writer of a cluster whose app runs on every node.
    Database,
    /// Be the writer, and the only node that runs the app.
    Site,
    /// Be the writer of topology `per-node`, whose app gets all write requests.
    Rows,
    /// Be the writer of Redis.
    Redis,
    /// Be the writer of a server of `[databases.NAME]`, whose own election knows the state of that server.
    FurtherDatabase,
}

/// How well a node would do a duty. A greater rank is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Rank {
    /// It gets the duty only if no other node can have it.
    LastResort,
    /// It would do, but a fit node is chosen first.
    SecondChoice,
    /// Nothing speaks against it.
    Fit,
}

/// The verdict on one node for one duty.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidacy {
    pub rank: Rank,
    /// The one condition that decides the rank, unless the node is fit.
    pub reason: Option<NodeCondition>,
    /// A node that has the duty keeps it, because no other would do better.
    pub keeps_duty: bool,
}

/// A node's conditions, and its rank as the next writer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeCandidacy {
    /// The node's id.
    pub node: String,
    /// How well it would do as the writer.
    pub rank: Rank,
    /// Why it is not fit.
    pub reason: Option<String>,
    /// All that is known about it.
    pub conditions: Vec<NodeCondition>,
}

/// Weighs the conditions of a node.
pub fn candidacy(conditions: &[NodeCondition], duty: Duty) -> Candidacy {
    let against = || {
        conditions
            .iter()
            .filter(|condition| condition.kind.rank(duty) < Rank::Fit)
    };
    let worst = against().min_by_key(|condition| (condition.kind.rank(duty), condition.kind));
    let is_excused = conditions
        .iter()
        .any(|condition| condition.kind.excuses_host());
    let is_bearable = |condition: &NodeCondition| match condition.kind {
        ConditionKind::AppFailing => is_excused,
        // The app's probes pass through the web server, which may only be waiting for the app.
        ConditionKind::WebServerDown => true,
        kind => kind.rank(duty) == Rank::SecondChoice,
    };
    Candidacy {
        rank: worst.map_or(Rank::Fit, |condition| condition.kind.rank(duty)),
        reason: worst.cloned(),
        keeps_duty: against().all(is_bearable),
    }
}

/// The conditions that follow from what a member announces about its agent, and from operators' decisions.
pub fn of_member(member: &Member) -> Vec<NodeCondition> {
    let decisions = [
        (
            member.directive.failed,
            ConditionKind::Drained,
            "an operator has marked it as failed",
        ),
        (
            member.directive.drain,
            ConditionKind::Drained,
            "an operator has drained it",
        ),
        (
            member.weight() == 0,
            ConditionKind::WeightZero,
            "its weight is 0",
        ),
    ];
    let decided = decisions
        .into_iter()
        .filter(|(holds, ..)| *holds)
        .map(|(_, kind, reason)| NodeCondition::new(kind, reason));
    decided.chain(of_state(member.metadata.announced)).collect()
}

/// The condition of an agent that is not active.
pub fn of_state(state: AnnouncedState) -> Option<NodeCondition> {
    let kind = match state {
        AnnouncedState::Active => return None,
        AnnouncedState::Joining | AnnouncedState::CatchingUp => ConditionKind::Starting,
        AnnouncedState::Draining | AnnouncedState::Leaving | AnnouncedState::Left => {
            ConditionKind::Stopping
        }
    };
    Some(NodeCondition::new(
        kind,
        format!("its agent is {}", state.as_str()),
    ))
}

/// The condition that follows from what a member announces about its app.
pub fn of_app(app: &AppInfo) -> Option<NodeCondition> {
    if app.healthy {
        return None;
    }
    let Some(reason) = &app.reason else {
        return Some(NodeCondition::unchecked());
    };
    let kind = match app.hold {
        Some(Hold::Update) => ConditionKind::Updating,
        Some(Hold::Restart | Hold::Withdrawal) => ConditionKind::Withdrawn,
        Some(Hold::Start) | None => ConditionKind::AppFailing,
    };
    Some(NodeCondition::new(kind, reason))
}

impl Candidacy {
    /// Whether an election should give the duty to this node, or leave it there. `has_duty` is asked only if it matters.
    pub fn is_preferred(&self, has_duty: impl FnOnce() -> bool) -> bool {
        self.rank == Rank::Fit || self.keeps_duty && has_duty()
    }
}

impl NodeCandidacy {
    pub fn new(node: &str, conditions: Vec<NodeCondition>, duty: Duty) -> Self {
        let Candidacy { rank, reason, .. } = candidacy(&conditions, duty);
        Self {
            node: node.to_owned(),
            rank,
            reason: reason.as_ref().map(NodeCondition::clause),
            conditions,
        }
    }

    pub fn condition(&self, kind: ConditionKind) -> Option<&NodeCondition> {
        self.conditions
            .iter()
            .find(|condition| condition.kind == kind)
    }
}

impl NodeCondition {
    pub fn new(kind: ConditionKind, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
            since: None,
            symptom: None,
            cause: None,
        }
    }

    pub fn unchecked() -> Self {
        Self::new(
            ConditionKind::AppUnchecked,
            "its app has not passed a health check yet",
        )
    }

    pub fn with_symptom(self, symptom: Option<Symptom>) -> Self {
        Self { symptom, ..self }
    }

    pub fn with_cause(self, cause: Option<AppCause>) -> Self {
        Self { cause, ..self }
    }

    /// Whether another node should get the visitors of an app that runs on all, whatever its health check says.
    pub fn impairs_requests(&self) -> bool {
        matches!(
            self.kind,
            ConditionKind::PacketLoss | ConditionKind::PathBroken
        ) || self.kind == ConditionKind::PagesFail && self.symptom.is_some()
    }

    /// The reason as a clause about the node. The app's reasons have no subject.
    pub fn clause(&self) -> String {
        let reason = &self.reason;
        match self.kind {
            ConditionKind::AppFailing => format!("its app is unhealthy ({reason})"),
            ConditionKind::AppFailedHere => {
                format!("its app was failing when it last ran ({reason})")
            }
            ConditionKind::AppCannotStart => format!("its app does not start ({reason})"),
            ConditionKind::Updating | ConditionKind::Withdrawn => {
                format!("it is out of rotation ({reason})")
            }
            _ => reason.clone(),
        }
    }
}

impl ConditionKind {
    /// Whether an app with this condition is announced as not healthy. A deployment may end such a condition.
    pub fn makes_unhealthy(self) -> bool {
        matches!(
            self,
            Self::Updating
                | Self::Withdrawn
                | Self::AppFailing
                | Self::AppFailedHere
                | Self::AppCannotStart
                | Self::AppUnchecked
        )
    }

    /// Whether this says that the app's failure is not, or not yet, held against its host.
    pub fn excuses_host(self) -> bool {
        matches!(
            self,
            Self::Diagnosing
                | Self::LockWait
                | Self::Restoring
                | Self::OnlyCheckFails
                | Self::SharedSymptom
        )
    }

    fn rank(self, duty: Duty) -> Rank {
        use Duty::{Database, FurtherDatabase, Redis, Rows, Site, Traffic};
        match (self, duty) {
            (Self::Unreachable | Self::Dormant | Self::StoresMissing, _)
            | (Self::NotInSync, Traffic | Database | Site | Rows)
            | (Self::Starting | Self::Stopping, Traffic | Rows)
            | (Self::Drained, Database | Site | Rows | Redis)
            | (Self::Drained | Self::PacketLoss, FurtherDatabase)
            | (Self::DiskFull | Self::PacketLoss, Database | Site | Rows)
            | (Self::PathBroken, Site)
            | (Self::WeightZero | Self::AppUnchecked, Rows)
            | (Self::Updating | Self::Withdrawn, Site | Rows)
            | (Self::AppFailing | Self::AppFailedHere | Self::AppCannotStart, Site | Rows)
            | (Self::WebServerDown | Self::FilesMissing | Self::SnapshotIncomplete, Site)
            | (Self::FilesUnwritable | Self::FilesNotStored, Site) => Rank::LastResort,
            // A stopping node hands over by itself, once it has drained. An updating one would start no job.
            (Self::Stopping | Self::FilesLagging, Database | Site)
            | (Self::Stopping, FurtherDatabase)
            | (Self::Updating | Self::FilesUnwritable | Self::FilesNotStored, Database)
            | (Self::CodeDiffers | Self::HostDiffers | Self::TestFailed, Site) => {
                Rank::SecondChoice
            }
            _ => Rank::Fit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ConditionKind::*;
    use super::*;

    fn judge(kinds: &[ConditionKind], duty: Duty) -> Candidacy {
        candidacy(
            &Vec::from_iter(kinds.iter().map(|kind| NodeCondition::new(*kind, ""))),
            duty,
        )
    }

    #[test]
    fn the_worst_condition_is_the_one_reason() {
        let verdict = judge(&[AppWaiting, CodeDiffers, WebServerDown], Duty::Site);
        assert_eq!(verdict.rank, Rank::LastResort);
        assert_eq!(verdict.reason.unwrap().kind, WebServerDown);
        assert_eq!(judge(&[CodeDiffers], Duty::Site).rank, Rank::SecondChoice);
        assert_eq!(judge(&[AppWaiting], Duty::Site).reason, None);
    }

    #[test]
    fn an_excuse_keeps_a_failing_writer_and_elects_nobody() {
        assert!(!judge(&[AppFailing], Duty::Site).is_preferred(|| true));
        for excuse in [
            Diagnosing,
            LockWait,
            Restoring,
            OnlyCheckFails,
            SharedSymptom,
        ] {
            let verdict = judge(&[AppFailing, excuse], Duty::Site);
            assert!(verdict.is_preferred(|| true) && !verdict.is_preferred(|| false));
            assert!(!judge(&[AppFailing, excuse, Drained], Duty::Site).keeps_duty);
        }
    }

    #[test]
    fn the_trouble_of_one_part_does_not_affect_another_duty() {
        for duty in [Duty::Traffic, Duty::Database, Duty::Redis] {
            let verdict = judge(&[AppFailing, WebServerDown, CodeDiffers, WeightZero], duty);
            assert_eq!(verdict.rank, Rank::Fit, "{duty:?}");
        }
        assert_eq!(judge(&[Drained], Duty::Traffic).rank, Rank::Fit);
    }

    #[test]
    fn a_condition_of_a_newer_agent_is_kept_and_decides_nothing() {
        let json = r#"{"kind":"overheated","reason":"90 degrees","symptom":"smoke"}"#;
        let condition: NodeCondition = serde_json::from_str(json).unwrap();
        assert_eq!(candidacy(&[condition], Duty::Site).rank, Rank::Fit);
    }
}
