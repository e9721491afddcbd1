//! One connection to each peer, for the voters and for the stores' statuses.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::register::TICK;

const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// Keeps `follow` running for each of the `expected` peers, which it asks for once a tick. `follow`
/// returns whether it had been connected, in which case it is restarted without a delay. Never returns.
pub async fn follow_peers<F>(expected: impl FnMut() -> Vec<String>, follow: impl Fn(String) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    run(None, expected, follow).await;
}

/// Like [`follow_peers`], without a timer. Call `changed.notify_one()` when `expected` may have changed.
pub async fn follow_peers_on<F>(
    changed: &Notify,
    expected: impl FnMut() -> Vec<String>,
    follow: impl Fn(String) -> F,
) where
    F: Future<Output = bool> + Send + 'static,
{
    run(Some(changed), expected, follow).await;
}

async fn run<F>(
    changed: Option<&Notify>,
    mut expected: impl FnMut() -> Vec<String>,
    follow: impl Fn(String) -> F,
) where
    F: Future<Output = bool> + Send + 'static,
{
    let (mut tasks, mut followed) = (JoinSet::new(), BTreeSet::new());
    loop {
        while let Some(Ok(peer)) = tasks.try_join_next() {
            followed.remove(&peer);
        }
        for peer in expected() {
            if followed.insert(peer.clone()) {
                let following = follow(peer.clone());
                tasks.spawn(async move {
                    if !following.await {
                        sleep(RECONNECT_DELAY).await;
                    }
                    peer
                });
            }
        }
        match changed {
            Some(changed) => tokio::select! {
                () = changed.notified() => {}
                Some(ended) = tasks.join_next() => drop(ended.map(|peer| followed.remove(&peer))),
            },
            None => sleep(TICK).await,
        }
    }
}
