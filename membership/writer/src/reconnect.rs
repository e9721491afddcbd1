//! One connection to each peer, for the voters and for every store.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The least time between the starts of two attempts.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `follow` for each peer that `expected` finds in `members`, and again whenever it returns. Never returns.
pub async fn follow_peers<T, F>(
    mut members: watch::Receiver<T>,
    expected: impl Fn(&T) -> Vec<String>,
    follow: impl Fn(String) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let (mut tasks, mut followed) = (JoinSet::new(), BTreeSet::new());
    loop {
        let peers = expected(&members.borrow_and_update());
        for peer in peers {
            if followed.insert(peer.clone()) {
                let following = follow(peer.clone());
                tasks.spawn(async move {
                    tokio::join!(following, sleep(RECONNECT_INTERVAL));
                    peer
                });
            }
        }
        tokio::select! {
            Ok(()) = members.changed() => {}
            Some(ended) = tasks.join_next() => drop(ended.map(|peer| followed.remove(&peer))),
            else => std::future::pending().await,
        }
    }
}
