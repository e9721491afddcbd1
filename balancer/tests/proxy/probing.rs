//! The active probe distinguishes healthy, dead, unhealthy and hung apps.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use basic_balancer::probe::{AppHealth, AppState, Probe, ProbeConfig};
use http::Response;
use http_body_util::BodyExt;
use tokio::sync::watch;

use crate::harness::http2::{Http2Server, whole};
use crate::harness::{Backend, dead_address, soon};

fn config(target: std::net::SocketAddr) -> ProbeConfig {
    let mut config = ProbeConfig::new(target, "/health".parse().unwrap());
    config.interval = Duration::from_millis(20);
    config.timeout = Duration::from_millis(300);
    config
}

async fn becomes(health: &mut watch::Receiver<AppHealth>, state: AppState) -> AppHealth {
    let reached = health.wait_for(|health| health.state == state);
    soon("the verdict", reached).await.unwrap().clone()
}

/// A server that responds with a status that can be changed.
async fn with_status(status: &Arc<AtomicU16>) -> Backend {
    let status = Arc::clone(status);
    Backend::start(move |mut connection| {
        let status = Arc::clone(&status);
        async move {
            connection.request().await;
            let status = status.load(Ordering::Relaxed);
            connection
                .send(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n"))
                .await;
        }
    })
    .await
}

#[tokio::test]
async fn an_app_is_judged_by_its_status_and_forgiven_when_it_recovers() {
    let status = Arc::new(AtomicU16::new(200));
    let app = with_status(&status).await;
    let probe = Probe::spawn(config(app.addr));
    let mut health = probe.watch();
    let well = becomes(&mut health, AppState::Healthy).await;
    assert!(well.latency.is_some() && well.last_error.is_none());
    status.store(503, Ordering::Relaxed);
    let sick = becomes(&mut health, AppState::Unhealthy).await;
    assert!(sick.last_error.as_ref().unwrap().contains("503"));
    assert!(sick.consecutive_failures >= 2 && sick.since >= well.since);
    status.store(204, Ordering::Relaxed);
    let back = becomes(&mut health, AppState::Healthy).await;
    assert_eq!(back.consecutive_failures, 0);
    let seen = &app.received()[0];
    assert_eq!(
        (seen.method.as_str(), seen.target.as_str()),
        ("GET", "/health")
    );
    assert_eq!(seen.header("host"), Some(app.addr.to_string().as_str()));
}

#[tokio::test]
async fn an_app_that_is_not_there_is_unhealthy_and_the_error_says_where() {
    let target = dead_address();
    let probe = Probe::spawn(config(target));
    let health = becomes(&mut probe.watch(), AppState::Unhealthy).await;
    assert!(health.last_error.unwrap().contains(&target.to_string()));
}

#[tokio::test]
async fn an_app_that_hangs_is_unhealthy() {
    let app = Backend::start(|mut connection| async move {
        connection.request().await;
        connection.closed().await;
    })
    .await;
    let probe = Probe::spawn(config(app.addr));
    let health = becomes(&mut probe.watch(), AppState::Unhealthy).await;
    assert!(health.last_error.unwrap().contains("no response within"));
}

#[tokio::test]
async fn something_that_is_not_http_is_unhealthy() {
    let app = Backend::sending("220 mail ready\r\n").await;
    let probe = Probe::spawn(config(app.addr));
    let health = becomes(&mut probe.watch(), AppState::Unhealthy).await;
    assert!(health.last_error.unwrap().contains("no HTTP response"));
}

#[tokio::test]
async fn an_app_that_speaks_grpc_is_asked_by_its_health_protocol() {
    let answer = Arc::new(Mutex::new((vec![8, 1], "0")));
    let answers = Arc::clone(&answer);
    let app = Http2Server::start(move |request| {
        assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
        let (message, status) = answers.lock().unwrap().clone();
        async move {
            let length = u8::try_from(message.len()).unwrap();
            let body = whole([&[0, 0, 0, 0, length], &message[..]].concat());
            let status = ("grpc-status".parse().unwrap(), status.parse().unwrap());
            let trailers = async { Some(Ok([status].into_iter().collect())) };
            Response::new(body.with_trailers(trailers).boxed_unsync())
        }
    })
    .await;
    let mut config = config(app.addr);
    config.path = "/grpc.health.v1.Health/Check".parse().unwrap();
    let probe = Probe::spawn(config);
    let mut health = probe.watch();
    for (message, status, said) in [
        (vec![8, 2], "0", "not serving"),
        (vec![], "0", "not serving"),
        (vec![], "12", "status 12"),
    ] {
        *answer.lock().unwrap() = (vec![8, 1], "0");
        becomes(&mut health, AppState::Healthy).await;
        *answer.lock().unwrap() = (message, status);
        let sick = becomes(&mut health, AppState::Unhealthy).await;
        let error = sick.last_error.unwrap();
        assert!(error.contains(said), "{error}");
    }
}

#[tokio::test]
async fn a_stopped_probe_asks_no_more_and_closes_its_channel() {
    let app = with_status(&Arc::new(AtomicU16::new(200))).await;
    let probe = Probe::spawn(config(app.addr));
    let mut health = probe.watch();
    becomes(&mut health, AppState::Healthy).await;
    soon("the stop", probe.stop()).await;
    soon("the channel closes", async {
        while health.changed().await.is_ok() {}
    })
    .await;
    assert!(health.borrow().is_healthy());
}
