//! Sync task metrics.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;
use basic_agent_types::tasks::Counts;
use basic_agent_types::tasks::statistics::Statistics;

#[derive(Debug)]
pub(super) struct Tasks {
    pub(super) counts: Counts,
    pub(super) statistics: Statistics,
}

impl Tasks {
    pub(super) fn of(sources: &Sources) -> Self {
        Self {
            counts: sources.sync_tasks.counts(),
            statistics: sources.sync_tasks.statistics(),
        }
    }
}

impl Collector for Tasks {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        let Counts {
            queued,
            running,
            retrying,
            refused,
        } = self.counts;
        let Statistics {
            total_sync_tasks,
            completed_sync_tasks,
            failed_sync_tasks,
            retry_sync_tasks,
            sync_targets,
        } = &self.statistics;
        let states = [
            ("queued", queued),
            ("running", running),
            ("retrying", retrying),
        ];
        encoder.gauges(
            "sync_tasks_pending",
            "Unfinished tasks, by state.",
            states.map(|(state, count)| ([("state", state)], count)),
        )?;
        for (name, help, value) in [
            (
                "sync_tasks",
                "Tasks accepted or recovered at startup.",
                *total_sync_tasks,
            ),
            (
                "sync_tasks_completed",
                "Tasks confirmed by all targets.",
                *completed_sync_tasks,
            ),
            ("sync_tasks_failed", "Failed tasks.", *failed_sync_tasks),
            ("sync_task_retries", "Task retries.", *retry_sync_tasks),
            (
                "sync_tasks_refused",
                "Tasks refused because the queue was full.",
                refused,
            ),
        ] {
            encoder.counter(name, help, value)?;
        }
        let targets = sync_targets.iter().flat_map(|(target, counts)| {
            let outcomes = [("success", counts.success), ("failed", counts.failed)];
            let target = target.as_str();
            outcomes.map(|(outcome, count)| ([("target", target), ("outcome", outcome)], count))
        });
        encoder.counters(
            "sync_target_tasks",
            "Tasks that a target has confirmed, and tasks that failed without its confirmation.",
            targets,
        )
    }
}
