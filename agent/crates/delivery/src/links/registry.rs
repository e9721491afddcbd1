//! Follows the links' records, and applies them to this node: accepted keys, refused writes and held tombstones.

use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::keys::data::Encrypted;
use basic_peer::link::{LinkKey, LinkStream};
use basic_sync::link::Filter;
use basic_sync::model::{Collection, Key};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::hold::Holding;
use super::record::{Control, HOLDS, LINKS, Link, NODES, NodeState, StoredHold, Stream};
use super::wire::Survey;
use super::{LinkError, Links, Parts, Result, grant, unavailable};

/// Maximum number of concurrent sessions, handshakes and dialling loops.
const TASKS_MAX: usize = 256;

/// A query for the other cluster, and where its response goes.
pub(super) type Question = (Option<Vec<usize>>, oneshot::Sender<Result<Survey, String>>);

/// One link on this node.
pub(super) struct Carrier {
    pub(super) id: String,
    pub(super) filter: Filter,
    opened: Mutex<Arc<Opened>>,
    /// Merged from all nodes.
    pub(super) control: watch::Sender<Control>,
    pub(super) removed: watch::Sender<bool>,
    pub(super) state: Mutex<NodeState>,
    pub(super) holding: Mutex<Holding>,
    saving: tokio::sync::Mutex<()>,
    /// Held by this node's one session.
    pub(super) questions: tokio::sync::Mutex<mpsc::Receiver<Question>>,
    pub(super) ask: mpsc::Sender<Question>,
}

/// A link's record with its keys. A key is missing while it cannot be decrypted.
pub(super) struct Opened {
    pub(super) link: Link,
    pub(super) invitation: Option<LinkKey>,
    pub(super) key: Option<LinkKey>,
}

impl Carrier {
    pub(super) fn opened(&self) -> Arc<Opened> {
        self.opened.lock().clone()
    }

    pub(super) fn control(&self) -> Control {
        *self.control.borrow()
    }

    pub(super) async fn until_removed(&self) {
        let _ = self.removed.subscribe().wait_for(|removed| *removed).await;
    }
}

impl Opened {
    /// The inviter keeps accepting the invitation, so that it can report that it has been used.
    pub(super) fn accepted(&self) -> impl Iterator<Item = &LinkKey> {
        let is_open = self.link.inviter || !self.link.established;
        (self.invitation.iter().filter(move |_| is_open)).chain(&self.key)
    }
}

impl Links {
    /// Carries links until it is dropped.
    pub async fn run(self: Arc<Self>, mut accepted: mpsc::Receiver<LinkStream>) {
        let records = &self.parts.records;
        let (mut links, mut nodes) = (records.changes(LINKS), records.changes(NODES));
        let (mut tasks, mut dialling) = (JoinSet::new(), Vec::<Arc<Carrier>>::new());
        let mut may_have_remains = true;
        loop {
            let refreshed = self.refresh();
            if let Err(error) = &refreshed {
                warn!(%error, "cannot load the links");
            }
            may_have_remains |= dialling.iter().any(|carrier| *carrier.removed.borrow());
            may_have_remains = may_have_remains && self.delete_remains().await.is_err();
            dialling.retain(|carrier| !*carrier.removed.borrow());
            for carrier in self.carriers() {
                if !dialling.iter().any(|other| Arc::ptr_eq(other, &carrier)) {
                    tasks.spawn(self.clone().dial(carrier.clone()));
                    dialling.push(carrier);
                }
            }
            tokio::select! {
                () = links.changed() => {}
                () = nodes.changed() => {}
                () = sleep(Duration::from_secs(1)), if !dialling.is_empty() || refreshed.is_err() => {}
                Some(stream) = accepted.recv() => if tasks.len() < TASKS_MAX {
                    tasks.spawn(self.clone().accept(stream));
                },
                Some(ended) = tasks.join_next() => if let Err(error) = ended && error.is_panic() {
                    std::panic::resume_unwind(error.into_panic());
                },
            }
        }
    }

    /// Whether this cluster is a standby for a collection, or with `None` for the database.
    pub fn is_standby(&self, collection: Option<&Collection>) -> bool {
        let stream = collection.map_or(Stream::Rows, |_| Stream::Documents);
        self.carriers().iter().any(|carrier| {
            collection.is_none_or(|name| carrier.filter.includes(name.as_str()))
                && (carrier.opened().link).is_standby(stream, carrier.control().role)
        })
    }

    pub(super) fn carriers(&self) -> Vec<Arc<Carrier>> {
        self.carriers.lock().values().cloned().collect()
    }

    pub(super) fn named(&self, name: &str) -> Result<Arc<Carrier>> {
        let mut carriers = self.carriers().into_iter();
        let found = carriers.find(|carrier| carrier.opened().link.name == name);
        found.ok_or_else(|| LinkError::NotFound(name.to_owned()))
    }

    /// Every node's state of a link, by node.
    pub(super) fn states(&self, id: &str) -> Result<Vec<(String, NodeState)>> {
        let prefix = format!("{id}/");
        let states = self.parts.records.with_prefix(NODES, &prefix, |_| true)?;
        let named = |(key, state): (String, _)| (key[prefix.len()..].to_owned(), state);
        Ok(states.into_iter().map(named).collect())
    }

    /// Stores this node's state of a link, with a decision.
    pub(super) async fn decide(
        &self,
        carrier: &Carrier,
        change: impl FnOnce(&mut Control),
    ) -> Result<()> {
        let _saving = carrier.saving.lock().await;
        let (mut state, before) = (carrier.state.lock().clone(), carrier.control());
        state.control = before;
        change(&mut state.control);
        if *carrier.removed.borrow() {
            return Err(LinkError::NotFound(carrier.opened().link.name.clone()));
        }
        let key = format!("{}/{}", carrier.id, self.node());
        self.parts.records.put(NODES, &key, &state).await?;
        if state.control != before {
            self.refresh()?;
        }
        Ok(())
    }

    pub(super) async fn save(&self, carrier: &Carrier) -> Result<()> {
        self.decide(carrier, |_| {}).await
    }

    pub(super) async fn encrypt(&self, secret: &str, id: &str) -> Result<Encrypted> {
        let ring = self.parts.keys.ring();
        Ok(Encrypted::new(secret.as_bytes(), id, &ring, &self.parts.records).await?)
    }

    pub(super) fn decrypt(&self, secret: &Encrypted, id: &str) -> Result<String> {
        let plain = secret.decrypt(id, &self.parts.keys.ring(), &self.parts.records)?;
        String::from_utf8(plain).map_err(unavailable)
    }

    /// Reads the records and applies them.
    pub(super) fn refresh(&self) -> Result<()> {
        let mut carriers = self.carriers.lock();
        let stored = self.parts.records.all::<Link>(LINKS)?;
        let is_gone = |id: &String| stored.iter().all(|(other, _)| other != id);
        for (_, carrier) in carriers.extract_if(.., |id, _| is_gone(id)) {
            carrier.removed.send_replace(true);
        }
        let (mut keys, mut read_only, mut database) = (Vec::new(), Vec::new(), None);
        for (id, link) in stored {
            let states = self.states(&id)?;
            if !carriers.contains_key(&id) {
                let own = states.iter().find(|(node, _)| node == self.node());
                let state = own.map(|(_, state)| state.clone()).unwrap_or_default();
                carriers.insert(id.clone(), self.carrier(&id, link.clone(), state)?);
            }
            let carrier = &carriers[&id];
            let mut opened = carrier.opened();
            let lacks_key =
                opened.accepted().next().is_none() || opened.key.is_some() != link.secret.is_some();
            if opened.link != link || lacks_key {
                opened = self.unlock(&id, link);
                *carrier.opened.lock() = opened.clone();
            }
            let controls = states.iter().map(|(_, state)| state.control);
            let control = controls.fold(carrier.control(), Control::merge);
            let link = &opened.link;
            let standby = |stream| {
                let name = &link.name;
                link.is_standby(stream, control.role)
                    .then(|| format!("this cluster is the standby of the link {name}"))
            };
            keys.extend(opened.accepted().cloned());
            read_only
                .extend(standby(Stream::Documents).map(|why| (carrier.filter.clone(), why.into())));
            if link.established && link.grant.database {
                let hold: Option<StoredHold> = self.parts.records.get(HOLDS, &id)?;
                database = Some(basic_rows::Link {
                    upper_offsets: !link.inviter,
                    standby: standby(Stream::Rows),
                    forced: control.role.forced,
                    released: hold.unwrap_or_default().released_rows,
                });
            }
            let changed = |known: &mut Control| std::mem::replace(known, control) != control;
            carrier.control.send_if_modified(changed);
        }
        self.parts.accepted.set(keys);
        self.parts.replica.set_read_only(read_only);
        if let Some(own) = &self.parts.database {
            own.set_link(database);
        }
        Ok(())
    }

    fn carrier(&self, id: &str, link: Link, state: NodeState) -> Result<Arc<Carrier>> {
        let (ask, questions) = mpsc::channel(1);
        Ok(Arc::new(Carrier {
            id: id.to_owned(),
            filter: grant::filter(&link.grant)?,
            opened: self.unlock(id, link).into(),
            control: watch::Sender::default(),
            removed: watch::Sender::new(false),
            state: Mutex::new(NodeState {
                session: None,
                ..state
            }),
            holding: Mutex::default(),
            saving: Default::default(),
            questions: questions.into(),
            ask,
        }))
    }

    fn unlock(&self, id: &str, link: Link) -> Arc<Opened> {
        let key = |secret| LinkKey::new(&self.decrypt(secret, id).ok()?, self.cluster()).ok();
        Arc::new(Opened {
            invitation: key(&link.invitation),
            key: link.secret.as_ref().and_then(key),
            link,
        })
    }

    /// Deletes the records of removed links. A link that is merely unknown here may not have arrived yet.
    async fn delete_remains(&self) -> Result<()> {
        let Parts {
            records, replica, ..
        } = &self.parts;
        let links = Collection::new(LINKS.name()).map_err(unavailable)?;
        for table in [HOLDS, NODES] {
            for (key, _) in records.all::<serde::de::IgnoredAny>(table)? {
                let link = Key::new(links.clone(), key.split('/').next().unwrap_or_default());
                let entry = replica.entry(&link.map_err(unavailable)?);
                if entry
                    .map_err(unavailable)?
                    .is_some_and(|entry| entry.is_tombstone())
                {
                    records.delete(table, &key).await?;
                }
            }
        }
        Ok(())
    }
}
