//! Status, findings and metrics. They come from replicated records, so every node reports the same.

use std::fmt;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_config::sink::SinkSettings;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::sinks::{SinkState, SinkStatus};
use basic_agent_types::tasks::statistics::Statistics;

use super::ownership::{Offers, STANDBY};
use super::store::{PROGRESS, Progress, STATUS, VERIFICATION};
use super::target::FAILURE_THRESHOLD;
use super::{Result, Sinks, now};

/// A long `Retry-After` stalls a sink without opening its circuit.
const STALLED_SECONDS: f64 = 30.0;

impl Sinks {
    /// Every sink that is configured on this node.
    pub fn statuses(&self) -> Result<Vec<SinkStatus>> {
        let offers = self.offers()?;
        self.config()
            .sinks
            .iter()
            .map(|(name, settings)| self.status(name, settings, &offers))
            .collect()
    }

    /// Adds the sinks' counters to those of the tasks between nodes.
    pub fn add_statistics(&self, statistics: &mut Statistics) {
        for sink in self.statuses().unwrap_or_default() {
            statistics.total_sync_tasks += sink.success + sink.failed + sink.queued;
            statistics.completed_sync_tasks += sink.success;
            statistics.failed_sync_tasks += sink.failed;
            statistics.retry_sync_tasks += sink.retries;
            let target = statistics.sync_targets.entry(sink.name).or_default();
            target.success += sink.success;
            target.failed += sink.failed;
        }
    }

    fn status(&self, name: &str, settings: &SinkSettings, offers: &Offers) -> Result<SinkStatus> {
        let (store, owner) = (self.store(name), self.owner(name, offers));
        let progress: Progress = store.get(STATUS, PROGRESS)?.unwrap_or_default();
        let counts = store.total_counts()?;
        let offer = |node: &str| offers.get(node)?.get(name);
        let fingerprint = |node: &str| offer(node).map(|offer| &offer.settings);
        let members = self.parts.cluster.members();
        let differing = members.iter().filter(|member| {
            member.is_present() && fingerprint(member.id.as_str()) != fingerprint(self.node())
        });
        let obstacle = offer(self.node()).and_then(|offer| offer.obstacle.clone());
        let blocked = if owner.is_some() {
            progress.blocked
        } else {
            obstacle
        };
        let state = match progress.failures {
            _ if owner.is_none() && blocked.as_deref() == Some(STANDBY) => SinkState::Paused,
            _ if blocked.is_some() => SinkState::Blocked,
            _ if owner.as_ref() != Some(&progress.node) => SinkState::Starting,
            1..FAILURE_THRESHOLD if progress.busy_since.is_some() => SinkState::Retrying,
            FAILURE_THRESHOLD.. if progress.busy_since.is_some() => SinkState::CircuitOpen,
            _ if progress.cursor.is_null() && progress.busy_since.is_none() => SinkState::Starting,
            _ => SinkState::Active,
        };
        Ok(SinkStatus {
            name: name.to_owned(),
            address: settings.url.host_port().to_string(),
            source: settings.source.to_string(),
            format: settings.format,
            mode: settings.mode,
            owner,
            state,
            healthy: progress.probed.then_some(progress.health_error.is_none()),
            error: blocked
                .or(progress.busy_since.and(progress.error))
                .or(progress.health_error),
            success: counts.success,
            failed: counts.failed,
            retries: counts.retries,
            queued: progress.queued,
            dead_letters: progress.dead_letters,
            lag_seconds: progress
                .busy_since
                .map_or(0.0, |since| now().saturating_sub(since) as f64 / 1e6),
            differing_nodes: differing.map(|member| member.id.to_string()).collect(),
            verification: store.get(STATUS, VERIFICATION)?,
        })
    }
}

impl Monitored for Sinks {
    fn findings(&self) -> Vec<Finding> {
        self.statuses()
            .unwrap_or_default()
            .iter()
            .filter(|sink| sink.state != SinkState::Paused)
            .flat_map(findings)
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let sinks = &self.statuses().unwrap_or_default();
        encoder.counters(
            "sink_delivered",
            "Changes and tasks delivered by the cluster",
            series(sinks, |sink| Some(sink.success)),
        )?;
        encoder.counters(
            "sink_failed",
            "Changes and tasks that became dead letters",
            series(sinks, |sink| Some(sink.failed)),
        )?;
        encoder.counters(
            "sink_retries",
            "Requests that were repeated",
            series(sinks, |sink| Some(sink.retries)),
        )?;
        encoder.gauges(
            "sink_up",
            "Whether the receiver is healthy and accepts deliveries",
            series(sinks, |sink| Some(u32::from(!is_failing(sink)))),
        )?;
        encoder.gauges(
            "sink_lag_seconds",
            "How long the current backlog has been in delivery",
            series(sinks, |sink| Some(sink.lag_seconds)),
        )?;
        encoder.gauges(
            "sink_queued",
            "Tasks and repairs waiting",
            series(sinks, |sink| Some(sink.queued)),
        )?;
        encoder.gauges(
            "sink_dead_letters",
            "Dead letters held",
            series(sinks, |sink| Some(sink.dead_letters)),
        )?;
        encoder.gauges(
            "sink_consistency_ratio",
            "Share of keys that matched in the last verification",
            series(sinks, |sink| sink.verification.as_ref()?.ratio),
        )
    }
}

fn series<T>(
    sinks: &[SinkStatus],
    value: fn(&SinkStatus) -> Option<T>,
) -> impl Iterator<Item = ([(&str, &str); 1], T)> {
    sinks
        .iter()
        .filter_map(move |sink| Some(([("target", sink.name.as_str())], value(sink)?)))
}

fn is_failing(sink: &SinkStatus) -> bool {
    matches!(sink.state, SinkState::Blocked | SinkState::CircuitOpen)
        || (sink.state == SinkState::Retrying && sink.lag_seconds > STALLED_SECONDS)
        || sink.healthy == Some(false)
}

fn findings(sink: &SinkStatus) -> impl Iterator<Item = Finding> {
    let name = &sink.name;
    let failing = is_failing(sink).then(|| {
        Finding::error(Kind::SinkFailing, format!("sink {name} cannot deliver"))
            .cause(sink.error.clone().unwrap_or_default())
            .evidence(format!("it is {:.0} s behind", sink.lag_seconds))
            .next(format!(
                "check with `basic-agent sync targets test {name}`; delivery resumes by itself"
            ))
    });
    let dead = (sink.dead_letters > 0).then(|| {
        Finding::warning(
            Kind::SinkDeadLetters,
            format!("sink {name} has dead letters"),
        )
        .cause("the receiver rejected them, or their requests could not be built")
        .evidence(format!("{} are held", sink.dead_letters))
        .next(format!(
            "see `basic-agent sync dead-letters --target {name}`, then `basic-agent sync retry`"
        ))
    });
    let differing = (!sink.differing_nodes.is_empty()).then(|| {
        Finding::warning(
            Kind::SinkSettingsDiffer,
            format!("the settings of sink {name} differ between nodes"),
        )
        .cause("the configuration was changed on some nodes only; the owner's applies")
        .evidence(format!(
            "missing or different on {}",
            sink.differing_nodes.join(", ")
        ))
        .next(format!("give every node the same [sinks.{name}]"))
    });
    let inconsistent = sink
        .verification
        .as_ref()
        .filter(|last| last.differing > 0 || last.error.is_some())
        .map(|last| {
            let kind = if last.differing > 0 {
                Kind::SinkInconsistent
            } else {
                Kind::SinkUnverified
            };
            Finding::warning(kind, format!("sink {name} failed verification"))
                .cause(
                    last.error
                        .as_deref()
                        .unwrap_or("the receiver lost, rejected or changed data"),
                )
                .evidence(format!(
                    "{} of {} keys differed at {}",
                    last.differing, last.checked, last.at
                ))
                .next(format!("run `basic-agent sync repair --target {name}`"))
        });
    [failing, dead, differing, inconsistent]
        .into_iter()
        .flatten()
        .map(move |finding| finding.subject(name))
}
