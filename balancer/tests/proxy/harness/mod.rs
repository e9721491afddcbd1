//! A proxy in front of test servers, and wait helpers.

pub(crate) mod backend;
pub(crate) mod client;
pub(crate) mod http2;
pub(crate) mod message;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use basic_balancer::{
    Admission, Balancer, Config, Endpoint, Proxy, ProxyConfig, RunningProxy, Target,
};

pub(crate) use backend::{Backend, Connection};
pub(crate) use client::Client;
pub(crate) use message::{Request, Response};

/// The timeout for anything that a test expects to happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A running proxy and its balancer.
pub(crate) struct TestProxy {
    pub(crate) running: RunningProxy,
    pub(crate) balancer: Balancer,
}

impl TestProxy {
    /// A proxy with default settings over `backends`, whose ids are n1, n2 and so on.
    pub(crate) fn over(backends: &[SocketAddr]) -> Self {
        Self::with(backends, |_| {})
    }

    /// A proxy with changed settings.
    pub(crate) fn with(backends: &[SocketAddr], change: impl FnOnce(&mut ProxyConfig)) -> Self {
        Self::to(
            &backends
                .iter()
                .copied()
                .map(Target::from)
                .collect::<Vec<_>>(),
            change,
        )
    }

    /// A proxy for any targets, not only socket addresses.
    pub(crate) fn to(targets: &[Target], change: impl FnOnce(&mut ProxyConfig)) -> Self {
        Self::balanced(targets, Config::default(), change)
    }

    /// A proxy with changed proxy and balancer settings.
    pub(crate) fn balanced<T: Clone + Into<Target>>(
        targets: &[T],
        config: Config,
        change: impl FnOnce(&mut ProxyConfig),
    ) -> Self {
        Self::built(targets, config, change, |proxy| proxy)
    }

    /// A proxy to which `build` adds parts before it runs.
    pub(crate) fn built<T: Clone + Into<Target>>(
        targets: &[T],
        config: Config,
        change: impl FnOnce(&mut ProxyConfig),
        build: impl FnOnce(Proxy) -> Proxy,
    ) -> Self {
        let balancer = Balancer::new(config);
        balancer.set_endpoints(endpoints(targets));
        let mut config = ProxyConfig::new("test");
        config.drain_idle = Duration::from_millis(100);
        change(&mut config);
        let proxy = Proxy::bind(loopback(), balancer.clone(), config).unwrap();
        Self {
            running: build(proxy).run().unwrap(),
            balancer,
        }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.running.local_addr()
    }

    /// A new connection to the proxy.
    pub(crate) async fn client(&self) -> Client {
        Client::connect(self.addr()).await
    }

    /// Sends these bytes on a new connection, and returns the response.
    pub(crate) async fn ask(&self, request: &str) -> Response {
        let mut client = self.client().await;
        client.send(request).await;
        client.response().await
    }

    /// The response to a request whose body is still being sent.
    pub(crate) async fn send_with_unread_body(&self) -> Response {
        let mut client = self.client().await;
        client
            .send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n")
            .await;
        client.send(vec![0; 100_000]).await;
        client.response().await
    }
}

/// Accepting endpoints n1, n2 and so on.
pub(crate) fn endpoints<T: Clone + Into<Target>>(targets: &[T]) -> Vec<Endpoint> {
    let endpoint = |(index, target): (usize, &T)| Endpoint {
        id: format!("n{}", index + 1).as_str().into(),
        target: target.clone().into(),
        weight: 100,
        local: index == 0,
        near: false,
        admission: Admission::Accepting,
    };
    targets.iter().enumerate().map(endpoint).collect()
}

pub(crate) fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// An address without a listener.
pub(crate) fn dead_address() -> SocketAddr {
    let listener = std::net::TcpListener::bind(loopback()).unwrap();
    listener.local_addr().unwrap()
}

/// A GET of `path` on a connection that stays open.
pub(crate) fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: app.example\r\n\r\n")
}

/// A request with a body of known length on a connection that stays open.
pub(crate) fn with_body(method: &str, path: &str, headers: &str, body: &str) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nHost: app.example\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Waits until `condition` holds.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "still not so: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Awaits `future`, and panics after the timeout.
pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("did not come: {what}"),
    }
}
