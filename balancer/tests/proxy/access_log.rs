//! Every request logs one line, regardless of its outcome.

use std::time::Duration;

use basic_balancer::{AccessLogConfig, AccessLogFormat};

use crate::harness::http2::{Http2Client, Http2Server, request, whole};
use crate::harness::{Backend, TestProxy, eventually, get, with_body};

#[tokio::test]
async fn a_line_has_the_server_the_attempts_and_the_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let good = Backend::answering("fine").await;
    let proxy = TestProxy::with(&[crate::harness::dead_address(), good.addr], |config| {
        config.access_log = Some(AccessLogConfig {
            path: path.clone(),
            format: AccessLogFormat::Json,
            sample: 1.0,
        });
    });
    let mut client = proxy.client().await;
    assert_eq!(client.ask(&get("/first")).await.status, 200);
    assert_eq!(client.ask(&get("/second")).await.status, 200);
    proxy.balancer.set_endpoints(Vec::new());
    assert_eq!(
        client
            .ask(&with_body("POST", "/none", "", "x"))
            .await
            .status,
        503
    );
    let cutting = Backend::start(|mut connection| async move {
        connection.request().await;
        connection
            .send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
            .await;
    })
    .await;
    proxy
        .balancer
        .set_endpoints(crate::harness::endpoints(&[cutting.addr]));
    client.send(get("/cut")).await;
    client.try_response().await;

    let lines = || -> Vec<serde_json::Value> {
        let text = std::fs::read_to_string(&path).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    eventually("there are four lines", || lines().len() == 4).await;
    let lines = lines();
    let reported = |index: usize| {
        let line = &lines[index];
        let text = |name: &str| line[name].as_str().unwrap().to_owned();
        (
            text("target"),
            line["status"].as_u64().unwrap(),
            text("node"),
        )
    };
    assert_eq!(reported(0), ("/first".into(), 200, "n2".into()));
    assert_eq!(reported(1), ("/second".into(), 200, "n2".into()));
    assert_eq!(reported(2), ("/none".into(), 503, String::new()));
    assert_eq!(reported(3).0, "/cut");
    assert_eq!(lines[0]["attempts"], 2, "it met the dead server first");
    assert!(lines[0]["bytes"].as_u64().unwrap() > 4);
    assert_eq!(lines[0]["request_id"].as_str().unwrap().len(), 32);
    assert_eq!(
        (&lines[2]["cut"], &lines[3]["cut"]),
        (&false.into(), &true.into())
    );
}

#[tokio::test]
async fn a_request_refused_for_its_head_leaves_a_line_whatever_the_sample() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.client_head = Duration::from_millis(100);
        config.access_log = Some(AccessLogConfig {
            path: path.clone(),
            format: AccessLogFormat::Json,
            sample: 0.0,
        });
    });
    let long = format!("/{}", "a".repeat(16 * 1024));
    let mut client = Http2Client::connect(proxy.addr()).await;
    let answered = [
        proxy.ask("GET /old HTTP/3.0\r\n\r\n").await.status,
        proxy.ask("GET /late HTTP/1.1\r\nHost:").await.status,
        proxy.ask("\0").await.status,
        client.ask(request("GET", &long)).await.status,
    ];
    assert_eq!(answered, [505, 408, 400, 414]);
    assert_eq!(client.ask(request("GET", "/sound")).await.status, 200);

    let text = || std::fs::read_to_string(&path).unwrap();
    eventually("there are four lines", || text().lines().count() == 4).await;
    let mut reported: Vec<_> = text()
        .lines()
        .map(|line| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["client"], "127.0.0.1", "{line}");
            assert!(line["bytes"].as_u64().unwrap() > 100, "{line}");
            let target = line["target"].as_str().unwrap_or_default();
            (line["status"].as_u64().unwrap(), target.to_owned())
        })
        .collect();
    // Each worker writes its own lines, so the order varies.
    reported.sort();
    let statuses: Vec<_> = reported.iter().map(|(status, _)| *status).collect();
    assert_eq!(statuses, [400, 408, 414, 505]);
    let targets: Vec<_> = reported.iter().map(|(_, target)| target.as_str()).collect();
    assert_eq!(targets, ["", "/late", &long[..2048], "/old"]);
}

#[test]
fn a_log_that_cannot_be_written_is_refused_at_the_start_and_named() {
    let balancer = basic_balancer::Balancer::new(basic_balancer::Config::default());
    let mut config = basic_balancer::ProxyConfig::new("x");
    config.access_log = Some(AccessLogConfig {
        path: "/does/not/exist/access.log".into(),
        format: AccessLogFormat::Combined,
        sample: 1.0,
    });
    let proxy = basic_balancer::Proxy::bind(crate::harness::loopback(), balancer, config).unwrap();
    let error = proxy.run().unwrap_err().to_string();
    assert!(error.contains("/does/not/exist/access.log"), "{error}");
}

#[tokio::test]
async fn a_line_has_the_http_version_of_its_request() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let server = Http2Server::start(|_| async { http::Response::new(whole("fine")) }).await;
    let proxy = TestProxy::with(&[server.addr], |config| {
        config.access_log = Some(AccessLogConfig {
            path: path.clone(),
            format: AccessLogFormat::Json,
            sample: 1.0,
        });
    });
    let mut client = Http2Client::connect(proxy.addr()).await;
    let mut call = request("POST", "/call");
    let kind = "application/grpc".parse().unwrap();
    call.headers_mut().insert("content-type", kind);
    assert_eq!(client.ask(call).await.text(), "fine");
    // This server does not speak HTTP/1.
    assert_eq!(client.ask(request("POST", "/request")).await.status, 502);
    let lines = || std::fs::read_to_string(&path).unwrap();
    eventually("there are two lines", || lines().lines().count() == 2).await;
    for (line, target, status) in [(0, "/call", 200), (1, "/request", 502)] {
        let line: serde_json::Value =
            serde_json::from_str(lines().lines().nth(line).unwrap()).unwrap();
        assert_eq!(
            (&line["target"], &line["status"]),
            (&target.into(), &status.into())
        );
        assert_eq!(
            (&line["version"], &line["node"]),
            (&"2.0".into(), &"n1".into())
        );
        assert_eq!(
            (&line["attempts"], &line["cut"]),
            (&1.into(), &false.into())
        );
    }
}
