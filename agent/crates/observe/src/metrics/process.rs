//! The standard `process_…` metrics.

use std::fmt;
use std::time::UNIX_EPOCH;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use basic_agent_cluster::instrumentation::Encoder;
use basic_agent_cluster::os::resources::{OpenFiles, Usage};

#[derive(Debug)]
pub(super) struct Process {
    /// `None` if the system does not report it.
    usage: Option<Usage>,
    files: OpenFiles,
}

impl Process {
    /// Reads the current values.
    pub(super) fn now() -> Self {
        Self {
            usage: Usage::of_this_process().ok(),
            files: OpenFiles::of_this_process(),
        }
    }
}

impl Collector for Process {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        let Self { usage, files } = self;
        if let Some(usage) = usage {
            encoder.counter(
                "process_cpu_seconds",
                "User and system CPU time of the process.",
                usage.processor.as_secs_f64(),
            )?;
            encoder.gauge(
                "process_resident_memory_bytes",
                "Resident memory of the process.",
                usage.resident,
            )?;
            encoder.gauge(
                "process_virtual_memory_bytes",
                "Virtual memory of the process.",
                usage.address_space,
            )?;
        }
        let began = usage.as_ref().and_then(|usage| usage.began);
        let began = began.and_then(|began| began.duration_since(UNIX_EPOCH).ok());
        encoder.gauge_if_known(
            "process_start_time_seconds",
            "Process start time since the Unix epoch; counters start at this time.",
            began.map(|began| began.as_secs_f64()),
        )?;
        encoder.gauge_if_known("process_open_fds", "Open file descriptors.", files.open)?;
        encoder.gauge_if_known(
            "process_max_fds",
            "Limit on open file descriptors; absent if unlimited.",
            files.soft,
        )
    }
}
