use basic_balancer::HttpVersion;
use futures_util::FutureExt as _;
use h2::client::SendRequest;
use http::Response;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::sync::{Semaphore, mpsc};

use super::super::connection;
use super::*;
use crate::tunnel::relay::tests::soon;

/// Both ends of one connection.
struct Peers {
    client: SendRequest<Bytes>,
    accepted: mpsc::UnboundedReceiver<Tunnel>,
}

impl Peers {
    async fn connect() -> Self {
        let (near, far) = duplex(1 << 20);
        let (sender, accepted) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut server = connection::accept(far).await.unwrap();
            while let Some(Ok((request, mut respond))) = server.accept().await {
                if let Ok(send) = respond.send_response(Response::new(()), false) {
                    let _ = sender.send(Tunnel::new(send, request.into_body(), permit()));
                }
            }
        });
        let (client, driving) = connection::open(near).await.unwrap();
        tokio::spawn(driving);
        Self { client, accepted }
    }

    /// Opens a stream, and returns the client's end and the server's.
    async fn stream(&mut self) -> (Tunnel, Tunnel) {
        let request = connection::request(HttpVersion::Http1);
        let (response, send) = self.client.send_request(request, false).unwrap();
        let receive = soon(response).await.unwrap().into_body();
        let near = Tunnel::new(send, receive, permit());
        (near, soon(self.accepted.recv()).await.unwrap())
    }
}

fn permit() -> OwnedSemaphorePermit {
    Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap()
}

async fn round_trip((near, far): &mut (Tunnel, Tunnel)) {
    near.write_u8(1).await.unwrap();
    assert_eq!(soon(far.read_u8()).await.unwrap(), 1);
    far.write_u8(2).await.unwrap();
    assert_eq!(soon(near.read_u8()).await.unwrap(), 2);
}

/// Sends `frames` small frames on each of four streams that are not read meanwhile.
async fn stall(frames: u32, is_upload: bool) {
    let mut peers = Peers::connect().await;
    let mut bystander = peers.stream().await;
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let (mut reader, mut writer) = peers.stream().await;
        if is_upload {
            std::mem::swap(&mut reader, &mut writer);
        }
        for number in 0..frames {
            soon(writer.write_u32(number)).await.unwrap();
        }
        writer.shutdown().await.unwrap();
        stalled.push((reader, writer));
    }
    round_trip(&mut bystander).await;
    let sent: Vec<_> = (0..frames).flat_map(u32::to_be_bytes).collect();
    for (mut reader, _writer) in stalled {
        let mut received = Vec::new();
        soon(reader.read_to_end(&mut received)).await.unwrap();
        assert!(received == sent);
    }
}

// By default h2 closes the connection at 52,000 unread frames in the client, and 104,000 in the server.
#[tokio::test]
async fn stalled_event_streams_do_not_close_the_connection() {
    stall(15_000, false).await;
}

#[tokio::test]
async fn stalled_uploads_do_not_close_the_connection() {
    stall(30_000, true).await;
}

#[tokio::test]
async fn streams_cancelled_before_they_are_accepted_do_not_close_the_connection() {
    let (near, far) = duplex(1 << 20);
    let (mut client, driving) = connection::open(near).await.unwrap();
    tokio::spawn(driving);
    let mut open = || {
        let request = connection::request(HttpVersion::Http1);
        client.send_request(request, false).unwrap()
    };
    // The server is frozen, and requests time out.
    for _ in 0..50 {
        let cancelled = open();
        tokio::task::yield_now().await;
        drop(cancelled);
    }
    let (response, _send) = open();
    tokio::spawn(async move {
        let mut server = connection::accept(far).await.unwrap();
        while let Some(Ok((_, mut respond))) = server.accept().await {
            let _ = respond.send_response(Response::new(()), true);
        }
    });
    assert!(soon(response).await.unwrap().status().is_success());
}

#[tokio::test]
async fn unread_frames_keep_their_order_and_precede_a_reset() {
    let mut peers = Peers::connect().await;
    let mut other = peers.stream().await;
    let (mut near, mut far) = peers.stream().await;
    let mut sent = Vec::new();
    for (byte, length) in (0..).zip([3, 20_000, 1, 5, 9_000, 2]) {
        sent.extend(vec![byte; length]);
        far.write_all(&vec![byte; length]).await.unwrap();
        round_trip(&mut other).await;
    }
    drop(far);
    let mut received = Vec::new();
    let error = soon(near.read_to_end(&mut received)).await.unwrap_err();
    assert!(received == sent);
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    assert!(soon(near.read(&mut [0])).await.is_err());
}

#[tokio::test]
async fn a_stalled_stream_holds_one_window_in_one_buffer() {
    let mut peers = Peers::connect().await;
    let mut other = peers.stream().await;
    let (mut near, mut far) = peers.stream().await;
    for _ in 0..connection::WINDOW / 64 {
        soon(far.write_all(&[7; 64])).await.unwrap();
    }
    let window = connection::WINDOW as usize;
    soon(async {
        while near.inbox.lock().small_frames.len() < window {
            tokio::task::yield_now().await;
        }
    })
    .await;
    round_trip(&mut other).await;
    assert!(far.write_u8(7).now_or_never().is_none());
    soon(near.read_exact(&mut vec![0; window])).await.unwrap();
    soon(far.write_u8(7)).await.unwrap();
}
