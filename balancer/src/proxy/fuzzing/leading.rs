//! Properties of request routing and forwarding headers.

use super::exceeds_limits;
use crate::endpoint::EndpointId;
use crate::http1::{Field, Fields, HeaderSlots, Request};
use crate::proxy::affinity::{Affinity, AffinityKeys};
use crate::proxy::headers::{Hop, Protocols};
use crate::proxy::request_options::RequestPolicy;
use crate::proxy::trace::{Randoms, RequestId};
use crate::routes::{HashKey, RouteConfig, Routes, SpreadRule};
use crate::strategy::{Strategy, seed};

/// Paths with a configured route.
const RULES: [&str; 5] = ["/", "/a", "/a/b", "/a/b/c", "/d/"];

/// Paths with a strategy override, which must change nothing else for their requests.
const DECIDED: [&str; 4] = ["/a/b", "/a/b/", "/a/b/c/d", "/d"];

/// Checks client input; the first byte selects whether the client is a trusted proxy. A client
/// cannot select an endpoint without its cookie, impersonate another client or hide its address.
/// The route with the longest matching path applies.
///
/// # Panics
/// If the property is violated.
pub fn leading(input: &[u8]) {
    let Some((&setting, bytes)) = input.split_first() else {
        return;
    };
    let mut slots = HeaderSlots::new();
    let Ok(Some((request, _))) = Request::parse(bytes, &mut slots) else {
        return;
    };
    let is_trusted = setting & 1 != 0;
    let address = if is_trusted { "10.0.0.1" } else { "192.0.2.7" };
    let hop = Hop::new("n1", vec!["10.0.0.0/8".parse().expect("a network")]);
    let client = hop.client(address.parse().expect("an address"), Protocols::default());
    let affinity = Affinity::new(AffinityKeys::new(vec![[7; 32]]));
    let routes = Routes::new(HashKey::Client, &RULES.map(RouteConfig::new));
    routes.decide(
        None,
        &DECIDED.map(|path| SpreadRule {
            path: path.to_owned(),
            strategy: Some(Strategy::Latency),
            hash: None,
        }),
    );
    let guide = RequestPolicy::new(Some(affinity.clone()), routes);

    let options = guide.options(&request, hop.key(&client, &request.fields));
    let rule = options.route().map(|route| route.config.path.as_str());
    assert_eq!(rule, rule_for(request.target), "{}", request.target);
    if let Some(id) = &options.stay {
        let cookie = cookie(&affinity, id);
        let mut cookies = request.fields.values(Field::Cookie);
        assert!(cookies.any(|sent| contains(sent, &cookie)), "{id}");
    }
    if !is_trusted || !request.fields.has(Field::XForwardedFor) {
        assert_eq!(options.key, seed(address.as_bytes()));
    }

    let randoms = Randoms { trace: 1 };
    let mut passed = Vec::new();
    let id = &mut RequestId::default();
    hop.write_request(&mut passed, &request, &client, None, randoms, id);
    if exceeds_limits(&passed) {
        return;
    }
    let mut slots = HeaderSlots::new();
    let again = Request::parse(&passed, &mut slots);
    let (again, _) = again.expect("it is a request").expect("a whole one");
    assert!(hop.has_seen(&again.fields), "it has been here");
    let mut hops = elements(&request.fields, Field::XForwardedFor);
    hops.retain(|_| is_trusted);
    hops.push(address.as_bytes());
    assert_eq!(elements(&again.fields, Field::XForwardedFor), hops);
    let forwarded = again.fields.only(Field::Forwarded).expect("one line");
    let last = quoted_elements(forwarded).pop().expect("an element");
    let own = [
        b"for=",
        address.as_bytes(),
        b";host=\"",
        request.host,
        b"\";proto=http",
    ];
    assert!(last.starts_with(&own[..3].concat()));
    if !is_trusted {
        assert_eq!(forwarded, own.concat());
        let forwarded_value =
            [Field::XForwardedHost, Field::XForwardedProto].map(|field| again.fields.only(field));
        assert_eq!(forwarded_value, [Some(request.host), Some(b"http")]);
    }
}

/// The longest rule whose segments are a prefix of the path.
fn rule_for(target: &str) -> Option<&'static str> {
    let path: Vec<&str> = target.split('?').next()?.split('/').collect();
    let holds = |rule: &&str| {
        let mut segments: Vec<&str> = rule.split('/').collect();
        let is_below = segments.pop_if(|last| last.is_empty()).is_some();
        path.starts_with(&segments) && (!is_below || path.len() > segments.len())
    };
    RULES
        .into_iter()
        .filter(holds)
        .max_by_key(|rule| rule.len())
}

/// The affinity cookie for an endpoint.
fn cookie(affinity: &Affinity, id: &EndpointId) -> Vec<u8> {
    let mut line = Vec::new();
    affinity.write(&mut line, id.as_str());
    let cookie = line.strip_prefix(b"Set-Cookie: ").expect("a line");
    let end = cookie.iter().position(|byte| *byte == b';');
    cookie[..end.expect("attributes")].to_vec()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn elements<'b>(fields: &Fields<'_, 'b>, field: Field) -> Vec<&'b [u8]> {
    fields.elements(field).collect()
}

/// The elements of a list in which commas may be quoted.
fn quoted_elements(list: &[u8]) -> Vec<Vec<u8>> {
    let mut elements = vec![Vec::new()];
    let (mut is_quoted, mut is_escaped) = (false, false);
    for byte in list {
        if *byte == b',' && !is_quoted {
            elements.push(Vec::new());
            continue;
        }
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = is_quoted && *byte == b'\\' && !is_escaped;
        let element = elements.last_mut().expect("one at least");
        element.push(*byte);
    }
    let trimmed = elements.iter().map(|element| element.trim_ascii().to_vec());
    trimmed.collect()
}
