use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::connection::{STREAMS_MAX, WINDOW};
use super::*;
use crate::tunnel::relay::tests::soon;

type End = Box<dyn Stream>;

/// A client's pool, and the agent that it connects to.
struct Peers {
    connect: Connect,
    accepted: mpsc::UnboundedReceiver<End>,
    /// The task of each shared connection at that agent.
    servers: Arc<Mutex<Vec<AbortHandle>>>,
}

/// Connects to `serve`, over a socket whose small buffer splits the frames.
fn connect_to(serve: impl Fn(DuplexStream) + Send + Sync + 'static) -> Connect {
    Box::new(move |_, _| {
        let (near, far) = duplex(1000);
        serve(far);
        Box::pin(async { Ok(Box::new(near) as End) })
    })
}

async fn open(connect: &Connect) -> End {
    let opening = connect("n1".to_owned(), ([127, 0, 0, 1], 1).into());
    soon(opening).await.unwrap()
}

impl Peers {
    fn new() -> Self {
        let (sender, accepted) = mpsc::unbounded_channel();
        let servers = Arc::new(Mutex::new(Vec::new()));
        let started = Arc::clone(&servers);
        let shared = connect_to(move |socket| {
            let sender = sender.clone();
            let serving = serve(socket, move |stream| {
                let _ = sender.send(stream);
                std::future::ready(())
            });
            started.lock().push(tokio::spawn(serving).abort_handle());
        });
        Self {
            connect: connect(shared),
            accepted,
            servers,
        }
    }

    async fn stream(&mut self) -> (End, End) {
        let near = open(&self.connect).await;
        (near, soon(self.accepted.recv()).await.unwrap())
    }
}

async fn round_trip((near, far): &mut (End, End)) {
    near.write_u8(1).await.unwrap();
    assert_eq!(soon(far.read_u8()).await.unwrap(), 1);
    far.write_u8(2).await.unwrap();
    assert_eq!(soon(near.read_u8()).await.unwrap(), 2);
}

fn numbered(length: usize, seed: u8) -> Vec<u8> {
    (0..251)
        .map(|n: u8| n ^ seed)
        .cycle()
        .take(length)
        .collect()
}

#[tokio::test]
async fn large_transfers_in_both_directions_share_one_connection() {
    let mut peers = Peers::new();
    let mut transfers = JoinSet::new();
    for seed in 0..4 {
        let (near, far) = peers.stream().await;
        transfers.spawn(async move {
            let (mut requests, mut responses) = tokio::io::split(far);
            let mut piece = vec![0; 1 + 7001 * usize::from(seed)];
            let length = if seed == 0 { 1000 } else { 3 * WINDOW + 5 };
            let echoing = async {
                while let length @ 1.. = requests.read(&mut piece).await? {
                    responses.write_all(&piece[..length]).await?;
                }
                responses.shutdown().await
            };
            let (mut input, mut output) = tokio::io::split(near);
            let (sent, mut received) = (numbered(length, seed), Vec::new());
            let sending = async {
                output.write_all(&sent).await?;
                output.shutdown().await
            };
            tokio::try_join!(echoing, sending, input.read_to_end(&mut received)).unwrap();
            assert!(received == sent);
        });
    }
    soon(transfers.join_all()).await;
    assert_eq!(peers.servers.lock().len(), 1);
}

#[tokio::test]
async fn a_result_that_is_not_read_takes_one_window_and_delays_no_other_client() {
    let mut peers = Peers::new();
    let (mut near, mut far) = peers.stream().await;
    let mut other = peers.stream().await;
    soon(far.write_all(&vec![7; WINDOW])).await.unwrap();
    round_trip(&mut other).await;
    assert!(far.write_u8(7).now_or_never().is_none());
    soon(near.read_exact(&mut vec![0; WINDOW])).await.unwrap();
    soon(far.write_u8(7)).await.unwrap();
}

#[tokio::test]
async fn a_small_response_overtakes_large_ones() {
    let mut peers = Peers::new();
    let mut large = Vec::new();
    for _ in 0..8 {
        large.push(peers.stream().await);
    }
    let (mut near, mut far) = peers.stream().await;
    for (_, far) in &mut large {
        far.write_all(&vec![7; WINDOW])
            .now_or_never()
            .unwrap()
            .unwrap();
    }
    far.write_u8(1).await.unwrap();
    soon(near.read_u8()).await.unwrap();
    let mut buffer = vec![0; WINDOW];
    let arrived = (large.iter_mut()).filter_map(|(near, _)| near.read(&mut buffer).now_or_never());
    assert!(arrived.map(Result::unwrap).sum::<usize>() < WINDOW / 2);
}

#[tokio::test]
async fn the_last_words_of_a_dropped_stream_arrive() {
    let mut peers = Peers::new();
    for is_shut in [true, false] {
        let (mut near, mut far) = peers.stream().await;
        let (sent, mut received) = (numbered(WINDOW, 0), Vec::new());
        near.write_all(&sent).await.unwrap();
        if is_shut {
            near.shutdown().await.unwrap();
        }
        drop(near);
        // The writer is released, although nobody reads any more.
        let error = soon(far.write_all(&vec![0; 2 * WINDOW])).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
        let end = soon(far.read_to_end(&mut received)).await;
        assert!(received == sent);
        assert_eq!(end.is_ok(), is_shut);
    }
    round_trip(&mut peers.stream().await).await;
    assert_eq!(peers.servers.lock().len(), 1);
}

#[tokio::test]
async fn a_lost_connection_fails_its_streams_and_the_next_client_gets_another() {
    let mut peers = Peers::new();
    let (mut near, mut far) = peers.stream().await;
    peers.servers.lock()[0].abort();
    for end in [&mut near, &mut far] {
        let error = soon(end.read(&mut [0])).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        assert!(end.write_u8(1).await.is_err());
    }
    round_trip(&mut peers.stream().await).await;
}

#[tokio::test]
async fn a_stream_beyond_the_limit_is_closed() {
    let mut peers = Peers::new();
    let mut streams = Vec::new();
    for _ in 0..STREAMS_MAX {
        streams.push(peers.stream().await);
    }
    let mut excess = open(&peers.connect).await;
    assert!(soon(excess.read(&mut [0])).await.is_err());
    streams.pop();
    round_trip(&mut peers.stream().await).await;
}

#[tokio::test]
async fn an_agent_that_has_refused_a_client_is_asked_again_for_the_next() {
    let asked = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&asked);
    let connect = connect(connect_to(move |mut socket| {
        counter.fetch_add(1, Relaxed);
        tokio::spawn(async move {
            read::<serde_json::Value>(&mut socket).await?;
            write(&mut socket, &Err::<(), _>("this agent does not serve it")).await
        });
    }));
    for expected in [1, 2] {
        let opening = connect("n1".to_owned(), ([127, 0, 0, 1], 1).into());
        assert!(soon(opening).await.is_err());
        assert_eq!(asked.load(Relaxed), expected);
    }
}

/// Headers that are mostly valid, for few streams, each with some bytes after it.
fn frame() -> impl Strategy<Value = Vec<u8>> {
    let length = prop_oneof![Just(0_u32), 0..40_u32, 0..2_u32 << 18];
    (0..4_u64, 0..6_u8, length, prop::bool::weighted(0.9)).prop_map(
        |(id, kind, length, is_whole)| {
            let [_, high, middle, low] = length.to_be_bytes();
            let data = if kind == 1 && is_whole { length } else { 0 };
            let header = [&id.to_be_bytes()[..], &[kind, high, middle, low]].concat();
            [header, vec![kind; data as usize]].concat()
        },
    )
}

proptest! {
    #[test]
    fn any_frames_end_in_an_error_and_fill_no_stream_beyond_its_window(frames in vec(frame(), 0..12)) {
        let input = frames.concat();
        let socket = tokio::io::join(input.as_slice(), Vec::new());
        let mut streams = Vec::new();
        let outcome = Connection::new().run(socket, |stream| streams.push(stream)).now_or_never();
        prop_assert!(matches!(outcome, Some(Err(_))));
        for mut stream in streams {
            let mut received = Vec::new();
            prop_assert!(stream.read_to_end(&mut received).now_or_never().is_some());
            prop_assert!(received.len() <= WINDOW);
        }
    }
}
