//! Notices that this node is not of its cluster's current [`Generation`].
//!
//! A node queries the agent at the address of each missing member, and it reads the backups' owner record. If either
//! shows that its cluster was replaced, it notifies the other members, and its agent starts again without the app and
//! the stores. Silence shows nothing, so an unreachable peer or storage never stops a node.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use basic_agent_config::{Config, HostPort};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::{millis, rfc3339};
use basic_membership::{Cluster, MemberState};
use basic_peer::Connector;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use crate::generation::{Evidence, Generation, Replacement};
use crate::instrumentation::{Encoder, Monitored};
use crate::members::namesake;
use crate::records::{Records, Table};
use crate::rpc::Rpc;
use crate::settings;

const METHOD: &str = "generation.replaced.1";
/// The keys are the numbers of generations that began while this cluster was running.
const OUTLIVED: Table = Table::new("agent.state.outlived-generations");
const ASK_INTERVAL: Duration = Duration::from_secs(3);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// The addresses that are asked in one round.
const ASKED_MAX: usize = 32;

static IS_RESTART_WANTED: AtomicBool = AtomicBool::new(false);

/// Watches for a later generation.
pub struct Generations {
    own: Own,
    data_dir: PathBuf,
    roster: PathBuf,
    seeds: Vec<HostPort>,
    advertised: SocketAddr,
    cluster: Cluster,
    connector: Connector,
    rpc: Rpc,
    records: Records,
    /// What another member has found.
    notices: watch::Receiver<Option<Evidence>>,
}

/// What decides the meaning of a peer's generation.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    pub generation: Generation,
    /// The agent has created its store in this run.
    pub is_new: bool,
    pub started: SystemTime,
}

/// Why the agent must start again.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Replaced(Evidence),
    /// This node is new, and its seed is of this generation.
    Adopted(Generation),
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Ignore,
    Adopt,
    Replaced,
    /// The other generation began while this node was running within its reach. So the cluster was not lost, and the
    /// recovery was a mistake or a copy, which must not stop production. Only the storage can show otherwise.
    Outlived,
}

/// The finding of an agent that was replaced.
#[derive(Debug)]
pub struct Replaced(Finding);

impl Own {
    /// `is_alone` says that this node has never met another.
    fn judge(self, theirs: Generation, is_alone: bool) -> Verdict {
        if theirs == self.generation {
            Verdict::Ignore
        } else if self.is_new && is_alone && self.generation == Generation::default() {
            Verdict::Adopt
        } else if !theirs.replaces(self.generation) {
            Verdict::Ignore
        } else if millis(self.started) < theirs.number {
            Verdict::Outlived
        } else {
            Verdict::Replaced
        }
    }
}

impl Generations {
    /// Also serves the other members' notices.
    pub fn new(
        own: Own,
        config: &Config,
        cluster: Cluster,
        connector: Connector,
        rpc: Rpc,
        records: Records,
    ) -> Self {
        let (notify, notices) = watch::channel(None);
        rpc.handle(METHOD, move |evidence: Evidence| {
            notify.send_replace(Some(evidence));
            ready(Ok(()))
        });
        Self {
            own,
            data_dir: config.node.data_dir.clone(),
            roster: settings::roster_file(config),
            seeds: config.peer.seeds.clone(),
            advertised: config.peer.advertised(config.peer.listen),
            cluster,
            connector,
            rpc,
            records,
            notices,
        }
    }

    /// Asks the missing members once.
    pub async fn ask(&self) -> Option<Change> {
        let addresses = self.missing().await.into_iter().take(ASKED_MAX);
        let responses = join_all(addresses.map(|address| async move {
            let asking = namesake::ask_generation(&self.connector, address);
            Some((address, timeout(ASK_TIMEOUT, asking).await.ok()?.ok()?))
        }));
        for (address, theirs) in responses.await.into_iter().flatten() {
            let own = &self.cluster.identity().id;
            let is_alone = self.cluster.roster().iter().all(|entry| entry.id == *own);
            let verdict = self.own.judge(theirs, is_alone);
            debug!(%address, ?theirs, ?verdict, "compared generations");
            let key = theirs.number.to_string();
            match (verdict, self.records.get::<bool>(OUTLIVED, &key)) {
                (Verdict::Adopt, _) => return Some(Change::Adopted(theirs)),
                (Verdict::Ignore, _) | (_, Ok(Some(_))) => {}
                (_, Err(error)) => {
                    warn!(%error, "cannot read which recoveries this cluster has outlived");
                }
                (Verdict::Replaced, Ok(None)) => {
                    return Some(Change::Replaced(Evidence::Peer(address)));
                }
                (Verdict::Outlived, Ok(None)) => {
                    warn!(%address, "a recovery of this cluster began while it was running; both go on, so stop one");
                    if let Err(error) = self.records.put(OUTLIVED, &key, &true).await {
                        warn!(%error, "cannot record that this cluster has outlived a recovery");
                    }
                }
            }
        }
        None
    }

    /// Returns once a peer has shown that the agent must start again.
    pub async fn changed(&self) -> Change {
        let asking = async {
            let mut members = self.cluster.watch();
            loop {
                // A node that hears no other goes on, because its seeds' names may resolve differently.
                while self.has_company()
                    && self.missing().await.is_empty()
                    && members.changed().await.is_ok()
                {}
                sleep(ASK_INTERVAL).await;
                if let Some(change) = self.ask().await {
                    return change;
                }
            }
        };
        let notified = async {
            let mut notices = self.notices.clone();
            let notice = notices
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|notice| notice.clone());
            match notice {
                Some(evidence) => Change::Replaced(evidence),
                None => pending().await,
            }
        };
        tokio::select! {
            change = asking => change,
            change = notified => change,
        }
    }

    /// Stores the change for the agent's next start. A replacement concerns every member, so they are notified.
    /// `place` is that of the continuous backup.
    pub async fn record(&self, change: &Change, place: Option<String>) -> io::Result<()> {
        match change {
            Change::Adopted(generation) => {
                info!(
                    ?generation,
                    "the seeds belong to a recovered cluster; restarting to join it"
                );
                generation.write(&self.data_dir)
            }
            Change::Replaced(evidence) => {
                error!(
                    ?evidence,
                    "a recovery has replaced this cluster; stopping the app, the jobs and the database"
                );
                // A member that misses the notice finds the same evidence, or lacks a majority.
                self.rpc.call_all::<()>(METHOD, evidence, ASK_TIMEOUT).await;
                let replacement = Replacement {
                    noticed: rfc3339(SystemTime::now()),
                    evidence: evidence.clone(),
                    advertised: self.advertised,
                    place,
                };
                replacement.write(&self.data_dir)
            }
        }
    }

    /// Call it once the agent has stopped for `change`. Its process then starts again, instead of exiting.
    pub fn request_restart(&self, change: &Change) {
        if let Change::Adopted(_) = change {
            // The roster has only this node, under its former name for gossip. One that stays is quarantined.
            let _ = std::fs::remove_file(&self.roster);
        }
        IS_RESTART_WANTED.store(true, Ordering::Relaxed);
    }

    fn has_company(&self) -> bool {
        self.cluster
            .members()
            .iter()
            .any(|member| !member.is_self && member.is_present())
    }

    /// The addresses of the members that do not gossip, and the seeds of a node that hears none.
    async fn missing(&self) -> BTreeSet<SocketAddr> {
        let members = self.cluster.members();
        let present = BTreeSet::from_iter(
            members
                .iter()
                .filter(|member| member.is_self || member.is_present())
                .map(|member| member.peer),
        );
        let roster = self.cluster.roster().into_iter();
        let mut addresses = BTreeSet::from_iter(
            roster
                .filter(|member| member.last_state != MemberState::Removed)
                .map(|member| member.peer),
        );
        if present.len() <= 1 {
            let lookups = self
                .seeds
                .iter()
                .map(|seed| timeout(ASK_TIMEOUT, lookup_host((seed.host(), seed.port()))));
            // Gossip reports a seed whose name cannot be resolved.
            addresses.extend(
                join_all(lookups)
                    .await
                    .into_iter()
                    .flatten()
                    .flatten()
                    .flatten(),
            );
        }
        &addresses - &present
    }
}

/// Whether the agent that has just stopped must be started again.
pub fn is_restart_wanted() -> bool {
    IS_RESTART_WANTED.load(Ordering::Relaxed)
}

impl Replaced {
    pub fn new(replacement: &Replacement, data_dir: &Path) -> Self {
        let finding = match &replacement.evidence {
            Evidence::Storage(place) => Finding::error(
                Kind::BackupPlaceTaken,
                format!(
                    "another site has taken over the backups in {place}, so this one has stopped serving"
                ),
            ),
            Evidence::Peer(address) => Finding::error(
                Kind::SiteReplaced,
                format!("a recovered cluster runs at {address}, so this one has stopped serving"),
            ),
        };
        let address = replacement.advertised;
        let standby = replacement
            .place
            .as_ref()
            .map_or_else(String::new, |place| {
                format!(
                    "To make this host its standby site, stop this agent and run `basic-agent init \
                 --recover {place} --key-file RECOVERY_KEY --follow --force --service \
                 --advertise {address}`. "
                )
            });
        let next = format!(
            "send the visitors to the other site. {standby}To make this host a node of that site, stop this agent and run `basic-agent join - --detect --force --service`. This host's present data is then set aside"
        );
        let evidence = format!(
            "noticed at {}, as {} records",
            replacement.noticed,
            Replacement::file_in(data_dir).display()
        );
        let cause = "a recovery or a promotion has replaced this cluster. Its app, jobs and database are stopped, because their writes would reach neither that site nor a backup. Its data is kept";
        Self(
            finding
                .subject("place")
                .cause(cause)
                .evidence(evidence)
                .next(next),
        )
    }
}

impl Monitored for Replaced {
    fn findings(&self) -> Vec<Finding> {
        vec![self.0.clone()]
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.flag(
            "site_replaced",
            "Whether a recovery has replaced this cluster. Only such a node has this metric.",
            true,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recovery_that_this_node_has_missed_replaces_it() {
        let minute = Duration::from_secs(60);
        let now = SystemTime::now();
        let old = Own {
            generation: Generation::default(),
            is_new: false,
            started: now,
        };
        let earlier = Generation::default().next(now - minute);
        let later = Generation::default().next(now + minute);
        assert_eq!(old.judge(earlier, false), Verdict::Replaced);
        assert_eq!(old.judge(earlier, true), Verdict::Replaced);
        assert_eq!(old.judge(later, false), Verdict::Outlived);
        assert_eq!(old.judge(old.generation, false), Verdict::Ignore);
        assert_eq!(
            old.judge(
                Generation {
                    is_rehearsal: true,
                    ..earlier
                },
                false
            ),
            Verdict::Ignore
        );
        let recovered = Own {
            generation: earlier,
            ..old
        };
        assert_eq!(recovered.judge(old.generation, true), Verdict::Ignore);
    }

    #[test]
    fn only_a_node_without_a_past_adopts_the_generation_of_its_seed() {
        let new = Own {
            generation: Generation::default(),
            is_new: true,
            started: SystemTime::now(),
        };
        let recovered = Generation::default().next(SystemTime::UNIX_EPOCH);
        assert_eq!(new.judge(recovered, true), Verdict::Adopt);
        assert_eq!(new.judge(recovered, false), Verdict::Replaced);
    }
}
