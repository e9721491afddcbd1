//! One value of each running node, known to all of them.
//!
//! A node sends its value when that changes or a member appears, and gets the other's in return. The values are not
//! records, because they must neither outlive their agent nor reach a backup, and a node with a full disk has one too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::rpc::Rpc;
use basic_membership::{Cluster, Member};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::SAFETY_INTERVAL;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Exchange<T> {
    method: &'static str,
    cluster: Cluster,
    rpc: Rpc,
    own: watch::Sender<Arc<Message<T>>>,
    peers: watch::Sender<BTreeMap<String, Message<T>>>,
}

#[derive(Serialize, Deserialize)]
struct Message<T> {
    node: String,
    /// Each start of an agent draws this at random.
    run: u64,
    /// This counts the values of one run, because a response may arrive after a later request.
    serial: u64,
    value: Option<Arc<T>>,
}

impl<T: PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Exchange<T> {
    /// Also begins to serve other agents' calls.
    pub(crate) fn new(method: &'static str, cluster: &Cluster, rpc: &Rpc) -> Self {
        let own = watch::Sender::new(Arc::new(Message {
            node: cluster.identity().id.to_string(),
            run: rand::random(),
            serial: 0,
            value: None,
        }));
        let peers = watch::Sender::default();
        let response = own.subscribe();
        let received = peers.clone();
        rpc.handle(method, move |message| {
            received.send_if_modified(|peers| accept(peers, message));
            std::future::ready(Ok(response.borrow().clone()))
        });
        Self {
            method,
            cluster: cluster.clone(),
            rpc: rpc.clone(),
            own,
            peers,
        }
    }

    pub(crate) fn set(&self, value: Option<T>) {
        self.own.send_if_modified(|own| {
            let is_new = own.value.as_deref() != value.as_ref();
            if is_new {
                *own = Arc::new(Message {
                    node: own.node.clone(),
                    run: own.run,
                    serial: own.serial + 1,
                    value: value.map(Arc::new),
                });
            }
            is_new
        });
    }

    /// The values of the running nodes, including this one.
    pub(crate) fn all(&self) -> BTreeMap<String, Arc<T>> {
        let own = self.own.borrow().clone();
        let peers = self.peers.borrow();
        let messages = peers.values().chain([&*own]);
        messages
            .filter_map(|message| Some((message.node.clone(), message.value.clone()?)))
            .collect()
    }

    /// Signals a change of another node's value.
    pub(crate) fn changes(&self) -> watch::Receiver<impl Send + Sync + use<T>> {
        self.peers.subscribe()
    }

    /// Never returns. It sends nothing until this node has had a value.
    pub(crate) async fn run(&self) {
        let mut own = self.own.subscribe();
        let _ = own.wait_for(|message| message.serial > 0).await;
        let mut membership = self.cluster.watch();
        let mut informed = BTreeSet::new();
        let mut repetition = Instant::now() + SAFETY_INTERVAL;
        loop {
            let members = self.cluster.members();
            let others = Vec::from_iter(
                members
                    .iter()
                    .filter(|member| !member.is_self && member.is_present()),
            );
            let is_present = |node: &String| others.iter().any(|member| member.id.as_str() == node);
            informed.retain(is_present);
            self.peers.send_if_modified(|peers| {
                peers.extract_if(.., |node, _| !is_present(node)).count() > 0
            });
            let due = Vec::from_iter(
                others
                    .iter()
                    .filter(|member| !informed.contains(member.id.as_str()))
                    .map(|member| self.inform(member)),
            );
            informed.extend(join_all(due).await.into_iter().flatten());
            tokio::select! {
                _ = own.changed() => informed.clear(),
                Ok(()) = membership.changed() => {}
                () = tokio::time::sleep(CALL_TIMEOUT), if informed.len() < others.len() => {}
                () = sleep_until(repetition) => {
                    informed.clear();
                    repetition = Instant::now() + SAFETY_INTERVAL;
                }
            }
        }
    }

    /// Returns the member's id, unless the call must be repeated.
    async fn inform(&self, member: &Member) -> Option<String> {
        let own = self.own.borrow().clone();
        match self.rpc.call(member, self.method, &own, CALL_TIMEOUT).await {
            Ok(message) => {
                self.peers.send_if_modified(|peers| accept(peers, message));
            }
            // A witness has no value. An agent that is still starting will call this one.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
            Err(error) => {
                debug!(%error, node = %member.id, method = self.method, "cannot inform a node");
                return None;
            }
        }
        Some(member.id.to_string())
    }
}

/// Returns whether the message is news.
fn accept<T>(peers: &mut BTreeMap<String, Message<T>>, message: Message<T>) -> bool {
    let is_news = peers
        .get(&message.node)
        .is_none_or(|known| known.run != message.run || known.serial < message.serial);
    if is_news {
        peers.insert(message.node.clone(), message);
    }
    is_news
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_message_is_dropped_and_that_of_a_restarted_agent_is_not() {
        let message = |run, serial| Message::<()> {
            node: "n2".to_owned(),
            run,
            serial,
            value: None,
        };
        let mut peers = BTreeMap::new();
        assert!(accept(&mut peers, message(7, 5)));
        assert!(!accept(&mut peers, message(7, 4)));
        assert!(accept(&mut peers, message(3, 1)));
    }
}
