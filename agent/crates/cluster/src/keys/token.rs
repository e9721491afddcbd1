//! The join token: one line with everything that a new node needs to find a cluster and authenticate.
//!
//! `ba1.` and the base64url of these bytes; fields are length-prefixed and numbers are big-endian:
//!
//! ```text
//! 2  length of everything that follows, checksum included
//! 1  length of the cluster's name   …  name
//! 1  number of addresses, 1 to 8    …  each: 1 length, host:port
//! 2  0                              32 the invitation's key    4  its expiry, in seconds since 1970
//! 8  blake3 of all bytes before, the first 8 of it
//! ```
//!
//! The length detects truncation, and the checksum detects typing errors. Anyone who sees a token can join
//! until it expires. It does not contain the cluster's secret; see [`Invitation`].
//!
//! A token of 0.2.0 has the length of the secret in place of the 0, and then the secret itself.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use basic_membership::ClusterName;

use basic_agent_config::{HostPort, PeerSecret};
use basic_peer::Invitation;

/// The prefix of this version's tokens.
const PREFIX: &str = "ba1.";
/// The prefix common to all token versions.
const FAMILY: &str = "ba";
/// Maximum number of addresses in a token.
pub const ADDRESSES_MAX: usize = 8;
/// Maximum token length in characters; the secret alone may take 4 KiB.
const TOKEN_MAX: usize = 16 << 10;
const CHECKSUM_BYTES: usize = 8;

/// A cluster's name and addresses, and the right to join it. `Debug` does not show the credential.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    cluster: ClusterName,
    addresses: Vec<HostPort>,
    credential: Credential,
}

/// What a token proves its holder's right to join with.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// A running node exchanges it for the secret.
    Invitation(Invitation),
    /// Upgrade from 0.2.0: only that release prints such a token. It is read so that a node can join a cluster that is not upgraded yet.
    Secret(PeerSecret),
}

/// What a new node knows of its cluster once its token has been exchanged for the secret.
pub struct Admission {
    /// The cluster to join.
    pub cluster: ClusterName,
    /// Peer ports of its nodes; at least one.
    pub addresses: Vec<HostPort>,
    /// Its secret.
    pub secret: PeerSecret,
}

/// Why a token could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The input is empty.
    #[error("the token is empty; `basic-agent token` on a node of the cluster prints one")]
    Empty,
    /// The token prefix is missing.
    #[error(
        "this is not a join token, which begins with \"{PREFIX}\"; `basic-agent token` on a node of the cluster prints one"
    )]
    NotAToken,
    /// A later version made it.
    #[error(
        "this token was made by a newer agent ({found}, this one supports ba1); install that version here too"
    )]
    Newer {
        /// The prefix found.
        found: String,
    },
    /// The token is truncated.
    #[error("the token is truncated: {found} of {expected} characters; copy the whole line")]
    Cut {
        /// The actual length in characters.
        found: usize,
        /// The expected length in characters.
        expected: usize,
    },
    /// Extra characters follow the token.
    #[error("the token has {extra} characters too many at its end; copy only the one line")]
    TooLong {
        /// The number of extra characters.
        extra: usize,
    },
    /// A character was mistyped.
    #[error("the token has a typing error; copy it again, rather than typing it")]
    Mistyped,
    /// The token contains an invalid character.
    #[error(
        "the token contains the invalid character {found:?}; copy it again, without quotes or line breaks"
    )]
    Character {
        /// The character.
        found: char,
    },
    /// The encoding is valid, but the contents are not.
    #[error(
        "the token holds {what} that this agent cannot use; create another with `basic-agent token`"
    )]
    Content {
        /// What is wrong.
        what: &'static str,
    },
}

impl JoinToken {
    /// Creates a token.
    ///
    /// # Errors
    /// [`TokenError::Content`]: there is no address, or one is too long to encode.
    pub fn new(
        cluster: ClusterName,
        mut addresses: Vec<HostPort>,
        credential: Credential,
    ) -> Result<Self, TokenError> {
        addresses.truncate(ADDRESSES_MAX);
        if addresses.is_empty() || addresses.iter().any(|a| a.to_string().len() > 255) {
            return Err(TokenError::Content {
                what: "no address, or one too long",
            });
        }
        Ok(Self {
            cluster,
            addresses,
            credential,
        })
    }

    /// The cluster to join.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Peer ports of its nodes.
    pub fn addresses(&self) -> &[HostPort] {
        &self.addresses
    }

    /// The right to join it.
    pub fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Encodes the token as one line, which must be kept secret.
    pub fn expose(&self) -> String {
        let mut body = Vec::new();
        put_short(&mut body, self.cluster.as_str());
        // `new` has checked every length.
        body.push(u8::try_from(self.addresses.len()).unwrap_or(u8::MAX));
        for address in &self.addresses {
            put_short(&mut body, &address.to_string());
        }
        match &self.credential {
            Credential::Invitation(invitation) => {
                body.extend([0, 0]);
                body.extend(invitation.key);
                body.extend(invitation.expires.to_be_bytes());
            }
            Credential::Secret(secret) => {
                let secret = secret.expose().as_bytes();
                let length = u16::try_from(secret.len()).unwrap_or(u16::MAX);
                body.extend(length.to_be_bytes());
                body.extend(secret);
            }
        }

        let length = u16::try_from(body.len() + CHECKSUM_BYTES).unwrap_or(u16::MAX);
        let mut bytes = length.to_be_bytes().to_vec();
        bytes.extend(body);
        let checksum = checksum(&bytes);
        bytes.extend(checksum);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        let encoded = encoded_part(text)?;
        if text.len() > TOKEN_MAX {
            return Err(TokenError::TooLong {
                extra: text.len() - TOKEN_MAX,
            });
        }
        let is_ours = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        if let Some(found) = encoded.chars().find(|c| !is_ours(c)) {
            return Err(TokenError::Character { found });
        }
        let bytes = checked_bytes(encoded)?;
        let mut reader = Reader(bytes.as_slice());
        let token = reader.token().ok_or(TokenError::Content {
            what: "a name, an address or a secret",
        })?;
        if reader.0.is_empty() {
            Ok(token)
        } else {
            Err(TokenError::Content { what: "more" })
        }
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("cluster", &self.cluster)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

/// Strips this version's prefix.
fn encoded_part(text: &str) -> Result<&str, TokenError> {
    if text.is_empty() {
        return Err(TokenError::Empty);
    }
    if let Some(encoded) = text.strip_prefix(PREFIX) {
        return Ok(encoded);
    }
    let version = text
        .strip_prefix(FAMILY)
        .and_then(|rest| rest.split_once('.'))
        .map(|(version, _)| version);
    match version.and_then(|version| version.parse::<u16>().ok()) {
        Some(version) if version > 1 => Err(TokenError::Newer {
            found: format!("{FAMILY}{version}"),
        }),
        _ if PREFIX.starts_with(text) => Err(TokenError::Cut {
            found: text.len(),
            expected: PREFIX.len() + encoded_len(CHECKSUM_BYTES),
        }),
        _ => Err(TokenError::NotAToken),
    }
}

/// Verifies the length and checksum, and returns the bytes between them.
fn checked_bytes(encoded: &str) -> Result<Vec<u8>, TokenError> {
    // The length comes first, so it can still be read from a truncated token.
    let length = encoded
        .get(..4)
        .and_then(|head| URL_SAFE_NO_PAD.decode(head).ok())
        .and_then(|head| Some(u16::from_be_bytes([*head.first()?, *head.get(1)?])));
    let Some(length) = length.map(usize::from) else {
        return Err(TokenError::Cut {
            found: PREFIX.len() + encoded.len(),
            expected: PREFIX.len() + encoded_len(2 + CHECKSUM_BYTES),
        });
    };
    let expected = encoded_len(2 + length);
    if expected > TOKEN_MAX || length < CHECKSUM_BYTES {
        return Err(TokenError::Mistyped);
    }
    if encoded.len() < expected {
        return Err(TokenError::Cut {
            found: PREFIX.len() + encoded.len(),
            expected: PREFIX.len() + expected,
        });
    }
    if encoded.len() > expected {
        return Err(TokenError::TooLong {
            extra: encoded.len() - expected,
        });
    }
    let mut bytes = URL_SAFE_NO_PAD
        .decode(encoded)
        .map_err(|_| TokenError::Mistyped)?;
    let Some((checked, sum)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else {
        return Err(TokenError::Mistyped);
    };
    if checksum(checked) != *sum {
        return Err(TokenError::Mistyped);
    }
    bytes.truncate(bytes.len() - CHECKSUM_BYTES);
    bytes.drain(..2);
    Ok(bytes)
}

/// The length of `bytes` bytes in base64, without padding.
fn encoded_len(bytes: usize) -> usize {
    (bytes * 4).div_ceil(3)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c, d, e, f, g, h]
}

fn put_short(bytes: &mut Vec<u8>, text: &str) {
    bytes.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
    bytes.extend(text.as_bytes());
}

/// Reads fields from the front of a slice.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn token(&mut self) -> Option<JoinToken> {
        let cluster = self.short()?.parse().ok()?;
        let count = self.byte()?;
        let addresses: Option<Vec<HostPort>> =
            (0..count).map(|_| self.short()?.parse().ok()).collect();
        let credential = match u16::from_be_bytes(self.array()?) {
            0 => Credential::Invitation(Invitation {
                key: self.array()?,
                expires: u32::from_be_bytes(self.array()?),
            }),
            length => {
                let secret = std::str::from_utf8(self.take(length.into())?).ok()?;
                Credential::Secret(PeerSecret::parse(secret, "the token").ok()?)
            }
        };
        JoinToken::new(cluster, addresses?, credential).ok()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn short(&mut self) -> Option<&'a str> {
        let length = self.byte()?;
        std::str::from_utf8(self.take(length.into())?).ok()
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::ring::tests::secret;
    use super::*;

    fn token() -> JoinToken {
        let addresses = ["10.0.0.1:9400", "basic.example.org:9400", "[fd77::1]:9400"];
        let addresses = addresses.map(|a| a.parse().unwrap()).to_vec();
        JoinToken::new(
            "jobfirst-cluster-1".parse().unwrap(),
            addresses,
            Credential::Invitation(Invitation::new(secret("s").expose(), 1_800_000_000)),
        )
        .unwrap()
    }

    #[test]
    fn a_join_token_is_one_line_and_round_trips() {
        let text = token().expose();
        assert!(
            text.starts_with("ba1.") && !text.contains(char::is_whitespace),
            "{text}"
        );
        assert_eq!(text.parse(), Ok(token()));
        assert_eq!(format!("  {text}\n").parse(), Ok(token()));
        let bytes = URL_SAFE_NO_PAD.decode(&text[PREFIX.len()..]).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains(secret("s").expose()));
    }

    #[test]
    fn an_invalid_join_token_is_refused_with_the_reason() {
        let good = token().expose();
        let cases: [(&str, String, &str); 12] = [
            ("nothing", String::new(), "empty"),
            ("another thing", "hello".to_owned(), "not a join token"),
            ("a secret", "0123456789abcdef".repeat(4), "not a join token"),
            (
                "a newer version",
                good.replacen("ba1.", "ba2.", 1),
                "newer agent (ba2",
            ),
            ("half of it", good[..good.len() / 2].to_owned(), "truncated"),
            (
                "without the last character",
                good[..good.len() - 1].to_owned(),
                "truncated",
            ),
            ("the prefix alone", "ba1.".to_owned(), "truncated"),
            ("a part of the prefix", "ba".to_owned(), "truncated"),
            ("twice", format!("{good}{good}"), "invalid character"),
            (
                "something appended",
                format!("{good}AAAA"),
                "4 characters too many",
            ),
            ("in quotes", format!("{good}\""), "invalid character"),
            (
                "endless",
                format!("ba1.{}", "A".repeat(1 << 20)),
                "too many",
            ),
        ];
        for (what, text, words) in cases {
            let error = text.parse::<JoinToken>().expect_err(what).to_string();
            assert!(error.contains(words), "{what}: {error}");
        }
    }

    #[test]
    fn every_changed_character_is_detected() {
        let good = token().expose();
        for place in PREFIX.len()..good.len() {
            let mut bad = good.clone().into_bytes();
            bad[place] = if bad[place] == b'x' { b'y' } else { b'x' };
            let bad = String::from_utf8(bad).unwrap();
            assert!(bad.parse::<JoinToken>().is_err(), "{place}");
        }
    }

    #[test]
    fn every_truncation_is_detected_and_reported_as_one() {
        let good = token().expose();
        for length in 1..good.len() {
            let error = good[..length].parse::<JoinToken>().unwrap_err();
            assert!(
                matches!(error, TokenError::Cut { .. }),
                "{length}: {error:?}"
            );
        }
    }

    fn seal(body: &[u8]) -> String {
        let length = u16::try_from(body.len() + CHECKSUM_BYTES).unwrap();
        let mut bytes = [&length.to_be_bytes(), body].concat();
        bytes.extend(checksum(&bytes));
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    #[test]
    fn invalid_content_is_refused_despite_a_correct_checksum() {
        for body in [
            &b""[..],
            b"\x01c\x00\x00\x20",
            b"\x01c\xff",
            b"\xffc",
            b"\x01c\x01\x03a:b",
        ] {
            let error = seal(body).parse::<JoinToken>().unwrap_err();
            assert!(
                matches!(error, TokenError::Content { .. }),
                "{body:?}: {error:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn changed_content_with_a_right_checksum_is_refused_or_round_trips(
            at: prop::sample::Index, removed in 0..2_usize, added in prop::collection::vec(any::<u8>(), 0..2),
        ) {
            let mut body = b"\x04shop\x01\x09node:7946\x00\x200123456789abcdefghijklmnopqrstuv".to_vec();
            prop_assert!(seal(&body).parse::<JoinToken>().is_ok());
            let at = at.index(body.len());
            body.splice(at..at + removed, added);
            match seal(&body).parse::<JoinToken>() {
                Ok(token) => {
                    let text = token.expose();
                    prop_assert_eq!(text.parse::<JoinToken>().unwrap().expose(), text);
                }
                Err(error) => prop_assert!(matches!(error, TokenError::Content { .. }), "{error:?}"),
            }
        }

        #[test]
        fn no_token_text_causes_a_panic(text in "(ba1\\.)?[A-Za-z0-9_.-]{0,80}") {
            let _ = text.parse::<JoinToken>();
        }
    }
}
