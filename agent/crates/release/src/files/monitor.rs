//! Findings and metrics of shared files.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_types::files::ListenerState;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::rfc3339;

use super::Files;
use super::swap::Swap;

/// How long after its publication an automatically aborted version is reported.
const ABORT_SHOWN: Duration = Duration::from_secs(3600);
const FINDINGS_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Counters {
    pub(super) published: AtomicU64,
    pub(super) aborted: AtomicU64,
}

impl Monitored for Files {
    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for topic in &self.0.topics {
            let id = topic.key();
            if let Some((name, error)) = topic
                .listeners(self.node())
                .find_map(|each| Some((each.name, each.error?)))
            {
                findings.push(Finding::error(Kind::ConfigNotApplied, format!("the released version of {id} is not applied"))
                    .about(self.node()).cause(error).evidence(format!("reported by the listener {name}"))
                    .next(format!("fix the cause or publish a new version; see `basic-agent config listeners {id}`")));
            }
        }
        for file in &self.0.delivered {
            let (id, path) = file.pair();
            if self.0.edited.contains(id) {
                findings.push(Finding::warning(Kind::ConfigEdited, format!("{} has been changed on this node", path.display()))
                    .about(self.node()).subject(id)
                    .cause(format!("the file is a copy of the shared file {id}, so the next version or the agent's next start replaces it"))
                    .evidence("it differs from the version that was delivered, or cannot be read")
                    .next(format!("to keep the change, run `basic-agent config set {id} {}` there; otherwise undo it", path.display())));
            }
            if let Some(copy) = Swap::new(path).ok().and_then(|swap| swap.kept_edit()) {
                findings.push(Finding::warning(Kind::ConfigConflict, format!("a local edit of {} was overwritten", path.display()))
                    .about(self.node()).cause(format!("the file is a copy of the shared file {id}"))
                    .evidence(format!("the edit is kept beside it as {copy}; the copies of earlier edits have a number in their names"))
                    .next(format!("publish what you need of it with `basic-agent config set {id}`, and delete {copy}")));
            }
        }
        let recent = rfc3339(SystemTime::now() - ABORT_SHOWN);
        for file in &self.0.notable {
            let (id, history) = file.pair();
            if history.has_conflict() {
                findings.push(Finding::warning(Kind::ConfigConflict, format!("{id} has conflicting edits"))
                    .cause("it was edited on nodes that had not seen each other's change")
                    .evidence(format!("versions {}", history.tips().join(", ")))
                    .next(format!("compare them with `basic-agent config diff {id} --from A --to B`, then publish the merged file")));
            }
            if let Some(aborted) = history.aborted().filter(|aborted| aborted.time > recent)
                && let Some(reason) = &aborted.reason
            {
                findings.push(
                    Finding::warning(
                        Kind::ConfigAborted,
                        format!("the last release of {id} was aborted"),
                    )
                    .cause(reason)
                    .evidence(format!("version {} by {}", aborted.version, aborted.author))
                    .next(format!(
                        "see `basic-agent config diff {id} --to {}`, then publish a corrected file",
                        aborted.version
                    )),
                );
            }
        }
        findings.sort_by_cached_key(|finding| (finding.family(), finding.fact.clone()));
        findings.truncate(FINDINGS_MAX);
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let (mut listeners, mut failed, mut gray, mut conflicts) = (0_u32, 0, 0, 0);
        for topic in &self.0.topics {
            for listener in topic.listeners("") {
                listeners += 1;
                failed += u32::from(listener.state == ListenerState::Failed);
            }
        }
        for history in &self.0.notable {
            gray += u32::from(history.gray().is_some());
            conflicts += u32::from(history.has_conflict());
        }
        let Counters { published, aborted } = &self.0.counters;
        encoder.counter(
            "config_versions",
            "Versions of shared files published through this node.",
            published.load(Ordering::Relaxed),
        )?;
        encoder.counter(
            "config_aborts",
            "Releases that this node aborted automatically.",
            aborted.load(Ordering::Relaxed),
        )?;
        encoder.gauge(
            "config_listeners",
            "Listeners of shared files on this node.",
            listeners,
        )?;
        encoder.gauge(
            "config_listeners_failed",
            "Listeners that could not apply their version.",
            failed,
        )?;
        encoder.gauge("config_gray_releases", "Gray releases in progress.", gray)?;
        encoder.gauge(
            "config_conflicts",
            "Shared files with conflicting edits.",
            conflicts,
        )
    }
}
