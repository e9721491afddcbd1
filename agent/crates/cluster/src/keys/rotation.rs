//! Watches the key records, activates keys and handles operator requests.
//!
//! One task per node ([`Keys::follow`]) makes every change to the ring. When a record or member changes, it
//! persists the new ring and only then passes it to gossip and TLS, which switch without dropping connections.
//! Gossip announces the installed keys. An operator request only writes records, so the contacted node behaves like
//! every other.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_agent_types::audit::AuditEntry;
use basic_balancer::AffinityKeys;
use basic_membership::{Cluster, KeyId, Keyring, Member, MemberState, NodeId};

use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::operations::{Actor, AuditLog};
use crate::records::{Batch, RecordError, Records, System};
use basic_agent_config::{PeerSecret, SecretError};
use basic_peer::{Credentials, PeerKeys};

use super::data;
use super::file::{KeyFile, KeyFileError};
use super::record::{Change, KeyRecords, MadeKey, RetiredKey, Way, made_key, retired_key};
use super::ring::{InstalledKey, KeyRing};
use super::sealed::SealedSecret;

/// The delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between two checks, because membership changes come in bursts.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The keys of a running node. Clones share them.
#[derive(Clone)]
pub struct Keys {
    parts: Arc<Parts>,
    ring: Arc<Mutex<KeyRing>>,
}

/// The components that key rotation depends on.
pub struct Parts {
    /// The name of the cluster.
    pub cluster_name: String,
    /// The file that persists the ring.
    pub file: KeyFile,
    /// The gossip keys, kept in sync with the ring.
    pub keyring: Keyring,
    /// The TLS certificates, kept in sync with the ring.
    pub credentials: Credentials,
    /// The keys for session affinity cookies, kept in sync with the ring.
    pub affinity: AffinityKeys,
    /// The membership.
    pub cluster: Cluster,
    /// The replicated records.
    pub records: Records,
    /// The audit log.
    pub audit: AuditLog,
}

/// A rotation that has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// The new key.
    pub id: KeyId,
    /// The key that stays active until every live member has the new one.
    pub previous: KeyId,
}

/// Why a rotation did not start.
#[derive(Debug, thiserror::Error)]
pub enum RotateError {
    /// The previous rotation has not finished.
    #[error("the rotation to key {id} is not complete: it waits for {} to install it", names(.waiting))]
    UnderWay {
        /// The key of that rotation.
        id: KeyId,
        /// The live members that lack it.
        waiting: Vec<NodeId>,
        /// How they can obtain the key.
        way: Way,
    },
    /// The limit on installed keys is reached.
    #[error("limit of {count} installed keys reached; retire one first")]
    Full {
        /// The number of installed keys.
        count: usize,
    },
    /// Generating a secret failed.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// Encrypting the new secret failed.
    #[error("cannot generate random bytes for the new key")]
    Random(#[source] getrandom::Error),
    /// Writing the key's record failed.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Why a key was not retired.
#[derive(Debug, thiserror::Error)]
pub enum RetireError {
    /// The key is not installed on this node.
    #[error("no key {id} is installed here; installed keys: {}", names(.installed))]
    Unknown {
        /// The requested key.
        id: KeyId,
        /// The installed keys.
        installed: Vec<KeyId>,
    },
    /// The key is the active one.
    #[error("key {id} is in use; rotate to a new one first")]
    InUse {
        /// The requested key.
        id: KeyId,
    },
    /// Live members would be cut off.
    #[error("{} still use it or lack key {newer}", names(.members))]
    Needed {
        /// The key that they should use.
        newer: KeyId,
        /// Those members.
        members: Vec<NodeId>,
        /// How they can obtain the newer key.
        way: Way,
    },
    /// Offline members would be unable to rejoin.
    #[error("{} may have no newer key and could not rejoin automatically", names(.members))]
    Away {
        /// Those members.
        members: Vec<NodeId>,
    },
    /// The decision could not be recorded.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Which keys a member announces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberKeys {
    /// The member.
    pub id: NodeId,
    /// Its state as seen by this node.
    pub state: MemberState,
    /// Whether a rotation waits for it.
    pub live: bool,
    /// Its keys, the active one first; empty if it announces none.
    pub keys: Vec<KeyId>,
}

impl Keys {
    /// Creates the key manager for `ring`.
    pub fn new(ring: KeyRing, parts: Parts) -> Self {
        Self {
            parts: Arc::new(parts),
            ring: Arc::new(Mutex::new(ring)),
        }
    }

    /// A snapshot of the ring.
    pub fn ring(&self) -> KeyRing {
        self.ring.lock().clone()
    }

    /// The keys that each member announces, ordered by member id. Removed members are omitted.
    pub fn members(&self) -> Vec<MemberKeys> {
        let members = self.parts.cluster.members();
        let kept = members
            .iter()
            .filter(|member| member.state != MemberState::Removed);
        kept.map(|member| MemberKeys {
            id: member.id.clone(),
            state: member.state,
            live: is_live(member),
            keys: if member.is_self {
                self.ring().ids()
            } else {
                member.metadata.keys.clone()
            },
        })
        .collect()
    }

    /// Generates a key and distributes it. Nodes activate it once all live members have it.
    ///
    /// # Errors
    /// [`RotateError`]; nothing has changed.
    pub async fn rotate(&self, actor: &Actor) -> Result<Rotation, RotateError> {
        let ring = self.ring();
        let newest = ring.newest();
        let waiting = self.lacking(|keys| keys.contains(&newest.id));
        if newest != ring.in_use() && !waiting.is_empty() {
            return Err(RotateError::UnderWay {
                id: newest.id,
                waiting,
                way: KeyRecords::read(&self.parts.records)?.way_of(newest.id),
            });
        }
        if ring.is_full() {
            return Err(RotateError::Full {
                count: ring.ids().len(),
            });
        }
        let now_ms = millis(SystemTime::now());
        let created_ms = now_ms.max(newest.created_ms.saturating_add(1));
        let key = InstalledKey::new(PeerSecret::random()?, created_ms);
        let sealed = ring
            .installed()
            .map(|under| SealedSecret::seal(&key, under, &self.parts.cluster_name));
        let sealed: Result<_, _> = sealed.collect();
        let made = MadeKey {
            created_ms,
            on: self.parts.cluster.identity().id.to_string(),
            sealed: sealed.map_err(RotateError::Random)?,
        };
        let rotation = Rotation {
            id: key.id,
            previous: ring.in_use().id,
        };
        let batch = Batch::default().put(System::Keys, &made_key(key.id), &made)?;
        let entry = self.entry("rotate-keys", actor, rotation.previous, rotation.id);
        self.parts.audit.write(batch, &entry).await?;
        Ok(rotation)
    }

    /// Retires a key on every node. Unless `force` is set, fails if an offline member may have no
    /// other key.
    ///
    /// # Errors
    /// [`RetireError`]; nothing has changed.
    pub async fn retire(&self, id: KeyId, force: bool, actor: &Actor) -> Result<(), RetireError> {
        let ring = self.ring();
        if ring.find(id).is_none() {
            return Err(RetireError::Unknown {
                id,
                installed: ring.ids(),
            });
        }
        let newer = ring.in_use().id;
        if newer == id {
            return Err(RetireError::InUse { id });
        }
        let members = self.lacking(|keys| keys.contains(&newer) && keys.first() != Some(&id));
        let mut recorded = KeyRecords::read(&self.parts.records)?;
        if !members.is_empty() {
            return Err(RetireError::Needed {
                newer,
                members,
                way: recorded.way_of(newer),
            });
        }
        let away = self.away_without(newer);
        if !away.is_empty() && !force {
            return Err(RetireError::Away { members: away });
        }
        data::reseal(&ring, &self.parts.records).await?;
        let retired = RetiredKey {
            at_ms: millis(SystemTime::now()),
            on: self.parts.cluster.identity().id.to_string(),
        };
        let batch = Batch::default().put(System::Keys, &retired_key(id), &retired)?;
        // A holder of the retired secret must not be able to decrypt newer ones with it.
        recorded.retired.insert(id, retired);
        let batch = clear(batch, recorded.cleared())?;
        let entry = self.entry("retire-key", actor, id, newer);
        self.parts.audit.write(batch, &entry).await?;
        Ok(())
    }

    /// Keeps the ring in sync with the records and members. Never returns.
    pub async fn follow(self) {
        let mut records = self.parts.records.changes(System::Keys);
        let mut members = self.parts.cluster.watch();
        let mut data_keys = self.parts.records.changes(data::DATA_KEYS);
        let mut logged = Logged::default();
        loop {
            let mut has_failed = false;
            if let Err(error) = self.apply(&mut logged).await {
                has_failed = true;
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                error!(%error, cause, "cannot update the keys; the previous ones stay in use");
            }
            if let Err(error) = self.sweep().await {
                has_failed = true;
                warn!(%error, "cannot remove secrets encrypted under a retired key from the records; will retry");
            }
            sleep(CHECK_INTERVAL_MIN).await;

            tokio::select! {
                () = records.changed() => {}
                Ok(()) = members.changed() => {}
                () = data_keys.changed() => {}
                () = sleep(RETRY_INTERVAL), if has_failed => {}
            }
        }
    }

    async fn apply(&self, logged: &mut Logged) -> Result<(), ApplyError> {
        let recorded = KeyRecords::read(&self.parts.records)?;
        let before = self.ring();
        let mut next = before.clone();
        let changes = recorded.apply(&mut next, &self.parts.cluster_name, |id| {
            self.lacking(|keys| keys.contains(&id)).is_empty()
        });
        for key in logged.over_capacity(&changes) {
            warn!(%key, "key limit reached, so this node blocks the rotation; retire an old key with `basic-agent keys retire`");
        }
        for key in logged.not_understood(&recorded) {
            warn!(
                key,
                "cannot parse a key record; did a newer agent write it?"
            );
        }
        if next == before {
            return Ok(());
        }
        let file = self.parts.file.clone();
        let kept = next.clone();
        let written = tokio::task::spawn_blocking(move || file.write(&kept)).await;
        written.map_err(ApplyError::Interrupted)??;

        let keys: Vec<PeerKeys> = next.installed().map(InstalledKey::peer_keys).collect();
        self.parts.credentials.replace_keys(&keys)?;
        self.parts.credentials.invitations().set(next.secrets());
        let others = keys.iter().skip(1).map(PeerKeys::gossip_key);
        let in_use = next.in_use().peer_keys().gossip_key();
        self.parts.keyring.replace(in_use, others)?;
        let cookies = keys.iter().map(PeerKeys::affinity_key).collect();
        self.parts.affinity.replace(cookies);
        *self.ring.lock() = next;
        changes.iter().for_each(log);
        Ok(())
    }

    /// Reseals the data keys, and removes what was sealed under a key while another node retired it.
    async fn sweep(&self) -> Result<(), RecordError> {
        data::reseal(&self.ring(), &self.parts.records).await?;
        let recorded = KeyRecords::read(&self.parts.records)?;
        let own = &self.parts.cluster.identity().id;
        let members = self.parts.cluster.members();
        let live: BTreeSet<&str> = members
            .iter()
            .filter(|member| is_live(member))
            .map(|member| member.id.as_str())
            .collect();
        let ours = recorded
            .cleared()
            .filter(|(_, made)| sweeper(&made.on, &live) == Some(own.as_str()));
        let batch = clear(Batch::default(), ours)?;
        self.parts.records.write(batch).await
    }

    /// The other live members whose announced keys do not satisfy `enough`.
    fn lacking(&self, enough: impl Fn(&[KeyId]) -> bool) -> Vec<NodeId> {
        let members = self.parts.cluster.members();
        let others = members.iter().filter(|member| !member.is_self);
        others
            .filter(|member| is_live(member) && !enough(&member.metadata.keys))
            .map(|member| member.id.clone())
            .collect()
    }

    /// Offline members that are not known to have this key.
    fn away_without(&self, key: KeyId) -> Vec<NodeId> {
        let members = self.parts.cluster.members();
        let known = members.iter().filter(|member| !member.is_self);
        let mut away: Vec<NodeId> = known
            .filter(|member| !is_live(member) && member.state != MemberState::Removed)
            .filter(|member| !member.metadata.keys.contains(&key))
            .map(|member| member.id.clone())
            .collect();
        let roster = self.parts.cluster.roster().into_iter();
        away.extend(
            roster
                .map(|entry| entry.id)
                .filter(|id| members.find(id).is_none()),
        );
        away
    }

    fn entry(&self, action: &str, actor: &Actor, before: KeyId, after: KeyId) -> AuditEntry {
        AuditEntry {
            action: action.to_owned(),
            node: format!("key {before}"),
            order: self.parts.audit.order(actor),
            before: json!({ "key": before }),
            after: json!({ "key": after }),
        }
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys")
            .field("ring", &self.ring())
            .finish_non_exhaustive()
    }
}

/// Why the ring was not updated. It is unchanged, and the update is retried soon.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error("cannot read the key records")]
    Records(#[from] RecordError),
    #[error(transparent)]
    File(#[from] KeyFileError),
    #[error("writing the keys was interrupted")]
    Interrupted(#[source] tokio::task::JoinError),
    #[error("cannot generate the certificates")]
    Credentials(#[from] basic_peer::CredentialsError),
    #[error(transparent)]
    Keyring(#[from] basic_membership::KeyringError),
}

/// Problems that have been logged. Each is logged once for as long as it lasts.
#[derive(Debug, Default)]
struct Logged {
    rejected: BTreeSet<KeyId>,
    unknown: BTreeSet<String>,
}

impl Logged {
    /// The keys that do not fit in the ring and have not been logged yet.
    fn over_capacity(&mut self, changes: &[Change]) -> Vec<KeyId> {
        let now = changes.iter().filter_map(|change| match change {
            Change::NoRoom(id) => Some(*id),
            _ => None,
        });
        let before = std::mem::replace(&mut self.rejected, now.collect());
        self.rejected.difference(&before).copied().collect()
    }

    /// The unrecognized records that have not been logged yet.
    fn not_understood(&mut self, recorded: &KeyRecords) -> Vec<String> {
        let before = std::mem::replace(&mut self.unknown, recorded.unknown.clone());
        self.unknown.difference(&before).cloned().collect()
    }
}

/// The node that cleans up a record: its creator, or the first live node if the creator is offline.
fn sweeper<'a>(maker: &'a str, live: &BTreeSet<&'a str>) -> Option<&'a str> {
    live.get(maker).or_else(|| live.first()).copied()
}

fn clear(
    batch: Batch,
    mut cleared: impl Iterator<Item = (KeyId, MadeKey)>,
) -> Result<Batch, RecordError> {
    cleared.try_fold(batch, |batch, (id, made)| {
        batch.put(System::Keys, &made_key(id), &made)
    })
}

/// Whether a rotation waits for a member: it is alive and has not been taken out of service.
fn is_live(member: &Member) -> bool {
    let gone = matches!(
        member.state,
        MemberState::Left | MemberState::Removed | MemberState::Failed | MemberState::Maintenance
    );
    member.is_self || member.live && !gone
}

fn log(change: &Change) {
    match change {
        Change::Installed(id) => {
            info!(key = %id, "a new key is installed; it will be used once every live member has it");
        }
        // Logged through `Logged`, because it changes nothing and recurs at every check.
        Change::NoRoom(_) => {}
        Change::Used { id, instead_of } => info!(key = %id, %instead_of, "the active key changed"),
        Change::Retired(id) => {
            info!(key = %id, "a key was retired; nodes with no other key are now refused");
        }
        Change::LastRetired(id) => warn!(
            key = %id,
            "the only key of this node was retired, so the others refuse it; run `basic-agent join` with a token from `basic-agent token` on another node"
        ),
    }
}

/// Milliseconds since the Unix epoch.
pub fn millis(time: SystemTime) -> u64 {
    let since = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn names<T: fmt::Display>(names: &[T]) -> String {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::super::ring::tests::{key, secret};
    use super::*;

    #[test]
    fn a_blocker_is_logged_once_and_again_when_it_recurs() {
        let (old, new) = (InstalledKey::new(secret("old"), 0), key("new", 9));
        let mut ring = KeyRing::new(old.secret.clone());
        let full = (0..).find(|n| !ring.install(key(&n.to_string(), 1)));
        assert!(full.is_some());
        let made = MadeKey {
            created_ms: 9,
            on: "n1".to_owned(),
            sealed: vec![SealedSecret::seal(&new, &old, "c1").unwrap()],
        };
        let mut recorded = KeyRecords::default();
        recorded.made.insert(new.id, made);
        recorded.unknown.insert("hello".to_owned());

        let mut logged = Logged::default();
        let changes = recorded.apply(&mut ring, "c1", |_| false);
        assert_eq!(logged.over_capacity(&changes), [new.id]);
        let changes = recorded.apply(&mut ring, "c1", |_| false);
        assert_eq!(
            logged.over_capacity(&changes),
            [],
            "at every look, said once"
        );
        assert_eq!(logged.over_capacity(&[]), []);
        assert_eq!(logged.over_capacity(&changes), [new.id], "it came back");
        assert_eq!(logged.not_understood(&recorded), ["hello"]);
        assert!(logged.not_understood(&recorded).is_empty());
    }

    #[test]
    fn a_record_is_cleared_by_its_author_or_else_the_first_live_node() {
        let live = BTreeSet::from(["n2", "n3"]);
        assert_eq!(sweeper("n3", &live), Some("n3"));
        assert_eq!(sweeper("n1", &live), Some("n2"));
        assert_eq!(sweeper("n1", &BTreeSet::new()), None);
    }
}
