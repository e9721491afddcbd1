//! The backup drill: a standby restores the newest backup into a scratch directory, and checks it.
//!
//! Each node that can run one publishes a record with its last result, so all nodes know the cluster's.
//!
//! - `schedule`: which node runs the next drill, and when. No IO.
//! - `plan`: what the process that restores is told, and what it reports.
//! - `scratch`: runs that process, and guards the disk.

mod plan;
mod schedule;
mod scratch;
mod worker;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::instrumentation::logs::redact;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::writer::Writer;
use basic_agent_config::{Config, OffsiteConfig};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::safety::Drill;
use basic_membership::{AnnouncedState, Cluster, MemberState};
use basic_os::pace;
use jiff::Timestamp;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info};

use crate::continuous::Claims;
use crate::schedule::Backups;
pub use plan::{Outcome, Plan, PlannedDatabase};
use schedule::{Nodes, Record};
pub use worker::work;

/// By node.
const RECORDS: Table = Table::new("agent.state.backup-drills");
const METHOD: &str = "backups.drill";
const INTERVAL: Duration = Duration::from_secs(1);
const ERROR_CHARS_MAX: usize = 1000;

/// This node's part in the drills, and its view of the others'.
#[derive(Debug)]
pub struct Drills {
    cluster: Cluster,
    records: Records,
    rpc: Rpc,
    writer: Writer,
    /// `None` on a node that runs none.
    own: watch::Sender<Option<Arc<Own>>>,
    /// Held during a drill, and for each change of this node's record.
    turn: Mutex<()>,
    published: watch::Sender<Vec<(String, Record)>>,
}

#[derive(Debug)]
struct Own {
    backups: Arc<Backups>,
    plan: Plan,
    is_continuous: bool,
    interval: Option<Duration>,
}

/// Why no drill was run. One that has failed is a result.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// No node can run one.
    #[error(
        "no running node has a backup to restore; set [backup] dir or url, and see `basic-agent backup list`"
    )]
    NoBackup,
    /// The chosen node is busy, or was lost.
    #[error("the drill on {0} has no result: {1}")]
    Node(String, io::Error),
}

impl Drills {
    /// `backups` is this node's schedule, if it has one.
    pub fn new(
        (config, offsite): (&Config, &OffsiteConfig),
        (cluster, records, rpc): (Cluster, Records, Rpc),
        writer: Writer,
        backups: Option<Arc<Backups>>,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            cluster,
            records,
            rpc,
            writer,
            own: watch::Sender::default(),
            turn: Mutex::default(),
            published: watch::Sender::default(),
        });
        this.follow(Plan::new(config, offsite), config, offsite, backups);
        let weak = Arc::downgrade(&this);
        this.rpc.handle(METHOD, move |()| Self::serve(weak.clone()));
        this
    }

    /// Makes later drills use these settings.
    pub(crate) fn follow_settings(
        &self,
        settings: &basic_agent_config::Config,
        backups: Option<Arc<Backups>>,
    ) {
        self.follow(Plan::of(settings), settings, &settings.offsite, backups);
    }

    fn follow(
        &self,
        plan: Plan,
        config: &Config,
        offsite: &OffsiteConfig,
        backups: Option<Arc<Backups>>,
    ) {
        let backups = backups.filter(|_| !config.node.is_witness());
        let own = backups.map(|backups| Own {
            backups,
            plan,
            is_continuous: offsite.continuous,
            interval: offsite.drill_interval,
        });
        self.own.send_replace(own.map(Arc::new));
    }

    /// Runs a drill now, on a standby if there is one, and waits for its result.
    ///
    /// # Errors
    /// If none could be run.
    pub async fn request(&self) -> Result<Drill, DrillError> {
        let chosen = self.nodes(|nodes| nodes.choose(|_| true).map(str::to_owned));
        let chosen = chosen.ok_or(DrillError::NoBackup)?;
        let members = self.cluster.members();
        let member = members.iter().find(|member| member.id.as_str() == chosen);
        let member = member.ok_or(DrillError::NoBackup)?;
        let limit = scratch::DURATION_MAX * 2;
        let drill = self.rpc.call(member, METHOD, &(), limit).await;
        drill.map_err(|error| DrillError::Node(chosen, error))
    }

    /// Keeps this node's record current, and runs its scheduled drills, for as long as the agent runs.
    pub async fn run(self: Arc<Self>) {
        let following = async {
            let mut changes = self.records.changes(RECORDS);
            loop {
                let read = self.records.all(RECORDS);
                match read.map(|records| self.published.send_replace(records)) {
                    Ok(_) => changes.changed().await,
                    Err(_) => sleep(INTERVAL).await,
                }
            }
        };
        let attending = async {
            let mut own = self.own.subscribe();
            let mut published = self.published.subscribe();
            loop {
                let outcome = self.attend().await;
                if let Err(error) = &outcome {
                    debug!(%error, "the state of the backup drill cannot be published");
                }
                if outcome.is_err() || own.borrow().is_some() {
                    pace::tick(INTERVAL).await;
                    continue;
                }
                tokio::select! {
                    _ = own.changed() => {}
                    _ = published.changed() => {}
                }
            }
        };
        tokio::join!(following, attending);
    }

    /// The cluster's last drill, and whether the next is overdue.
    pub(crate) fn report(&self) -> (Option<Drill>, bool) {
        self.nodes(|nodes| (nodes.last().cloned(), nodes.is_overdue(Timestamp::now())))
    }

    async fn serve(this: Weak<Self>) -> Result<Drill, String> {
        let this = this.upgrade().ok_or("the agent is stopping")?;
        // A client that disconnects must not end it.
        let running = tokio::spawn(async move {
            let own = this.own.borrow().clone().ok_or("it has no backups")?;
            // Publishing the record takes a turn too.
            let turn = timeout(crate::CALL_TIMEOUT, this.turn.lock()).await;
            let _turn = turn.map_err(|_| "another drill is running there")?;
            this.drill(&own).await.map_err(|error| error.to_string())
        });
        running.await.map_err(|error| error.to_string())?
    }

    async fn attend(&self) -> Result<(), RecordError> {
        let node = self.node();
        let own = self.own.borrow().clone();
        let Some(own) = own.as_deref() else {
            let is_published = self.published.borrow().iter().any(|(of, _)| *of == node);
            if is_published {
                self.records.delete(RECORDS, node).await?;
            }
            return Ok(());
        };
        let _turn = self.turn.lock().await;
        // A crash may have left one.
        scratch::remove(&own.plan.scratch).await;
        if self.cluster.metadata().announced != AnnouncedState::Active {
            return Ok(());
        }
        let published = self.records.get::<Record>(RECORDS, node)?;
        let mut record = published.clone().unwrap_or_default();
        if published.is_none() || record.interval != own.interval {
            record.since = Timestamp::now();
            record.interval = own.interval;
        }
        record.is_running = false;
        // A node whose log was never shipped is ready too: its drill must fail.
        record.has_backup = !own.backups.status().files.is_empty();
        if published.as_ref() != Some(&record) {
            self.records.put(RECORDS, node, &record).await?;
        } else if self.nodes(|nodes| nodes.is_due(node, Timestamp::now())) {
            self.drill(own).await?;
        }
        Ok(())
    }

    /// The caller holds the turn.
    async fn drill(&self, own: &Own) -> Result<Drill, RecordError> {
        let node = self.node();
        let began = Instant::now();
        let mut record: Record = self.records.get(RECORDS, node)?.unwrap_or_default();
        record.attempted = Some(Timestamp::now());
        record.is_running = true;
        self.records.put(RECORDS, node, &record).await?;
        info!("backup drill started");
        let outcome = self.restore(own).await;
        let drill = Drill {
            node: node.to_owned(),
            finished: format!("{:.3}", Timestamp::now()),
            duration_ms: began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            checked: outcome.checked,
            skipped_database: outcome.skipped_database,
            error: (outcome.error).map(|it| redact(&it).chars().take(ERROR_CHARS_MAX).collect()),
        };
        if let Some(error) = &drill.error {
            error!(error, "the backup drill failed");
        } else {
            info!(duration_ms = drill.duration_ms, "backup drill passed");
        }
        record.last = Some(drill.clone());
        record.is_running = false;
        self.records.put(RECORDS, node, &record).await?;
        // The next decision must not rest on the state before this drill.
        self.published.send_replace(self.records.all(RECORDS)?);
        Ok(drill)
    }

    async fn restore(&self, own: &Own) -> Outcome {
        let mut plan = own.plan.clone();
        let Some(newest) = own.backups.status().files.into_iter().next() else {
            return Outcome::failure("there is no backup");
        };
        plan.name = newest.name;
        if own.is_continuous {
            // The moment that `status` claims. What the storage lists would hide the loss of the newest log.
            plan.moment = Claims::new(&self.records, None).stored_moment();
            for (name, further) in &mut plan.further {
                further.moment = Claims::new(&self.records, Some(name)).stored_moment();
            }
            if plan.moment.is_none() {
                return Outcome::failure("the continuous backup has no restorable moment");
            }
        }
        let outcome = scratch::run(&plan, newest.bytes).await;
        let further = plan.further.iter().map(|(name, further)| {
            let has_failed = outcome.failed_database.as_ref() == Some(name);
            (Some(name.as_str()), further.moment, has_failed)
        });
        let logs = Vec::from_iter(further.chain([(None, plan.moment, outcome.failed_log)]));
        for (name, moment, has_failed) in logs {
            if moment.is_some() && (has_failed || outcome.error.is_none()) {
                let claims = Claims::new(&self.records, name);
                claims.note_drill(moment.filter(|_| has_failed)).await;
            }
        }
        outcome
    }

    fn nodes<T>(&self, judge: impl FnOnce(&Nodes<'_>) -> T) -> T {
        let records = self.published.borrow().clone();
        let members = self.cluster.members();
        let names = |wanted: fn(&&basic_membership::Member) -> bool| {
            (members.iter().filter(wanted).map(|it| it.id.as_str())).collect()
        };
        let writer = self.writer.status().status.report.writer;
        judge(&Nodes {
            records: &records,
            members: names(|it| it.state != MemberState::Removed),
            present: names(|it| it.is_present()),
            writer: writer.as_deref(),
        })
    }

    fn node(&self) -> &str {
        self.cluster.identity().id.as_str()
    }
}

impl Monitored for Drills {
    fn findings(&self) -> Vec<Finding> {
        let (last, is_overdue) = self.report();
        let failed = last.as_ref().and_then(|it| it.error.as_ref().zip(Some(it)));
        let finding = if let Some((error, drill)) = failed {
            Finding::error(Kind::DrillFailed, "the last backup drill failed")
                .cause(error)
                .evidence(format!("it ran on {}", drill.node))
                .next("remove the cause, and run `basic-agent backup drill`")
        } else if is_overdue {
            Finding::warning(Kind::DrillOverdue, "the backup drill is overdue")
                .cause("none has finished for two intervals")
                .next("run `basic-agent backup drill`")
        } else {
            return Vec::new();
        };
        vec![finding.subject("drill")]
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        if self.published.borrow().is_empty() {
            return Ok(());
        }
        let (last, is_overdue) = self.report();
        let last = last.as_ref();
        encoder.gauge_if_known(
            "backup_drill_timestamp_seconds",
            "When the cluster's last backup drill ended.",
            last.map(|it| schedule::finished(it).as_second()),
        )?;
        encoder.gauge_if_known(
            "backup_drill_duration_seconds",
            "How long that drill took.",
            last.map(|it| Duration::from_millis(it.duration_ms).as_secs_f64()),
        )?;
        encoder.flag(
            "backup_drill_failing",
            "Whether that drill failed, or the next is overdue.",
            is_overdue || last.is_some_and(|it| it.error.is_some()),
        )
    }
}
