//! Compares each host's system and settings with the writer's. The result is one finding for each host that differs, and
//! a condition that makes a complete standby the preferred successor.

mod description;
mod differences;
mod packages;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use basic_agent_cluster::conditions::Observer;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::rpc;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use basic_os::host::signals::Validity;
use basic_os::unit::SAFETY_POLL;
use basic_peer::Connector;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

pub use self::description::Description;
use self::description::Places;
pub use self::differences::{Difference, DifferenceKind, Item};
pub use self::packages::{Package, Role};
use crate::error::Result;
use crate::exchange::Exchange;
use crate::{Parts, RETRY_INTERVAL, WAIT_INTERVAL, blocking};

const EXCHANGE: &str = "host.descriptions.1";
const DESCRIBE: &str = "host.describe.1";
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the signals of changed files are read, which takes one system call.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The differences that a finding lists.
const LISTED_MAX: usize = 30;

pub struct Comparison {
    parts: Parts,
    descriptions: Exchange<Description>,
    /// Whether the mirror copies the whole server, and so reports by itself what a host lacks.
    is_mirrored: Box<dyn Fn() -> bool + Send + Sync>,
    described: Notify,
    verdict: Mutex<Verdict>,
}

#[derive(Debug, Default)]
struct Verdict {
    reference: String,
    /// Every other running node has an entry.
    differences: BTreeMap<String, Vec<Difference>>,
}

/// Asks a member for its host's description, on behalf of a host that is about to join.
pub async fn ask(connector: &Connector, address: SocketAddr) -> io::Result<Description> {
    timeout(
        DESCRIBE_TIMEOUT,
        rpc::call_at(connector, address, DESCRIBE, &()),
    )
    .await?
}

impl Comparison {
    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts, is_mirrored: impl Fn() -> bool + Send + Sync + 'static) -> Arc<Self> {
        let loaded = parts.settings.clone();
        parts.rpc.handle(DESCRIBE, move |()| {
            let settings = loaded.borrow().config.clone();
            async {
                blocking(move || Description::of(&settings))
                    .await
                    .map_err(|error| error.to_string())
            }
        });
        Arc::new(Self {
            descriptions: Exchange::new(EXCHANGE, parts.conditions.cluster(), &parts.rpc),
            parts,
            is_mirrored: Box::new(is_mirrored),
            described: Notify::new(),
            verdict: Mutex::default(),
        })
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            self.descriptions.run(),
            self.keep_describing(),
            self.keep_judging()
        );
    }

    /// What `node` lacks or has otherwise than the writer, as clauses.
    pub async fn shortcomings(&self, node: &str) -> Vec<String> {
        let mut hosts = self.descriptions.all();
        let mut verdict = self.judge(hosts.clone());
        if verdict.shortcomings(node).next().is_some() {
            // The operator or the mirror may have corrected it a moment ago.
            let members = self.parts.conditions.cluster().members();
            for member in members
                .iter()
                .filter(|member| [node, &verdict.reference].contains(&member.id.as_str()))
            {
                match self
                    .parts
                    .rpc
                    .call(member, DESCRIBE, &(), CHECK_INTERVAL)
                    .await
                {
                    Ok(current) => drop(hosts.insert(member.id.to_string(), Arc::new(current))),
                    Err(error) => {
                        debug!(%error, node = %member.id, "a host's last description stands");
                    }
                }
            }
            verdict = self.judge(hosts);
        }
        verdict
            .shortcomings(node)
            .map(ToString::to_string)
            .collect()
    }

    async fn keep_describing(&self) {
        let mut settings = self.parts.settings.clone();
        loop {
            let validity = match self.describe().await {
                Ok(validity) => validity,
                Err(error) => {
                    warn!(%error, "cannot describe this host, so the other hosts are compared with its last description");
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            let ended = async {
                sleep(CHECK_INTERVAL).await;
                while validity.lasts() {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = ended => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    async fn describe(&self) -> Result<Validity> {
        let settings = self.parts.settings();
        let mut validity = Validity::begin(SAFETY_POLL);
        validity.follow_unit_files();
        let (description, validity) = blocking(move || {
            let places = Places::find(&settings)?;
            places.follow(&mut validity);
            Ok((Description::read(places)?, validity))
        })
        .await?;
        self.descriptions.set(Some(description));
        self.described.notify_one();
        Ok(validity)
    }

    async fn keep_judging(&self) {
        let mut peers = self.descriptions.changes();
        let own = self.parts.conditions.cluster().identity().id.as_str();
        let circumstances = || {
            (
                self.writer(),
                self.parts.deployments.is_in_progress(),
                (self.is_mirrored)(),
            )
        };
        loop {
            let judged = circumstances();
            let mut verdict = self.judge(self.descriptions.all());
            debug!(?verdict, "compared the hosts");
            // While the hosts are equal, it does not matter which of them is the writer.
            let differs = verdict.differences.values().any(|found| !found.is_empty());
            if self.parts.deployments.is_in_progress() {
                verdict.differences.clear();
            }
            self.parts
                .conditions
                .report(Observer::Host, verdict.condition(own));
            *self.verdict.lock() = verdict;
            let outdated = async {
                while circumstances() == judged {
                    sleep(WAIT_INTERVAL).await;
                }
            };
            tokio::select! {
                // A standby must keep its condition through the election that follows the writer's loss.
                _ = peers.changed() => self.await_reference().await,
                () = self.described.notified() => {}
                () = outdated, if differs => self.await_reference().await,
            }
        }
    }

    /// Waits for a while if the cluster has just lost its writer, and a host differs from that one.
    async fn await_reference(&self) {
        let is_electing = || {
            self.parts.conditions.has(ConditionKind::HostDiffers)
                && !self
                    .descriptions
                    .all()
                    .contains_key(&self.verdict.lock().reference)
                && self
                    .writer()
                    .is_none_or(|writer| writer == self.verdict.lock().reference)
        };
        let elected = async {
            while is_electing() {
                sleep(WAIT_INTERVAL).await;
            }
        };
        let _ = timeout(DESCRIBE_TIMEOUT, elected).await;
    }

    fn writer(&self) -> Option<String> {
        self.parts.writer.status().status.report.writer
    }

    fn judge(&self, hosts: BTreeMap<String, Arc<Description>>) -> Verdict {
        let mut dismissed = self.parts.settings.borrow().config.dismiss.clone();
        // A gray release makes a shared file differ on purpose.
        dismissed.extend(
            self.parts
                .files
                .managed_paths()
                .iter()
                .map(|path| path.display().to_string()),
        );
        let reference = self
            .writer()
            .unwrap_or_else(|| self.verdict.lock().reference.clone());
        let mut verdict = Verdict::of(hosts, &reference, &dismissed);
        if (self.is_mirrored)() {
            verdict.leave_to_mirror();
        }
        verdict
    }
}

impl Verdict {
    /// If `writer` has no description, the first node takes its place.
    fn of(
        mut hosts: BTreeMap<String, Arc<Description>>,
        writer: &str,
        dismissed: &[String],
    ) -> Self {
        let Some((reference, theirs)) = hosts.remove_entry(writer).or_else(|| hosts.pop_first())
        else {
            return Self::default();
        };
        Self {
            reference,
            differences: hosts
                .into_iter()
                .map(|(node, own)| (node, own.differences(&theirs, dismissed)))
                .collect(),
        }
    }

    /// Drops the differences of each host that has the writer's system. They are the host's own, or on their way to it.
    fn leave_to_mirror(&mut self) {
        let is_platform =
            |difference: &Difference| matches!(difference.item, Item::Architecture | Item::System);
        for differences in self.differences.values_mut() {
            if !differences.iter().any(is_platform) {
                differences.clear();
            }
        }
    }

    fn shortcomings(&self, node: &str) -> impl Iterator<Item = &Difference> {
        self.differences
            .get(node)
            .into_iter()
            .flatten()
            .filter(|difference| difference.is_shortcoming())
    }

    /// If no standby is like the writer, none would be a better successor.
    fn condition(&self, node: &str) -> Option<NodeCondition> {
        let first = self.shortcomings(node).next()?;
        let has_better = self
            .differences
            .keys()
            .any(|other| self.shortcomings(other).next().is_none());
        has_better.then(|| {
            NodeCondition::new(
                ConditionKind::HostDiffers,
                format!("its host {first}, unlike that of {}", self.reference),
            )
        })
    }

    fn finding(&self, node: &str) -> Option<Finding> {
        let differences = self.differences.get(node)?;
        let first = differences.first()?;
        let mut listed =
            Vec::from_iter(differences.iter().take(LISTED_MAX).map(ToString::to_string));
        if differences.len() > LISTED_MAX {
            listed.push(format!(
                "and differs in {} more",
                differences.len() - LISTED_MAX
            ));
        }
        let finding = Finding::warning(Kind::HostDiffers, format!("the host of {node} differs from that of {}: it {first}", self.reference))
            .about(node)
            .subject("host")
            .cause("the hosts were installed or changed separately, so the app may not work the same on both")
            .evidence(format!("{node} {}", listed.join(", ")))
            .next(format!("install or copy what is missing. If the app does not depend on a difference, add its entry to [app] dismiss, such as {:?}", first.item.entry()));
        Some(finding)
    }
}

impl Monitored for Comparison {
    fn findings(&self) -> Vec<Finding> {
        let verdict = self.verdict.lock();
        verdict
            .differences
            .keys()
            .filter_map(|node| verdict.finding(node))
            .collect()
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}

impl fmt::Debug for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Comparison").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(zones: &[&str]) -> Verdict {
        let host = |(zone, number): (&&str, u32)| {
            (
                format!("n{number}"),
                Arc::new(Description {
                    time_zone: Some((*zone).to_owned()),
                    ..Description::default()
                }),
            )
        };
        Verdict::of(zones.iter().zip(1..).map(host).collect(), "n2", &[])
    }

    #[test]
    fn beside_the_mirror_only_a_host_with_another_system_differs() {
        let host = |system: &str, zone: &str| {
            Arc::new(Description {
                system: Some(system.to_owned()),
                time_zone: Some(zone.to_owned()),
                ..Description::default()
            })
        };
        let hosts = [
            ("n1", host("debian 13", "UTC")),
            ("n2", host("debian 13", "Asia/Tokyo")),
            ("n3", host("debian 12", "Asia/Tokyo")),
        ];
        let mut verdict = Verdict::of(
            hosts.map(|(node, host)| (node.to_owned(), host)).into(),
            "n1",
            &[],
        );
        verdict.leave_to_mirror();
        assert!(verdict.finding("n2").is_none());
        assert_eq!(verdict.differences["n3"].len(), 2);
    }

    #[test]
    fn a_host_that_differs_is_passed_over_only_for_a_better_one() {
        let pair = verdict(&["UTC", "Asia/Tokyo"]);
        assert!(pair.finding("n1").is_some() && pair.condition("n1").is_none());
        let three = verdict(&["UTC", "Asia/Tokyo", "Asia/Tokyo"]);
        assert_eq!(
            three.condition("n1").unwrap().reason,
            "its host has the time zone UTC instead of Asia/Tokyo, unlike that of n2"
        );
        assert!(three.finding("n3").is_none() && three.condition("n3").is_none());
    }
}
