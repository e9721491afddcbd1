//! Registers and lists servers.
//!
//! This module owns the `{id}/server` records in `agent.members`. The rest of a server's state comes from probe
//! verdicts and operator decisions, including removal ([`crate::operations`]). All are reread after any local or
//! replicated change. A registration is validated, checked against the members and tested with a preflight request;
//! a rejected one changes nothing.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_types::audit::AuditEntry;
use basic_membership::{Directives, JoinMark, MemberState, Members, NodeId};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};
use tracing::{debug, error};

use super::address::{self, AddressFault};
use super::preflight;
use super::registration::{Record, Registration};
use super::server::{Server, Servers};
use super::verdict::Verdict;
use crate::operations::decision::{self, Kind};
use crate::operations::{Actor, AuditLog};
use crate::os::dns::resolve;
use crate::records::{Batch, RecordError, Records, System};
use basic_agent_config::HostPort;

/// Maximum number of registered servers. Each costs some agent one connection per second.
pub const SERVERS_MAX: usize = 1024;
/// The key suffix of a registration.
const KEY_SUFFIX: &str = "/server";

/// The result of a registration.
#[derive(Debug, Clone)]
pub struct Registered {
    /// The server as it is now.
    pub server: Server,
    /// Whether it is new.
    pub created: bool,
}

/// Why a registration was rejected. Nothing was stored.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// A node with an agent has the id.
    #[error("{id} is a node with an agent ({state}); give the server another id")]
    Agent {
        /// The id.
        id: NodeId,
        /// The node's state.
        state: MemberState,
    },
    /// A server with this id is registered at another address.
    #[error("{id} is registered at {known}, not at {wanted}")]
    Elsewhere {
        /// The id.
        id: NodeId,
        /// The registered address.
        known: HostPort,
        /// The requested address.
        wanted: HostPort,
    },
    /// The existing record with this id cannot be parsed, so overwriting it is unsafe.
    #[error("this agent cannot parse the registration of {id}; a newer one may have written it")]
    Unintelligible {
        /// The id.
        id: NodeId,
    },
    /// Another server is registered at the address.
    #[error("{address} is already registered as {id}")]
    Taken {
        /// The address.
        address: HostPort,
        /// That server's id.
        id: NodeId,
    },
    /// The limit on servers is reached.
    #[error("limit of {SERVERS_MAX} registered servers reached")]
    Full,
    /// The host name does not resolve.
    #[error("the host of {0} does not resolve on this agent")]
    Unresolved(HostPort),
    /// The address is not allowed for a server.
    #[error(transparent)]
    Address(#[from] AddressFault),
    /// An agent's proxy responds at the address.
    #[error("{0} is an agent's proxy, so requests would loop; give the address of a server")]
    Proxy(SocketAddr),
    /// The records could not be read or written.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// The servers without an agent. Clones share it.
#[derive(Clone)]
pub struct Registry {
    records: Records,
    proxy: SocketAddr,
    servers: Arc<watch::Sender<Arc<Servers>>>,
    /// Held while the records are read and published, so that an older read cannot replace a newer
    /// one.
    refreshing: Arc<parking_lot::Mutex<()>>,
    /// Serializes registrations, so that their checks still hold when they are stored.
    registering: Arc<Mutex<()>>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Registry {
    /// The servers in these records, and the task that keeps them up to date for as long as the agent runs. `proxy` is
    /// where this agent's own proxy listens.
    pub fn new(
        records: Records,
        proxy: SocketAddr,
    ) -> (Registry, impl Future<Output = ()> + Send + 'static) {
        let registry = Registry {
            records,
            proxy,
            servers: Arc::default(),
            refreshing: Arc::default(),
            registering: Arc::default(),
        };
        (registry.clone(), follow(registry))
    }

    /// The servers as they are now.
    pub fn servers(&self) -> Arc<Servers> {
        self.servers.borrow().clone()
    }

    /// The servers as they change.
    pub fn watch(&self) -> watch::Receiver<Arc<Servers>> {
        self.servers.subscribe()
    }

    /// The underlying records.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Whether a server may be at `target`, with these members.
    ///
    /// # Errors
    /// [`AddressFault`].
    pub fn judge(&self, target: SocketAddr, members: &Members) -> Result<(), AddressFault> {
        address::judge(target, members.iter(), self.proxy)
    }

    /// Whether a server is registered, according to the store rather than the cached list.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn is_registered(&self, id: &NodeId) -> Result<bool, RecordError> {
        let record = self.records.get::<Value>(System::Members, &key(id));
        Ok(record?.is_some())
    }

    /// Registers a server or updates its registration. An identical registration changes nothing.
    /// Changing the address or overwriting an unparsable record requires `replace`. The removal of
    /// an agent node that had the same id stays in force for that node. Returns once the
    /// registration and its audit entry are on the local disk.
    ///
    /// # Errors
    /// [`RegisterError`].
    pub async fn register(
        &self,
        id: NodeId,
        registration: Registration,
        replace: bool,
        members: &Members,
        audit: &AuditLog,
        actor: &Actor,
    ) -> Result<Registered, RegisterError> {
        let _one = self.registering.lock().await;
        if let Some(member) = members.find(&id) {
            let state = member.state;
            return Err(RegisterError::Agent { id, state });
        }
        let documents = self.records.all::<Value>(System::Members)?;
        let known = registrations(&documents);
        let before = known.iter().find(|(known, ..)| *known == id);
        let stored = document(&documents, &key(&id));
        if stored.is_some() && before.is_none() && !replace {
            return Err(RegisterError::Unintelligible { id });
        }
        let removal = Kind::Removed.key(&id);
        let removed = document(&documents, &removal).and_then(removal_mark);
        let is_new = before.is_none_or(|(_, before, at)| {
            *before != registration || removed.is_some_and(|removed| *at <= removed)
        });
        if is_new {
            self.check(&id, &registration, replace, members, &known)
                .await?;
            let record = Record::new(&registration, registered(before, &registration, removed));
            let entry = AuditEntry {
                action: "register".to_owned(),
                node: id.to_string(),
                order: audit.order(actor),
                before: stored.cloned().unwrap_or_default(),
                after: json!(record),
            };
            let mut batch = Batch::default().put(System::Members, &key(&id), &record)?;
            if stored.is_none() {
                // Decisions about an earlier node with this id do not apply to the server. Keep the
                // removal: its date excludes the server, and it still keeps the earlier node out.
                let prefix = format!("{id}/");
                let about = documents.iter().filter(|(key, _)| key.starts_with(&prefix));
                for (key, _) in about.filter(|(key, _)| *key != removal) {
                    batch = batch
                        .delete(System::Members, key)
                        .map_err(RecordError::from)?;
                }
            }
            audit.write(batch, &entry).await?;
        }
        let created = stored.is_none();
        let servers = self.refresh()?;
        let server = servers.find(&id).cloned();
        let server = server.unwrap_or_else(|| Server::new(id, registration, JoinMark::default()));
        Ok(Registered { server, created })
    }

    async fn check(
        &self,
        id: &NodeId,
        registration: &Registration,
        replace: bool,
        members: &Members,
        known: &[(NodeId, Registration, JoinMark)],
    ) -> Result<(), RegisterError> {
        let address = &registration.address;
        let before = known.iter().find(|(known, ..)| known == id);
        match before {
            Some((_, before, _)) if before.address == *address => return Ok(()),
            Some((_, before, _)) if !replace => {
                return Err(RegisterError::Elsewhere {
                    id: id.clone(),
                    known: before.address.clone(),
                    wanted: address.clone(),
                });
            }
            None if known.len() >= SERVERS_MAX => return Err(RegisterError::Full),
            _ => {}
        }
        if let Some((other, ..)) = known.iter().find(|(_, known, _)| known.address == *address) {
            return Err(RegisterError::Taken {
                address: address.clone(),
                id: other.clone(),
            });
        }
        let resolved = resolve(&address.to_string()).await;
        let target = resolved.ok_or_else(|| RegisterError::Unresolved(address.clone()))?;
        self.judge(target, members)?;
        if preflight::is_proxy(target, &registration.health).await {
            return Err(RegisterError::Proxy(target));
        }
        Ok(())
    }

    /// Rereads all records and publishes the resulting servers.
    fn refresh(&self) -> Result<Arc<Servers>, RecordError> {
        let _one = self.refreshing.lock();
        let documents = self.records.all::<Value>(System::Members)?;
        let verdicts = self.records.all::<Verdict>(System::Probes)?;
        let (directives, _) = decision::directives(&documents);
        let list = assemble(&registrations(&documents), &directives, &verdicts);
        self.servers.send_if_modified(|servers| {
            let after = Servers::after(servers, list, SystemTime::now());
            let changed = after != **servers;
            *servers = Arc::new(after);
            changed
        });
        Ok(self.servers())
    }
}

/// A server's current registration; `None` if it is missing or cannot be parsed.
///
/// # Errors
/// [`RecordError`].
pub(super) fn registration(
    records: &Records,
    id: &NodeId,
) -> Result<Option<Registration>, RecordError> {
    let record = match records.get::<Record>(System::Members, &key(id)) {
        Err(RecordError::Unintelligible { .. }) => None,
        record => record?,
    };
    let read = record.and_then(|record| record.read().ok());
    Ok(read.map(|(registration, _)| registration))
}

fn key(id: &NodeId) -> String {
    format!("{id}{KEY_SUFFIX}")
}

async fn follow(registry: Registry) {
    let mut members = registry.records.changes(System::Members);
    let mut probes = registry.records.changes(System::Probes);
    loop {
        if let Err(error) = registry.refresh() {
            // The previous list stays in use. The next change triggers another attempt.
            error!(%error, "cannot read the registered servers");
        }
        tokio::select! {
            () = members.changed() => {}
            () = probes.changed() => {}
        }
    }
}

/// The registrations among the documents of `agent.members`.
fn registrations(documents: &[(String, Value)]) -> Vec<(NodeId, Registration, JoinMark)> {
    let records = documents
        .iter()
        .filter_map(|(key, document)| Some((key.strip_suffix(KEY_SUFFIX)?, document)));
    let registration = |(id, document): (&str, &Value)| -> Option<_> {
        let id: NodeId = id.parse().ok()?;
        let record = Record::deserialize(document).map_err(|error| error.to_string());
        let read = record.and_then(|record| record.read().map_err(|error| error.to_string()));
        match read {
            Ok((registration, registered)) => Some((id, registration, registered)),
            Err(error) => {
                debug!(node = %id, error, "cannot parse a server's registration; it gets no requests");
                None
            }
        }
    };
    records.filter_map(registration).collect()
}

fn assemble(
    registrations: &[(NodeId, Registration, JoinMark)],
    directives: &Directives,
    verdicts: &[(String, Verdict)],
) -> Vec<Server> {
    let server = |(id, registration, registered): &(NodeId, Registration, JoinMark)| {
        let verdict = verdicts.iter().find(|(key, _)| key == id.as_str());
        Server {
            directive: directives.get(id).copied().unwrap_or_default(),
            last_verdict: verdict.map(|(_, verdict)| verdict.clone()),
            ..Server::new(id.clone(), registration.clone(), *registered)
        }
    };
    registrations.iter().map(server).collect()
}

fn document<'d>(documents: &'d [(String, Value)], key: &str) -> Option<&'d Value> {
    let found = documents.iter().find(|(known, _)| known == key);
    found.map(|(_, document)| document)
}

/// The time of a registration: now, or the previous time if the address is unchanged. It is always
/// later than the removal of an earlier node with the same id, which was dated by that node's
/// clock.
fn registered(
    before: Option<&(NodeId, Registration, JoinMark)>,
    registration: &Registration,
    removed: Option<JoinMark>,
) -> JoinMark {
    let stays = |before: &Registration, at: &JoinMark| {
        before.address == registration.address && removed.is_none_or(|removed| removed < *at)
    };
    match before {
        Some((_, before, at)) if stays(before, at) => *at,
        _ => {
            let after = removed.map_or(0, |removed| removed.0.saturating_add(1));
            let now = super::verdict::millis(SystemTime::now());
            JoinMark(now.max(after).min(JoinMark::MAX.0))
        }
    }
}

/// The join mark up to which a removal applies.
fn removal_mark(document: &Value) -> Option<JoinMark> {
    document.get("joined")?.as_u64().map(JoinMark)
}

#[cfg(test)]
mod tests;
