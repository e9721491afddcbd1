use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::AsyncReadExt as _;

use basic_balancer::{Connect, Connecting, HttpVersion, Way};
use tokio::io::duplex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::super::client::open_stream;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, future).await.expect("it happens in time")
}

/// A listener that acts as the app, its relay, and the sender that stops the relay.
pub(crate) async fn app() -> (TcpListener, Arc<Relay>, watch::Sender<bool>) {
    let app = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (stop, stopping) = watch::channel(false);
    let target = app.local_addr().unwrap().into();
    let relay = Arc::new(Relay::new(target, TIMEOUT, stopping));
    (app, relay, stop)
}

/// A plain listener that stands for a TLS app.
pub(crate) fn https(address: SocketAddr) -> Target {
    struct Https(Target);
    impl Connect for Https {
        fn connect(&self, version: HttpVersion) -> Connecting<'_> {
            Box::pin(self.0.connect(version))
        }

        fn scheme(&self) -> Scheme {
            Scheme::HTTPS
        }
    }
    Target::Via(Way::new("app", Arc::new(Https(address.into()))))
}

/// A peer's only stream, if the app accepts, and the task that serves the peer.
async fn opened(relay: Arc<Relay>) -> (io::Result<Tunnel>, JoinHandle<()>) {
    let (near, far) = duplex(1024);
    let task = tokio::spawn(relay.serve_peer(far));
    let (sender, connection) = soon(connection::open(near)).await.unwrap();
    tokio::spawn(connection);
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    let opened = soon(open_stream(
        connection::request(HttpVersion::Http1),
        &[],
        sender,
        permit,
    ))
    .await;
    (opened.map(|(tunnel, _)| tunnel), task)
}

/// Opens a stream that the app accepts, and also returns the app's end.
async fn relayed(app: &TcpListener, relay: Arc<Relay>) -> (Tunnel, TcpStream, JoinHandle<()>) {
    let (tunnel, task) = opened(relay).await;
    let (accepted, _) = soon(app.accept()).await.unwrap();
    (tunnel.unwrap(), accepted, task)
}

#[tokio::test]
async fn a_half_close_leaves_the_other_direction_open() {
    let (app, relay, _stop) = app().await;
    let (mut peer, mut app, task) = relayed(&app, relay).await;
    peer.write_all(b"question").await.unwrap();
    peer.shutdown().await.unwrap();
    let mut question = String::new();
    soon(app.read_to_string(&mut question)).await.unwrap();
    assert_eq!(question, "question");
    app.write_all(b"answer").await.unwrap();
    drop(app);
    let mut response = String::new();
    soon(peer.read_to_string(&mut response)).await.unwrap();
    assert_eq!(response, "answer");
    drop(peer);
    soon(task).await.unwrap();
}

#[tokio::test]
async fn an_early_response_is_relayed_while_the_request_continues() {
    let (app, relay, _stop) = app().await;
    let (mut peer, mut app, _task) = relayed(&app, relay).await;
    peer.write_all(b"a").await.unwrap();
    app.write_all(b"too large").await.unwrap();
    app.shutdown().await.unwrap();
    // Closing with unread bytes makes further writes cause a reset.
    drop(app);
    peer.write_all(&[b'x'; 100_000]).await.unwrap();
    peer.shutdown().await.unwrap();
    let mut response = String::new();
    soon(peer.read_to_string(&mut response)).await.unwrap();
    assert_eq!(response, "too large");
}

#[tokio::test]
async fn a_refused_app_connection_is_reported_with_its_reason() {
    let (app, relay, _stop) = app().await;
    drop(app);
    let error = opened(relay).await.0.err().unwrap();
    assert!(error.to_string().contains("refused"), "{error}");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn an_app_reset_is_not_relayed_as_a_clean_end() {
    let (app, relay, _stop) = app().await;
    let (mut peer, mut app, _task) = relayed(&app, relay).await;
    peer.write_all(b"question").await.unwrap();
    soon(app.read_exact(&mut [0; 4])).await.unwrap();
    app.write_all(b"ans").await.unwrap();
    soon(peer.read_exact(&mut [0; 3])).await.unwrap();
    // Closing with unread bytes makes the kernel send the relay a reset.
    drop(app);
    let more = soon(peer.read(&mut [0; 1])).await;
    assert_eq!(more.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_connection_beyond_the_limit_is_refused_and_the_others_continue() {
    let (app, relay, _stop) = app().await;
    let (mut peer, mut served, _task) = relayed(&app, Arc::clone(&relay)).await;
    let all = u32::try_from(relay.permits.available_permits()).unwrap();
    let taken = Arc::clone(&relay.permits).try_acquire_many_owned(all);
    let error = opened(Arc::clone(&relay)).await.0.err().unwrap();
    assert!(error.to_string().contains("are open"), "{error}");
    // The error must not blame the app.
    assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    peer.write_all(b"question").await.unwrap();
    soon(served.read_exact(&mut [0; 8])).await.unwrap();
    drop(taken);
    assert!(opened(relay).await.0.is_ok());
}

#[test]
fn an_error_reason_is_truncated_and_sanitized() {
    let reason = format!("a\u{1b}[2J\n{}", "é".repeat(200));
    let refusal = refusal(StatusCode::BAD_GATEWAY, &reason);
    let reported = refusal.headers()[REASON].as_bytes();
    let reported = std::str::from_utf8(reported).unwrap();
    assert!(
        reported.starts_with("a [2J é") && reported.len() <= 255,
        "{reported}"
    );
}

#[tokio::test]
async fn shutdown_waits_only_for_pending_responses() {
    let (app, relay, stop) = app().await;
    let (_idle, _idle_app, idle_task) = relayed(&app, Arc::clone(&relay)).await;
    let (mut peer, mut busy, busy_task) = relayed(&app, relay).await;
    peer.write_all(b"question").await.unwrap();
    soon(busy.read_exact(&mut [0; 8])).await.unwrap();
    stop.send_replace(true);
    soon(idle_task).await.unwrap();
    assert!(!busy_task.is_finished());
    busy.write_all(b"answer").await.unwrap();
    soon(peer.read_exact(&mut [0; 6])).await.unwrap();
    soon(busy_task).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn peers_that_keep_coming_are_served_but_do_not_prolong_a_stop() {
    let (arrivals, incoming) = mpsc::channel(1);
    let (stop, stopping) = watch::channel(false);
    let (done, mut served) = mpsc::unbounded_channel();
    let serving = serve_until_drained(incoming, stopping, |number: u32, tasks| {
        let done = done.clone();
        tasks.spawn(async move {
            sleep(Duration::from_millis(2500)).await;
            done.send(number).unwrap();
        });
    });
    let arriving = async {
        let mut number = 0;
        while arrivals.send(number).await.is_ok() {
            sleep(Duration::from_millis(1000)).await;
            stop.send_replace(true);
            sleep(Duration::from_millis(1)).await;
            number += 1;
        }
    };
    soon(async { tokio::join!(serving, arriving) }).await;
    let served = Vec::from_iter(std::iter::from_fn(|| served.try_recv().ok()));
    assert_eq!(served, [0, 1, 2]);
}
