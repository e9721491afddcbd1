//! Runs the sinks that this node owns.
//!
//! Each node announces the sinks that it can run. So a node with other settings or one whose
//! database is down never owns a sink that it cannot serve.

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_cluster::owner;
use basic_agent_cluster::records::Table;
use basic_agent_config::sink::{SinkSettings, SinkSource};
use basic_membership::MemberState;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::{debug, info};

use super::{Result, Sinks, digest, worker};

const NODES: Table = Table::new("agent.state.sink-nodes");
/// The only obstacle that is not a fault.
pub(super) const STANDBY: &str = "the cluster is a standby";
const TICK: Duration = Duration::from_millis(250);

/// Offers by node and sink.
pub(super) type Offers = BTreeMap<String, BTreeMap<String, Offer>>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Offer {
    /// A hash of the settings.
    pub(super) settings: String,
    /// Why the node cannot run the sink.
    pub(super) obstacle: Option<String>,
}

/// A configured sink on this node.
struct Slot {
    settings: SinkSettings,
    fingerprint: String,
    usable: bool,
    /// Sending asks the worker to hand over; dropping only stops it.
    stop: Option<oneshot::Sender<()>>,
    worker: JoinSet<()>,
}

impl Sinks {
    /// Delivers until it is dropped.
    pub async fn run(self) {
        let (mut settings, mut slots) = (self.parts.settings.clone(), BTreeMap::new());
        loop {
            let result = self
                .supervise(&mut slots)
                .await
                .inspect_err(|error| debug!(%error, "cannot assign the sinks"));
            let is_unused = result.is_ok() && slots.is_empty();
            if !is_unused || settings.changed().await.is_err() {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    pub(super) fn offers(&self) -> Result<Offers> {
        Ok(self.parts.records.all(NODES)?.into_iter().collect())
    }

    pub(super) fn owner(&self, name: &str, offers: &Offers) -> Option<String> {
        let members = self.parts.cluster.members();
        let able = members.iter().filter(|member| {
            let offer = offers
                .get(member.id.as_str())
                .and_then(|sinks| sinks.get(name));
            !matches!(
                member.state,
                MemberState::Joining
                    | MemberState::CatchingUp
                    | MemberState::Leaving
                    | MemberState::Removed
            ) && offer.is_some_and(|offer| offer.obstacle.is_none())
        });
        owner::of(&format!("sink {name}"), able).map(|member| member.id.to_string())
    }

    async fn supervise(&self, slots: &mut BTreeMap<String, Slot>) -> Result<()> {
        let config = self.config();
        let outdated: Vec<_> = slots
            .extract_if(.., |name, slot| {
                config.sinks.get(name) != Some(&slot.settings)
            })
            .collect();
        for (_, slot) in outdated {
            drop(slot.stop);
            slot.worker.join_all().await;
        }
        let mut own = BTreeMap::new();
        for (name, settings) in &config.sinks {
            let slot = slots
                .entry(name.clone())
                .or_insert_with(|| Slot::new(settings));
            own.insert(
                name.clone(),
                Offer {
                    obstacle: self.obstacle(name, slot),
                    settings: slot.fingerprint.clone(),
                },
            );
        }
        let mut offers = self.offers()?;
        let announced = offers
            .insert(self.node().to_owned(), own.clone())
            .unwrap_or_default();
        for (name, slot) in slots {
            if let Some(Err(error)) = slot.worker.try_join_next()
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
            if self.owner(name, &offers).as_deref() != Some(self.node()) {
                if let Some(stop) = slot.stop.take() {
                    info!(sink = name, "handing the sink over");
                    let _ = stop.send(());
                }
            // Starting a tick after the offer lets nodes that reload together see each other's.
            } else if slot.worker.is_empty() && announced.get(name) == own.get(name) {
                let sink = self.open(name).inspect_err(|_| slot.usable = false)?;
                sink.resume(self.node())?;
                info!(sink = name, "taking the sink over");
                let (stop, stopped) = oneshot::channel();
                slot.stop = Some(stop);
                slot.worker
                    .spawn(worker::run(sink, config.replication.tombstone_age, stopped));
            }
        }
        if announced != own {
            self.parts.records.put(NODES, self.node(), &own).await?;
        }
        Ok(())
    }

    fn obstacle(&self, name: &str, slot: &mut Slot) -> Option<String> {
        let is_standby = match &slot.settings.source {
            SinkSource::Collection(name) => self.parts.links.is_standby(Some(name)),
            SinkSource::Table(_) => self.parts.links.is_standby(None),
            SinkSource::None => false,
        };
        if is_standby {
            return Some(STANDBY.to_owned());
        }
        if !slot.usable
            && let Err(error) = self.open(name)
        {
            return Some(error.to_string());
        }
        slot.usable = true;
        let database = self
            .parts
            .database
            .as_ref()
            .filter(|_| matches!(slot.settings.source, SinkSource::Table(_)));
        database
            .filter(|database| !database.is_readable())
            .map(|_| "the database is not ready".to_owned())
    }
}

impl Slot {
    fn new(settings: &SinkSettings) -> Self {
        // Files may be in different places on each node.
        let mut shared = settings.clone();
        for file in shared.token_file.iter_mut().chain(&mut shared.secret_file) {
            file.clear();
        }
        Self {
            settings: settings.clone(),
            fingerprint: digest(&[&format!("{shared:?}"), settings.url.path_and_query()]),
            usable: false,
            stop: None,
            worker: JoinSet::new(),
        }
    }
}
