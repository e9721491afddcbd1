//! Changes to the split, by operators and by the driver. Each is stored together with its audit entry.

use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::records::{Batch, RecordError};
use basic_agent_types::audit::AuditEntry;
use basic_agent_types::migration::{MigrationStart, MigrationSwitch};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::MutexGuard;

use super::judge::Verdict;
use super::record::{Criteria, Current, Mark, PLAN, Plan, TABLE};
use super::selector::Selector;
use super::{SplitError, Splits};

impl Splits {
    /// Starts a gradual migration.
    pub async fn start(&self, start: &MigrationStart, actor: &Actor) -> Result<(), SplitError> {
        let criteria = Criteria::of(start)?;
        let steps = start.steps.clone().unwrap_or_else(|| vec![5, 50, 100]);
        if steps.last() != Some(&100) || steps.contains(&0) || !steps.is_sorted_by(|a, b| a < b) {
            return Err(SplitError::Invalid(
                "the steps must be rising percentages that end with 100, such as 5,50,100",
            ));
        }
        if let Some((node, _)) = self
            .reports()
            .await
            .iter()
            .find(|(node, report)| report.is_none() && self.is_present(node))
        {
            return Err(SplitError::Unsupported(node.to_string()));
        }
        let change = self.change(actor).await?;
        change.refuse_if_running()?;
        let groups = change.groups(start.from.as_deref(), &start.to)?;
        if change.before.as_ref().and_then(Current::serving) == Some(&groups.1) {
            return Err(SplitError::AlreadyServing(start.to.clone()));
        }
        change
            .plan("migrate-start", groups, steps, Some(criteria))
            .await
    }

    /// Sets a fixed split, or sends all traffic back to the previous group.
    pub async fn switch(&self, switch: &MigrationSwitch, actor: &Actor) -> Result<(), SplitError> {
        let change = self.change(actor).await?;
        let (groups, percent) = match (&switch.to, switch.back, switch.percent) {
            (_, _, Some(101..)) => {
                return Err(SplitError::Invalid(
                    "the percentage must be between 0 and 100",
                ));
            }
            (Some(to), false, percent) => {
                change.refuse_if_running()?;
                (
                    change.groups(switch.from.as_deref(), to)?,
                    percent.unwrap_or(100),
                )
            }
            (None, true, None) if switch.from.is_none() => {
                let before = change
                    .before
                    .clone()
                    .filter(|before| before.percent() > 0)
                    .ok_or(SplitError::NothingToRevert)?;
                ((before.plan.from, before.plan.to), 0)
            }
            _ => return Err(SplitError::Invalid("give either `to`, or `back` alone")),
        };
        change
            .plan("migrate-switch", groups, vec![percent], None)
            .await
    }

    /// Passes the current step, or with `full` all steps.
    pub async fn promote(&self, full: bool, actor: &Actor) -> Result<(), SplitError> {
        self.change(actor).await?.pass(full).await
    }

    /// Ends the migration and returns all traffic to the old group.
    pub async fn abort(&self, actor: &Actor) -> Result<(), SplitError> {
        self.change(actor).await?.abort().await
    }

    /// Removes the split, so that all servers receive traffic.
    pub async fn clear(&self, actor: &Actor) -> Result<(), SplitError> {
        let change = self.change(actor).await?;
        change.refuse_if_running()?;
        if change.before.is_none() {
            return Ok(());
        }
        let batch = change
            .delete_marks()?
            .delete(TABLE, PLAN)
            .map_err(RecordError::from)?;
        change.write("migrate-clear", batch, None).await
    }

    /// Records the driver's verdict, and returns whether the stage is over.
    pub(super) async fn conclude(&self, stage: &str, verdict: Verdict) -> Result<bool, SplitError> {
        let reason = match &verdict {
            Verdict::Pass => "errors and latency are within the margins",
            Verdict::Fail(reason) => reason,
            Verdict::Observe | Verdict::Wait(_) => return Ok(false),
        };
        let actor =
            Actor::new(Some("basic-agent"), None, Some(reason)).expect("a verdict is short");
        let mut change = self.change(&actor).await?;
        change.automatic = true;
        if change
            .before
            .as_ref()
            .is_none_or(|before| before.stage() != stage)
        {
            self.apply();
        } else if verdict == Verdict::Pass {
            change.pass(false).await?;
        } else {
            change.abort().await?;
        }
        Ok(true)
    }

    async fn change<'a>(&'a self, actor: &'a Actor) -> Result<Change<'a>, RecordError> {
        let lock = self.changing.lock().await;
        Ok(Change {
            splits: self,
            actor,
            automatic: false,
            before: Current::read(&self.parts.records)?,
            _lock: lock,
        })
    }
}

/// One read-modify-write of the record.
struct Change<'a> {
    splits: &'a Splits,
    actor: &'a Actor,
    automatic: bool,
    before: Option<Current>,
    _lock: MutexGuard<'a, ()>,
}

impl Change<'_> {
    fn running(&self) -> Option<Current> {
        self.before
            .clone()
            .filter(|before| before.state().is_active())
    }

    fn refuse_if_running(&self) -> Result<(), SplitError> {
        self.running()
            .map_or(Ok(()), |_| Err(SplitError::InProgress))
    }

    /// The old and the new group. The default for the old one excludes servers that are currently
    /// idle.
    fn groups(&self, from: Option<&str>, to: &str) -> Result<(Selector, Selector), SplitError> {
        let to = Selector::parse(to)?;
        let from = match (from, &self.before) {
            (Some(from), _) => Selector::parse(from)?,
            (None, Some(before)) if before.plan.to == to => before.plan.from.clone(),
            (None, Some(before)) if before.plan.from == to => before.plan.to.clone(),
            (None, before) => before
                .as_ref()
                .and_then(Current::serving)
                .cloned()
                .unwrap_or_else(|| to.others()),
        };
        if from == to {
            return Err(SplitError::Invalid("the two groups must differ"));
        }
        Ok((from, to))
    }

    async fn plan(
        self,
        action: &str,
        (from, to): (Selector, Selector),
        steps: Vec<u8>,
        criteria: Option<Criteria>,
    ) -> Result<(), SplitError> {
        let order = self.splits.parts.audit.order(self.actor);
        let id = format!("{:016x}", rand::random::<u64>());
        let after = Current::new(Plan {
            id,
            from,
            to,
            steps,
            criteria,
            by: order.by,
            at: order.at,
        });
        if let Some(group) = self.splits.unhealthy_group(&after) {
            return Err(SplitError::Unhealthy(group));
        }
        let batch = self.delete_marks()?.put(TABLE, PLAN, &after.plan)?;
        self.write(action, batch, Some(after)).await
    }

    async fn pass(self, all: bool) -> Result<(), SplitError> {
        let mut after = self.running().ok_or(SplitError::NotRunning)?;
        after.passed = if all {
            after.plan.steps.len()
        } else {
            after.passed + 1
        };
        let batch = Batch::default().put(TABLE, &after.stage(), &self.mark())?;
        self.write("migrate-promote", batch, Some(after)).await
    }

    async fn abort(self) -> Result<(), SplitError> {
        let mut after = self.running().ok_or(SplitError::NotRunning)?;
        after.aborted = Some(self.mark());
        let batch = Batch::default().put(TABLE, &after.stage(), &after.aborted)?;
        self.write("migrate-abort", batch, Some(after)).await
    }

    fn mark(&self) -> Mark {
        let order = self.splits.parts.audit.order(self.actor);
        Mark {
            at: order.at,
            reason: order
                .why
                .unwrap_or_else(|| format!("requested by {}", order.by)),
            automatic: self.automatic,
        }
    }

    fn delete_marks(&self) -> Result<Batch, RecordError> {
        let stored = self.splits.parts.records.all::<IgnoredAny>(TABLE)?;
        let mut marks = stored.iter().filter(|(key, _)| key != PLAN);
        Ok(marks.try_fold(Batch::default(), |batch, (key, _)| batch.delete(TABLE, key))?)
    }

    async fn write(
        self,
        action: &str,
        batch: Batch,
        after: Option<Current>,
    ) -> Result<(), SplitError> {
        let [before, after] = [self.before, after].map(|current| {
            let summary = current.map(|current| {
                json!({
                    "from": current.plan.from,
                    "to": current.plan.to,
                    "percent": current.percent(),
                    "state": current.state(),
                })
            });
            summary.unwrap_or_default()
        });
        let audit = &self.splits.parts.audit;
        let entry = AuditEntry {
            action: action.to_owned(),
            node: "*".to_owned(),
            order: audit.order(self.actor),
            before,
            after,
        };
        audit.write(batch, &entry).await?;
        self.splits.apply();
        Ok(())
    }
}
