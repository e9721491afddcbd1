//! What the agent's background tasks and threads cost.

use std::collections::BTreeMap;
use std::fmt;

use basic_agent_cluster::instrumentation::Encoder;
use basic_agent_cluster::os::resources::thread_readings;
use basic_os::meter::{self, Reading};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

#[derive(Debug)]
pub(super) struct Background {
    tasks: BTreeMap<&'static str, Reading>,
    /// `None` if the system does not report them.
    threads: Option<BTreeMap<String, Reading>>,
}

impl Background {
    pub(super) fn now() -> Self {
        Self {
            tasks: meter::readings(),
            threads: thread_readings().ok(),
        }
    }
}

impl Collector for Background {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        let tasks = self.tasks.iter().map(|(name, it)| ([("task", *name)], it));
        encoder.counters(
            "task_wakeups",
            "How often each background task has woken.",
            tasks.clone().map(|(label, it)| (label, it.wakeups)),
        )?;
        encoder.counters(
            "task_busy_seconds",
            "The CPU time of each background task, plus any time that it was blocked.",
            tasks.map(|(label, it)| (label, it.time.as_secs_f64())),
        )?;
        let threads = self
            .threads
            .iter()
            .flatten()
            .map(|(name, it)| ([("thread", name.as_str())], it));
        encoder.counters(
            "thread_wakeups",
            "How often the threads of each name have woken.",
            threads.clone().map(|(label, it)| (label, it.wakeups)),
        )?;
        encoder.counters(
            "thread_cpu_seconds",
            "User and system CPU time of the threads of each name.",
            threads.map(|(label, it)| (label, it.time.as_secs_f64())),
        )
    }
}
