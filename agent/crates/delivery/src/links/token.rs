//! The invitation token: `bl1.`, then base64url of JSON followed by four bytes of its BLAKE3 hash.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use basic_agent_types::links::LinkGrant;
use serde::{Deserialize, Serialize};

use super::{LinkError, Result};

const PREFIX: &str = "bl1.";

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) cluster: String,
    pub(super) addresses: Vec<String>,
    pub(super) grant: LinkGrant,
    pub(super) expires: u64,
    pub(super) secret: String,
}

impl Token {
    pub(super) fn encode(&self) -> String {
        let mut bytes = serde_json::to_vec(self).expect("a token has only string keys");
        bytes.extend(checksum(&bytes));
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Ignores the line breaks and quotes that copying adds.
    pub(super) fn decode(text: &str) -> Result<Self> {
        let text = text.replace(|c: char| c.is_whitespace() || "\"'\u{feff}".contains(c), "");
        let encoded = text.strip_prefix(PREFIX).ok_or_else(|| {
            LinkError::Invalid(format!(
                "this is not a link invitation, which begins with {PREFIX}; create one with `basic-agent link invite`"
            ))
        })?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
        let checked = bytes
            .split_last_chunk()
            .filter(|(json, sum)| checksum(json) == **sum);
        checked
            .and_then(|(json, _)| serde_json::from_slice(json).ok())
            .ok_or_else(|| {
                LinkError::Invalid("the invitation is truncated or corrupt; copy it again".into())
            })
    }
}

fn checksum(json: &[u8]) -> [u8; 4] {
    blake3::hash(json).as_bytes().as_chunks().0[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_wrapping_but_no_truncation_or_changed_character() {
        let token = Token {
            name: "dr".into(),
            secret: "s".repeat(64),
            ..Token::default()
        };
        let text = token.encode();
        let wrapped = format!("\"{}\r\n  {}\"\n", &text[..40], &text[40..]);
        assert!(Token::decode(&wrapped).unwrap() == token);
        for at in 0..text.len() {
            assert!(Token::decode(&text[..at]).is_err());
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(Token::decode(&[&text[..at], other, &text[at + 1..]].concat()).is_err());
        }
    }
}
