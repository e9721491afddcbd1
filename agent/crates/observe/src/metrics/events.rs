//! Event journal and hook metrics.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::events::{HookStatus, JournalStatus};
use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;

#[derive(Debug)]
pub(super) struct Events {
    journal: JournalStatus,
    /// One per configured hook: at most a command and a webhook.
    hooks: Vec<HookStatus>,
}

impl Events {
    pub(super) fn of(sources: &Sources) -> Self {
        Self {
            journal: sources.events.journal().status(),
            hooks: sources.events.hooks().status(),
        }
    }

    fn each<V>(
        &self,
        read: impl Fn(&HookStatus) -> V,
    ) -> impl Iterator<Item = ([(&'static str, &str); 1], V)> {
        let hooks = self.hooks.iter();
        hooks.map(move |status| ([("hook", status.hook)], read(status)))
    }
}

impl Collector for Events {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        encoder.flag(
            "journal_failing",
            "Whether events are kept in memory only because disk writes fail.",
            self.journal.failure.is_some(),
        )?;
        encoder.counter(
            "events_unwritten",
            "Events that never reached the disk.",
            self.journal.unwritten,
        )?;
        encoder.counters(
            "hook_delivered",
            "Events delivered to a hook.",
            self.each(|status| status.delivered),
        )?;
        encoder.counters(
            "hook_failed",
            "Events that could not be delivered to a hook.",
            self.each(|status| status.failed),
        )?;
        encoder.counters(
            "hook_retries",
            "Event delivery retries.",
            self.each(|status| status.retried),
        )?;
        encoder.counters(
            "hook_dropped",
            "Events dropped because the queue was full.",
            self.each(|status| status.dropped),
        )?;
        encoder.gauges(
            "hook_waiting",
            "Events queued for a hook.",
            self.each(|status| status.waiting),
        )
    }
}
