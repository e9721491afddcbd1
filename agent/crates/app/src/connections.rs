//! Counts the forwarded connections to this node's services, and drains them.

use basic_agent_cluster::tunnel::port_relay::SlowResponses;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::proxies::DRAIN_MAX;

/// The forwarded connections to this node's services.
/// A new connection notifies nobody, because all others wait for a drain.
#[derive(Debug, Default)]
pub struct Connections {
    counts: watch::Sender<Counts>,
    pub slow_responses: SlowResponses,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    open: usize,
    drains: usize,
    /// How many drains have begun.
    generation: u64,
}

/// One connection, until it is dropped.
pub struct Open {
    counts: watch::Sender<Counts>,
    generation: u64,
}

/// No connection is admitted until this is dropped.
pub struct Drained(watch::Sender<Counts>);

impl Connections {
    /// `None` while they are drained.
    pub fn admit(&self) -> Option<Open> {
        let mut open = None;
        self.counts.send_if_modified(|counts| {
            if counts.drains == 0 {
                counts.open += 1;
                open = Some(Open {
                    counts: self.counts.clone(),
                    generation: counts.generation,
                });
            }
            false
        });
        open
    }

    pub fn count(&self) -> usize {
        self.counts.borrow().open
    }

    /// Tells the present connections to end.
    pub fn begin_drain(&self) -> Drained {
        self.counts.send_modify(|counts| {
            counts.generation += u64::from(counts.drains == 0);
            counts.drains += 1;
        });
        Drained(self.counts.clone())
    }

    /// Returns when a drain begins.
    pub async fn next_drain(&self) {
        let generation = self.counts.borrow().generation;
        let _ = self
            .counts
            .subscribe()
            .wait_for(|counts| counts.generation > generation)
            .await;
    }

    /// Ends the connections, and waits for that as long as for the proxies' requests.
    pub async fn drain(&self) -> Drained {
        let drained = self.begin_drain();
        let mut counts = self.counts.subscribe();
        let _ = timeout(DRAIN_MAX, counts.wait_for(|counts| counts.open == 0)).await;
        drained
    }
}

impl Open {
    /// Returns once a drain has begun.
    pub async fn closing(&self) {
        let _ = self
            .counts
            .subscribe()
            .wait_for(|counts| counts.generation > self.generation)
            .await;
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.counts.send_if_modified(|counts| {
            counts.open -= 1;
            counts.open == 0
        });
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        self.0.send_modify(|counts| counts.drains -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::time::Duration;

    use basic_agent_cluster::tunnel::port_relay::{BUSY_MAX, QUIET, run};
    use basic_agent_cluster::tunnel::transfers::Transfers;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::{Instant, sleep};

    use super::*;

    /// The client's end and the service's.
    fn connect(connections: &Connections) -> (DuplexStream, DuplexStream) {
        connect_with(connections, BUSY_MAX)
    }

    fn connect_with(connections: &Connections, grace: Duration) -> (DuplexStream, DuplexStream) {
        let (client, mut near) = duplex(64);
        let (mut far, service) = duplex(64);
        let open = connections.admit().unwrap();
        tokio::spawn(async move {
            let closing = async {
                open.closing().await;
                grace
            };
            run(
                &mut near,
                &mut far,
                pin!(closing),
                None,
                &Transfers::default(),
            )
            .await
        });
        (client, service)
    }

    async fn passes(from: &mut DuplexStream, to: &mut DuplexStream) -> bool {
        from.write_u8(7).await.is_ok() && to.read_u8().await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_waits_for_a_response_and_admits_nobody() {
        let connections = Arc::new(Connections::default());
        let (mut client, mut service) = connect(&connections);
        assert!(passes(&mut client, &mut service).await);
        let shared = connections.clone();
        let draining = tokio::spawn(async move { shared.drain().await });
        sleep(DRAIN_MAX / 2).await;
        assert!(!draining.is_finished() && connections.admit().is_none());
        assert!(passes(&mut service, &mut client).await);
        let responded = Instant::now();
        let drained = draining.await.unwrap();
        assert!(responded.elapsed() < 2 * QUIET);
        assert!(client.read_u8().await.is_err());
        drop(drained);
        assert!(connections.admit().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_connection_is_ended_before_a_request_reaches_the_service() {
        let connections = Arc::new(Connections::default());
        let (mut client, mut service) = connect(&connections);
        let shared = connections.clone();
        let draining = tokio::spawn(async move { shared.drain().await });
        let began = Instant::now();
        while passes(&mut client, &mut service).await {
            assert!(passes(&mut service, &mut client).await);
            sleep(QUIET / 5).await;
        }
        draining.await.unwrap();
        assert!((BUSY_MAX..DRAIN_MAX).contains(&began.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_grace_finishes_its_response_and_takes_no_request() {
        let connections = Connections::default();
        let (mut client, mut service) = connect_with(&connections, Duration::ZERO);
        assert!(passes(&mut client, &mut service).await);
        let _drained = connections.begin_drain();
        assert!(passes(&mut service, &mut client).await);
        assert!(!passes(&mut client, &mut service).await);
    }

    #[tokio::test]
    async fn a_client_that_has_closed_its_side_still_gets_the_response() {
        let (mut client, mut service) = connect(&Connections::default());
        client.shutdown().await.unwrap();
        assert!(service.read_u8().await.is_err());
        assert!(passes(&mut service, &mut client).await);
    }
}
