//! Cookie-based session affinity.
//!
//! The cookie contains the endpoint's name and a keyed hash of it, so only key holders can steer a
//! client. It is identical on every proxy with that key and lasts for the client's session. The
//! first key signs cookies and all keys verify them, so rotation preserves affinity. This module
//! reads the pinned endpoint from a request and writes the header that sets or changes it. Invalid
//! cookies are ignored.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::endpoint::EndpointId;
use crate::http1::Fields;

const NAME: &str = "basic-node";

/// The keys for session affinity cookies, identical on every proxy: the signing key, followed by
/// older keys that only verify. `Debug` does not print them. Clones share the keys, including
/// replacements.
#[derive(Clone)]
pub struct AffinityKeys(Arc<ArcSwap<Vec<[u8; 32]>>>);

impl AffinityKeys {
    /// The first key signs cookies. With no keys, no cookies are set.
    pub fn new(keys: Vec<[u8; 32]>) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(keys)))
    }

    /// Replaces the keys for every proxy that holds a clone.
    pub fn replace(&self, keys: Vec<[u8; 32]>) {
        self.0.store(Arc::new(keys));
    }
}

impl fmt::Debug for AffinityKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AffinityKeys({})", self.0.load().len())
    }
}

/// The endpoint that a client's cookie selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StickyEndpoint {
    pub(super) endpoint: EndpointId,
    /// The cookie was signed with an old key, which may be retired soon.
    pub(super) is_old: bool,
}

/// Signs and verifies affinity cookies.
#[derive(Clone, Debug)]
pub(super) struct Affinity {
    keys: AffinityKeys,
}

impl Affinity {
    pub(super) fn new(keys: AffinityKeys) -> Self {
        Self { keys }
    }

    /// Reads the sticky endpoint from a request's cookie.
    pub(super) fn read(&self, fields: &Fields<'_, '_>) -> Option<StickyEndpoint> {
        let cookie_value = str::from_utf8(fields.cookie(NAME)?).ok()?;
        let (id, _) = cookie_value.rsplit_once('.')?;
        let keys = self.keys.0.load();
        let is_made_by = |key| value(key, id).is_some_and(|value| value == cookie_value);
        keys.iter()
            .position(is_made_by)
            .map(|place| StickyEndpoint {
                endpoint: EndpointId::new(id),
                is_old: place > 0,
            })
    }

    /// Writes the `Set-Cookie` line for this endpoint, unless its name is not valid in a cookie.
    pub(super) fn write(&self, out: &mut Vec<u8>, id: &str) {
        let keys = self.keys.0.load();
        if let Some(value) = keys.first().and_then(|key| value(key, id)) {
            let line = format!("Set-Cookie: {NAME}={value}; Path=/; HttpOnly; SameSite=Lax\r\n");
            out.extend_from_slice(line.as_bytes());
        }
    }
}

fn value(key: &[u8; 32], id: &str) -> Option<String> {
    let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if id.is_empty() || id.len() > 128 || !id.bytes().all(is_fit) {
        return None;
    }
    let hash = blake3::keyed_hash(key, id.as_bytes());
    Some(format!("{id}.{}", &hash.to_hex()[..16]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http1::{HeaderSlots, Request};

    fn of(keys: &[[u8; 32]]) -> Affinity {
        Affinity::new(AffinityKeys::new(keys.to_vec()))
    }

    fn cookie(affinity: &Affinity, id: &str) -> String {
        let mut line = Vec::new();
        affinity.write(&mut line, id);
        let line = String::from_utf8(line).unwrap();
        let pair = line.strip_prefix("Set-Cookie: ").unwrap().split(';').next();
        pair.unwrap().to_owned()
    }

    fn read(affinity: &Affinity, cookies: &str) -> Option<StickyEndpoint> {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\n{cookies}\r\n");
        let mut slots = HeaderSlots::new();
        let (request, _) = Request::parse(head.as_bytes(), &mut slots)
            .unwrap()
            .unwrap();
        affinity.read(&request.fields)
    }

    #[test]
    fn a_cookie_selects_its_endpoint_and_cannot_be_forged() {
        let (ours, theirs) = (of(&[[1; 32]]), of(&[[2; 32]]));
        let own = cookie(&ours, "n.1");
        let stays = read(&ours, &format!("Cookie: a=b; {own}\r\n"));
        let expected = StickyEndpoint {
            endpoint: EndpointId::new("n.1"),
            is_old: false,
        };
        assert_eq!(stays, Some(expected));
        let second = format!("Cookie: a=b\r\nCookie: {own};c=d\r\n");
        assert!(read(&ours, &second).is_some());
        let forged = cookie(&theirs, "n.1");
        let moved = own.replace("n.1", "n.2");
        for cookies in [
            "",
            "Cookie: basic-node=n1\r\n",
            "Cookie: basic-node=\r\n",
            &format!("Cookie: {forged}\r\n"),
            &format!("Cookie: {moved}\r\n"),
            &format!("Cookie: x{own}\r\n"),
        ] {
            assert_eq!(read(&ours, cookies), None, "{cookies}");
        }
    }

    #[test]
    fn a_name_that_would_break_the_header_makes_no_cookie() {
        for id in ["", "a b", "a;b", "a\r\nX: y", "ä", &"n".repeat(129)] {
            let mut line = Vec::new();
            of(&[[1; 32]]).write(&mut line, id);
            assert!(line.is_empty(), "{id:?}");
        }
    }

    #[test]
    fn clients_stay_while_keys_change() {
        let affinity = of(&[[1; 32]]);
        let before = format!("Cookie: {}\r\n", cookie(&affinity, "n1"));
        affinity.keys.replace(vec![[2; 32], [1; 32]]);
        let after = format!("Cookie: {}\r\n", cookie(&affinity, "n1"));
        assert!(read(&affinity, &before).unwrap().is_old);
        assert!(!read(&affinity, &after).unwrap().is_old);
        affinity.keys.replace(vec![[2; 32]]);
        assert_eq!(read(&affinity, &before), None);
        assert!(read(&affinity, &after).is_some());
    }
}
