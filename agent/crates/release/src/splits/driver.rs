//! Drives a migration. One agent polls every proxy's counters; a successor observes the current step afresh.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use basic_agent_cluster::owner;
use basic_membership::{MemberState, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use super::Splits;
use super::judge::{CanaryAnalysis, Pair, Round, Sample, Verdict};
use super::record::{Criteria, Current};

pub(super) const REPORT: &str = "splits.report";
const INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// What one agent's proxy sees.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// The stage that it applies.
    pub(super) stage: Option<String>,
    /// From the driver only.
    pub(super) assessment: Option<Assessment>,
    /// The cumulative counters of each server.
    from: BTreeMap<String, Sample>,
    to: BTreeMap<String, Sample>,
    unavailable: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Assessment {
    pub(super) stage: String,
    pub(super) total: Pair,
    pub(super) verdict: Verdict,
}

impl Splits {
    /// Judges each step while this agent is the driver.
    pub(super) async fn drive(&self) {
        let mut applied = self.applied.subscribe();
        loop {
            let current = applied
                .borrow_and_update()
                .clone()
                .filter(|applied| applied.drives)
                .map(|applied| applied.current);
            if let Some(current) = current
                && let Some(criteria) = current.plan.criteria
            {
                self.drive_step(&current, &criteria).await;
                self.assessment.send_replace(None);
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) fn driver(&self, current: &Current) -> Option<NodeId> {
        let members = self.parts.cluster.members();
        owner::of("migration", members.iter())
            .filter(|_| current.state().is_active())
            .map(|member| member.id.clone())
    }

    async fn drive_step(&self, current: &Current, criteria: &Criteria) {
        let (began, stage) = (Instant::now(), current.stage());
        let (mut judge, mut counters) = (CanaryAnalysis::default(), HashMap::new());
        while self
            .applied()
            .is_some_and(|now| now.drives && now.current.stage() == stage)
        {
            let round = self.round(&stage, &mut counters).await;
            let verdict = judge.judge(criteria, current.percent(), began.elapsed(), &round);
            self.assessment.send_replace(Some(Assessment {
                stage: stage.clone(),
                total: judge.total,
                verdict: verdict.clone(),
            }));
            match self.conclude(&stage, verdict).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => warn!(%error, "cannot record the progress of the migration"),
            }
            sleep(INTERVAL).await;
        }
    }

    /// `counters` has the previous values by agent and server.
    async fn round(&self, stage: &str, counters: &mut HashMap<(NodeId, String), Sample>) -> Round {
        let reports = self.reports().await;
        // An isolated agent cannot tell a failed group from its own isolation.
        let connected = 2 * reports
            .iter()
            .filter(|(_, report)| report.is_some())
            .count()
            >= reports.len();
        let mut round = Round::default();
        for (node, report) in reports {
            let Some(report) = report.filter(|report| report.stage.as_deref() == Some(stage))
            else {
                continue;
            };
            round.unavailable |= connected && report.unavailable;
            report
                .from
                .values()
                .for_each(|sample| round.history.add(*sample));
            for (servers, sum) in [
                (report.from, &mut round.added.from),
                (report.to, &mut round.added.to),
            ] {
                for (server, sample) in servers {
                    let earlier = counters.insert((node.clone(), server), sample);
                    sum.add(
                        earlier
                            .and_then(|earlier| sample.since(earlier))
                            .unwrap_or_default(),
                    );
                }
            }
        }
        round
    }

    pub(super) async fn reports(&self) -> Vec<(NodeId, Option<Report>)> {
        let reports = self.parts.rpc.call_all(REPORT, &(), CALL_TIMEOUT).await;
        reports
            .into_iter()
            .map(|(node, report)| (node, report.ok()))
            .collect()
    }

    pub(super) fn report(&self) -> Report {
        let Some(applied) = self.applied() else {
            return Report::default();
        };
        let endpoints = self.parts.balancer.snapshot(Instant::now());
        let [from, to] = [&applied.split.from, &applied.split.to].map(|group| {
            let members = endpoints
                .iter()
                .filter(|one| group.contains(&one.endpoint.id));
            members
                .map(|one| (one.endpoint.id.to_string(), Sample::of(one)))
                .collect()
        });
        let active = self
            .parts
            .cluster
            .members()
            .iter()
            .any(|member| member.is_self && member.state == MemberState::Active);
        Report {
            stage: Some(applied.current.stage()),
            assessment: self.assessment.borrow().clone(),
            from,
            to,
            unavailable: active && !self.is_healthy(&applied.split.to),
        }
    }
}
