//! The status, findings and metrics of the split.

use std::fmt;
use std::time::{Duration, Instant};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::migration::{Migration, MigrationGroup, MigrationState, MigrationStatus};
use basic_membership::{Member, NodeId};
use tokio::time::sleep;

use super::judge::Verdict;
use super::{Applied, Splits};

/// How long a command waits for the other agents, and how often it asks them.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(20);
/// How long a step may be overdue before that is a finding.
const OVERDUE_MAX: Duration = Duration::from_secs(5);

impl Splits {
    /// The split, with the driver's measurements. It calls every agent.
    pub async fn status(&self) -> MigrationStatus {
        let Some(Applied { current, split, .. }) = self.applied() else {
            return MigrationStatus::default();
        };
        let (stage, reports) = (current.stage(), self.reports().await);
        let unconfirmed = reports.iter().filter(|(node, report)| {
            self.is_present(node)
                && report.as_ref().and_then(|report| report.stage.as_ref()) != Some(&stage)
        });
        let mut assessments = reports
            .iter()
            .filter_map(|(_, report)| report.as_ref()?.assessment.clone());
        let assessment = assessments
            .find(|assessment| assessment.stage == stage)
            .unwrap_or_default();
        let plan = &current.plan;
        let (state, message) = match (current.state(), &current.aborted, assessment.verdict) {
            (state, Some(mark), _) => (state, mark.reason.clone()),
            (_, _, Verdict::Wait(reason)) => (MigrationState::Waiting, reason),
            (state @ MigrationState::Running, ..) => (
                state,
                format!(
                    "observing step {} of {}",
                    current.passed + 1,
                    plan.steps.len()
                ),
            ),
            (state, ..) => (
                state,
                "the split stays until it is changed or cleared".to_owned(),
            ),
        };
        let [from, to] = [
            (&plan.from, split.from, assessment.total.from),
            (&plan.to, split.to, assessment.total.to),
        ]
        .map(|(selector, servers, sample)| MigrationGroup {
            selector: selector.0.clone(),
            servers: servers.iter().map(ToString::to_string).collect(),
            requests: sample.requests,
            errors: sample.errors,
            latency_ms: sample.latency() * 1e3,
        });
        let migration = Migration {
            state,
            percent: split.percent,
            steps: plan.steps.clone(),
            message,
            since: current.since.clone(),
            by: plan.by.clone(),
            driver: self.driver(&current).map(|node| node.to_string()),
            unconfirmed: unconfirmed.map(|(node, _)| node.to_string()).collect(),
            from,
            to,
        };
        MigrationStatus {
            migration: Some(migration),
        }
    }

    /// The status once every running agent applies the split, or after two seconds.
    pub async fn confirmed(&self) -> MigrationStatus {
        let began = Instant::now();
        loop {
            let status = self.status().await;
            if status
                .migration
                .as_ref()
                .is_none_or(|migration| migration.unconfirmed.is_empty())
                || began.elapsed() > CONFIRM_TIMEOUT
            {
                return status;
            }
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    pub(super) fn is_present(&self, node: &NodeId) -> bool {
        self.parts
            .cluster
            .members()
            .find(node)
            .is_some_and(Member::is_present)
    }
}

impl Monitored for Splits {
    fn findings(&self) -> Vec<Finding> {
        let Some(Applied { current, split, .. }) = self.applied() else {
            return Vec::new();
        };
        let to = &current.plan.to.0;
        let share = format!(
            "{to} has had {}% of the traffic since {}",
            split.percent, current.since
        );
        let warning = |kind, subject: &str, fact: String| {
            Finding::warning(kind, fact)
                .subject(subject)
                .evidence(&share)
        };
        let mut findings = Vec::new();
        if let Some(mark) = current.aborted.as_ref().filter(|mark| mark.automatic) {
            findings.push(
                warning(
                    Kind::MigrationRolledBack,
                    "rollback",
                    format!("the migration to {to} was rolled back"),
                )
                .cause(&mark.reason)
                .next("fix the group, or remove it and run `basic-agent migrate clear`"),
            );
        }
        let age = humantime::parse_rfc3339(&current.since)
            .ok()
            .and_then(|since| since.elapsed().ok());
        if current.state().is_active()
            && age
                > current
                    .plan
                    .criteria
                    .map(|criteria| criteria.duration + OVERDUE_MAX)
        {
            findings.push(
                warning(
                    Kind::MigrationWaiting,
                    "waiting",
                    format!("the migration to {to} is waiting"),
                )
                .cause("there have been too few requests to judge this step")
                .next("see `basic-agent migrate status`, then wait, promote or abort"),
            );
        }
        if let Some(group) = self.unhealthy_group(&current) {
            findings.push(
                warning(
                    Kind::SplitGroupUnhealthy,
                    "group",
                    format!("requests for the group {group} go to other servers"),
                )
                .cause("the group has no healthy server")
                .next("repair the group, or run `basic-agent migrate switch`"),
            );
        }
        let writer = self
            .parts
            .database
            .as_ref()
            .and_then(|database| database.report().writer);
        if let Some(writer) = writer.filter(|writer| !split.has_share(&writer.as_str().into())) {
            findings.push(
                warning(
                    Kind::SplitExcludesWriter,
                    "writer",
                    format!("{writer} has no share of the traffic but still receives writes"),
                )
                .about(writer)
                .cause("it is the database's preferred writer")
                .next("move the role with `basic-agent handover NODE`"),
            );
        }
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let Some(Applied { current, split, .. }) = self.applied() else {
            return Ok(());
        };
        encoder.gauge(
            "migration_share_ratio",
            "The new group's share of the traffic",
            f64::from(split.percent) / 100.0,
        )?;
        encoder.flag(
            "migration_running",
            "Whether a migration is in progress",
            current.state().is_active(),
        )?;
        encoder.flag(
            "migration_aborted",
            "Whether the last migration was aborted",
            current.aborted.is_some(),
        )
    }
}
