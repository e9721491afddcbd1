//! What a client receives for each kind of upstream response.
//!
//! In each case a server sends fixed bytes and closes. A possibly truncated response must not look
//! complete, and an invalid one must not reach the client.

use crate::harness::{Backend, TestProxy, get};

/// What a client gets.
#[derive(Debug, PartialEq, Eq)]
enum Gets {
    /// A whole response.
    Whole(u16, &'static str),
    /// A response that breaks off.
    Cut(&'static str),
    /// The proxy's own word that the server failed.
    BadGateway,
}

use Gets::{BadGateway, Cut, Whole};

const CASES: &[(&str, Gets)] = &[
    // The length of a body, and who says it.
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokmore",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 002\r\n\r\nok",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
        Whole(200, ""),
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nok",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: -2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: +2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 0x2\r\n\r\nok",
        BadGateway,
    ),
    ("HTTP/1.1 200 OK\r\nContent-Length:\r\n\r\nok", BadGateway),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 99999999999999999999\r\n\r\nok",
        BadGateway,
    ),
    ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok", Cut("ok")),
    ("HTTP/1.1 200 OK\r\n\r\nok", Whole(200, "ok")),
    ("HTTP/1.0 200 OK\r\n\r\nok", Whole(200, "ok")),
    // Chunks.
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: CHUNKED\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\n0;c\r\nX-T: 1\r\n\r\n",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n",
        Cut("ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n",
        Cut("ok"),
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nokay\r\n0\r\n\r\n",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\nok\n0\n\n",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n-1\r\nok\r\n0\r\n\r\n",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: identity\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        BadGateway,
    ),
    (
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        BadGateway,
    ),
    // No body, whatever the head says.
    (
        "HTTP/1.1 204 No Content\r\nContent-Length: 2\r\n\r\n",
        Whole(204, ""),
    ),
    (
        "HTTP/1.1 304 Not Modified\r\nTransfer-Encoding: chunked\r\n\r\n",
        Whole(304, ""),
    ),
    // Statuses, known or not.
    (
        "HTTP/1.1 200\r\nContent-Length: 2\r\n\r\nok",
        Whole(200, "ok"),
    ),
    (
        "HTTP/1.1 299 Odd\r\nContent-Length: 2\r\n\r\nok",
        Whole(299, "ok"),
    ),
    (
        "HTTP/1.1 999 Odder\r\nContent-Length: 2\r\n\r\nok",
        Whole(999, "ok"),
    ),
    (
        "HTTP/1.1 99 Short\r\nContent-Length: 2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 2000 Long\r\nContent-Length: 2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n",
        BadGateway,
    ),
    (
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        Whole(200, "ok"),
    ),
    ("HTTP/1.1 100 Continue\r\n\r\n", BadGateway),
    // What is no response.
    ("", BadGateway),
    ("\r\n", BadGateway),
    ("HTTP/1.1 200 OK\r\nContent-Le", BadGateway),
    ("HTTP/2.0 200 OK\r\nContent-Length: 2\r\n\r\nok", BadGateway),
    ("SSH-2.0-OpenSSH_9.2\r\n", BadGateway),
    ("\x15\x03\x01\x00\x02\x02\x50", BadGateway),
    ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", BadGateway),
    (
        "HTTP/1.1 200 OK\r\nContent-Length : 2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nX: a\r\n folded\r\nContent-Length: 2\r\n\r\nok",
        BadGateway,
    ),
    (
        "HTTP/1.1 200 OK\r\nX: a\0b\r\nContent-Length: 2\r\n\r\nok",
        BadGateway,
    ),
];

#[tokio::test]
async fn every_answer_of_a_server_has_its_one_meaning_for_the_client_and_is_counted() {
    for (sent, expected) in CASES {
        let backend = Backend::start(move |mut connection| async move {
            connection.request().await;
            connection.send(sent).await;
        })
        .await;
        let proxy = TestProxy::over(&[backend.addr]);
        let response = proxy.ask(&get("/")).await;
        let text = response.text();
        let got = match response.status {
            502 => BadGateway,
            status if response.is_whole => Whole(status, text.leak()),
            _ => Cut(text.leak()),
        };
        assert_eq!(got, *expected, "{sent:?}");
        let metrics = proxy.running.metrics();
        let counted = (metrics.failed.value(), metrics.responses_cut.value());
        let counts = match expected {
            BadGateway => (1, 0),
            Cut(_) => (0, 1),
            Whole(..) => (0, 0),
        };
        assert_eq!(counted, counts, "{sent:?}");
    }
}
