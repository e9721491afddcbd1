//! Requests are distributed exactly, and only to responsive endpoints.

use std::collections::HashMap;
use std::time::Instant;

use basic_balancer::{Admission, AffinityKeys, Refusal};
use futures_util::future::join_all;

use crate::harness::{Backend, TestProxy, dead_address, endpoints, eventually, get, with_body};

#[tokio::test]
async fn concurrent_clients_are_spread_exactly_over_three_servers() {
    let backends = [
        Backend::answering("1").await,
        Backend::answering("2").await,
        Backend::answering("3").await,
    ];
    let proxy = TestProxy::over(&backends.each_ref().map(|backend| backend.addr));
    join_all((0..6).map(|_| async {
        let mut client = proxy.client().await;
        for _ in 0..50 {
            assert_eq!(client.ask(&get("/")).await.status, 200);
        }
    }))
    .await;
    assert_eq!(
        backends.map(|backend| backend.received().len()),
        [100, 100, 100]
    );
}

#[tokio::test]
async fn the_response_names_the_server_that_answered() {
    let backends = [Backend::answering("1").await, Backend::answering("2").await];
    let proxy = TestProxy::over(&backends.each_ref().map(|backend| backend.addr));
    let mut client = proxy.client().await;
    let mut nodes = HashMap::new();
    for _ in 0..4 {
        let response = client.ask(&get("/")).await;
        nodes.insert(
            response.header("basic-node").unwrap().to_owned(),
            response.text(),
        );
    }
    assert_eq!(nodes["n1"], "1");
    assert_eq!(nodes["n2"], "2");
}

#[tokio::test]
async fn a_dead_server_costs_no_request_of_any_method_and_is_ejected() {
    let alive = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[dead_address(), alive.addr]);
    let mut client = proxy.client().await;
    for _ in 0..20 {
        assert_eq!(client.ask(&get("/")).await.status, 200);
        assert_eq!(
            client.ask(&with_body("POST", "/", "", "x")).await.status,
            200
        );
    }
    let dead = &proxy.balancer.snapshot(Instant::now())[0];
    assert!(!dead.in_rotation());
    assert_eq!(dead.failures_by_kind[0], ("connect", dead.failures));
    assert!(dead.failures < 10, "it is left alone after a few: {dead:?}");
    assert_eq!(alive.received().len(), 40);
}

#[tokio::test]
async fn servers_that_are_all_presumed_dead_are_still_tried() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[]);
    let mut unhealthy = endpoints(&[backend.addr, dead_address()]);
    for endpoint in &mut unhealthy {
        endpoint.admission = Admission::Refusing(Refusal::Unhealthy);
    }
    proxy.balancer.set_endpoints(unhealthy);
    let mut client = proxy.client().await;
    for _ in 0..10 {
        assert_eq!(client.ask(&get("/")).await.status, 200);
    }
}

#[tokio::test]
async fn without_servers_the_answer_is_503_with_advice() {
    let proxy = TestProxy::over(&[]);
    let response = proxy.ask(&get("/")).await;
    assert_eq!(response.status, 503);
    assert_eq!(proxy.running.metrics().no_endpoint.value(), 1);
    assert_eq!(response.header("retry-after"), Some("1"));
    assert_eq!(
        response.header("content-type"),
        Some("application/problem+json")
    );
    assert!(
        response.text().contains("no server is available"),
        "{}",
        response.text()
    );
}

#[tokio::test]
async fn when_every_server_is_dead_the_response_reports_that_nothing_was_sent() {
    let proxy = TestProxy::over(&[dead_address(), dead_address()]);
    let response = proxy.ask(&with_body("POST", "/", "", "x")).await;
    assert_eq!(response.status, 503);
    assert_eq!(response.header("retry-after"), Some("1"));
    assert!(
        response.text().contains("Nothing was sent"),
        "{}",
        response.text()
    );
}

#[tokio::test]
async fn a_new_table_takes_effect_with_the_next_request() {
    let (before, after) = (
        Backend::answering("before").await,
        Backend::answering("after").await,
    );
    let proxy = TestProxy::over(&[before.addr]);
    let mut client = proxy.client().await;
    assert_eq!(client.ask(&get("/")).await.text(), "before");
    proxy.balancer.set_endpoints(endpoints(&[after.addr]));
    assert_eq!(client.ask(&get("/")).await.text(), "after");
}

#[tokio::test]
async fn nothing_stays_in_flight_after_the_last_answer() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    for _ in 0..5 {
        client.ask(&get("/")).await;
    }
    eventually("no request in flight", || {
        proxy.balancer.snapshot(Instant::now())[0].in_flight == 0
            && proxy.running.metrics().in_flight.value() == 0
    })
    .await;
    assert_eq!(proxy.running.metrics().requests.value(), 5);
}

#[tokio::test]
async fn connections_to_servers_are_used_again() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.workers = std::num::NonZeroUsize::new(1);
    });
    let mut client = proxy.client().await;
    for _ in 0..20 {
        assert_eq!(client.ask(&get("/")).await.status, 200);
        assert_eq!(
            client.ask(&with_body("POST", "/", "", "x")).await.status,
            200
        );
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn connections_that_wait_for_requests_are_counted_by_their_server() {
    let backends = [Backend::answering("1").await, Backend::answering("2").await];
    let proxy = TestProxy::over(&backends.each_ref().map(|backend| backend.addr));
    let idle = || {
        let known = proxy.balancer.snapshot(Instant::now());
        known.iter().map(|known| known.idle).collect::<Vec<_>>()
    };
    let mut client = proxy.client().await;
    for _ in 0..4 {
        assert_eq!(client.ask(&get("/")).await.status, 200);
    }
    eventually("there is one to each", || idle() == [1, 1]).await;
    backends[0].kill();
    eventually("one is left", || idle() == [0, 1]).await;
}

#[tokio::test]
async fn a_client_with_the_cookie_stays_and_moves_once_when_its_server_dies() {
    let mut backends = Vec::new();
    for name in ["1", "2", "3"] {
        backends.push(Backend::answering(name).await);
    }
    let addresses: Vec<_> = backends.iter().map(|backend| backend.addr).collect();
    let proxy = TestProxy::with(&addresses, |config| {
        config.affinity = Some(AffinityKeys::new(vec![[7; 32]]));
    });
    let mut client = proxy.client().await;
    // As a browser: it keeps the latest cookie, and sends it with others.
    let mut cookie = String::new();
    let (mut moves, mut answers) = (0, Vec::new());
    for round in 0..40 {
        if round == 20 {
            let index: usize = answers
                .last()
                .map(|last: &String| last.parse().unwrap())
                .unwrap();
            backends[index - 1].kill();
        }
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: a=b; {cookie}\r\n\r\n");
        let response = client.ask(&head).await;
        if let Some(set) = response.header("set-cookie") {
            cookie = set.split(';').next().unwrap().to_owned();
            moves += 1;
        }
        answers.push(response.text());
    }
    answers.dedup();
    assert_eq!((moves, answers.len()), (2, 2), "{answers:?}");
}

/// Otherwise a request could race with the server's close, and not every request can be retried.
#[tokio::test]
async fn an_idle_connection_is_closed_before_its_server_closes_it() {
    for (answer, connections) in [
        (
            "HTTP/1.1 200 OK\r\nKeep-Alive: timeout=1\r\nContent-Length: 0\r\n\r\n",
            3,
        ),
        (
            "HTTP/1.1 200 OK\r\nKeep-Alive: max=9, timeout=60\r\nContent-Length: 0\r\n\r\n",
            1,
        ),
    ] {
        let backend = Backend::sending(answer).await;
        let proxy = TestProxy::over(&[backend.addr]);
        let mut client = proxy.client().await;
        for _ in 0..3 {
            assert_eq!(client.ask(&get("/")).await.status, 200);
        }
        assert_eq!(backend.connections(), connections);
    }
}

#[tokio::test]
async fn a_large_upload_stays_on_this_node_while_its_server_takes_requests() {
    let backends = [Backend::answering("1").await, Backend::answering("2").await];
    let upload = with_body("POST", "/", "", &"x".repeat(1 << 20));
    for (local, expected) in [(backends[0].addr, "1"), (dead_address(), "2")] {
        let proxy = TestProxy::over(&[local, backends[1].addr]);
        for _ in 0..2 {
            assert_eq!(proxy.ask(&upload).await.text(), expected);
        }
    }
}
