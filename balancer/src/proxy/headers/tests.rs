use super::*;
use crate::http1::HeaderSlots;

const RANDOMS: Randoms = Randoms { trace: 2 };

/// The head that an endpoint receives for a request with `Host` and these header lines.
fn forwarded(trust: bool, lines: &[(&str, &str)]) -> Head {
    upgraded(trust, None, lines)
}

fn upgraded(trust: bool, upgrade: Option<&[u8]>, lines: &[(&str, &str)]) -> Head {
    let lines: String = lines
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let sent = format!("GET /a?b HTTP/1.1\r\nHost: a.example:8080\r\n{lines}\r\n");
    let mut slots = HeaderSlots::new();
    let (request, _) = Request::parse(sent.as_bytes(), &mut slots)
        .unwrap()
        .unwrap();
    let trusted = ["192.0.2.0/24", "2001:db8::/32"].map(|network| network.parse().unwrap());
    let hop = Hop::new(
        "n1",
        Vec::from(trusted).split_off(if trust { 0 } else { 2 }),
    );
    let client = hop.client("192.0.2.7".parse().unwrap(), Protocols::default());
    let mut out = Vec::new();
    hop.write_request(
        &mut out,
        &request,
        &client,
        upgrade,
        RANDOMS,
        &mut RequestId::default(),
    );
    Head::new(&out)
}

/// The head that a client receives for this response head.
fn answered(sent: &str, change: impl FnOnce(&mut Reply<'_>)) -> Head {
    let mut slots = HeaderSlots::new();
    let (response, _) = Response::parse(sent.as_bytes(), &mut slots, false)
        .unwrap()
        .unwrap();
    let mut id = RequestId::default();
    id.set(Some(b"id-1"), &Trace::new(None, RANDOMS));
    let mut reply = Reply {
        is_http10: false,
        closes: false,
        node: "n1",
        affinity: None,
        request_id: &id,
        date: b"Thu, 01 Jan 1970 00:00:00 GMT",
    };
    change(&mut reply);
    let mut out = Vec::new();
    write_response(&mut out, &response, &reply);
    Head::new(&out)
}

/// A head, parsed as simply as possible.
#[derive(Debug)]
struct Head {
    first: String,
    lines: Vec<(String, String)>,
}

impl Head {
    fn new(bytes: &[u8]) -> Self {
        let text = str::from_utf8(bytes).unwrap();
        let mut lines = text.strip_suffix("\r\n\r\n").unwrap().split("\r\n");
        let first = lines.next().unwrap().to_owned();
        let lines = lines.map(|line| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.to_ascii_lowercase(), value.to_owned())
        });
        Self {
            first,
            lines: lines.collect(),
        }
    }

    /// The values of this field, with a bar between them.
    fn get(&self, name: &str) -> String {
        let named = self.lines.iter().filter(|(known, _)| known == name);
        let values: Vec<&str> = named.map(|(_, value)| value.as_str()).collect();
        values.join("|")
    }
}

#[test]
fn hop_by_hop_headers_are_removed() {
    let head = forwarded(
        false,
        &[
            ("connection", "close, X-Mine ,bad name,"),
            ("connection", "x-yours"),
            ("keep-alive", "timeout=5"),
            ("proxy-connection", "keep-alive"),
            ("te", "gzip"),
            ("upgrade", "h2c"),
            ("expect", "100-continue"),
            ("x-mine", "1"),
            ("x-yours", "1"),
            ("x-kept", "1"),
        ],
    );
    for name in [
        "connection",
        "keep-alive",
        "proxy-connection",
        "te",
        "upgrade",
        "expect",
        "x-mine",
        "x-yours",
    ] {
        assert_eq!(head.get(name), "", "{name}");
    }
    assert_eq!(head.get("x-kept"), "1");
    assert_eq!(head.first, "GET /a?b HTTP/1.1");
}

#[test]
fn the_connection_header_cannot_remove_essential_headers() {
    let head = forwarded(
        false,
        &[
            (
                "connection",
                "host, content-length, authorization, idempotency-key, x-forwarded-for, via, cookie",
            ),
            ("content-length", "5"),
            ("authorization", "Bearer x"),
            ("idempotency-key", "k"),
            ("cookie", "a=b"),
        ],
    );
    for name in [
        "host",
        "content-length",
        "authorization",
        "idempotency-key",
        "x-forwarded-for",
        "via",
        "cookie",
    ] {
        assert_ne!(head.get(name), "", "{name}");
    }
}

/// Canonical lines are copied verbatim; all others must be normalized.
#[test]
fn a_head_is_normalized_however_it_was_written() {
    let unusual = "GET http://a?x=y HTTP/1.1\r\nHOST:a\r\nX-Tab:\t1 \r\nX-Empty:\r\nTE: x\r\n\
                   X-Plain: 2\r\nX-Wide:   3\r\nX-Last: 4\r\n\r\n";
    let mut slots = HeaderSlots::new();
    let (request, _) = Request::parse(unusual.as_bytes(), &mut slots)
        .unwrap()
        .unwrap();
    let hop = Hop::new("n1", Vec::new());
    let client = hop.client("192.0.2.7".parse().unwrap(), Protocols::default());
    let mut out = Vec::new();
    hop.write_request(
        &mut out,
        &request,
        &client,
        None,
        RANDOMS,
        &mut RequestId::default(),
    );
    let text = String::from_utf8(out).unwrap();
    let begin = "GET /?x=y HTTP/1.1\r\nHOST: a\r\nX-Tab: 1\r\nX-Empty: \r\nX-Plain: 2\r\n\
                 X-Wide: 3\r\nX-Last: 4\r\nX-Forwarded-For: 192.0.2.7\r\n";
    assert!(text.starts_with(begin), "{text}");
    let old = "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(answered(old, |_| {}).first, "HTTP/1.1 200 OK");
    assert_eq!(
        answered("HTTP/1.1 200\r\nA: b\r\n\r\n", |_| {}).first,
        "HTTP/1.1 200 "
    );
}

#[test]
fn each_request_of_a_connection_forwards_its_own_host() {
    let hop = Hop::new("n1", Vec::new());
    let client = hop.client("192.0.2.7".parse().unwrap(), Protocols::default());
    let long = "a".repeat(HOST_CHARS_MAX + 1);
    for host in ["a", "a", "b", &long, "b"] {
        let sent = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let mut slots = HeaderSlots::new();
        let (request, _) = Request::parse(sent.as_bytes(), &mut slots)
            .unwrap()
            .unwrap();
        let (mut out, id) = (Vec::new(), &mut RequestId::default());
        hop.write_request(&mut out, &request, &client, None, RANDOMS, id);
        assert_eq!(Head::new(&out).get("x-forwarded-host"), host);
        // Otherwise a client could make the cache arbitrarily large.
        assert!(client.cached.borrow().host.len() <= HOST_CHARS_MAX);
    }
}

#[test]
fn the_chain_of_proxies_is_continued_on_one_line() {
    let head = forwarded(
        true,
        &[
            ("x-forwarded-for", "198.51.100.1"),
            ("x-forwarded-for", "198.51.100.2"),
            ("via", "1.1 front"),
        ],
    );
    assert_eq!(
        head.get("x-forwarded-for"),
        "198.51.100.1, 198.51.100.2, 192.0.2.7"
    );
    assert_eq!(head.get("via"), "1.1 front, 1.1 basic-agent-n1");
    assert_eq!(
        head.get("forwarded"),
        "for=192.0.2.7;host=\"a.example:8080\";proto=http"
    );
}

#[test]
fn only_trusted_clients_set_the_original_host_and_scheme() {
    let sent = [
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "b.example"),
    ];
    let untrusted = forwarded(false, &sent);
    assert_eq!(untrusted.get("x-forwarded-proto"), "http");
    assert_eq!(untrusted.get("x-forwarded-host"), "a.example:8080");
    let trusted = forwarded(true, &sent);
    assert_eq!(trusted.get("x-forwarded-proto"), "https");
    assert_eq!(trusted.get("x-forwarded-host"), "b.example");
    assert_eq!(forwarded(true, &[]).get("x-forwarded-proto"), "http");
}

#[test]
fn trace_headers_pass_unchanged() {
    let head = forwarded(false, &[("traceparent", "x"), ("tracestate", "a=b")]);
    assert_eq!(head.get("traceparent"), "x");
    assert_eq!(head.get("tracestate"), "a=b");
}

#[test]
fn forwarding_headers_pass_from_trusted_clients_only() {
    for name in [
        "forwarded",
        "x-forwarded-for",
        "x-forwarded-port",
        "x-forwarded-prefix",
    ] {
        for trusted in [false, true] {
            let head = forwarded(trusted, &[(name, "claim")]);
            assert_eq!(head.get(name).contains("claim"), trusted, "{name}");
        }
    }
}

#[test]
fn a_forwarding_header_with_other_punctuation_never_passes() {
    for name in [
        "x_forwarded_proto",
        "x-forwarded_for",
        "x.forwarded.port",
        "x-forwarded-client_cert",
        "x_real_ip",
        "x-real.ip",
        "x~real+ip",
    ] {
        for trusted in [false, true] {
            let head = forwarded(trusted, &[(name, "claim")]);
            assert!(!head.get(name).contains("claim"), "{name}");
        }
    }
    for name in ["x_real_name", "x_api_key", "xforwarded_for"] {
        assert_eq!(forwarded(false, &[(name, "kept")]).get(name), "kept");
    }
}

#[test]
fn a_trusted_proxy_is_not_contradicted() {
    let head = forwarded(
        true,
        &[("x-forwarded-proto", "https"), ("x-forwarded-host", "b")],
    );
    assert_eq!(
        head.get("forwarded"),
        "for=192.0.2.7;host=\"b\";proto=https"
    );
    let head = forwarded(true, &[("forwarded", "host=\"b\";Proto=https")]);
    assert_eq!(head.get("x-forwarded-proto"), "https");
    assert_eq!(head.get("x-forwarded-host"), "b");
    let malformed = [
        ("x-forwarded-proto", "a;b"),
        ("x-forwarded-host", "\""),
        ("forwarded", "for=\"open"),
    ];
    assert_eq!(
        forwarded(true, &malformed).get("forwarded"),
        forwarded(true, &[]).get("forwarded")
    );
}

#[test]
fn a_request_that_comes_back_is_recognised_by_its_instance_only() {
    let has_seen = |via: &str| {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nVia: {via}\r\n\r\n");
        let mut slots = HeaderSlots::new();
        let (request, _) = Request::parse(head.as_bytes(), &mut slots)
            .unwrap()
            .unwrap();
        Hop::new("n1", Vec::new()).has_seen(&request.fields)
    };
    assert!(has_seen("1.0 x, 1.1  basic-agent-n1 (comment)"));
    assert!(!has_seen("1.1 basic-agent-n10, 1.1 basic-agent-n2"));
    assert!(!has_seen(",, basic-agent-n1"));
}

#[test]
fn a_request_is_framed_once_and_by_a_plain_number() {
    assert_eq!(forwarded(false, &[]).get("content-length"), "");
    let length = forwarded(false, &[("content-length", "007")]);
    assert_eq!(length.get("content-length"), "7");
    let chunked = forwarded(false, &[("transfer-encoding", "Chunked")]);
    assert_eq!(chunked.get("transfer-encoding"), "chunked");
}

#[test]
fn an_upgrade_is_asked_for_only_where_it_may_be() {
    let sent = [("connection", "Upgrade"), ("upgrade", "websocket")];
    let head = upgraded(false, Some(b"websocket"), &sent);
    assert_eq!(
        (head.get("connection"), head.get("upgrade")),
        ("upgrade".into(), "websocket".into())
    );
    let head = upgraded(false, None, &sent);
    assert_eq!(
        (head.get("connection"), head.get("upgrade")),
        (String::new(), String::new())
    );
}

#[test]
fn a_response_is_framed_once_and_names_its_server() {
    for (said, expected) in [("5", "5"), ("005", "5"), ("0", "0")] {
        let sent = format!("HTTP/1.1 200 OK\r\nContent-Length: {said}\r\n\r\n");
        assert_eq!(answered(&sent, |_| {}).get("content-length"), expected);
    }
    let both = answered(
        "HTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\nBasic-Node: x\r\n\r\n",
        |_| {},
    );
    assert_eq!(both.first, "HTTP/1.1 200 Fine");
    assert_eq!(both.get("transfer-encoding"), "chunked");
    assert_eq!(both.get("content-length"), "");
    assert_eq!(
        (both.get("basic-node"), both.get("x-request-id")),
        ("n1".into(), "id-1".into())
    );
    let twice = answered(
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 5\r\nDate: x\r\n\r\n",
        |reply| reply.node = "n 1ü",
    );
    assert_eq!(
        (twice.get("content-length"), twice.get("date")),
        ("5".into(), "x".into())
    );
    assert_eq!(twice.get("basic-node"), "n?1?");
}

#[test]
fn closing_is_signalled_in_the_clients_protocol_version() {
    let sent = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n";
    let head = answered(sent, |_| {});
    assert_eq!(head.get("connection"), "");
    assert_eq!(
        answered(sent, |reply| reply.closes = true).get("connection"),
        "close"
    );
    let old = answered(sent, |reply| reply.is_http10 = true);
    assert_eq!(
        (old.first.as_str(), old.get("transfer-encoding")),
        ("HTTP/1.0 200 OK", String::new())
    );
    assert_eq!(old.get("connection"), "keep-alive");
}

#[test]
fn what_is_added_to_a_response_is_bounded() {
    let sent = "HTTP/1.1 200 OK\r\n\r\n";
    let mut id = RequestId::default();
    id.set(Some("i".repeat(128).as_bytes()), &Trace::new(None, RANDOMS));
    let node = "n".repeat(10_000);
    let mut slots = HeaderSlots::new();
    let (response, _) = Response::parse(sent.as_bytes(), &mut slots, false)
        .unwrap()
        .unwrap();
    let mut out = Vec::new();
    let reply = Reply {
        is_http10: false,
        closes: true,
        node: &node,
        affinity: None,
        request_id: &id,
        date: b"Thu, 01 Jan 1970 00:00:00 GMT",
    };
    write_response(&mut out, &response, &reply);
    assert!(out.len() <= sent.len() + 1024, "{}", out.len());
}

#[test]
fn the_client_address_comes_from_trusted_proxies_only() {
    let networks = ["192.0.2.0/24", "2001:db8::/32"].map(|network| network.parse().unwrap());
    let hop = Hop::new("n1", networks.into());
    let origin = |client: &str, forwarded: &str| {
        let sent = format!("GET / HTTP/1.1\r\nHost: a\r\n{forwarded}\r\n");
        let mut slots = HeaderSlots::new();
        let (request, _) = Request::parse(sent.as_bytes(), &mut slots)
            .unwrap()
            .unwrap();
        let client = hop.client(client.parse().unwrap(), Protocols::default());
        let origin = hop.origin(&client, &request.fields).into_owned();
        assert_eq!(hop.key(&client, &request.fields), seed(origin.as_bytes()));
        origin
    };
    for (client, forwarded, expected) in [
        ("192.0.2.7", "", "192.0.2.7"),
        ("192.0.2.7", "X-Forwarded-For: 10.0.0.1\r\n", "10.0.0.1"),
        (
            "::ffff:192.0.2.7",
            "X-Forwarded-For: 10.0.0.1:80\r\n",
            "10.0.0.1",
        ),
        (
            "192.0.2.7",
            "X-Forwarded-For: 1.1.1.1, 10.0.0.1\r\n",
            "10.0.0.1",
        ),
        (
            "192.0.2.7",
            "X-Forwarded-For: 1.1.1.1, 10.0.0.1\r\nX-Forwarded-For: 2001:db8::1, [2001:db8::2]\r\n",
            "10.0.0.1",
        ),
        ("192.0.2.7", "X-Forwarded-For: 192.0.2.1\r\n", "192.0.2.1"),
        (
            "192.0.2.7",
            "X-Forwarded-For: 10.0.0.1, unknown\r\n",
            "192.0.2.7",
        ),
        ("10.0.0.2", "X-Forwarded-For: 10.0.0.1\r\n", "10.0.0.2"),
    ] {
        assert_eq!(origin(client, forwarded), expected, "{client} {forwarded}");
    }
}
