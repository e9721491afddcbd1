//! Whether the data is safe: how many hosts may fail, the cluster's newest backup, and the last change of writer.
//!
//! Backups and changes of writer are records of the replicated store, so every node knows them without asking.

mod redundancy;
mod schedules;
mod site;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basic_agent_cluster::backups::unreplicated;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_cluster::writer::Writer;
use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::candidacy::ConditionKind;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::safety::{BackupState, Redundancy, Safety, SiteState};
use basic_membership::{AnnouncedState, Cluster, Member, MemberState};
use basic_os::pace;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::debug;

use self::site::Visitors;
use crate::continuous::Claims;
use crate::drill::Drills;
use crate::service::CurrentBackups;
use redundancy::Live;
use schedules::Schedule;

/// By node.
const SCHEDULES: Table = Table::new("agent.state.backup-schedules");
/// The table's only key is [`LAST`].
const TAKEOVERS: Table = Table::new("agent.state.takeovers");
const LAST: &str = "last";
const INTERVAL: Duration = Duration::from_secs(1);

/// Publishes this node's part, and reports on the whole cluster.
#[derive(Debug)]
pub struct SafetyMonitor {
    cluster: Cluster,
    records: Records,
    writer: Writer,
    backups: CurrentBackups,
    drills: Arc<Drills>,
    schedules: watch::Sender<Vec<(String, Schedule)>>,
    /// Whether the last report was of an outage.
    was_down: AtomicBool,
}

#[derive(Serialize, Deserialize)]
struct Takeover {
    node: String,
    at: Timestamp,
}

impl SafetyMonitor {
    /// The caller spawns [`SafetyMonitor::run`].
    pub fn new(
        cluster: Cluster,
        records: Records,
        writer: Writer,
        backups: CurrentBackups,
        drills: Arc<Drills>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            records,
            writer,
            backups,
            drills,
            schedules: watch::Sender::default(),
            was_down: AtomicBool::new(false),
        })
    }

    /// The state now.
    pub fn report(&self) -> Safety {
        let status = self.writer.status().status;
        let live = self.live();
        let mut safety = self.site();
        if status.report.writer.is_none() {
            safety.candidates.clear();
        }
        if !safety.is_witness {
            (safety.redundancy, safety.hosts_may_fail) = redundancy::judge(&status, &live);
            if let Some(redis) = self.writer.redis().status() {
                redundancy::include_redis(&mut safety, redis, &live);
            }
            for (name, status) in self.writer.databases().statuses() {
                redundancy::include(&mut safety, &status, &live);
                safety.databases.insert(name, status);
            }
            let at_risk = unreplicated::at_risk(&self.records);
            let is_covered = at_risk.as_ref().is_ok_and(Vec::is_empty);
            if !is_covered
                && matches!(
                    safety.redundancy,
                    Redundancy::Automatic | Redundancy::Manual
                )
            {
                safety.redundancy = Redundancy::Asynchronous;
            }
            safety.unreplicated = at_risk.unwrap_or_default();
        }
        safety.backups = self.judge().0;
        let schedules = self.schedules.borrow().clone();
        let taken = schedules
            .iter()
            .filter_map(|(_, it)| Some((it.newest?, it)));
        if let Some((taken, schedule)) = taken.max_by_key(|(taken, _)| *taken) {
            safety.backup_taken = Some(format!("{taken:.0}"));
            safety.backup_is_offsite = schedule.is_offsite;
            safety.backup_omits = schedule.omits;
        }
        let is_continuous = schedules.iter().any(|(_, it)| it.is_continuous);
        let further = self.writer.databases().iter().map(|(name, _)| Some(name));
        let logs = further
            .chain([None])
            .map(|name| Claims::new(&self.records, name));
        let newest = logs
            .map(Claims::newest_moment)
            .min()
            .flatten()
            .filter(|_| is_continuous);
        safety.restorable_until = newest.map(|time| format!("{time:.0}"));
        let takeover = self.records.get::<Takeover>(TAKEOVERS, LAST).ok().flatten();
        let takeover = takeover.filter(|it| status.report.writer.as_ref() == Some(&it.node));
        safety.writer_changed = takeover.map(|it| format!("{:.0}", it.at));
        (safety.drill, safety.drill_is_overdue) = self.drills.report();
        safety
    }

    /// The part of the report that says what visitors get.
    fn site(&self) -> Safety {
        let mut safety = Safety {
            is_witness: self.cluster.metadata().labels.contains_key(WITNESS_LABEL),
            ..Safety::default()
        };
        if safety.is_witness {
            return safety;
        }
        let writer = self.writer.status();
        let report = &writer.status.report;
        safety.outage = redundancy::outage(&writer.status, &self.live());
        safety.candidates = self.writer.candidates(&writer.status);
        let needs_writer =
            writer.app_on_writer || report.mode == basic_database_types::Topology::Primary;
        let only = report.writer.as_deref().filter(|_| writer.app_on_writer);
        let delay = only.and_then(|node| self.writer.delay(node));
        let is_waiting = writer.app_on_writer && (only.is_none() || delay.is_some());
        safety.site = match site::judge(&safety.candidates, only) {
            _ if needs_writer && safety.outage.is_some() => SiteState::Down,
            Visitors::Refused(cause) => {
                safety.outage.get_or_insert(cause);
                SiteState::Down
            }
            Visitors::Served if !is_waiting => SiteState::Serving,
            // An outage does not end with the election, but when the new writer's app has started.
            _ if delay.is_some() && self.was_down.load(Ordering::Relaxed) => {
                safety.outage = delay;
                SiteState::Down
            }
            _ => SiteState::Unknown,
        };
        self.was_down
            .store(safety.site == SiteState::Down, Ordering::Relaxed);
        safety
    }

    /// Keeps the records current for as long as the agent runs.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.records.changes(SCHEDULES);
        let mut is_stale = true;
        let mut follows_another = false;
        let mut backups = self.backups.changes();
        let mut members = self.cluster.watch();
        let mut writer = self.writer.changes();
        loop {
            if is_stale && let Ok(schedules) = self.records.all(SCHEDULES) {
                self.schedules.send_replace(schedules);
                is_stale = false;
            }
            if self.cluster.metadata().announced == AnnouncedState::Active
                && let Err(error) = self.publish_schedule().await
            {
                debug!(%error, "the backup schedule cannot be published");
            }
            let current = writer
                .as_mut()
                .and_then(|it| it.borrow_and_update().clone());
            let node = self.node();
            let is_taking_over = current.as_ref() == Some(&node) && follows_another;
            if is_taking_over && self.writer.status().is_writer {
                let takeover = Takeover {
                    node,
                    at: Timestamp::now(),
                };
                follows_another = self.records.put(TAKEOVERS, LAST, &takeover).await.is_err();
            } else {
                follows_another |= current.is_some_and(|writer| writer != node);
            }
            // The progress of a schedule or a takeover has no signal.
            let interval = if is_taking_over || backups.borrow().is_some() {
                INTERVAL
            } else {
                pace::SAFETY_INTERVAL
            };
            tokio::select! {
                () = changes.changed() => is_stale = true,
                Some(()) = async { writer.as_mut()?.changed().await.ok() } => {}
                Ok(()) = backups.changed() => {}
                Ok(()) = members.changed() => {}
                () = pace::tick(interval) => {}
            }
        }
    }

    async fn publish_schedule(&self) -> Result<(), RecordError> {
        let node = self.node();
        let schedules = self.schedules.borrow().clone();
        let published = schedules
            .iter()
            .find(|(of, _)| *of == node)
            .map(|(_, it)| it);
        let Some(backups) = self.backups.get() else {
            return match published {
                Some(_) => self.records.delete(SCHEDULES, &node).await.map(drop),
                None => Ok(()),
            };
        };
        let is_listed = backups.is_listed();
        let report = backups.report();
        let omitted = report.files.first().and_then(|kept| kept.omitted.as_ref());
        let mut schedule = Schedule {
            since: Timestamp::now(),
            interval_ms: report.interval_ms,
            is_offsite: backups.is_offsite(),
            is_continuous: report.restorable.is_some(),
            is_failing: report.error.is_some(),
            newest: report
                .last_success
                .as_ref()
                .and_then(|taken| taken.parse().ok()),
            begun: backups.begun(),
            omits: omitted.is_some_and(|omitted| !omitted.is_empty()),
            shares_chunks: true,
        };
        if let Some(published) = published.filter(|it| it.is_offsite == schedule.is_offsite) {
            if published.interval_ms == schedule.interval_ms {
                schedule.since = published.since;
            }
            if !is_listed {
                schedule.newest = published.newest;
                schedule.omits = published.omits;
            }
        }
        if published != Some(&schedule) {
            self.records.put(SCHEDULES, &node, &schedule).await?;
        }
        for (other, theirs) in &schedules {
            if theirs.newest <= schedule.newest
                && self.state_of(other) == Some(MemberState::Removed)
            {
                self.records.delete(SCHEDULES, other).await?;
            }
        }
        Ok(())
    }

    fn judge(&self) -> (BackupState, Option<Finding>) {
        let is_member = |node: &str| {
            self.state_of(node)
                .is_some_and(|state| state != MemberState::Removed)
        };
        schedules::judge(&self.schedules.borrow(), is_member, Timestamp::now())
    }

    fn state_of(&self, node: &str) -> Option<MemberState> {
        let members = self.cluster.members();
        let member = members.iter().find(|member| member.id.as_str() == node);
        member.map(|member| member.state)
    }

    fn node(&self) -> String {
        self.cluster.identity().id.to_string()
    }

    fn live(&self) -> Live {
        use MemberState::{CatchingUp, Joining, Left, Removed, Suspect};
        let members = self.cluster.members();
        let is_live = |member: &&Member| {
            member.is_self || (member.live && !matches!(member.state, Suspect | Left | Removed))
        };
        let is_replica = |member: &&Member| {
            !matches!(member.state, Joining | CatchingUp)
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        };
        Live {
            own: self.node(),
            is_lossy: self.writer.is_lossy(),
            nodes: members
                .iter()
                .filter(is_live)
                .map(|member| member.id.to_string())
                .collect(),
            replicas: members.iter().filter(is_live).filter(is_replica).count(),
        }
    }
}

/// When each node's newest scheduled backup began, and the one that it may be taking.
pub(crate) fn newest_backups(records: &Records) -> Vec<Timestamp> {
    let schedules = records.all::<Schedule>(SCHEDULES).unwrap_or_default();
    let dates = schedules.iter().flat_map(|(_, it)| [it.newest, it.begun]);
    let mut dates = Vec::from_iter(dates.flatten());
    dates.dedup();
    dates
}

impl Monitored for SafetyMonitor {
    fn findings(&self) -> Vec<Finding> {
        let safety = self.site();
        let node = self.node();
        let mut findings = Vec::from_iter(self.judge().1);
        // A starting node has findings that say what it waits for.
        let is_active = self.cluster.metadata().announced == AnnouncedState::Active;
        if let Some(cause) = safety
            .outage
            .filter(|_| safety.site == SiteState::Down && is_active)
        {
            let finding = Finding::error(Kind::SiteDown, "visitors get none of the app's pages")
                .subject("site")
                .cause(cause)
                .evidence(format!("`site` in GET /v1/safety on {node}"));
            findings.push(finding.next("the other findings of `basic-agent status` name the remedy, and `basic-agent logs` shows the app's output"));
        }
        let own = safety
            .candidates
            .iter()
            .find(|candidate| candidate.node == node);
        if let Some(unwritable) = own.and_then(|own| own.condition(ConditionKind::FilesUnwritable))
        {
            let finding = Finding::warning(
                Kind::DirectoryUnwritable,
                format!("the app on {node} cannot save files"),
            )
            .about(&node)
            .cause(&unwritable.reason)
            .evidence("`df`, `df -i` and `findmnt` on that host");
            findings.push(finding.next("delete files there, or mount the file system writable"));
        }
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.flag(
            "site_down",
            "Whether visitors of this node get none of the app's pages.",
            self.site().site == SiteState::Down,
        )
    }
}
