//! Upgrade from 0.2.0: that release announces no [`Hold`], and derives it from the sentence that describes the app.
//!
//! It requires the gossip key `app-health`, whose value is `up MS [sentence]` or `down MS [sentence]`. This module
//! writes that value, and reads it from a peer that has no key `app-status`. Nothing else reads the sentence.

use super::codec::{decode_verdict, encode_verdict};
use super::{AppInfo, Hold, NOT_SERVING, shorten};

pub(super) const KEY: &str = "app-health";

/// The whole reason for [`Hold::Restart`].
const RESTARTING: &str = "restarting";
/// Begins the reason for [`Hold::Update`].
const BEING_UPDATED: &str = "being updated to ";

/// Splits a description into the hold and the reason.
pub fn parse(sentence: &str) -> (Option<Hold>, &str) {
    let Some(reason) = sentence.strip_prefix(NOT_SERVING) else {
        return (None, sentence);
    };
    let hold = match reason {
        RESTARTING => Hold::Restart,
        _ if reason.starts_with(BEING_UPDATED) => Hold::Update,
        _ => Hold::Start,
    };
    (Some(hold), reason)
}

pub(super) fn encode(app: &AppInfo) -> String {
    let verdict = encode_verdict(app);
    match app.description() {
        Some(sentence) => format!("{verdict} {}", shorten(&sentence)),
        None => verdict,
    }
}

/// The result has no address.
pub(super) fn decode(text: &str) -> Option<AppInfo> {
    let mut parts = text.splitn(3, ' ');
    let mut app = decode_verdict(parts.next()?, parts.next()?)?;
    if let Some((hold, reason)) = parts.next().map(parse) {
        app.hold = hold;
        app.reason = Some(reason.to_owned());
    }
    Some(app)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_0_2_0_are_read_and_written() {
        for (value, hold) in [
            ("up 7", None),
            ("up 7 not serving: standing by", Some(Hold::Start)),
            ("down 7 not serving: restarting", Some(Hold::Restart)),
            (
                "down 7 not serving: being updated to v2",
                Some(Hold::Update),
            ),
            ("down 7 exited: not serving: being updated to v2", None),
        ] {
            let app = decode(value).unwrap();
            assert_eq!(app.hold, hold, "{value}");
            assert_eq!(encode(&app), value);
        }
    }
}
