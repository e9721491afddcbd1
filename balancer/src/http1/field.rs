//! Classifies header fields by name.
//!
//! A name maps to a known field or [`Field::Other`]. Each head is classified once, so later lookups
//! compare no names. Nothing here can fail.

/// The header fields that the proxy distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// Forwarded unchanged.
    Other,
    /// Forwarded unchanged even if `Connection` names it, because dropping it would change how a
    /// server authenticates or interprets the message.
    Protected,
    /// Always hop-by-hop (RFC 9110, 7.6.1), whether or not `Connection` names it.
    HopByHop,
    /// Our header for the node that responded.
    BasicNode,
    /// Our header for the client's timeout.
    BasicTimeout,
    Connection,
    ContentLength,
    Cookie,
    Date,
    Expect,
    Forwarded,
    Host,
    KeepAlive,
    Referer,
    Te,
    Traceparent,
    Tracestate,
    TransferEncoding,
    Upgrade,
    UserAgent,
    Via,
    XForwardedFor,
    XForwardedHost,
    XForwardedProto,
    /// Any other `X-Forwarded-*`.
    XForwardedOther,
    /// `X-Forwarded-*` or `X-Real-IP` with other punctuation than hyphens. CGI-style servers read it as the usual name.
    ForwardingAlias,
    XRealIp,
    XRequestId,
}

impl Field {
    /// The field of this name.
    pub(crate) fn of(name: &str) -> Self {
        // Few names share a length, so this needs very few comparisons.
        let known: &[(&str, Field)] = match name.len() {
            2 => &[("te", Field::Te)],
            3 => &[("via", Field::Via)],
            4 => &[("host", Field::Host), ("date", Field::Date)],
            6 => &[("cookie", Field::Cookie), ("expect", Field::Expect)],
            7 => &[("upgrade", Field::Upgrade), ("referer", Field::Referer)],
            9 => &[
                ("forwarded", Field::Forwarded),
                ("x-real-ip", Field::XRealIp),
            ],
            10 => &[
                ("connection", Field::Connection),
                ("user-agent", Field::UserAgent),
                ("keep-alive", Field::KeepAlive),
                ("set-cookie", Field::Protected),
                ("tracestate", Field::Tracestate),
                ("basic-node", Field::BasicNode),
            ],
            11 => &[("traceparent", Field::Traceparent)],
            12 => &[
                ("content-type", Field::Protected),
                ("x-request-id", Field::XRequestId),
            ],
            13 => &[
                ("authorization", Field::Protected),
                ("basic-timeout", Field::BasicTimeout),
            ],
            14 => &[("content-length", Field::ContentLength)],
            15 => &[
                ("x-forwarded-for", Field::XForwardedFor),
                ("idempotency-key", Field::Protected),
            ],
            16 => &[
                ("x-forwarded-host", Field::XForwardedHost),
                ("proxy-connection", Field::HopByHop),
            ],
            17 => &[
                ("x-forwarded-proto", Field::XForwardedProto),
                ("transfer-encoding", Field::TransferEncoding),
            ],
            18 => &[("proxy-authenticate", Field::HopByHop)],
            19 => &[("proxy-authorization", Field::HopByHop)],
            _ => &[],
        };
        known
            .iter()
            .find(|(known, _)| is_named(name, known))
            .map_or_else(|| Self::by_prefix(name), |(_, field)| *field)
    }

    fn by_prefix(name: &str) -> Self {
        let [b'x' | b'X', first, rest @ ..] = name.as_bytes() else {
            return Field::Other;
        };
        let after = |word: &[u8]| {
            let (start, end) = rest.split_at_checked(word.len())?;
            let (second, end) = end.split_first()?;
            let is_apart = !first.is_ascii_alphanumeric() && !second.is_ascii_alphanumeric();
            (is_apart && start.eq_ignore_ascii_case(word)).then_some(end)
        };
        let is_real_ip = after(b"real").is_some_and(|end| end.eq_ignore_ascii_case(b"ip"));
        if !is_real_ip && after(b"forwarded").is_none() {
            Field::Other
        } else if name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-') {
            Field::XForwardedOther
        } else {
            Field::ForwardingAlias
        }
    }

    /// The field's bit in a set of fields.
    pub(super) fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// Compares a name with a known name of the same length, ignoring case.
///
/// Names are tokens (RFC 9110, 5.1), and setting the ASCII case bit turns no other token character
/// into a letter or hyphen. This allows comparing four or eight bytes at once: the first and the
/// last word, which may overlap.
fn is_named(name: &str, known: &str) -> bool {
    let (name, known) = (name.as_bytes(), known.as_bytes());
    match name.len() {
        ..4 => name.eq_ignore_ascii_case(known),
        4..8 => ends(name, four) == ends(known, four),
        8..=16 => ends(name, eight) == ends(known, eight),
        17.. => ends(name, eight) == ends(known, eight) && name.eq_ignore_ascii_case(known),
    }
}

/// The first and last `N` bytes as lower-cased words.
fn ends<const N: usize, W>(text: &[u8], word: fn(&[u8; N]) -> W) -> Option<(W, W)> {
    Some((word(text.first_chunk()?), word(text.last_chunk()?)))
}

fn four(bytes: &[u8; 4]) -> u32 {
    u32::from_ne_bytes(*bytes) | 0x2020_2020
}

fn eight(bytes: &[u8; 8]) -> u64 {
    u64::from_ne_bytes(*bytes) | 0x2020_2020_2020_2020
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_known_in_any_spelling() {
        for name in [
            "transfer-encoding",
            "Transfer-Encoding",
            "TRANSFER-ENCODING",
        ] {
            assert_eq!(Field::of(name), Field::TransferEncoding, "{name}");
        }
        for name in [
            "transfer_encoding",
            "transfer-encodin",
            "",
            "x",
            "h*st",
            "~ost",
        ] {
            assert_eq!(Field::of(name), Field::Other, "{name}");
        }
    }

    /// Checks the assumption about tokens that `is_named` relies on.
    #[test]
    fn no_other_character_of_a_token_is_taken_for_one_of_a_known_name() {
        let tokens = (0x21..0x7fu8).filter(|byte| !b"\"(),/:;<=>?@[\\]{}".contains(byte));
        for byte in tokens {
            let is_letter = byte.is_ascii_alphabetic() || byte == b'-';
            let looks_like_one = (byte | 0x20).is_ascii_lowercase() || byte | 0x20 == b'-';
            assert_eq!(looks_like_one, is_letter, "{:?}", char::from(byte));
        }
    }

    #[test]
    fn every_known_name_is_listed_under_its_length() {
        let names = [
            ("te", Field::Te),
            ("via", Field::Via),
            ("host", Field::Host),
            ("date", Field::Date),
            ("cookie", Field::Cookie),
            ("expect", Field::Expect),
            ("upgrade", Field::Upgrade),
            ("referer", Field::Referer),
            ("user-agent", Field::UserAgent),
            ("forwarded", Field::Forwarded),
            ("connection", Field::Connection),
            ("keep-alive", Field::KeepAlive),
            ("x-real-ip", Field::XRealIp),
            ("set-cookie", Field::Protected),
            ("tracestate", Field::Tracestate),
            ("basic-node", Field::BasicNode),
            ("traceparent", Field::Traceparent),
            ("content-type", Field::Protected),
            ("x-request-id", Field::XRequestId),
            ("authorization", Field::Protected),
            ("basic-timeout", Field::BasicTimeout),
            ("content-length", Field::ContentLength),
            ("x-forwarded-for", Field::XForwardedFor),
            ("idempotency-key", Field::Protected),
            ("x-forwarded-host", Field::XForwardedHost),
            ("proxy-connection", Field::HopByHop),
            ("x-forwarded-proto", Field::XForwardedProto),
            ("transfer-encoding", Field::TransferEncoding),
            ("proxy-authenticate", Field::HopByHop),
            ("proxy-authorization", Field::HopByHop),
        ];
        for (name, field) in names {
            assert_eq!(Field::of(name), field, "{name}");
        }
    }
}
