//! Bodies are streamed, and arrive complete or detectably truncated.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::harness::{Backend, Request, TestProxy, eventually, get, soon, with_body};

/// Some MiB that do not repeat at any power of two.
fn large() -> Vec<u8> {
    (0..5_000_011u32).map(|index| (index % 251) as u8).collect()
}

fn chunked(body: &[u8], size: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for chunk in body.chunks(size) {
        bytes.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        bytes.extend_from_slice(chunk);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes.extend_from_slice(b"0\r\n\r\n");
    bytes
}

/// A server that responds with the hash of each body.
async fn hashing() -> Backend {
    Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            connection
                .answer(&blake3::hash(&request.body).to_string())
                .await;
        }
    })
    .await
}

#[tokio::test]
async fn large_uploads_arrive_whole_however_they_are_framed() {
    let backend = hashing().await;
    let proxy = TestProxy::over(&[backend.addr]);
    let body = large();
    let hash = blake3::hash(&body).to_string();
    for method in ["POST", "PUT"] {
        let head = format!("{method} / HTTP/1.1\r\nHost: a\r\n");
        let framings = [
            (
                format!("Content-Length: {}\r\n\r\n", body.len()),
                body.clone(),
            ),
            (
                "Transfer-Encoding: chunked\r\n\r\n".to_owned(),
                chunked(&body, 70_001),
            ),
        ];
        for (framing, bytes) in framings {
            let mut client = proxy.client().await;
            client.send(head.clone() + &framing).await;
            client.send(&bytes).await;
            assert_eq!(client.response().await.text(), hash, "{method} {framing}");
        }
    }
}

#[tokio::test]
async fn small_chunked_bodies_of_any_method_arrive_whole() {
    let backend = hashing().await;
    let proxy = TestProxy::over(&[backend.addr]);
    for body in ["", "some bytes"] {
        for method in ["GET", "DELETE", "POST", "PUT"] {
            let chunks = String::from_utf8(chunked(body.as_bytes(), 3)).unwrap();
            let head =
                format!("{method} / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n");
            let response = proxy.ask(&(head + &chunks)).await;
            assert_eq!(
                response.text(),
                blake3::hash(body.as_bytes()).to_string(),
                "{method}"
            );
        }
    }
}

#[tokio::test]
async fn large_downloads_arrive_whole_however_they_are_framed() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let body = large();
            if request.target == "/chunked" {
                connection
                    .send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                    .await;
                connection.send(chunked(&body, 40_003)).await;
            } else if request.target == "/length" {
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
                connection.send(head).await;
                connection.send(&body).await;
            } else {
                connection.send("HTTP/1.0 200 OK\r\n\r\n").await;
                connection.send(&body).await;
                return;
            }
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    for path in ["/chunked", "/length", "/until-the-end"] {
        let response = client.ask(&get(path)).await;
        assert!(response.is_whole, "{path}");
        assert_eq!(
            blake3::hash(&response.body),
            blake3::hash(&large()),
            "{path}"
        );
    }
}

#[tokio::test]
async fn responses_without_body_are_passed_with_their_headers_and_nothing_hangs() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let response = match request.target.as_str() {
                "/length" => "HTTP/1.1 200 OK\r\nContent-Length: 12345\r\n\r\n",
                "/chunked" => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
                "/204" => "HTTP/1.1 204 No Content\r\n\r\n",
                "/304" => "HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\nContent-Length: 5\r\n\r\n",
                _ => "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
            };
            connection.send(response).await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    for (path, length) in [
        ("/length", Some("12345")),
        ("/chunked", None),
        ("/empty", Some("0")),
    ] {
        client
            .send(format!("HEAD {path} HTTP/1.1\r\nHost: a\r\n\r\n"))
            .await;
        let response = client.response_to_head().await;
        assert_eq!(
            (response.status, response.header("content-length")),
            (200, length),
            "{path}"
        );
    }
    for status in [204, 304] {
        let response = client.ask(&get(&format!("/{status}"))).await;
        assert_eq!((response.status, response.body.len()), (status, 0));
        assert_eq!(response.header("transfer-encoding"), None);
    }
    assert_eq!(
        client.ask(&get("/empty")).await.header("content-length"),
        Some("0")
    );
}

#[tokio::test]
async fn a_client_that_expects_100_continue_gets_it() {
    let backend = hashing().await;
    let proxy = TestProxy::over(&[backend.addr]);
    for method in ["POST", "PUT"] {
        let mut client = proxy.client().await;
        let head = format!(
            "{method} / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n"
        );
        client.send(head).await;
        assert_eq!(client.response().await.status, 100, "{method}");
        client.send("body").await;
        assert_eq!(
            client.response().await.text(),
            blake3::hash(b"body").to_string(),
            "{method}"
        );
    }
    assert!(
        backend
            .received()
            .iter()
            .all(|request| request.header("expect").is_none())
    );
}

#[tokio::test]
async fn a_truncated_response_is_visible_as_truncated() {
    let cases = [
        ("1.1", "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc"),
        (
            "1.1",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        ),
        // An HTTP/1.0 client takes a close for the end of the body, so truncation needs a reset.
        (
            "1.0",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        ),
    ];
    for (version, partial) in cases {
        let backend = Backend::start(move |mut connection| async move {
            connection.request().await;
            connection.send(partial).await;
            // The head is sent separately, so that the failure happens in the body.
            connection.request().await;
        })
        .await;
        let proxy = TestProxy::with(&[backend.addr], |config| {
            config.timeouts.body_idle = Duration::from_millis(300);
        });
        let response = proxy
            .ask(&format!("GET / HTTP/{version}\r\nHost: a\r\n\r\n"))
            .await;
        assert_eq!(response.status, 200, "{partial:?}");
        assert!(
            !response.is_whole,
            "HTTP/{version} client took {partial:?} for whole"
        );
        let metrics = proxy.running.metrics();
        eventually("the cut is counted", || metrics.responses_cut.value() == 1).await;
    }
}

/// Malformed chunks after the head can only truncate the response. Those that arrive with the head
/// count as no response at all (`retries.rs`).
#[tokio::test]
async fn chunks_that_break_after_the_beginning_cut_the_response() {
    let (seen, mut is_seen) = mpsc::channel::<()>(1);
    let is_seen = std::sync::Mutex::new(Some(async move { is_seen.recv().await }));
    let backend = Backend::start(move |mut connection| {
        let is_seen = is_seen.lock().unwrap().take();
        async move {
            connection.request().await;
            let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n";
            connection.send(head).await;
            is_seen.expect("one connection").await;
            connection.send("zz\r\n").await;
            connection.closed().await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(get("/")).await;
    let mut begun = String::new();
    // The line break tells the chunk from the same letters in the random request id.
    while !begun.ends_with("\r\nabc") {
        begun.push(char::from(
            soon("a byte", client.stream.read_u8()).await.unwrap(),
        ));
    }
    seen.send(()).await.unwrap();
    let mut rest = Vec::new();
    let _ = soon("the end", client.stream.read_to_end(&mut rest)).await;
    assert_eq!(String::from_utf8(rest).unwrap().trim(), "");
    assert_eq!(proxy.running.metrics().responses_cut.value(), 1);
}

#[tokio::test]
async fn events_reach_the_client_while_the_stream_stays_open() {
    let (next, events) = mpsc::channel::<&str>(1);
    let events = std::sync::Mutex::new(Some(events));
    let backend = Backend::start(move |mut connection| {
        let events = events.lock().unwrap().take();
        async move {
            connection.request().await;
            let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n";
            connection.send(head).await;
            let mut events = events.expect("one connection");
            while let Some(event) = events.recv().await {
                connection.send(event).await;
            }
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(get("/events")).await;
    let mut seen = String::new();
    for event in ["data: one\n\n", "data: two\n\n"] {
        next.send(event).await.unwrap();
        // The next event is sent only when this one is here.
        while !seen.contains(event) {
            let byte = soon("an event", client.stream.read_u8()).await.unwrap();
            seen.push(char::from(byte));
        }
    }
}

#[tokio::test]
async fn a_server_that_does_not_read_slows_the_client_down() {
    let backend = Backend::start(|mut connection| async move {
        Request::read_head(&mut connection.stream).await;
        std::future::pending::<()>().await;
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let client = proxy.client().await;
    let mut stream = client.stream.into_inner();
    let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let block = vec![0; 64 * 1024];
    let mut sent = 0;
    while let Ok(written) =
        tokio::time::timeout(Duration::from_millis(700), stream.write(&block)).await
    {
        sent += written.unwrap();
        assert!(sent < 64 * 1024 * 1024, "somebody is taking it all in");
    }
}

#[tokio::test]
async fn a_client_that_leaves_frees_the_server() {
    let (left, mut is_left) = mpsc::channel::<()>(1);
    let backend = Backend::start(move |mut connection| {
        let left = left.clone();
        async move {
            connection.request().await;
            connection.closed().await;
            let _ = left.send(()).await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(get("/slow")).await;
    eventually("the request arrives", || backend.received().len() == 1).await;
    drop(client);
    soon("the server is freed", is_left.recv()).await;
}

#[tokio::test]
async fn a_client_that_leaves_a_silent_stream_of_events_frees_the_server() {
    let (left, mut is_left) = mpsc::channel::<()>(1);
    let backend = Backend::start(move |mut connection| {
        let left = left.clone();
        async move {
            connection.request().await;
            let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n: hello\n\n";
            connection.send(head).await;
            connection.closed().await;
            let _ = left.send(()).await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(get("/events")).await;
    soon("the stream begins", client.stream.read_u8())
        .await
        .unwrap();
    drop(client);
    soon("the server is freed", is_left.recv()).await;
}

#[tokio::test]
async fn a_client_that_half_closes_still_gets_its_response() {
    let backend = Backend::start(|mut connection| async move {
        while connection.request().await.is_some() {
            // Long enough for the proxy to notice.
            tokio::time::sleep(Duration::from_millis(400)).await;
            connection.answer("late").await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(get("/a") + &get("/b")).await;
    client.stream.shutdown().await.unwrap();
    assert_eq!(client.response().await.text(), "late");
    assert_eq!(client.response().await.text(), "late");
    assert!(client.sees_end().await);
}

#[tokio::test]
async fn an_early_response_is_forwarded() {
    let backend = Backend::start(|mut connection| async move {
        Request::read_head(&mut connection.stream).await;
        let answer = "HTTP/1.1 413 Too Large\r\nConnection: close\r\nContent-Length: 3\r\n\r\nbig";
        connection.send(answer).await;
        connection.closed().await;
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let response = proxy.send_with_unread_body().await;
    assert_eq!((response.status, response.text().as_str()), (413, "big"));
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            connection
                .answer(&format!("{}{}", request.target, request.body.len()))
                .await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    let requests = [
        get("/a"),
        with_body("POST", "/b", "", "xx"),
        "PUT /c HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nxxx\r\n0\r\n\r\n"
            .into(),
        get("/d"),
    ];
    client.send(requests.concat()).await;
    for expected in ["/a0", "/b2", "/c3", "/d0"] {
        assert_eq!(client.response().await.text(), expected);
    }
}

/// A server that responds with one allowed and one forbidden trailer.
async fn with_trailers() -> Backend {
    Backend::start(|mut connection| async move {
        while connection.request().await.is_some() {
            connection
                .send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n")
                .await;
            connection
                .send("2\r\nok\r\n0\r\nX-T: 1\r\nContent-Length: 9\r\n\r\n")
                .await;
        }
    })
    .await
}

#[tokio::test]
async fn trailers_are_forwarded_except_for_framing_and_routing_fields() {
    let backend = with_trailers().await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTE: gzip, trailers\r\nTrailer: X-T\r\n\
                Transfer-Encoding: chunked\r\n\r\n";
    let trailers = "X-T: 1\r\nHost: evil\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n";
    // One body that is buffered for retries, and one that is streamed.
    for length in [2, 100_000] {
        let body = format!("{length:x}\r\n{}\r\n0\r\n", "x".repeat(length));
        let response = client.ask(&format!("{head}{body}{trailers}")).await;
        assert_eq!(response.text(), "ok");
        assert_eq!(response.header("trailer"), Some("X-T"));
        assert_eq!(response.trailers, ["X-T: 1"]);
        let seen = backend.received().pop().unwrap();
        assert_eq!(seen.header("te"), Some("trailers"));
        assert_eq!(seen.header("connection"), Some("TE"));
        assert_eq!(
            (seen.body.len(), &*seen.trailers),
            (length, &["X-T: 1".to_owned()][..])
        );
    }
}

#[tokio::test]
async fn a_trailer_that_connection_names_goes_no_further() {
    let backend = with_trailers().await;
    let proxy = TestProxy::over(&[backend.addr]);
    let body = "POST / HTTP/1.1\r\nHost: a\r\nConnection: X-Secret\r\n\
                Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nX-Secret: 1\r\n\r\n";
    assert_eq!(proxy.ask(body).await.text(), "ok");
    let seen = backend.received().pop().unwrap();
    assert_eq!((&*seen.body, seen.trailers.len()), (&b"hi"[..], 0));
}

#[tokio::test]
async fn a_client_of_http_1_0_gets_the_data_without_trailers() {
    let backend = with_trailers().await;
    let proxy = TestProxy::over(&[backend.addr]);
    let response = proxy.ask("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert_eq!(response.text(), "ok");
}

/// A dead host acknowledges nothing. To the kernel, a server that stops reading for a while looks
/// similar.
#[tokio::test]
async fn a_long_body_may_wait_unread_for_longer_than_a_host_may_be_silent() {
    let backend = Backend::start(|mut connection| async move {
        tokio::time::sleep(Duration::from_secs(3)).await;
        connection.request().await;
        connection.answer("ok").await;
    })
    .await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.unheard = Duration::from_secs(1);
    });
    let body = "x".repeat(4_000_000);
    let response = proxy.ask(&with_body("POST", "/", "", &body)).await;
    assert_eq!((response.status, response.text()), (200, "ok".into()));
    assert_eq!(backend.received()[0].body.len(), body.len());
}
