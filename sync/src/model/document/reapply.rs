//! Converts a quarantined write into an operation that reapplies it.
//!
//! The write's version must not return to the state, because whatever superseded it may have been
//! garbage-collected. Its intent can be reapplied under a new version, based on the *current*
//! document. A tally is a running total, so only the missing amount is added. A set removal removes
//! those of its additions that are still present. Given the write, the document and the time, the
//! result is a client operation, or nothing if the write is obsolete. This cannot fail, but the
//! collection's merge rule may reject the operation like any other.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::json::Members;
use super::{Action, Amount, Document, Part, Write};

/// The operation that reapplies a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Again {
    /// The action to perform.
    pub action: Action,
    /// The remaining time to live, if the write set an expiry.
    pub ttl: Option<Duration>,
}

impl Document {
    /// The operation that reapplies `write` to this document; `None` if it would have no effect or has expired.
    pub fn again(&self, write: &Write, now_ms: u64) -> Option<Again> {
        let written = Document {
            writes: vec![write.clone()],
        };
        let ttl = match written.expires_at() {
            None => None,
            Some(at_ms) => {
                let left = at_ms.checked_sub(now_ms).filter(|left| *left > 0)?;
                Some(Duration::from_millis(left))
            }
        };
        let action = self.action_of(&written, write)?;
        Some(Again { action, ttl })
    }

    fn action_of(&self, written: &Document, write: &Write) -> Option<Action> {
        let mut fields = Members::default();
        let (mut step, mut elements, mut tags) = (None, BTreeSet::new(), Vec::new());
        let (mut root, mut set) = (None, None);
        for one in &write.parts {
            let text = one.value.as_deref().map(super::plan::text);
            match &one.part {
                Part::Root => root = Some(one.value.clone()),
                Part::Field(name) => fields.set(name, text.unwrap_or("null")),
                Part::Tally(_) => step = self.missing(written, &one.part),
                Part::Set => set = Some(one.value.is_some()),
                Part::Element(tag) => match text {
                    Some(text) => {
                        elements.insert(text);
                    }
                    None => tags.push(*tag),
                },
                Part::Reset(_) | Part::Expiry => {}
            }
        }
        if let Some(step) = step {
            return (step != 0).then(|| Action::Patch(format!("{{\"add\":{step}}}").into()));
        }
        let gone: BTreeSet<&Bytes> = tags
            .iter()
            .filter_map(|tag| self.part(&Part::Element(*tag))?.1)
            .collect();
        let gone = gone.into_iter().map(|text| super::plan::text(text));
        let gone: Vec<&str> = gone.filter(|text| !elements.contains(text)).collect();
        if root == Some(None) && elements.is_empty() || set == Some(false) {
            return (!self.is_tombstone(0)).then_some(Action::Delete);
        }
        if !elements.is_empty() || !gone.is_empty() {
            let added: Vec<&str> = elements.into_iter().collect();
            let (added, gone) = (added.join(","), gone.join(","));
            let patch = format!("{{\"add\":[{added}],\"remove\":[{gone}]}}");
            return Some(Action::Patch(patch.into()));
        }
        match (root, set) {
            // The value includes the fields that the same write set on top of the root.
            (Some(Some(_)), _) => written.value(0).map(Action::Put),
            (_, Some(_)) => Some(Action::Patch(Bytes::from_static(b"{\"add\":[]}"))),
            _ if fields.iter().next().is_some() => Some(Action::Patch(fields.to_text().into())),
            _ => None,
        }
    }

    /// The amount of `written`'s tally that this document lacks.
    fn missing(&self, written: &Document, part: &Part) -> Option<i128> {
        let amount = |document: &Document| {
            let (_, value) = document.part(part)?;
            Amount::decode(value?)
        };
        let theirs = amount(written)?;
        let ours = amount(self).filter(|ours| ours.seq == theirs.seq);
        let ours = ours.map_or(0, |ours| i128::from(ours.total));
        Some(i128::from(theirs.total) - ours)
    }
}
