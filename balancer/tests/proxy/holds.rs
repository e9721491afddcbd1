//! The response gate is asked before the head and before the end of a response, unless the server's end releases them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;

use basic_balancer::{
    Balancer, ChangeFlag, Config, Connect, Connecting, ConnectingFlagged, EndpointId, GateFuture,
    HttpVersion, Proxy, ProxyConfig, ResponseGate, Target, Way,
};
use http::HeaderMap;
use http_body_util::BodyExt as _;

use crate::harness::http2::{Http2Client, Http2Server, request, whole};
use crate::harness::{Backend, TestProxy, endpoints, loopback};

/// Counts the holds, and fails the one with this number.
#[derive(Debug)]
struct Gate {
    holds: AtomicUsize,
    failing: usize,
}

impl ResponseGate for Gate {
    fn hold<'a>(
        &'a self,
        _: &'a EndpointId,
        _: Instant,
        _: bool,
    ) -> Option<GateFuture<'a, Result<bool, String>>> {
        let succeeds = self.holds.fetch_add(1, SeqCst) + 1 != self.failing;
        Some(Box::pin(async move {
            tokio::task::yield_now().await;
            succeeds.then_some(true).ok_or("lost".to_owned())
        }))
    }
}

struct Flagged(Target, ChangeFlag);

impl Connect for Flagged {
    fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        Box::pin(self.0.connect(version))
    }

    fn connect_flagged(&self) -> ConnectingFlagged<'_> {
        Box::pin(async {
            Ok((
                self.connect(HttpVersion::Http1).await?,
                Some(self.1.clone()),
            ))
        })
    }
}

fn gated(target: Target, failing: usize) -> (TestProxy, Arc<Gate>) {
    let (balancer, mut all) = (Balancer::new(Config::default()), endpoints(&[loopback()]));
    all[0].target = target;
    balancer.set_endpoints(all);
    let holds = AtomicUsize::new(0);
    let gate = Arc::new(Gate { holds, failing });
    let proxy = Proxy::bind(loopback(), balancer.clone(), ProxyConfig::new("test")).unwrap();
    let running = proxy.with_response_gate(Some(gate.clone())).run().unwrap();
    (TestProxy { running, balancer }, gate)
}

#[tokio::test]
async fn the_gate_is_asked_only_after_the_connection_has_raised_its_flag() {
    let (app, flag) = (Backend::answering("ok").await, ChangeFlag::default());
    let way = Way::new("flagged", Arc::new(Flagged(app.addr.into(), flag.clone())));
    let (proxy, gate) = gated(Target::Via(way), 0);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for (has_changed, holds) in [(false, 0), (true, 1), (false, 1)] {
        if has_changed {
            flag.raise();
        }
        assert_eq!(client.ask(request("GET", "/")).await.text(), "ok");
        assert_eq!(gate.holds.load(SeqCst), holds);
    }
}

#[tokio::test]
async fn the_status_of_a_call_is_withheld_if_its_changes_may_be_lost() {
    let server = Http2Server::start(|_| async {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 0.into());
        let body = whole("ok").with_trailers(async { Some(Ok(trailers)) });
        http::Response::new(body.boxed_unsync())
    })
    .await;
    let (proxy, gate) = gated(server.addr.into(), 4);
    let call = || {
        let mut call = request("POST", "/a/b");
        let kind = "application/grpc".parse().unwrap();
        call.headers_mut().insert("content-type", kind);
        call
    };
    let mut client = Http2Client::connect(proxy.addr()).await;
    assert_eq!(client.ask(call()).await.trailer("grpc-status"), Some("0"));
    assert_eq!(gate.holds.load(SeqCst), 2);
    assert!(client.try_ask(call()).await.is_err());
}
