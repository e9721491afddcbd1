//! Finds the downloads and uploads among the forwarded connections, so that a stopping agent can let them end first.
//!
//! A connection cannot pass to the next agent, and a drain makes new visitors wait. So the agent goes on serving everybody
//! while a transfer moves, and begins its drain afterwards.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// This many bytes in one direction are a transfer.
const TRANSFER_MIN: u64 = 1 << 20;
/// Fewer bytes in the other direction are HTTP/2's flow control, and do not end it.
const MESSAGE_MIN: usize = 64;
/// A transfer has ended, or is paused, once nothing has moved for this long.
const PAUSE: Duration = Duration::from_secs(2);

/// The transfers of all connections.
#[derive(Debug, Default)]
pub struct Transfers(Mutex<Moves>);

#[derive(Debug, Default)]
struct Moves {
    last: Option<Instant>,
    /// Later transfers do not count, or a busy site would never let its agent stop.
    stop: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Direction {
    ToService,
    ToClient,
}

/// The bytes that one connection has last moved in one direction.
pub(crate) struct Run {
    direction: Direction,
    began: Instant,
    bytes: u64,
}

impl Transfers {
    /// Returns once the transfers that are moving now have ended.
    pub async fn ended(&self) {
        self.0.lock().stop = Some(Instant::now());
        while let Some(end) = self.next_end() {
            sleep_until(end).await;
        }
    }

    fn next_end(&self) -> Option<Instant> {
        let end = self.0.lock().last? + PAUSE;
        (end > Instant::now()).then_some(end)
    }
}

impl Run {
    pub(crate) fn new(direction: Direction, began: Instant) -> Self {
        Self {
            direction,
            began,
            bytes: 0,
        }
    }

    pub(crate) fn note(
        &mut self,
        direction: Direction,
        length: usize,
        all: &Transfers,
        now: Instant,
    ) {
        if direction != self.direction {
            if length < MESSAGE_MIN {
                return;
            }
            *self = Self::new(direction, now);
        }
        self.bytes += length as u64;
        if self.bytes >= TRANSFER_MIN {
            let mut moves = all.0.lock();
            if moves.stop.is_none_or(|stop| self.began < stop) {
                moves.last = Some(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::Direction::{ToClient, ToService};
    use super::*;

    /// How long a stop waits that comes after 5 s. The connection repeats `step` for 20 s, and may send one further request.
    async fn wait_for(step: &[(Direction, usize)], request_at: Option<u32>) -> u64 {
        let transfers = Transfers::default();
        let moving = async {
            let mut run = Run::new(ToService, Instant::now());
            for second in 0..20 {
                let request = (request_at == Some(second)).then_some(&(ToService, 300));
                for (direction, length) in request.into_iter().chain(step) {
                    run.note(*direction, *length, &transfers, Instant::now());
                }
                sleep(Duration::from_secs(1)).await;
            }
        };
        let stopping = async {
            sleep(Duration::from_secs(5)).await;
            let began = Instant::now();
            transfers.ended().await;
            began.elapsed().as_secs()
        };
        tokio::join!(moving, stopping).1
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_only_for_the_transfers_that_have_begun_before_it() {
        let download = [(ToClient, 500_000), (ToService, 48)];
        assert_eq!(wait_for(&download, None).await, 16);
        assert_eq!(wait_for(&[(ToService, 500_000)], None).await, 16);
        assert_eq!(wait_for(&download, Some(10)).await, 6);
        let pages = [(ToService, 300), (ToClient, 500_000)];
        assert_eq!(wait_for(&pages, None).await, 0);
    }
}
