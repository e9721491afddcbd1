//! The port for HTTP: what is redirected, what is answered, and what reaches the app.

use std::sync::Arc;

use basic_balancer::{Config, Https, ServerTls, Site};

use crate::harness::{Backend, Client, TestProxy, dead_address, eventually, get};
use crate::secure::certificate;

#[derive(Debug)]
struct Shop;

impl Site for Shop {
    fn challenge(&self, token: &str) -> Option<String> {
        (token == "ours").then(|| "proof".to_owned())
    }

    fn has_certificate(&self, host: &str) -> bool {
        host == "shop.test"
    }
}

#[tokio::test]
async fn only_plain_requests_for_a_name_with_a_certificate_are_redirected() {
    const OURS: &str = "/.well-known/acme-challenge/ours";
    const FOREIGN: &str = "/.well-known/acme-challenge/foreign";
    const BY_TLS: &str = "X-Forwarded-Proto: https\r\n";
    let backend = Backend::answering("app").await;
    for is_trusted in [false, true] {
        let mut ports = None;
        let proxy = TestProxy::built(
            &[backend.addr],
            Config::default(),
            |config| {
                config
                    .trusted
                    .extend(is_trusted.then(|| "127.0.0.0/8".parse::<ipnet::IpNet>().unwrap()));
            },
            |proxy| {
                ports = Some(proxy.ports());
                proxy
            },
        );
        let ports = ports.unwrap();
        let http = dead_address();
        ports.set_https(Some(Https {
            tls: ServerTls::new(certificate().0),
            http_address: Some(http),
            port: 443,
            site: Arc::new(Shop),
        }));
        ports.open(http).unwrap();
        let mut client = Client::connect(http).await;
        let behind_balancer = if is_trusted {
            "app"
        } else {
            "https://shop.test/"
        };
        for (host, path, lines, expected) in [
            ("Shop.Test", "/a?b", "", "https://Shop.Test/a?b"),
            ("shop.test", "/", BY_TLS, behind_balancer),
            ("pending.test", "/", "", "app"),
            ("shop.test", OURS, "", "proof"),
            ("shop.test", FOREIGN, "", "app"),
        ] {
            let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n");
            let response = client.ask(&request).await;
            let found = response
                .header("location")
                .map_or_else(|| response.text(), str::to_owned);
            assert_eq!(found, expected, "{request}");
        }
        assert_eq!(proxy.ask(&get(OURS)).await.text(), "proof");
        ports.close(http);
        eventually("the port is free", || {
            std::net::TcpListener::bind(http).is_ok()
        })
        .await;
    }
}
