//! What each node says about its mirror, and the findings and conditions that follow. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use serde::{Deserialize, Serialize};

use crate::snapshot::{Head, Listing};

pub(super) type Reports = BTreeMap<String, Arc<Report>>;

/// Agents of different releases exchange this.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    pub(super) role: Role,
    /// The snapshot that the host has.
    pub(super) head: Option<Head>,
    /// The snapshot that it is writing, or with which its app is starting.
    pub(super) installing: Option<Head>,
    /// It has parts of two snapshots, and has failed to complete either.
    pub(super) is_mixed: bool,
    /// Its files may have changed since its last snapshot as the writer.
    pub(super) is_outstanding: bool,
    /// How a standby's files differ from `head`.
    pub(super) own_changes: Listing,
    /// Until when a standby's changes count as withheld, in milliseconds since 1970. It was the writer when they began.
    pub(super) withheld_until: Option<u64>,
    /// The directories with its own files that a snapshot has replaced.
    pub(super) conflicts: Vec<PathBuf>,
    /// What the writer's snapshots leave out.
    pub(super) omitted: Vec<String>,
    pub(super) failure: Option<Failure>,
    /// Why its app has not come back after `head` was installed. It is set together with that.
    pub(super) restart_failure: Option<String>,
    /// The app runs here, so the writer's newer snapshot waits for an operator.
    pub(super) awaits_rollout: bool,
    pub(super) relay_failure: Option<String>,
    /// Why it lacks some of the snapshot's packages.
    pub(super) package_failure: Option<String>,
    /// It can install a snapshot of the whole server. That needs apt, and a later agent than 0.2.0.
    pub(super) accepts_whole: bool,
    /// Its snapshots have only the app's trees, although an operator could extend them to the whole server.
    pub(super) can_widen: bool,
    /// The names of the paths that it replicates although no setting names them.
    pub(super) adopted: BTreeSet<String>,
    /// Why it cannot store `head` with the backups.
    pub(super) backup_failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Role {
    #[default]
    Standby,
    /// The app runs here, so no snapshot is installed unless an operator asks for it.
    Writer,
    /// The app has stopped here, and the next writer may still ask for the last changes.
    FormerWriter,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Failure {
    /// The writer's snapshot at that time.
    pub(super) wanted: Option<Head>,
    pub(super) cause: String,
}

/// A writer that is cut off cannot withdraw its report, so the one with the later snapshot counts.
pub(super) fn writer(reports: &Reports) -> Option<(&String, &Arc<Report>)> {
    reports
        .iter()
        .filter(|(_, report)| report.role == Role::Writer)
        .max_by_key(|(_, report)| report.head.as_ref().map(|head| head.time))
}

/// The newest snapshot that derives from `own`, and a node that has it. A lost writer is asked last.
pub(super) fn newer<'a>(
    reports: &'a Reports,
    own: Option<&Head>,
) -> Option<(&'a String, &'a Head)> {
    let heads = reports
        .iter()
        .filter_map(|(node, report)| Some((node, report.head.as_ref()?)));
    heads
        .filter(|(_, head)| own.is_none_or(|own| head.includes(own) && *head != own))
        .max_by_key(|(node, head)| (head.time, reports[*node].role != Role::Writer))
}

/// The former writer whose files have changed since it made the snapshot that `node`, the writer, has.
pub(super) fn holder_of_withheld(reports: &Reports, node: &str) -> Option<String> {
    let own = reports.get(node).filter(|own| own.role == Role::Writer)?;
    let head = own.head.as_ref()?;
    let author = reports.get(&head.node)?;
    let latest = author
        .head
        .as_ref()
        .filter(|latest| latest.includes(head))?;
    let has_more = author.is_outstanding || latest != head;
    (author.role == Role::FormerWriter && has_more).then(|| head.node.clone())
}

/// The standby that has lately been the writer, and still has the changes that it did not publish then.
pub(super) fn standby_with_withheld(reports: &Reports, now: u64) -> Option<String> {
    reports
        .iter()
        .filter(|(_, report)| report.role == Role::Standby && report.withheld_until > Some(now))
        .max_by_key(|(_, report)| report.withheld_until)
        .map(|(node, _)| node.clone())
}

pub(super) fn condition(reports: &Reports, node: &str) -> Option<NodeCondition> {
    let own = reports.get(node)?;
    if own.is_mixed {
        return Some(NodeCondition::new(
            ConditionKind::SnapshotIncomplete,
            "it has parts of two snapshots of the mirror",
        ));
    }
    // If no standby has the writer's files, none would be a better successor.
    let has_better = reports
        .values()
        .any(|other| other.role != Role::Writer && other.shortcoming().is_none());
    let reason = own
        .shortcoming()
        .filter(|_| has_better && own.role != Role::Writer)?;
    let kind = if own.has_other_trees() {
        ConditionKind::CodeDiffers
    } else {
        ConditionKind::HostDiffers
    };
    Some(NodeCondition::new(kind, reason))
}

/// For a cluster that could have the mirror.
pub(super) fn lack_of_mirror() -> Finding {
    Finding::warning(Kind::MirrorIncomplete, "the mirror is off, so a change of the code, the settings, the packages or the accounts stays on its host")
        .subject("off")
        .cause("the cluster was set up without it, and only you know which host's files are right")
        .next("run `sudo basic-agent configure --mirror` on that host. If you keep the hosts equal yourself, run `sudo basic-agent configure --set app.mirror=false`")
}

impl Report {
    pub(super) fn has_other_trees(&self) -> bool {
        self.own_changes.count > self.own_changes.elsewhere
    }

    fn shortcoming(&self) -> Option<String> {
        if self.package_failure.is_some() {
            return Some("it lacks some of the writer's packages".to_owned());
        }
        match (&self.failure, self.own_changes.named.first()) {
            (Some(failure), _) => Some(format!("its mirror fails: {}", failure.cause)),
            (_, Some(first)) => Some(format!(
                "its files differ from the mirror's, such as {first}"
            )),
            _ => self
                .head
                .is_none()
                .then(|| "it has no snapshot of the mirror yet".to_owned()),
        }
    }

    pub(super) fn findings(&self, node: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(failure) = &self.failure {
            findings.push(
                Finding::warning(Kind::MirrorFailed, format!("the mirror on {node} fails, so a failover may lack the last changes of the code and the settings"))
                    .subject("mirror")
                    .cause(&failure.cause)
                    .next("correct that; the agent tries again every minute"),
            );
        }
        if let Some(cause) = &self.package_failure {
            findings.push(
                Finding::warning(Kind::MirrorFailed, format!("{node} lacks some of the server's packages, so the site may not work the same there"))
                    .subject("packages")
                    .cause(cause)
                    .next("correct that; the agent tries again every five minutes"),
            );
        }
        if self.can_widen && self.role == Role::Writer {
            findings.push(
                Finding::warning(Kind::MirrorIncomplete, "the mirror copies only the app's trees, so other files, packages and accounts would be lost with the writer")
                    .subject("extent")
                    .cause("its snapshots have never had the whole server, and only you know which host's files are right")
                    .next(format!("run `sudo basic-agent mirror` on that host, normally {node}")),
            );
        }
        if let Some(cause) = &self.relay_failure {
            findings.push(
                Finding::warning(Kind::HostDiffers, format!("the mail relay does not start on {node}, so the app cannot send mail there"))
                    .subject("mail")
                    .cause(cause)
                    .next("see its journal, and add any file that it lacks to [app] mirror_paths; the agent tries again every minute"),
            );
        }
        if let Some(cause) = &self.backup_failure {
            findings.push(
                Finding::warning(
                    Kind::BackupIncomplete,
                    format!("the backups of {node} lack the mirror's last snapshot"),
                )
                .subject("mirror")
                .cause(cause)
                .next("correct that; the agent keeps trying"),
            );
        }
        if let Some(first) = self
            .own_changes
            .named
            .first()
            .filter(|_| self.awaits_rollout)
        {
            findings.push(
                Finding::warning(Kind::MirrorDiverged, format!("{node} lacks changes of the writer, such as {first}"))
                    .subject("changes")
                    .cause("the app runs on all nodes, and its files do not change while it serves")
                    .evidence(self.own_changes.to_string())
                    .next("run `sudo basic-agent mirror` on the writer, which updates and restarts one node at a time"),
            );
        } else if let Some(first) = self.own_changes.named.first() {
            findings.push(
                Finding::warning(Kind::MirrorDiverged, format!("{node} has changes that the writer lacks, such as {first}"))
                    .subject("changes")
                    .cause("they were made on a standby, or had not been sent when the writer moved")
                    .evidence(self.own_changes.to_string())
                    .next(format!("run `sudo basic-agent mirror` on the writer to replace them, or on {node} to make them the cluster's")),
            );
        }
        if let Some(last) = self.conflicts.last() {
            findings.push(
                Finding::warning(Kind::MirrorDiverged, format!("the writer's files have replaced changes on {node}"))
                    .subject("conflicts")
                    .cause("the same files were changed on both hosts")
                    .evidence(format!("the replaced files are in {}", last.display()))
                    .next("repeat on the writer what you need of them, and run `sudo basic-agent mirror` there"),
            );
        }
        if let Some(first) = self.omitted.first().filter(|_| self.role == Role::Writer) {
            findings.push(
                Finding::warning(Kind::MirrorIncomplete, format!("the mirror leaves something out on {node}: {first}"))
                    .subject("omitted")
                    .cause("it cannot be copied safely")
                    .evidence(self.omitted.join("; "))
                    .next("change that; or provide it on every host yourself, and add \"mirror-omissions\" to [app] dismiss"),
            );
        }
        findings
            .into_iter()
            .map(|finding| finding.about(node))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{Blob, Digest};

    fn after(previous: Option<&Head>, node: &str) -> Head {
        Head::after(
            previous,
            Blob {
                digest: Digest([0; 32]),
                size: 0,
            },
            node,
            1,
            None,
        )
    }

    /// The first node is the writer.
    fn reports(heads: &[Option<&Head>]) -> Reports {
        let report = |(head, number): (&Option<&Head>, u32)| {
            let role = if number == 1 {
                Role::Writer
            } else {
                Role::Standby
            };
            (
                format!("n{number}"),
                Arc::new(Report {
                    role,
                    head: head.cloned(),
                    ..Report::default()
                }),
            )
        };
        heads.iter().zip(1..).map(report).collect()
    }

    #[test]
    fn a_new_writer_takes_a_later_snapshot_from_a_standby_but_not_a_diverged_one() {
        let first = after(None, "n1");
        let second = after(Some(&first), "n1");
        let all = reports(&[Some(&second), Some(&second), Some(&first)]);
        assert_eq!(newer(&all, Some(&first)).unwrap().0, "n2");
        assert_eq!(newer(&all, Some(&second)), None);
        assert_eq!(newer(&all, Some(&after(Some(&first), "n3"))), None);
    }

    #[test]
    fn withheld_changes_are_those_of_the_last_writer_on_which_the_site_has_worked() {
        let before = after(None, "n2");
        let first = after(Some(&before), "n2");
        let holder = |head: &Head, role, is_outstanding| {
            let mut all = reports(&[Some(head), None, Some(head)]);
            let former = Report {
                role,
                is_outstanding,
                head: Some(first.clone()),
                ..Report::default()
            };
            all.insert("n2".to_owned(), Arc::new(former));
            assert_eq!(holder_of_withheld(&all, "n3"), None);
            holder_of_withheld(&all, "n1")
        };
        assert_eq!(holder(&first, Role::FormerWriter, true).unwrap(), "n2");
        assert_eq!(holder(&first, Role::FormerWriter, false), None);
        assert_eq!(holder(&before, Role::FormerWriter, false).unwrap(), "n2");
        assert_eq!(holder(&first, Role::Standby, true), None);
        let worked_here = after(Some(&first), "n1");
        assert_eq!(holder(&worked_here, Role::FormerWriter, true), None);
    }

    #[test]
    fn a_standbys_changes_count_as_withheld_only_for_a_time() {
        let report = |role, withheld_until| {
            Arc::new(Report {
                role,
                withheld_until,
                ..Report::default()
            })
        };
        let all = Reports::from([
            ("n1".to_owned(), report(Role::Writer, Some(30))),
            ("n2".to_owned(), report(Role::Standby, Some(20))),
            ("n3".to_owned(), report(Role::Standby, Some(10))),
            ("n4".to_owned(), report(Role::Standby, None)),
        ]);
        assert_eq!(standby_with_withheld(&all, 5).unwrap(), "n2");
        assert_eq!(standby_with_withheld(&all, 20), None);
    }

    #[test]
    fn a_standby_without_the_snapshot_is_passed_over_only_for_one_that_has_it() {
        let head = after(None, "n1");
        assert_eq!(condition(&reports(&[Some(&head), None]), "n2"), None);
        let all = reports(&[Some(&head), None, Some(&head)]);
        assert_eq!(
            condition(&all, "n2").unwrap().kind,
            ConditionKind::HostDiffers
        );
        assert_eq!(condition(&all, "n3"), None);
    }
}
