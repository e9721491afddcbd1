//! Connects a [`Store`] to this node's voter, and to the same store on the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use std::{fmt, io};

use basic_os::meter;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::reconnect::hear_within;
use crate::{Record, Store, Stream, Voter, follow_peers, frame};

/// Upgrade from 0.2.0: that release sends every status whole, unless the receiver has sent this byte to say that it
/// understands [`frame::EMPTY`] as "unchanged".
const ACCEPTS_UNCHANGED: u8 = 1;

/// The time, which a simulation replaces.
pub type Clock = Box<dyn Fn() -> Instant + Send + Sync>;

/// A store's view, shared between tasks. Every update runs the state machine.
pub struct Mesh<S: Store> {
    view: watch::Sender<S>,
    /// Projections of the view, which notify only when they change.
    status: watch::Sender<S::Status>,
    proposal: watch::Sender<Option<Record>>,
    /// The other nodes, and whether each has left.
    members: watch::Sender<BTreeMap<String, bool>>,
    clock: Clock,
    on_update: Box<dyn Fn(&S) + Send + Sync>,
}

impl<S: Store> Mesh<S> {
    /// `on_update` publishes the store's own projections. It runs while the view is locked.
    pub fn new(view: S, clock: Clock, on_update: impl Fn(&S) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            view: watch::Sender::new(view),
            status: watch::Sender::default(),
            proposal: watch::Sender::default(),
            members: watch::Sender::default(),
            clock,
            on_update: Box::new(on_update),
        })
    }

    /// The clock's time.
    pub fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Locks the view for reading.
    pub fn view(&self) -> watch::Ref<'_, S> {
        self.view.borrow()
    }

    /// Notifies of every update.
    pub fn subscribe(&self) -> watch::Receiver<S> {
        self.view.subscribe()
    }

    /// The change to the record that this node wants.
    pub fn proposal(&self) -> Option<Record> {
        self.proposal.borrow().clone()
    }

    /// Changes the view, and runs the state machine.
    pub fn update<T>(&self, change: impl FnOnce(&mut S) -> T) -> T {
        let mut result = None;
        self.view.send_modify(|view| {
            result = Some(change(view));
            let proposal = view.settle(self.now());
            (self.on_update)(view);
            publish(&self.status, view.own_status());
            publish(&self.proposal, &proposal);
        });
        result.expect("send_modify calls its argument")
    }

    /// For a frequent change from which nothing follows: it neither runs the state machine nor wakes a task.
    pub fn update_silently(&self, change: impl FnOnce(&mut S)) {
        self.view.send_if_modified(|view| {
            change(view);
            false
        });
    }

    /// Waits until the view meets the condition.
    pub async fn until(&self, condition: impl FnMut(&S) -> bool) {
        // It fails only without a sender, and `self` holds one.
        let _ = self.view.subscribe().wait_for(condition).await;
    }

    /// Sets the other nodes, and whether each has left.
    pub fn set_members(&self, members: &BTreeMap<String, bool>) {
        publish(&self.members, members);
    }

    /// Passes the voter's state to the store, and the store's proposals to the voter. Never returns.
    pub async fn follow_voter(&self, voter: &Voter, on_quorum: impl Fn()) {
        let (mut quorum, mut proposal) = (voter.quorum(), self.proposal.subscribe());
        quorum.mark_changed();
        proposal.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = quorum.changed() => {
                    let current = quorum.borrow_and_update().clone();
                    self.update(|view| view.set_quorum(current));
                    on_quorum();
                }
                _ = proposal.changed() => voter.propose(self.proposal()),
            }
        }
    }

    /// Keeps `follow` running for each member that has not left. It must connect to that peer's
    /// [`Mesh::send_statuses`], and call [`Mesh::receive_statuses`]. Never returns.
    pub async fn follow_peers<F>(self: &Arc<Self>, follow: impl Fn(String) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let staying = |members: &BTreeMap<String, bool>| {
            let staying = members.iter().filter(|(_, has_left)| !**has_left);
            staying.map(|(peer, _)| peer.clone()).collect()
        };
        let follow_and_forget = |peer: String| {
            let (this, following) = (self.clone(), follow(peer.clone()));
            meter::named("statuses from peers", async move {
                if let Err(error) = following.await {
                    let store = std::any::type_name::<S>();
                    tracing::debug!(%error, peer, store, "no status from a peer");
                }
                this.update(|view| view.peers_mut().remove(&peer));
            })
        };
        follow_peers(self.members.subscribe(), staying, follow_and_forget).await;
    }

    /// Stores a peer's statuses for as long as it is a member. `on_status` sees the view after each.
    ///
    /// # Errors
    /// If the connection fails, or the peer is silent.
    pub async fn receive_statuses(
        &self,
        peer: &str,
        mut stream: impl Stream,
        mut on_status: impl FnMut(&S),
    ) -> io::Result<()> {
        timeout(
            S::SILENCE_MAX,
            frame::write_encoded(&mut stream, &[ACCEPTS_UNCHANGED]),
        )
        .await??;
        while self.members.borrow().contains_key(peer) {
            let json = hear_within(S::SILENCE_MAX, frame::read_json(&mut stream)).await??;
            if !json.is_empty() {
                self.store_status(peer, serde_json::from_slice(&json)?);
            }
            on_status(&self.view());
        }
        Ok(())
    }

    fn store_status(&self, peer: &str, status: S::Status) {
        let mut is_new = true;
        self.update_silently(|view| is_new = view.peers_mut().get(peer) != Some(&status));
        if is_new {
            self.update(|view| view.peers_mut().insert(peer.to_owned(), status));
        }
    }

    /// Sends this node's status until the connection fails. After each, `next_is_due` gets it and the
    /// changes since, and must return well within [`Store::SILENCE_MAX`].
    ///
    /// # Errors
    /// The failure of the connection.
    pub async fn send_statuses<F: Future>(
        &self,
        stream: &mut impl Stream,
        next_is_due: impl Fn(S::Status, watch::Receiver<S::Status>) -> F,
    ) -> io::Result<()> {
        let mut statuses = self.status.subscribe();
        statuses.mark_changed();
        loop {
            let (status, has_changed) = {
                let current = statuses.borrow_and_update();
                (current.clone(), current.has_changed())
            };
            let message = if has_changed {
                frame::encode(&status)?
            } else {
                frame::EMPTY.to_vec()
            };
            timeout(S::SILENCE_MAX, frame::write_encoded(stream, &message)).await??;
            next_is_due(status, statuses.clone()).await;
        }
    }
}

impl<S: Store> fmt::Debug for Mesh<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mesh").finish_non_exhaustive()
    }
}

/// Sends the value if it differs from the last one, and returns whether it did.
pub fn publish<T: Clone + PartialEq>(channel: &watch::Sender<T>, value: &T) -> bool {
    let is_new = *channel.borrow() != *value;
    if is_new {
        channel.send_replace(value.clone());
    }
    is_new
}

#[cfg(test)]
mod tests;
