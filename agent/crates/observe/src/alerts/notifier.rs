//! Notifies the receivers for which this node is responsible.
//!
//! A notification is recorded after it is sent, so a crash in between repeats it. The ledger in memory is the
//! authority, so a node whose disk is full still notifies, and only once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basic_agent_cluster::outbound::retry::{Failure, RetryPolicy};
use basic_agent_cluster::owner;
use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_config::{Destination, Receiver, WebFormat};
use basic_agent_types::alerts::{AlertList, AlertReceiverStatus};
use futures_util::future::join_all;
use tracing::{debug, info, warn};

use super::ledger::{Entry, Ledger};
use super::{Alerts, RECEIVERS, message};
use crate::fan_out;

/// One record per receiver and alert, so that the two sides of a partition merge.
const TABLE: Table = Table::new("agent.state.alerts");
const RETRY: RetryPolicy = RetryPolicy::unlimited(Duration::from_secs(1), Duration::from_secs(30));

#[derive(Default)]
struct Notifier {
    ledger: Ledger,
    /// Ids whose records must not be adopted again, because the ledger has or had them.
    known: BTreeSet<String>,
    not_before: Option<Instant>,
    failures: u32,
    error: Option<String>,
}

pub(super) async fn run(alerts: &Alerts) {
    let mut notifiers = BTreeMap::<String, Notifier>::new();
    loop {
        let owned = owned(alerts).await;
        notifiers.retain(|name, _| owned.contains_key(name));
        if !notifiers.is_empty() {
            let list = alerts.list().await;
            join_all(
                notifiers
                    .iter_mut()
                    .map(|(name, notifier)| notifier.step(alerts, name, &owned[name], &list)),
            )
            .await;
        }
        // A new notifier starts in the next round, when its predecessor's last records have arrived.
        let statuses = owned
            .into_iter()
            .map(|(name, receiver)| AlertReceiverStatus {
                error: notifiers.entry(name.clone()).or_default().error.clone(),
                format: receiver.format_name(),
                node: alerts.node().to_owned(),
                name,
            });
        alerts.local.lock().receivers = statuses.collect();
        tokio::time::sleep(alerts.config().interval).await;
    }
}

/// This node's receivers that no higher-ranking node has. It asks those nodes, because settings and
/// versions may differ.
async fn owned(alerts: &Alerts) -> BTreeMap<String, Receiver> {
    let (mut receivers, members) = (
        alerts.config().receivers,
        alerts.monitor.sources().cluster.members(),
    );
    let mut candidates: Vec<_> = members.iter().collect();
    while !receivers.is_empty()
        && let Some(first) =
            owner::of("alerts", candidates.iter().copied()).filter(|first| !first.is_self)
    {
        let theirs: Vec<String> = alerts
            .rpc
            .call(first, RECEIVERS, &(), fan_out::TIMEOUT)
            .await
            .unwrap_or_default();
        receivers.retain(|name, _| !theirs.contains(name));
        candidates.retain(|member| member.id != first.id);
    }
    receivers
}

impl Notifier {
    async fn step(&mut self, alerts: &Alerts, name: &str, receiver: &Receiver, list: &AlertList) {
        let stored = stored(&alerts.records, name).unwrap_or_default();
        self.ledger.0.extend(
            stored
                .into_iter()
                .filter(|(id, _)| self.known.insert(id.clone())),
        );
        self.ledger.update(
            list,
            receiver.severity,
            alerts.config().resolve_after,
            Instant::now(),
        );
        self.known.extend(self.ledger.0.keys().cloned());
        if self.not_before.is_none_or(|time| Instant::now() >= time) {
            self.send(alerts, name, receiver).await;
        }
        // A store that fails or hangs has findings of its own, which still have to be sent.
        let saved = tokio::time::timeout(fan_out::TIMEOUT, self.save(&alerts.records, name)).await;
        if let Ok(Err(error)) = saved {
            debug!(%error, "cannot record the notifications");
        }
    }

    async fn send(&mut self, alerts: &Alerts, name: &str, receiver: &Receiver) {
        let repeat = matches!(
            receiver.destination,
            Destination::Web(WebFormat::Alertmanager, _)
        )
        .then_some(message::ALERTMANAGER_REPEAT);
        let mut due = self.ledger.due(repeat, Instant::now());
        due.truncate(message::capacity(&receiver.destination, &due));
        if due.is_empty() {
            self.error = None;
            return;
        }
        let mut pause = message::pause(&receiver.destination);
        match message::send(receiver, alerts.cluster_name(), &due).await {
            Ok(()) => {
                alerts.local.lock().sent += 1;
                self.ledger.accepted(&due, Instant::now());
                self.failures = 0;
                if self.error.take().is_some() {
                    info!(receiver = name, "the alert receiver has recovered");
                }
            }
            Err(error) => {
                alerts.local.lock().failed += 1;
                if error.failure == Failure::Lasting {
                    self.ledger.rejected(&due);
                }
                self.failures += 1;
                pause = pause
                    .max(error.retry_after)
                    .max(RETRY.backoff(self.failures));
                if self.error.replace(error.to_string()).is_none() {
                    warn!(receiver = name, %error, "cannot notify the alert receiver");
                }
            }
        }
        self.not_before = Some(Instant::now() + pause);
    }

    async fn save(&mut self, records: &Records, name: &str) -> Result<(), RecordError> {
        let stored = stored(records, name)?;
        self.known
            .retain(|id| stored.contains_key(id) || self.ledger.0.contains_key(id));
        for id in &self.known {
            let key = key(name, id);
            match (self.ledger.0.get(id), stored.get(id)) {
                (Some(entry), Some(stored)) if !entry.differs(stored) => {}
                (Some(entry), _) => records.put(TABLE, &key, entry).await?,
                (None, _) => records.delete(TABLE, &key).await.map(drop)?,
            }
        }
        Ok(())
    }
}

/// Upgrade from 0.2.0: it stores an id that has a suffix with another separator, and that record must be found.
fn key(name: &str, id: &str) -> String {
    let separator = if id.contains('-') { '/' } else { ':' };
    format!("{name}{separator}{id}")
}

/// The recorded ledger of a receiver.
fn stored(records: &Records, name: &str) -> Result<BTreeMap<String, Entry>, RecordError> {
    let own = |(key, entry): (String, Entry)| {
        let id = key.strip_prefix(name)?.strip_prefix([':', '/'])?;
        Some((id.to_owned(), entry))
    };
    Ok(records.all(TABLE)?.into_iter().filter_map(own).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_the_key_under_which_0_2_0_stores_it() {
        assert_eq!(key("on-call", "0a1b"), "on-call:0a1b");
        assert_eq!(key("on-call", "0a1b-drift"), "on-call/0a1b-drift");
    }
}
