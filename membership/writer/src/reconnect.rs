//! One connection to each peer, for the voters and for every store.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The least time between the starts of two attempts.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `follow` for each peer that `expected` finds in `members`, and again whenever it returns or panics.
/// Never returns.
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
                let following = AssertUnwindSafe(follow(peer.clone())).catch_unwind();
                tasks.spawn(async move {
                    let _ = tokio::join!(following, sleep(RECONNECT_INTERVAL));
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

/// Like `timeout`, for a read from a peer. If this node was paused meanwhile, the silence may be its own: timers fire
/// before the packets of that time are read or sent again. So the read gets as much more time as the timer was late.
pub(crate) async fn hear_within<F: Future>(
    limit: Duration,
    reading: F,
) -> Result<F::Output, Elapsed> {
    const EXTENSION_MIN: Duration = Duration::from_millis(10);
    let deadline = Instant::now() + limit;
    let mut reading = std::pin::pin!(reading);
    match timeout_at(deadline, &mut reading).await {
        Ok(read) => Ok(read),
        Err(_) => timeout(EXTENSION_MIN + deadline.elapsed().min(limit), reading).await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::time::{Instant, timeout};

    use super::*;

    /// When the attempts of the first second start, in milliseconds, if each lasts that long.
    async fn starts(attempt: Duration) -> Vec<u128> {
        let (began, starts) = (Instant::now(), Mutex::new(Vec::new()));
        let members = watch::Sender::new(vec!["a".to_owned()]);
        let following = follow_peers(members.subscribe(), Vec::clone, |_| {
            starts.lock().unwrap().push(began.elapsed().as_millis());
            sleep(attempt)
        });
        let _ = timeout(Duration::from_millis(999), following).await;
        starts.into_inner().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_attempt_that_fails_quickly_delays_the_next() {
        assert_eq!(starts(Duration::ZERO).await, [0, 200, 400, 600, 800]);
        assert_eq!(starts(Duration::from_millis(450)).await, [0, 450, 900]);
    }
}
