//! What the voter and every replicated store need of the agent: the members, and their connections.

use std::time::Duration;

use basic_agent_peer::{Incoming, PeerStream};
use basic_membership::Cluster;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The roster has no signal.
const ROSTER_INTERVAL: Duration = Duration::from_secs(1);

/// Calls `apply` at once, and whenever the members may have changed. Never returns.
pub(crate) async fn follow_members(cluster: &Cluster, mut apply: impl FnMut()) {
    let mut members = cluster.watch();
    loop {
        apply();
        if let Ok(Err(_)) = timeout(ROSTER_INTERVAL, members.changed()).await {
            return std::future::pending().await;
        }
    }
}

/// Serves each connection in a task, which ends when this is dropped.
pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
    mut incoming: mpsc::Receiver<Incoming>,
    serve: impl Fn(String, Box<PeerStream>) -> Option<F>,
) {
    let mut connections = JoinSet::new();
    while let Some(Incoming { peer, stream, .. }) = incoming.recv().await {
        while connections.try_join_next().is_some() {}
        if let Some(serving) = serve(peer.into_string(), Box::new(stream)) {
            connections.spawn(serving);
        }
    }
}
