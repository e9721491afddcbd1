//! Connects database replication to membership, the peer port, the replicated store and the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basic_agent_types::candidacy::Duty;
use basic_balancer::{EndpointId, GateFuture, WriteGate, WritePermit};
use basic_database::Primary;
use basic_database_types::{Barrier, Member, Stream};
use basic_membership::{Cluster, MemberState};
use basic_os::pace;
use basic_rows::{Acknowledgement, Database, Membership, Permit};
use basic_sync::net::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;

use super::witnesses;
use crate::conditions::Conditions;
use crate::members::known::known_members;
use crate::members::{peers, readiness};
use crate::records::{RecordError, Records, System};
use crate::stores;
use crate::stores::for_client;
use basic_agent_config::{Config, Writes};
use basic_peer::{Connector, Incoming, Protocol};

/// The key of the record that holds [`basic_rows::Remembered`].
pub(super) const WRITER: &str = "writer";
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// The id offsets that a database allows have no signal.
const ID_OFFSETS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a starting proxy waits to learn which nodes serve.
const FIRST_STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings of replication; `None` without `[database] url`.
pub fn settings(config: &Config, node: &str) -> Option<basic_rows::Config> {
    let options = &config.database;
    Some(basic_rows::Config {
        node: node.to_owned(),
        url: options.connection_url()?,
        install_url: options.install_url.as_ref().map(|url| url.parsed().clone()),
        // In topology `primary` too, all nodes use one database, and no rows are replicated.
        shared: !options.is_per_node(),
        exclude: options.exclude.clone(),
        writes_anywhere: options.writes == Writes::Anywhere,
        require_majority: options.require_majority,
        id_stride: options.id_stride,
        pauses_on_migrations: options.pauses_on_migrations,
        apply_wait: options.apply_wait,
        tombstone_age: config.replication.tombstone_age,
        directory: config.node.data_dir.join("database"),
    })
}

/// What database replication is connected to.
pub struct Parts {
    /// With it, the database leaves replication to the servers.
    pub primary: Option<Primary>,
    /// What the changes that peers pull from this node wait for.
    pub barrier: Option<Barrier>,
    /// Connects to the peers.
    pub connector: Connector,
    /// The peers' connections.
    pub incoming: mpsc::Receiver<Incoming>,
    /// The members and their conditions.
    pub conditions: Conditions,
    /// The document store, which must catch up before the records count.
    pub replica: Handle,
    /// The records, which hold the id offsets and the last writer.
    pub records: Records,
}

/// Returns the handle, and the task to spawn once the other members have been discovered.
pub fn open(
    settings: basic_rows::Config,
    parts: Parts,
) -> (Database, impl Future<Output = ()> + Send) {
    let Parts {
        primary,
        barrier,
        connector,
        incoming,
        conditions,
        replica,
        records,
    } = parts;
    let connect: basic_database_types::Connect = Box::new(move |node, address| {
        let connector = connector.clone();
        Box::pin(async move {
            let stream = peers::connect_to(&connector, &node, address, Protocol::Database).await?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    });
    let is_shared = settings.shared;
    let primary =
        primary.map(|primary| Arc::new(primary) as Arc<dyn basic_database_types::Primary>);
    let (database, replicating) = Database::new(settings, connect, primary, barrier);
    let handle = database.clone();
    let task = async move {
        let apply = || {
            database.set_membership(match is_shared {
                true => members(&database, &conditions, &records),
                false => membership(&database, &conditions, &records),
            });
        };
        let following_database = async {
            let mut writer = database.writer_changes();
            loop {
                tokio::select! {
                    Ok(()) = writer.changed() => {}
                    () = pace::tick(ID_OFFSETS_INTERVAL), if !is_shared => {}
                    else => std::future::pending().await,
                }
                apply();
            }
        };
        tokio::select! {
            // The members must be known before the database decides whether it is alone.
            biased;
            () = stores::follow_conditions(&conditions, &records, apply) => {}
            () = following_database => {}
            () = keep_records(&database, &conditions, &replica, &records), if !is_shared => {}
            () = stores::serve("database for peers", incoming, |_, stream| Some(database.clone().serve(stream))) => {}
            () = replicating => {}
        }
    };
    (handle, task)
}

/// Like [`open`], for a further server. `primary` does all that involves other nodes.
pub(crate) fn without_peers(
    config: &Config,
    node: &str,
    primary: Primary,
) -> Option<(Database, impl Future<Output = ()> + Send + use<>)> {
    let connect: basic_database_types::Connect =
        Box::new(|_, _| Box::pin(async { Err(std::io::ErrorKind::Unsupported.into()) }));
    let primary = Arc::new(primary) as Arc<dyn basic_database_types::Primary>;
    Some(Database::new(
        settings(config, node)?,
        connect,
        Some(primary),
        None,
    ))
}

/// The gate of topology `per-node`.
pub async fn per_node_gate(database: &Database) -> Arc<dyn WriteGate> {
    let known =
        |nodes: &Option<BTreeSet<String>>| nodes.as_ref().is_some_and(|nodes| !nodes.is_empty());
    let _ = timeout(FIRST_STATUS_TIMEOUT, database.serving().wait_for(known)).await;
    Arc::new(Gate(database.clone()))
}

/// Stores this node's id offset and, on the writer, what the cluster must remember. Only `per-node` has either.
async fn keep_records(
    database: &Database,
    conditions: &Conditions,
    replica: &Handle,
    records: &Records,
) {
    let cluster = conditions.cluster();
    readiness::caught_up(cluster, replica).await;
    let own = cluster.identity().id.to_string();
    loop {
        let stored = async {
            if let Some(offset) = database.id_offset()
                && holder(records, offset).as_ref() != Some(&own)
                && membership(database, conditions, records).id_offset == Some(offset)
            {
                records
                    .put(System::Database, &offset_key(offset), &own)
                    .await?;
            }
            if let Some(current) = database.remembered()
                && records.get(System::Database, WRITER)?.as_ref() != Some(&current)
            {
                records.put(System::Database, WRITER, &current).await?;
            }
            Ok::<_, RecordError>(())
        };
        // A failing store has findings of its own.
        if let Err(error) = stored.await {
            debug!(%error, "cannot store the database records");
        }
        pace::tick(REFRESH_INTERVAL).await;
    }
}

/// The other nodes that may have a database.
pub(super) fn others(cluster: &Cluster, records: &Records) -> BTreeMap<String, Member> {
    let roster = cluster.roster();
    let was_witness = |node: &str| {
        let entry = roster.iter().find(|entry| entry.id.as_str() == node);
        entry.is_some_and(|entry| witnesses::contains(records, entry))
    };
    known_members(cluster)
        .into_iter()
        .filter(|(_, known)| known.state != MemberState::Removed)
        .filter(|(node, known)| !known.is_witness.unwrap_or_else(|| was_witness(node)))
        .map(|(node, known)| {
            let member = Member {
                address: known.address,
                live: known.live,
                left: known.state == MemberState::Left,
            };
            (node, member)
        })
        .collect()
}

fn members(database: &Database, conditions: &Conditions, records: &Records) -> Membership {
    let cluster = conditions.cluster();
    let is_writer = || database.report().writer.as_deref() == Some(cluster.identity().id.as_str());
    let is_preferred = conditions.candidacy(Duty::Rows).is_preferred(is_writer);
    Membership {
        // A handover waits for the requests at an app that works, even if its node is drained.
        healthy: is_preferred || cluster.metadata().app.healthy,
        accepting: is_preferred,
        others: others(cluster, records),
        ..Membership::default()
    }
}

/// The members, and what only `per-node` needs.
fn membership(database: &Database, conditions: &Conditions, records: &Records) -> Membership {
    let members = members(database, conditions, records);
    let own = conditions.cluster().identity().id.as_str();
    let others = &members.others;
    // Nodes that start together begin their search at different offsets. If two still take the
    // same one, the store keeps one record and the other node moves on.
    let mut offsets: Vec<_> = database
        .id_offsets()
        .map(|offset| (offset, holder(records, offset)))
        .collect();
    let first = others.keys().filter(|node| node.as_str() < own).count() % offsets.len();
    offsets.rotate_left(first);
    offsets.retain(|(_, holder)| {
        holder
            .as_ref()
            .is_none_or(|holder| !others.contains_key(holder))
    });
    let offset = offsets
        .iter()
        .min_by_key(|(_, holder)| (holder.as_deref() != Some(own), holder.is_some()));
    Membership {
        id_offset: offset.map(|(offset, _)| *offset),
        remembered: records.get(System::Database, WRITER).ok().flatten(),
        ..members
    }
}

fn offset_key(offset: u32) -> String {
    format!("id-offset-{offset}")
}

fn holder(records: &Records, offset: u32) -> Option<String> {
    records
        .get(System::Database, &offset_key(offset))
        .ok()
        .flatten()
}

#[derive(Debug)]
struct Gate(Database);

struct Admitted {
    writer: Option<EndpointId>,
    permit: Permit,
}

impl WriteGate for Gate {
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        Box::pin(async {
            let permit = self.0.admit().await.map_err(for_client)?;
            Ok(Box::new(Admitted {
                writer: permit.writer().map(EndpointId::new),
                permit,
            }) as Box<dyn WritePermit>)
        })
    }
}

impl WritePermit for Admitted {
    fn writer(&self) -> Option<&EndpointId> {
        self.writer.as_ref()
    }

    fn replicated<'a>(&'a self, served_by: &'a EndpointId) -> GateFuture<'a, bool> {
        Box::pin(self.permit.replicated(served_by.as_str()))
    }

    fn acknowledged<'a>(
        &'a self,
        served_by: &'a EndpointId,
    ) -> GateFuture<'a, Result<bool, String>> {
        Box::pin(async {
            match self.permit.acknowledged(served_by.as_str()).await {
                Acknowledgement::Unknown(error) => Err(for_client(error)),
                other => Ok(other == Acknowledgement::Replicated),
            }
        })
    }

    fn is_fenced(&self) -> bool {
        self.permit.is_fenced()
    }
}
