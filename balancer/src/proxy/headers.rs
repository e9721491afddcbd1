//! Header rewriting for requests and responses.
//!
//! Each head is re-serialized from its parsed form. Hop-by-hop fields (RFC 9110, 7.6.1) are
//! removed, as are fields listed in `Connection`, except those that clients may not remove
//! ([`Field::Protected`]). The proxy adds forwarding headers (`X-Forwarded-*`, `Forwarded` of RFC
//! 7239, `Via`) and a request id (`trace.rs`). Random numbers and the date are arguments. Nothing
//! here can fail.

use std::borrow::Cow;
use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::affinity::Affinity;
use super::trace::{Randoms, RequestId, Trace};
use crate::http1::{Field, Fields, Framing, Request, Response, is_host, percent_encode};
use crate::strategy::seed;

/// Maximum length of the node name sent to clients, in bytes.
const NODE_CHARS_MAX: usize = 256;

/// Maximum length of a cached host: the longest DNS name (RFC 1035, 2.3.4) plus a port.
const HOST_CHARS_MAX: usize = 261;

/// Enough capacity for typical forwarding headers.
const FORWARDING_BYTES: usize = 256;

/// This proxy's identity and trust settings for forwarding headers.
#[derive(Debug)]
pub(super) struct Hop {
    /// Its name in `Via`.
    pseudonym: String,
    /// Proxies whose forwarding headers are trusted.
    trusted: Vec<IpNet>,
}

/// The protocols of a client connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Protocols {
    /// The client uses HTTP/2 rather than HTTP/1.
    pub(super) is_http2: bool,
    /// The client uses TLS.
    pub(super) is_secure: bool,
    /// The port that the client connected to, if that port redirects to HTTPS.
    pub(super) http_port: Option<u16>,
}

/// A client, as described in forwarding headers.
#[derive(Debug)]
pub(super) struct Client {
    /// Its address in `X-Forwarded-For`.
    address: String,
    /// Its address in `Forwarded`, if the syntax differs.
    node: Option<String>,
    /// The forwarding headers of its last direct request, cached because the host rarely changes.
    cached: RefCell<CachedHeaders>,
    /// A hash of its address, the same on every proxy.
    key: u64,
    /// Whether it is a trusted proxy.
    is_trusted: bool,
    /// Its HTTP version.
    version: &'static str,
    /// The URI scheme of its requests.
    scheme: &'static str,
    /// See [`Protocols::http_port`].
    pub(super) http_port: Option<u16>,
}

/// Cached forwarding headers for a request that passed no other proxy.
#[derive(Debug, Default)]
struct CachedHeaders {
    /// The requested host.
    host: Vec<u8>,
    lines: Vec<u8>,
}

impl Client {
    /// The connection's source address.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Whether it is a trusted proxy that received the request over HTTPS.
    pub(super) fn has_terminated_tls(&self, fields: &Fields<'_, '_>) -> bool {
        self.is_trusted
            && claimed(fields, Field::XForwardedProto, "proto=")
                .is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"https"))
    }

    /// Its address, if it has sent an `X-Forwarded-For` that the proxy replaces.
    pub(super) fn untrusted_forwarder(&self, fields: &Fields<'_, '_>) -> Option<IpAddr> {
        let is_replaced = !self.is_trusted && fields.has(Field::XForwardedFor);
        is_replaced.then(|| self.address.parse().ok())?
    }

    /// The HTTP version of `request`.
    pub(super) fn version(&self, request: &Request<'_, '_>) -> &'static str {
        if request.is_http10 {
            "1.0"
        } else {
            self.version
        }
    }
}

impl Hop {
    /// Creates the hop for this instance. Characters not allowed in a `Via` pseudonym become dashes.
    pub(super) fn new(instance: &str, trusted: Vec<IpNet>) -> Self {
        let fit = |c: char| {
            if c.is_ascii_alphanumeric() || c == '.' {
                c
            } else {
                '-'
            }
        };
        let pseudonym = format!(
            "basic-agent-{}",
            instance.chars().map(fit).collect::<String>()
        );
        Self { pseudonym, trusted }
    }

    fn trusts(&self, address: IpAddr) -> bool {
        self.trusted
            .iter()
            .any(|network| network.contains(&address))
    }

    /// The request's originating address. Follows `X-Forwarded-For` back through trusted proxies
    /// and stops at the first untrusted address, because earlier entries can be spoofed.
    pub(super) fn origin<'c>(&self, client: &'c Client, fields: &Fields<'_, '_>) -> Cow<'c, str> {
        let mut origin = Cow::Borrowed(client.address.as_str());
        if client.is_trusted {
            let hops: Vec<_> = fields.elements(Field::XForwardedFor).collect();
            for address in hops.into_iter().rev().map_while(read_address) {
                origin = Cow::Owned(address.to_string());
                if !self.trusts(address) {
                    break;
                }
            }
        }
        origin
    }

    /// A hash of the originating address, identical on every proxy.
    pub(super) fn key(&self, client: &Client, fields: &Fields<'_, '_>) -> u64 {
        if client.is_trusted {
            seed(self.origin(client, fields).as_bytes())
        } else {
            client.key
        }
    }

    /// Describes the client at `address`.
    pub(super) fn client(&self, address: IpAddr, protocols: Protocols) -> Client {
        let version = if protocols.is_http2 { "2.0" } else { "1.1" };
        let scheme = if protocols.is_secure { "https" } else { "http" };
        let address = address.to_canonical();
        let text = text_of(address);
        let node = match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(_) => Some(format!("\"[{text}]\"")),
        };
        Client {
            cached: RefCell::default(),
            key: seed(text.as_bytes()),
            is_trusted: self.trusts(address),
            address: text,
            node,
            version,
            scheme,
            http_port: protocols.http_port,
        }
    }

    /// Whether a request with these fields has passed this proxy before.
    pub(super) fn has_seen(&self, fields: &Fields<'_, '_>) -> bool {
        fields.elements(Field::Via).any(|hop| {
            let mut words = hop
                .split(u8::is_ascii_whitespace)
                .filter(|word| !word.is_empty());
            words.nth(1) == Some(self.pseudonym.as_bytes())
        })
    }

    /// Writes the request head to send to an endpoint. `upgrade` is the protocol that the client
    /// requests, if that may be forwarded. Sets `id` to the request's id.
    pub(super) fn write_request(
        &self,
        out: &mut Vec<u8>,
        request: &Request<'_, '_>,
        client: &Client,
        upgrade: Option<&[u8]>,
        randoms: Randoms,
        id: &mut RequestId,
    ) {
        let fields = &request.fields;
        let trace = Trace::new(fields.only(Field::Traceparent), randoms);
        id.set(fields.only(Field::XRequestId), &trace);
        let keeps = |field| match field {
            // The proxy handles this when it first reads the body.
            Field::Expect => false,
            // Written below from the parsed value.
            Field::ContentLength => false,
            // A trusted proxy replaces only the usual spelling, so this one is its client's.
            Field::ForwardingAlias => false,
            Field::XForwardedHost
            | Field::XForwardedProto
            | Field::XForwardedOther
            | Field::XRealIp => client.is_trusted,
            Field::Forwarded | Field::Via | Field::XForwardedFor | Field::XRequestId => false,
            _ => true,
        };
        let slash: &[u8] = if request.target.starts_with('?') {
            b"/"
        } else {
            b""
        };
        let target = encoded(request.target);
        let (method, target) = (request.method.as_bytes(), target.as_bytes());
        let first = [method, b" ", slash, target, b" HTTP/1.1\r\n"];
        write_end_to_end(out, &first, !request.is_http10, fields, keeps);
        if !fields.has(Field::Host) {
            write(out, &[b"Host: ", request.host, b"\r\n"]);
        }
        self.write_origin(out, request, client);
        write(out, &[b"X-Request-Id: ", id.as_bytes(), b"\r\n"]);
        match request.framing {
            Framing::Length(0) if !fields.has(Field::ContentLength) => {}
            Framing::Length(length) => write_length(out, length),
            Framing::Chunked | Framing::UntilEnd => out.extend_from_slice(CHUNKED),
        }
        if let Some(protocol) = upgrade {
            write(
                out,
                &[b"Connection: upgrade\r\nUpgrade: ", protocol, b"\r\n"],
            );
        } else if fields.has(Field::Te) && accepts_trailers(fields) {
            out.extend_from_slice(b"Connection: TE\r\nTE: trailers\r\n");
        }
        out.extend_from_slice(b"\r\n");
    }
}

/// Formats an address without `Display`, which costs more than all other per-client header work.
fn text_of(address: IpAddr) -> String {
    let IpAddr::V4(address) = address else {
        return address.to_string();
    };
    let mut text = String::with_capacity("255.255.255.255".len());
    for octet in address.octets() {
        if !text.is_empty() {
            text.push('.');
        }
        text.push_str(itoa::Buffer::new().format(octet));
    }
    text
}

/// Percent-encodes the non-ASCII bytes of a target (RFC 3986, 2.1).
fn encoded(target: &str) -> Cow<'_, str> {
    if target.is_ascii() {
        return Cow::Borrowed(target);
    }
    Cow::Owned(percent_encode(target.as_bytes()))
}

/// Whether the client accepts trailers (RFC 9110, 10.1.4). Other `TE` values apply only to this hop.
fn accepts_trailers(fields: &Fields<'_, '_>) -> bool {
    fields
        .elements(Field::Te)
        .any(|coding| coding.eq_ignore_ascii_case(b"trailers"))
}

impl Hop {
    /// Writes the forwarding headers.
    fn write_origin(&self, out: &mut Vec<u8>, request: &Request<'_, '_>, client: &Client) {
        let host = request.host;
        let by_proxies = [
            Field::Forwarded,
            Field::Via,
            Field::XForwardedFor,
            Field::XForwardedHost,
            Field::XForwardedProto,
            Field::XRealIp,
        ];
        let is_usual = !request.is_http10 && !request.fields.has_any(&by_proxies);
        if is_usual && host.len() <= HOST_CHARS_MAX {
            let mut cached = client.cached.borrow_mut();
            if cached.host != host {
                cached.host = host.to_vec();
                cached.lines.clear();
                // Usually enough, so that a single-request connection does not pay for reallocation.
                cached.lines.reserve(FORWARDING_BYTES);
                self.write_uncached(&mut cached.lines, request, client);
            }
            return out.extend_from_slice(&cached.lines);
        }
        self.write_uncached(out, request, client);
    }

    /// Writes the forwarding headers without the cache, appending to those of earlier proxies.
    fn write_uncached(&self, out: &mut Vec<u8>, request: &Request<'_, '_>, client: &Client) {
        let fields = &request.fields;
        let claim = |field, parameter| {
            client
                .is_trusted
                .then(|| claimed(fields, field, parameter))
                .flatten()
        };
        let host = claim(Field::XForwardedHost, "host=")
            .filter(|host| is_host(host))
            .unwrap_or(request.host);
        let scheme = claim(Field::XForwardedProto, "proto=")
            .filter(|scheme| !scheme.is_empty() && scheme.iter().all(u8::is_ascii_alphabetic))
            .unwrap_or(client.scheme.as_bytes());
        let address = client.address.as_bytes();
        write_appended(
            out,
            "X-Forwarded-For",
            fields
                .values(Field::XForwardedFor)
                .filter(|_| client.is_trusted),
            &[address],
        );
        // Host was checked to have no quote and no backslash.
        let node = client.node.as_ref().unwrap_or(&client.address).as_bytes();
        let forwarded: [&[u8]; 6] = [b"for=", node, b";host=\"", host, b"\";proto=", scheme];
        let before = fields.values(Field::Forwarded);
        let before = before.filter(|value| client.is_trusted && ends_its_quotes(value));
        write_appended(out, "Forwarded", before, &forwarded);
        if !(client.is_trusted && fields.has(Field::XForwardedProto)) {
            write(out, &[b"X-Forwarded-Proto: ", scheme, b"\r\n"]);
        }
        if !(client.is_trusted && fields.has(Field::XForwardedHost)) {
            write(out, &[b"X-Forwarded-Host: ", host, b"\r\n"]);
        }
        // Servers that use `X-Real-IP` ignore the other forwarding headers.
        if !client.is_trusted && fields.has(Field::XRealIp) {
            write(out, &[b"X-Real-IP: ", address, b"\r\n"]);
        }
        let version = client.version(request).as_bytes();
        let via = [version, b" ", self.pseudonym.as_bytes()];
        write_appended(out, "Via", fields.values(Field::Via), &via);
    }
}

/// What the first proxy reported about the original request: in `field`, or else in this `parameter` of `Forwarded`.
fn claimed<'b>(fields: &Fields<'_, 'b>, field: Field, parameter: &str) -> Option<&'b [u8]> {
    fields.elements(field).next().or_else(|| {
        let first = str::from_utf8(fields.elements(Field::Forwarded).next()?).ok()?;
        first.split(';').find_map(|pair| {
            let (name, value) = pair.trim().split_at_checked(parameter.len())?;
            name.eq_ignore_ascii_case(parameter)
                .then(|| value.trim_matches('"').as_bytes())
        })
    })
}

/// Whether all quoted strings in a value are terminated (RFC 9110, 5.6.4). An unterminated one
/// would swallow the element appended after it.
fn ends_its_quotes(value: &[u8]) -> bool {
    let mut is_quoted = false;
    let mut bytes = value.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => {
                bytes.next();
            }
            _ => {}
        }
    }
    !is_quoted
}

/// Parses an `X-Forwarded-For` element, which may include a port.
fn read_address(element: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(element).ok()?;
    let bare = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    let address = bare.unwrap_or(text).parse();
    let address = address.or_else(|_| text.parse().map(|address: SocketAddr| address.ip()));
    address.ok().map(|address| address.to_canonical())
}

/// The inputs for a response head, other than the endpoint's response.
pub(super) struct Reply<'a> {
    /// The client speaks HTTP/1.0.
    pub(super) is_http10: bool,
    /// Whether the connection closes after the response.
    pub(super) closes: bool,
    /// The node that responded.
    pub(super) node: &'a str,
    /// If present, sets an affinity cookie for that node.
    pub(super) affinity: Option<&'a Affinity>,
    pub(super) request_id: &'a RequestId,
    /// The current `Date` value, for responses that lack one.
    pub(super) date: &'a [u8],
}

/// Writes an endpoint's response head, rewritten for the client.
pub(super) fn write_response(out: &mut Vec<u8>, response: &Response<'_, '_>, reply: &Reply<'_>) {
    let fields = &response.fields;
    let is_same = response.is_http10 == reply.is_http10;
    let mut digits = itoa::Buffer::new();
    let first = status_line(
        reply.is_http10,
        response.status,
        response.reason,
        &mut digits,
    );
    let length = response.length.filter(|_| response.status != 204);
    let is_length_kept = length.is_some() && response.is_length_plain;
    write_end_to_end(out, &first, is_same, fields, |field| match field {
        Field::BasicNode => false,
        Field::ContentLength => is_length_kept,
        _ => true,
    });
    if !fields.has(Field::Date) {
        write(out, &[b"Date: ", reply.date, b"\r\n"]);
    }
    if let Some(length) = length
        && !is_length_kept
    {
        write_length(out, length);
    }
    let comes_in_chunks = matches!(response.framing, Framing::Chunked | Framing::UntilEnd);
    if comes_in_chunks && !reply.is_http10 {
        out.extend_from_slice(CHUNKED);
    }
    write_connection(out, reply.is_http10, reply.closes);
    if let Some(affinity) = reply.affinity {
        affinity.write(out, reply.node);
    }
    out.extend_from_slice(b"Basic-Node: ");
    if reply.node.len() <= NODE_CHARS_MAX && reply.node.bytes().all(|c| c.is_ascii_graphic()) {
        out.extend_from_slice(reply.node.as_bytes());
    } else {
        let fit = |c: char| u8::try_from(c).ok().filter(u8::is_ascii_graphic);
        let node = reply.node.chars().take(NODE_CHARS_MAX);
        out.extend(node.map(|c| fit(c).unwrap_or(b'?')));
    }
    if !fields.has(Field::XRequestId) {
        write(out, &[b"\r\nX-Request-Id: ", reply.request_id.as_bytes()]);
    }
    out.extend_from_slice(b"\r\n\r\n");
}

/// Writes the head of an interim response, such as 101 or 103.
pub(super) fn write_interim(out: &mut Vec<u8>, response: &Response<'_, '_>) {
    let mut digits = itoa::Buffer::new();
    let first = status_line(false, response.status, response.reason, &mut digits);
    write_end_to_end(
        out,
        &first,
        !response.is_http10,
        &response.fields,
        |field| field != Field::ContentLength,
    );
    if response.status == 101 {
        for protocol in response.fields.values(Field::Upgrade) {
            write(
                out,
                &[b"Connection: upgrade\r\nUpgrade: ", protocol, b"\r\n"],
            );
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes a status line.
pub(super) fn write_status(out: &mut Vec<u8>, is_http10: bool, status: u16, reason: &str) {
    write(
        out,
        &status_line(is_http10, status, reason, &mut itoa::Buffer::new()),
    );
}

fn status_line<'a>(
    is_http10: bool,
    status: u16,
    reason: &'a str,
    digits: &'a mut itoa::Buffer,
) -> [&'a [u8]; 5] {
    let version: &[u8] = if is_http10 {
        b"HTTP/1.0 "
    } else {
        b"HTTP/1.1 "
    };
    let status = digits.format(status).as_bytes();
    [version, status, b" ", reason.as_bytes(), b"\r\n"]
}

/// Writes `Connection` for a closing connection, or for a persistent HTTP/1.0 one.
pub(super) fn write_connection(out: &mut Vec<u8>, is_http10: bool, closes: bool) {
    if closes {
        out.extend_from_slice(b"Connection: close\r\n");
    } else if is_http10 {
        out.extend_from_slice(b"Connection: keep-alive\r\n");
    }
}

/// Writes `Content-Length`.
pub(super) fn write_length(out: &mut Vec<u8>, length: u64) {
    let mut digits = itoa::Buffer::new();
    write(
        out,
        &[
            b"Content-Length: ",
            digits.format(length).as_bytes(),
            b"\r\n",
        ],
    );
}

/// Writes the line before the data of a chunk.
pub(super) fn write_chunk_size(out: &mut Vec<u8>, size: usize) {
    out.extend_from_slice(format!("{size:x}\r\n").as_bytes());
}

const CHUNKED: &[u8] = b"Transfer-Encoding: chunked\r\n";

/// Writes the start line and then, in order, the end-to-end fields that `keeps` allows. With
/// `is_same`, the start line consists of parts of the original, so it is copied if the lengths
/// match.
fn write_end_to_end(
    out: &mut Vec<u8>,
    first: &[&[u8]],
    is_same: bool,
    fields: &Fields<'_, '_>,
    keeps: impl Fn(Field) -> bool,
) {
    let names_fields = fields.names_others();
    // Adjacent lines in canonical form are copied in one run.
    let length = first.iter().map(|part| part.len()).sum();
    let mut run = 0..0;
    if is_same && fields.begin() == Some(length) {
        run.end = length;
    } else {
        write(out, first);
    }
    let flush = |out: &mut Vec<u8>, run: std::ops::Range<usize>| {
        out.extend_from_slice(fields.head().get(run).unwrap_or_default());
    };
    for (field, line) in fields.iter() {
        let passes = match field {
            Field::HopByHop
            | Field::KeepAlive
            | Field::Connection
            | Field::Te
            | Field::TransferEncoding
            | Field::Upgrade => false,
            Field::Other if names_fields => !fields.has_connection_option(line.name),
            Field::Other => true,
            field => keeps(field),
        };
        if !passes {
            continue;
        }
        match fields.verbatim(line) {
            Some(place) if place.start == run.end => run.end = place.end,
            Some(place) => flush(out, std::mem::replace(&mut run, place)),
            None => {
                flush(out, std::mem::take(&mut run));
                write(out, &[line.name.as_bytes(), b": ", line.value, b"\r\n"]);
            }
        }
    }
    flush(out, run);
}

/// Writes a list-valued field on one line, with `element` appended.
fn write_appended<'b>(
    out: &mut Vec<u8>,
    name: &str,
    values: impl Iterator<Item = &'b [u8]>,
    element: &[&[u8]],
) {
    write(out, &[name.as_bytes(), b": "]);
    for value in values.filter(|value| !value.is_empty()) {
        write(out, &[value, b", "]);
    }
    write(out, element);
    out.extend_from_slice(b"\r\n");
}

fn write(out: &mut Vec<u8>, parts: &[&[u8]]) {
    for part in parts {
        out.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests;
