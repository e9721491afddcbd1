//! Per-path rules and request options.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_balancer::{Repeat, RouteConfig, SpreadRule, Strategy};
use tokio::sync::Notify;

use crate::harness::{Backend, TestProxy, eventually, get, with_body};

#[tokio::test]
async fn requests_below_a_path_are_spread_and_counted_by_its_rule() {
    let backends = [
        Backend::answering("ok").await,
        Backend::answering("ok").await,
    ];
    let proxy = TestProxy::with(&[backends[0].addr, backends[1].addr], |config| {
        let mut tenants = RouteConfig::new("/tenants");
        tenants.strategy = Some(Strategy::IpHash);
        tenants.hash = Some("header:X-Tenant".parse().unwrap());
        config.routes = vec![RouteConfig::new("/other"), tenants];
    });
    let mut client = proxy.client().await;
    let mut places = HashSet::new();
    for tenant in 0..20 {
        let request = format!("GET /tenants/x HTTP/1.1\r\nHost: a\r\nX-Tenant: t{tenant}\r\n\r\n");
        let mut nodes = HashSet::new();
        for _ in 0..4 {
            client.send(&request).await;
            nodes.insert(
                client
                    .response()
                    .await
                    .header("basic-node")
                    .unwrap()
                    .to_owned(),
            );
            // Other requests are balanced round robin meanwhile.
            client.send(&get("/")).await;
            client.response().await;
        }
        assert_eq!(nodes.len(), 1, "t{tenant}");
        places.extend(nodes);
    }
    assert_eq!(places.len(), 2);
    let all = backends.iter().map(Backend::received);
    let others = all.map(|all| all.iter().filter(|request| request.target == "/").count());
    assert_eq!(others.collect::<Vec<_>>(), [40, 40]);
    let routes = &proxy.running.metrics().routes;
    let counts = routes
        .iter()
        .map(|route| (&*route.rule.path, route.answers.count()));
    assert_eq!(
        counts.collect::<Vec<_>>(),
        [("/other", 0), ("/tenants", 80)]
    );
}

#[tokio::test]
async fn requests_in_flight_are_counted_by_their_rule() {
    let release = Arc::new(Notify::new());
    let released = Arc::clone(&release);
    let backend = Backend::start(move |mut connection| {
        let released = Arc::clone(&released);
        async move {
            connection.request().await;
            released.notified().await;
            connection.answer("ok").await;
        }
    })
    .await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.routes = ["/a", "/b"].map(RouteConfig::new).into();
    });
    let routes = &proxy.running.metrics().routes;
    let in_flight = || [0, 1].map(|index: usize| routes[index].in_flight.value());
    let mut client = proxy.client().await;
    client.send(get("/b/1")).await;
    eventually("it arrives", || backend.received().len() == 1).await;
    assert_eq!(in_flight(), [0, 1]);
    release.notify_one();
    assert_eq!(client.response().await.status, 200);
    eventually("it has ended", || in_flight() == [0, 0]).await;
}

#[tokio::test]
async fn a_runtime_override_applies_to_the_next_request() {
    let backends = [
        Backend::answering("ok").await,
        Backend::answering("ok").await,
    ];
    let proxy = TestProxy::over(&[backends[0].addr, backends[1].addr]);
    let mut client = proxy.client().await;
    let rule = SpreadRule {
        path: "/tenants".to_owned(),
        strategy: Some(Strategy::IpHash),
        hash: Some("header:X-Tenant".parse().unwrap()),
    };
    for (rules, places) in [(vec![rule], 1), (Vec::new(), 2)] {
        assert!(proxy.running.routes().decide(None, &rules));
        let mut nodes = HashSet::new();
        for _ in 0..4 {
            let request = "GET /tenants/x HTTP/1.1\r\nHost: a\r\nX-Tenant: t1\r\n\r\n";
            client.send(request).await;
            let answer = client.response().await;
            nodes.insert(answer.header("basic-node").unwrap().to_owned());
        }
        assert_eq!(nodes.len(), places);
    }
}

#[tokio::test]
async fn a_rule_sets_the_response_timeout_and_idempotency() {
    let silent = Backend::start(|mut connection| async move {
        connection.request().await;
        std::future::pending::<()>().await;
    })
    .await;
    let closing = Backend::start(|mut connection| async move {
        connection.request().await;
    })
    .await;
    let rule = |path, repeat| {
        let mut rule = RouteConfig::new(path);
        rule.response_head = Some(Duration::from_millis(200));
        rule.repeat = repeat;
        rule
    };
    let rules = [
        rule("/once", Repeat::Never),
        rule("/search", Repeat::Always),
    ];
    let over = |backend: &Backend| {
        TestProxy::with(&[backend.addr, backend.addr], |config| {
            config.routes = rules.clone().into();
        })
    };
    let started = Instant::now();
    assert_eq!(over(&silent).ask(&get("/once")).await.status, 504);
    assert!(started.elapsed() < Duration::from_secs(10));
    let proxy = over(&closing);
    for (request, sent) in [
        (get("/once"), 1),
        (get("/"), 2),
        (with_body("POST", "/", "", "x"), 1),
        (with_body("POST", "/search", "", "x"), 2),
    ] {
        let before = closing.received().len();
        assert_eq!(proxy.ask(&request).await.status, 502, "{request}");
        assert_eq!(closing.received().len() - before, sent, "{request}");
    }
}

#[tokio::test]
async fn a_client_timeout_does_not_count_against_the_server() {
    let slow = Backend::start(|mut connection| async move {
        while connection.request().await.is_some() {
            tokio::time::sleep(Duration::from_secs(2)).await;
            connection
                .send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                .await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[slow.addr]);
    let request =
        |timeout: &str| format!("GET / HTTP/1.1\r\nHost: a\r\nBasic-Timeout: {timeout}\r\n\r\n");
    let answer = proxy.ask(&request("0.2")).await;
    assert_eq!(answer.status, 504);
    assert!(
        answer.text().contains("the client's deadline"),
        "{}",
        answer.text()
    );
    assert_eq!(proxy.ask(&request("60")).await.status, 200);
    assert_eq!(proxy.balancer.snapshot(Instant::now())[0].failures, 0);
    let reported = slow.received()[0]
        .header("basic-timeout")
        .map(str::to_owned);
    assert_eq!(reported.as_deref(), Some("0.2"));
}

#[tokio::test]
async fn a_retry_forwards_the_remaining_time() {
    let dying = Backend::start(|mut connection| async move {
        connection.request().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    })
    .await;
    let good = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[dying.addr, good.addr]);
    let request = "PUT / HTTP/1.1\r\nbasic-timeout: 50\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody";
    for _ in 0..2 {
        assert_eq!(proxy.ask(request).await.status, 200);
    }
    assert_eq!(dying.received().len(), 1);
    let reported = good.received();
    let reported: Vec<f64> = reported
        .iter()
        .map(|request| request.header("basic-timeout").unwrap().parse().unwrap())
        .collect();
    assert!(reported.contains(&50.0), "{reported:?}");
    assert!(
        reported.iter().any(|left| (20.0..=49.7).contains(left)),
        "{reported:?}"
    );
    assert!(
        good.received()
            .iter()
            .all(|request| request.body == b"body")
    );
}
