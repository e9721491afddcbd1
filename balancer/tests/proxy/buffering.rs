//! With a spool, an endpoint gets a request only once its body has arrived.

use std::path::Path;

use basic_balancer::{Config, Spool};

use crate::harness::{Backend, TestProxy, eventually, get, with_body};

fn buffering(backend: &Backend, directory: &Path, bytes_max: u64) -> TestProxy {
    let spool = Spool::new(directory.to_owned(), bytes_max, |_| true);
    TestProxy::built(
        &[backend.addr],
        Config::default(),
        |_| {},
        |proxy| proxy.with_spool(Some(spool)),
    )
}

fn numbers(length: usize) -> String {
    let digits = (0..).flat_map(|number: u32| number.to_string().into_bytes());
    digits.take(length).map(char::from).collect()
}

#[tokio::test]
async fn a_slow_upload_occupies_no_connection_to_the_app() {
    let directory = tempfile::tempdir().unwrap();
    for (method, length) in [("POST", 10), ("POST", 1_000_000), ("PUT", 1_000_000)] {
        let backend = Backend::answering("ok").await;
        let proxy = buffering(&backend, directory.path(), 1 << 20);
        let body = numbers(length);
        let request = with_body(method, "/", "", &body);
        let (most, last) = request.split_at(request.len() - 1);
        let mut slow = proxy.client().await;
        slow.send(most).await;
        eventually("the upload has begun", || {
            proxy.running.metrics().in_flight.value() == 1
        })
        .await;
        assert_eq!(proxy.ask(&get("/other")).await.status, 200);
        assert_eq!(backend.connections(), 1, "only that of the other request");
        slow.send(last.to_owned() + &get("/pipelined")).await;
        assert_eq!(slow.response().await.status, 200);
        assert_eq!(slow.response().await.status, 200);
        let received = backend.received();
        assert!(
            received[1].body == body.as_bytes(),
            "{method} of {length} bytes"
        );
        assert_eq!(received[2].target, "/pipelined");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }
}

#[tokio::test]
async fn a_body_arrives_whole_whether_or_not_it_fits_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("missing");
    let body = numbers(600_000);
    let chunk = |data: &[u8]| {
        format!(
            "{:x};a=b\r\n{}\r\n",
            data.len(),
            str::from_utf8(data).unwrap()
        )
    };
    let chunks: String = body.as_bytes().chunks(7_001).map(chunk).collect();
    for (directory, bytes_max) in [
        (directory.path(), 1 << 30),
        (directory.path(), 200_000),
        (missing.as_path(), 1 << 30),
    ] {
        let backend = Backend::answering("ok").await;
        let proxy = buffering(&backend, directory, bytes_max);
        let mut client = proxy.client().await;
        let head = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(client.ask(head).await.status, 100);
        assert_eq!(
            client
                .ask(&format!("{chunks}0\r\nX-Sum: 7\r\n\r\n"))
                .await
                .status,
            200
        );
        let received = backend.received().remove(0);
        assert!(
            received.body == body.as_bytes(),
            "{bytes_max} bytes in {directory:?}"
        );
        assert_eq!(received.trailers.len(), 1);
    }
}
