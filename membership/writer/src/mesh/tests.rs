use std::time::Duration;

use tokio::io::{DuplexStream, duplex};
use tokio::time::sleep;

use super::*;
use crate::{Election, Position, Quorum, Reports};

const HEARTBEAT: Duration = Duration::from_millis(300);

#[derive(Default)]
struct Numbers {
    own: u32,
    peers: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct NoData;

impl Position for NoData {
    fn covers(&self, _: &Self) -> bool {
        true
    }
}

impl Store for Numbers {
    type Position = NoData;
    type Status = u32;
    const SILENCE_MAX: Duration = Duration::from_secs(1);

    fn own_status(&self) -> &u32 {
        &self.own
    }

    fn peers_mut(&mut self) -> &mut BTreeMap<String, u32> {
        &mut self.peers
    }

    fn set_quorum(&mut self, _: Quorum) {}

    fn election(&mut self) -> Option<(&mut Election<NoData>, &Quorum)> {
        None
    }

    fn observe(&mut self, _: Instant) -> Reports<NoData> {
        Reports::new()
    }

    fn act(&mut self, _: Instant, _: Reports<NoData>) -> Option<Record> {
        None
    }
}

fn mesh() -> Arc<Mesh<Numbers>> {
    Mesh::new(Numbers::default(), Box::new(Instant::now), |_| {})
}

fn statuses_of(mesh: Arc<Mesh<Numbers>>) -> DuplexStream {
    let (mut own, theirs) = duplex(64);
    tokio::spawn(async move { mesh.send_statuses(&mut own, |_, _| sleep(HEARTBEAT)).await });
    theirs
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_status_is_left_out() {
    let sender = mesh();
    let mut stream = statuses_of(sender.clone());
    for expected in ["0", "", ""] {
        assert_eq!(
            frame::read_json(&mut stream).await.unwrap(),
            expected.as_bytes()
        );
    }
    sender.update(|view| view.own = 7);
    assert_eq!(frame::read_json(&mut stream).await.unwrap(), b"7");
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_peer_stays_connected_and_a_silent_one_does_not() {
    let receiver = mesh();
    receiver.set_members(&[("b".to_owned(), false)].into());
    let receive = |stream| {
        timeout(
            10 * HEARTBEAT,
            receiver.receive_statuses("b", stream, |_| {}),
        )
    };
    assert!(receive(statuses_of(mesh())).await.is_err());
    assert_eq!(receiver.view().peers["b"], 0);

    let (_silent, stream) = duplex(64);
    let error = receive(stream).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}
