//! `[proxy]` settings in a running agent: balancing, limits, timeouts, access logging and TLS.
//!
//! Each node has its own settings, so that one cluster covers several configurations.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::{Answer, Client};
use basic_tests::harness::layout::NodeLayout;
use basic_tests::harness::node::Node;
use basic_tests::harness::process::Signal;
use basic_tests::harness::wait::wait_until;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::Request;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::support::{LIMIT, assert_problem};

/// Starts nodes with `lines` appended to `[proxy]`, and waits until every server is in rotation on
/// every proxy. The lines may open further tables.
async fn start(
    name: &str,
    count: u16,
    lines: impl Fn(&NodeLayout) -> String,
) -> (Cluster, Vec<Node>) {
    let cluster = Cluster::prepare(name, count).unwrap();
    cluster.layout().write().unwrap();
    for node in cluster.layout().iter() {
        let settings = fs::read_to_string(node.config_file()).unwrap();
        let proxy = format!("[proxy]\nlisten = \"{}\"\n", node.proxy());
        assert!(settings.contains(&proxy), "{settings}");
        // Keep probes from marking a server down, so that the proxies must detect failures
        // passively.
        let settings = settings
            .replace("[app]\n", "[app]\nprobes_down = 100\n")
            .replace(&proxy, &format!("{proxy}{}\n", lines(&node)));
        fs::write(node.config_file(), settings).unwrap();
    }
    let run = |node| Node::start(cluster.binaries(), node).unwrap();
    let nodes: Vec<Node> = cluster.layout().iter().map(run).collect();
    for proxy in 1..=count {
        for server in 1..=count {
            let series = format!("basic_agent_endpoint_in_rotation{{node=\"n{server}\"}}");
            wait_for(&cluster, proxy, &series, 1.0).await;
        }
    }
    (cluster, nodes)
}

/// The value of one of a node's series, named as in the `/metrics` output.
async fn metric(cluster: &Cluster, number: u16, series: &str) -> Result<f64, String> {
    let answer = Client::default()
        .get(&cluster.api(number, "/metrics"))
        .await;
    let text = answer.map_err(|error| error.to_string())?.text();
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    value.ok_or_else(|| format!("there is no {series}"))
}

/// Waits until a series of a node has this value.
async fn wait_for(cluster: &Cluster, number: u16, series: &str, wanted: f64) {
    let awaited = format!("{series} of node {number} to be {wanted}");
    wait_until(awaited, LIMIT, || async {
        match metric(cluster, number, series).await? {
            value if value == wanted => Ok(()),
            value => Err(format!("it is {value}")),
        }
    })
    .await
    .unwrap();
}

/// Asserts that each of these series is above zero on a node.
async fn assert_counted(cluster: &Cluster, number: u16, all: &[&str]) {
    for series in all {
        let value = metric(cluster, number, series).await.unwrap();
        assert!(value > 0.0, "{series} of node {number} is {value}");
    }
}

async fn get(client: &Client, url: &str, headers: &[(&str, &str)]) -> Answer {
    let mut request = Request::get(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Bytes::new()).unwrap();
    client.send(request).await.unwrap()
}

/// Asserts a 200 response, and returns the id of the node that served it.
fn answering(answer: &Answer) -> &str {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.header("basic-node").unwrap()
}

#[tokio::test]
async fn preference_hash_and_cookie_select_a_server_while_it_is_healthy() {
    let (cluster, mut nodes) = start("proxy-choice", 3, |node| {
        let choice = match node.number() {
            1 => "prefer = \"local\"",
            _ => "strategy = \"ip-hash\"\nhash = \"header:X-Tenant\"",
        };
        format!("affinity = \"cookie\"\n{choice}\n[routes.\"/whoami\"]\nresponse_timeout = \"20s\"")
    })
    .await;
    let client = Client::default();
    let urls = [1, 2, 3].map(|number| cluster.proxy(number, "/whoami"));

    for _ in 0..12 {
        let answer = get(&client, &urls[0], &[]).await;
        assert_eq!(answering(&answer), "n1", "it is preferred");
    }

    // The affinity cookie of each server that served a tenant.
    let mut cookies = BTreeMap::new();
    for tenant in 0..12 {
        let tenant = format!("tenant-{tenant}");
        let headers = [("x-tenant", tenant.as_str())];
        let first = get(&client, &urls[1], &headers).await;
        for url in [&urls[1], &urls[1], &urls[2]] {
            let again = get(&client, url, &headers).await;
            assert_eq!(answering(&again), answering(&first), "{tenant} at {url}");
        }
        let cookie = first.header("set-cookie").unwrap().split(';').next();
        cookies.insert(answering(&first).to_owned(), cookie.unwrap().to_owned());
    }
    assert_eq!(cookies.len(), 3, "all tenants met {cookies:?}");

    // Without the cookies, the first proxy would pick n1, and each of the others one fixed server.
    for (server, cookie) in &cookies {
        for url in &urls {
            let answer = get(&client, url, &[("cookie", cookie.as_str())]).await;
            assert_eq!(answering(&answer), server, "{cookie} at {url}");
        }
    }

    assert!(nodes[0].app.signal(Signal::KILL).unwrap());
    nodes[0].app.exit(LIMIT).await.unwrap();
    for _ in 0..12 {
        let answer = get(&client, &urls[0], &[]).await;
        assert_ne!(answering(&answer), "n1", "it is dead");
    }
    let series = [
        "basic_agent_proxy_requests_total",
        "basic_agent_proxy_retries_total",
        "basic_agent_endpoint_answered_total{node=\"n2\"}",
        "basic_agent_endpoint_response_duration_seconds_count{node=\"n1\",status=\"2xx\"}",
        "basic_agent_endpoint_response_duration_seconds_sum{node=\"n1\",status=\"2xx\"}",
        "basic_agent_endpoint_failures_total{node=\"n1\",kind=\"connect\"}",
        "basic_agent_endpoint_retries_total{node=\"n1\"}",
        "basic_agent_endpoint_ejections_total{node=\"n1\",reason=\"unreachable\"}",
        "basic_agent_route_response_duration_seconds_count{route=\"/whoami\",status=\"2xx\"}",
        "basic_agent_route_retries_total{route=\"/whoami\"}",
    ];
    assert_counted(&cluster, 1, &series).await;
}

/// Uploads that keep both servers busy until their last byte is sent.
struct Busy(Vec<TcpStream>);

impl Busy {
    /// Starts the uploads through this node's proxy, which allows one request per server.
    async fn through(cluster: &Cluster, number: u16) -> Self {
        let mut uploads = Vec::new();
        for _ in 0..2 {
            let proxy = cluster.node(number).proxy();
            let mut upload = TcpStream::connect(proxy).await.unwrap();
            let head = b"POST /echo HTTP/1.1\r\nHost: app.example\r\nConnection: close\r\n\
                         Content-Length: 1\r\n\r\n";
            upload.write_all(head).await.unwrap();
            uploads.push(upload);
        }
        for server in ["n1", "n2"] {
            let series = format!("basic_agent_endpoint_in_flight{{node=\"{server}\"}}");
            wait_for(cluster, number, &series, 1.0).await;
        }
        Self(uploads)
    }

    async fn end(self) {
        for mut upload in self.0 {
            upload.write_all(b"x").await.unwrap();
            let mut answer = String::new();
            upload.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        }
    }
}

fn assert_told_to_come_back(answer: &Answer) {
    assert_problem(answer, 503);
    assert_eq!(answer.header("retry-after"), Some("1"));
}

fn log_file(node: &NodeLayout) -> PathBuf {
    node.directory().join("access.log")
}

/// Waits until a node's access log has a line for each proxied request, and returns the lines.
async fn access_log(cluster: &Cluster, number: u16) -> Vec<Value> {
    let file = log_file(&cluster.node(number));
    let awaited = format!("a line for each request in {}", file.display());
    wait_until(awaited, LIMIT, || async {
        let requests = metric(cluster, number, "basic_agent_proxy_requests_total").await?;
        let text = fs::read_to_string(&file).map_err(|error| error.to_string())?;
        let lines: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
        let lines = lines.map_err(|error| error.to_string())?;
        match lines.len() as f64 == requests {
            true => Ok(lines),
            false => Err(format!("{} lines of {requests} requests", lines.len())),
        }
    })
    .await
    .unwrap()
}

#[tokio::test]
async fn limits_and_timeouts_are_enforced_and_every_request_is_logged() {
    let (cluster, _nodes) = start("proxy-limits", 2, |node| {
        let own = match node.number() {
            1 => "queue_timeout = \"200ms\"\ntrusted = [\"127.0.0.0/8\"]",
            _ => "queue_timeout = \"5m\"\nrequests_max = 3\nclient_connections_max = 5",
        };
        let log = log_file(node);
        format!(
            "app_requests_max = 1\naccess_log = \"{}\"\n{own}",
            log.display()
        )
    })
    .await;
    let client = Client::with_timeout(LIMIT);
    for number in [1, 2] {
        let url = cluster.proxy(number, "/whoami?whence");
        let answer = get(&client, &url, &[("x-forwarded-for", "203.0.113.7")]).await;
        assert_eq!(answer.status, 200);
    }

    // The client's deadline is much shorter than the proxy's own timeout.
    let hasty = [("basic-timeout", "0.3"), ("x-sample-delay", "10m")];
    let late = get(&Client::default(), &cluster.proxy(1, "/whoami"), &hasty).await;
    assert_problem(&late, 504);

    // The first proxy has a short queue timeout.
    let busy = Busy::through(&cluster, 1).await;
    let refused = get(&client, &cluster.proxy(1, "/whoami"), &[]).await;
    assert_told_to_come_back(&refused);
    busy.end().await;
    let series = [
        "basic_agent_proxy_failed_total",
        "basic_agent_proxy_queued_total",
        "basic_agent_proxy_shed_total",
    ];
    assert_counted(&cluster, 1, &series).await;

    // The second proxy has capacity for one queued request.
    let busy = Busy::through(&cluster, 2).await;
    let url = cluster.proxy(2, "/whoami");
    let crowd = async {
        wait_for(&cluster, 2, "basic_agent_proxy_waiting", 1.0).await;
        assert_told_to_come_back(&get(&client, &url, &[]).await);
        busy.end().await;
    };
    let (waited, ()) = tokio::join!(get(&client, &url, &[]), crowd);
    assert_eq!(waited.status, 200, "{}", waited.text());
    assert_counted(&cluster, 2, &["basic_agent_proxy_shed_total"]).await;

    drop(client);
    let connections = "basic_agent_proxy_connections";
    wait_for(&cluster, 2, connections, 0.0).await;
    let connect = || TcpStream::connect(cluster.node(2).proxy());
    let allowed = try_join_all((0..5).map(|_| connect())).await.unwrap();
    wait_for(&cluster, 2, connections, 5.0).await;
    let closed = Client::default().get(&url).await;
    assert!(closed.is_err(), "{closed:?}");
    assert_counted(&cluster, 2, &["basic_agent_proxy_clients_over_limit_total"]).await;
    drop(allowed);
    wait_for(&cluster, 2, connections, 0.0).await;
    assert_eq!(get(&Client::default(), &url, &[]).await.status, 200);

    // Only the first proxy trusts `X-Forwarded-For`.
    for (number, whence) in [(1, "203.0.113.7"), (2, "127.0.0.1")] {
        let lines = access_log(&cluster, number).await;
        let mut told = lines
            .iter()
            .filter(|line| line["target"] == "/whoami?whence");
        let line = told.next().unwrap();
        assert_eq!(line["client"], whence, "{line}");
        assert_eq!(line["status"], 200, "{line}");
        assert!(told.next().is_none(), "{lines:?}");
        assert!(lines.iter().any(|line| line["status"] == 503), "{lines:?}");
    }
}

/// Writes a new certificate and key, and returns a client configuration that trusts only them.
fn renew(directory: &Path) -> Arc<ClientConfig> {
    let made = rcgen::generate_simple_self_signed(["jobs.example".to_owned()]).unwrap();
    let key = directory.join("www.key");
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    fs::write(directory.join("www.pem"), made.cert.pem()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let trusting = ClientConfig::builder_with_provider(basic_peer::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    Arc::new(trusting.with_no_client_auth())
}

/// Sends a request over TLS, and returns the raw response.
async fn ask_by_tls(proxy: SocketAddr, trusting: &Arc<ClientConfig>) -> io::Result<String> {
    let stream = TcpStream::connect(proxy).await?;
    let name = ServerName::try_from("jobs.example").unwrap();
    let connector = TlsConnector::from(Arc::clone(trusting));
    let mut stream = connector.connect(name, stream).await?;
    let request = b"GET /whoami HTTP/1.1\r\nHost: jobs.example\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test]
async fn tls_clients_get_a_renewed_certificate_without_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let before = renew(directory.path());
    let (cluster, _nodes) = start("proxy-tls", 1, |_| {
        let files = directory.path().display();
        format!("tls_cert = \"{files}/www.pem\"\ntls_key = \"{files}/www.key\"")
    })
    .await;
    let proxy = cluster.node(1).proxy();
    let answer = ask_by_tls(proxy, &before).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    let plain = get(&Client::default(), &cluster.proxy(1, "/whoami"), &[]).await;
    assert_eq!(plain.status, 200);

    let next = renew(directory.path());
    let ask = || ask_by_tls(proxy, &next);
    let answer = wait_until("the new certificate", LIMIT, ask).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(ask_by_tls(proxy, &before).await.is_err());
}
