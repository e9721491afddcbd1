//! The replicated state of a split.
//!
//! Operators write the `plan`. Its progress is a grow-only set of marks, `{id}/passed/{steps}` and `{id}/aborted`.
//! So an abort wins over a concurrent advance, and a driver that is behind cannot overwrite a newer plan.

use std::time::Duration;

use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_types::migration::{MigrationStart, MigrationState};
use serde::{Deserialize, Serialize};

use super::SplitError;
use super::selector::Selector;

pub(super) const TABLE: Table = Table::new("agent.state.splits");
pub(super) const PLAN: &str = "plan";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) id: String,
    pub(super) from: Selector,
    pub(super) to: Selector,
    pub(super) steps: Vec<u8>,
    /// `None` for a fixed split, which has one step.
    pub(super) criteria: Option<Criteria>,
    pub(super) by: String,
    pub(super) at: String,
}

/// What a step must show in order to pass.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Criteria {
    pub(super) duration: Duration,
    pub(super) requests_min: u64,
    /// A fraction of the requests.
    pub(super) error_margin: f64,
    pub(super) latency_margin: Duration,
}

impl Criteria {
    pub(super) fn of(start: &MigrationStart) -> Result<Self, SplitError> {
        let criteria = Self {
            duration: Duration::from_millis(start.step_duration_ms.unwrap_or(60_000)),
            requests_min: start.requests_min.unwrap_or(50),
            error_margin: start.error_margin_percent.unwrap_or(1.0) / 100.0,
            latency_margin: Duration::from_millis(start.latency_margin_ms.unwrap_or(100)),
        };
        if !(1..=7 * 86_400).contains(&criteria.duration.as_secs()) {
            Err(SplitError::Invalid(
                "the step duration must be between 1s and 7d",
            ))
        } else if criteria.requests_min == 0 {
            Err(SplitError::Invalid(
                "the minimum number of requests must be at least 1",
            ))
        } else if !(0.0..=1.0).contains(&criteria.error_margin) {
            Err(SplitError::Invalid(
                "the error margin must be between 0 and 100",
            ))
        } else {
            Ok(criteria)
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) at: String,
    pub(super) reason: String,
    pub(super) automatic: bool,
}

/// A plan and how far it has come.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Current {
    pub(super) plan: Plan,
    pub(super) passed: usize,
    pub(super) aborted: Option<Mark>,
    pub(super) since: String,
}

impl Current {
    pub(super) fn new(plan: Plan) -> Self {
        Self {
            since: plan.at.clone(),
            plan,
            passed: 0,
            aborted: None,
        }
    }

    pub(super) fn read(records: &Records) -> Result<Option<Self>, RecordError> {
        let Some(mut current) = records.get(TABLE, PLAN)?.map(Self::new) else {
            return Ok(None);
        };
        for steps in 1..=current.plan.steps.len() {
            if let Some(mark) = records.get::<Mark>(TABLE, &current.passed_key(steps))? {
                (current.passed, current.since) = (steps, mark.at);
            }
        }
        current.aborted = records.get(TABLE, &current.aborted_key())?;
        if let Some(mark) = &current.aborted {
            current.since.clone_from(&mark.at);
        }
        Ok(Some(current))
    }

    pub(super) fn passed_key(&self, steps: usize) -> String {
        format!("{}/passed/{steps}", self.plan.id)
    }

    pub(super) fn aborted_key(&self) -> String {
        format!("{}/aborted", self.plan.id)
    }

    /// The key of the latest mark, which identifies this stage among all agents.
    pub(super) fn stage(&self) -> String {
        if self.aborted.is_some() {
            self.aborted_key()
        } else {
            self.passed_key(self.passed)
        }
    }

    pub(super) fn state(&self) -> MigrationState {
        match (&self.aborted, self.plan.criteria) {
            (Some(_), _) => MigrationState::Aborted,
            (None, None) => MigrationState::Fixed,
            _ if self.passed < self.plan.steps.len() => MigrationState::Running,
            _ => MigrationState::Completed,
        }
    }

    pub(super) fn percent(&self) -> u8 {
        if self.aborted.is_some() {
            0
        } else {
            self.plan.steps.get(self.passed).copied().unwrap_or(100)
        }
    }

    /// The group that has all traffic, if there is one.
    pub(super) fn serving(&self) -> Option<&Selector> {
        match self.percent() {
            0 => Some(&self.plan.from),
            100 => Some(&self.plan.to),
            _ => None,
        }
    }
}
