//! Handling of invalid frames. Ambiguous requests never reach a server.

use crate::harness::http2::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Frames, GOAWAY, HEADERS, PING, RST_STREAM,
    SETTINGS, WINDOW_UPDATE, block,
};
use crate::harness::{Backend, TestProxy};

/// The expected outcome of some frames.
#[derive(Debug, PartialEq, Eq)]
enum Ends {
    /// The connection has ended.
    Connection,
    /// The stream has ended.
    Stream,
    /// The request gets a response with this status.
    Request(u16),
}

use Ends::{Connection, Request, Stream};

/// Kind, flags, stream, payload.
type Sent<'a> = (u8, u8, u32, &'a [u8]);

/// The flags of a head without a body.
const ALL: u8 = END_HEADERS | END_STREAM;

type Field = (&'static str, &'static str);

const USUAL: [Field; 4] = [
    (":method", "GET"),
    (":scheme", "http"),
    (":authority", "a"),
    (":path", "/"),
];

async fn outcome(proxy: &TestProxy, frames: &[Sent<'_>]) -> Ends {
    let mut connection = Frames::connect(proxy.addr()).await;
    for (kind, flags, stream, payload) in frames {
        connection.send(*kind, *flags, *stream, payload).await;
    }
    let answer = connection.next_of(&[HEADERS, RST_STREAM, GOAWAY]).await;
    match answer.map(|frame| (frame.kind, frame.payload)) {
        None | Some((GOAWAY, _)) => Connection,
        Some((RST_STREAM, _)) => Stream,
        Some((_, block)) => Request(status(&block)),
    }
}

/// The status at the front of a block: in the table of common fields, or in Huffman's code (RFC 7541, A, B).
fn status(block: &[u8]) -> u16 {
    match block {
        [0x88, ..] => 200,
        [0x8c, ..] => 400,
        [0x48, 0x82, 0x6c, 0x01, ..] => 501,
        _ => panic!("another status: {block:x?}"),
    }
}

#[tokio::test]
async fn a_frame_out_of_place_ends_its_connection() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let get = &block(&USUAL)[..];
    let long = &[0; 16_385][..];
    let cases: &[(&str, &[Sent<'_>])] = &[
        ("a request on stream 0", &[(HEADERS, ALL, 0, get)]),
        ("a request on an even stream", &[(HEADERS, ALL, 2, get)]),
        (
            "a stream before the last",
            &[(HEADERS, END_HEADERS, 5, get), (HEADERS, ALL, 3, get)],
        ),
        ("data on stream 0", &[(DATA, END_STREAM, 0, b"x")]),
        ("data before a request", &[(DATA, END_STREAM, 1, b"x")]),
        ("a frame that is too long", &[(DATA, 0, 1, long)]),
        (
            "settings in an acknowledgement",
            &[(SETTINGS, 1, 0, &[0; 6])],
        ),
        ("settings on a stream", &[(SETTINGS, 0, 1, b"")]),
        ("a ping that is too short", &[(PING, 0, 0, &[0; 7])]),
        (
            "a window that grows by nothing",
            &[(WINDOW_UPDATE, 0, 0, &[0; 4])],
        ),
        (
            "a window that overflows",
            &[(WINDOW_UPDATE, 0, 0, &[0x7f, 255, 255, 255])],
        ),
        (
            "a continuation of nothing",
            &[(CONTINUATION, END_HEADERS, 1, get)],
        ),
        (
            "a head that is interrupted",
            &[(HEADERS, 0, 1, get), (PING, 0, 0, &[0; 8])],
        ),
        (
            "fields that cannot be decoded",
            &[(HEADERS, ALL, 1, &[0xff; 9])],
        ),
    ];
    for (what, frames) in cases {
        assert_eq!(outcome(&proxy, frames).await, Connection, "{what}");
    }
    assert_eq!(
        outcome(&proxy, &[(HEADERS, ALL, 1, get)]).await,
        Request(200)
    );
    assert!(
        backend.received().len() <= 2,
        "that one, and the one that another followed"
    );
}

#[tokio::test]
async fn an_ambiguous_head_reaches_no_server() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let with = |more: &[Field]| [&USUAL, more].concat();
    let instead = |name: &str, more: &[Field]| {
        let others = USUAL.iter().filter(|(known, _)| *known != name);
        others.chain(more).copied().collect::<Vec<_>>()
    };
    let cases = [
        ("a name in capitals", with(&[("X-Name", "x")]), Connection),
        ("a name with a space", with(&[("a b", "x")]), Connection),
        ("a name with a colon", with(&[("a:b", "x")]), Connection),
        ("a line end", with(&[("x", "a\r\nb: c")]), Connection),
        ("a zero", with(&[("x", "a\0b")]), Connection),
        ("connection", with(&[("connection", "x")]), Stream),
        ("keep-alive", with(&[("keep-alive", "x")]), Stream),
        (
            "transfer-encoding",
            with(&[("transfer-encoding", "chunked")]),
            Stream,
        ),
        ("upgrade", with(&[("upgrade", "websocket")]), Stream),
        ("te", with(&[("te", "gzip")]), Stream),
        ("two methods", with(&[(":method", "GET")]), Stream),
        ("two paths", with(&[(":path", "/")]), Stream),
        ("a status", with(&[(":status", "200")]), Stream),
        ("an invented one", with(&[(":what", "x")]), Connection),
        (
            "a path behind fields",
            [&[("x", "y")], &USUAL[..]].concat(),
            Stream,
        ),
        ("no method", instead(":method", &[]), Stream),
        ("no scheme", instead(":scheme", &[]), Stream),
        ("no path", instead(":path", &[]), Stream),
        ("an empty path", instead(":path", &[(":path", "")]), Stream),
        (
            "a path without a slash",
            instead(":path", &[(":path", "a")]),
            Stream,
        ),
        (
            "a GET of *",
            instead(":path", &[(":path", "*")]),
            Request(400),
        ),
        ("no authority", instead(":authority", &[]), Request(400)),
        (
            "a user",
            instead(":authority", &[(":authority", "u@a")]),
            Request(400),
        ),
        ("another host", with(&[("host", "b")]), Request(400)),
        (
            "two hosts",
            instead(":authority", &[("host", "a"), ("host", "b")]),
            Request(400),
        ),
        (
            "a length of nothing",
            with(&[("content-length", "5")]),
            Stream,
        ),
        (
            "a length that is none",
            with(&[("content-length", "-5")]),
            Stream,
        ),
        (
            "two lengths",
            with(&[("content-length", "0"), ("content-length", "0")]),
            Request(400),
        ),
        (
            "CONNECT",
            vec![(":method", "CONNECT"), (":authority", "a:80")],
            Request(501),
        ),
    ];
    for (what, fields, expected) in cases {
        let ended = outcome(&proxy, &[(HEADERS, ALL, 1, &block(&fields))]).await;
        assert_eq!(ended, expected, "{what}");
    }
    assert_eq!(backend.received().len(), 0);
    for fields in [
        with(&[("host", "A")]),
        instead(":authority", &[("host", "a")]),
    ] {
        let ended = outcome(&proxy, &[(HEADERS, ALL, 1, &block(&fields))]).await;
        assert_eq!(ended, Request(200), "{fields:?}");
    }
}

#[tokio::test]
async fn a_body_must_match_its_declared_length() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let head = block(&[&USUAL[1..], &[(":method", "POST"), ("content-length", "3")]].concat());
    for (parts, expected) in [
        (&["abc"][..], Request(200)),
        (&["a", "", "bc", ""], Request(200)),
        (&["ab"], Stream),
        (&["abcd"], Stream),
        (&["ab", "cd"], Stream),
    ] {
        let mut frames: Vec<Sent<'_>> = vec![(HEADERS, END_HEADERS, 1, &head)];
        frames.extend(parts.iter().map(|part| (DATA, 0, 1, part.as_bytes())));
        frames.last_mut().unwrap().1 = END_STREAM;
        assert_eq!(outcome(&proxy, &frames).await, expected, "{parts:?}");
    }
    assert_eq!(backend.received().len(), 2);
}

#[tokio::test]
async fn a_cancelled_body_is_not_forwarded_as_complete() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let head = block(&[&USUAL[1..], &[(":method", "POST")]].concat());
    for reason in [0, 8] {
        let mut connection = Frames::connect(proxy.addr()).await;
        connection.send(HEADERS, END_HEADERS, 1, &head).await;
        connection.send(DATA, 0, 1, b"half").await;
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        connection.send(RST_STREAM, 0, 1, &[0, 0, 0, reason]).await;
        connection.send(HEADERS, ALL, 3, &block(&USUAL)).await;
        let answer = connection.next_of(&[HEADERS]).await.unwrap();
        assert_eq!((answer.stream, status(&answer.payload)), (3, 200));
    }
    let received = backend.received();
    assert!(
        received.iter().all(|request| request.method == "GET"),
        "{received:?}"
    );
}

#[tokio::test]
async fn floods_end_their_connection_and_nothing_else() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let get = block(&USUAL);
    let mut resets = Frames::connect(proxy.addr()).await;
    let mut heads = Frames::connect(proxy.addr()).await;
    heads.send(HEADERS, END_STREAM, 1, &get).await;
    let more = block(&[("x", "yyyyyyyy")]).repeat(1_000);
    for round in 0..2_000 {
        resets.send(HEADERS, END_HEADERS, round * 2 + 1, &get).await;
        resets
            .send(RST_STREAM, 0, round * 2 + 1, &[0, 0, 0, 8])
            .await;
        heads.send(CONTINUATION, 0, 1, &more).await;
    }
    for connection in [&mut resets, &mut heads] {
        // The client either receives the reason, or loses it because it was still sending.
        let end = connection.next_of(&[GOAWAY]).await;
        assert!(end.is_none_or(|end| end.payload[7] != 0));
    }
    assert_eq!(
        outcome(&proxy, &[(HEADERS, ALL, 1, &get)]).await,
        Request(200)
    );
}
