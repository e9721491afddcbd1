//! Lazily parsed JSON text.
//!
//! Client JSON is stored verbatim: numbers keep their digits and objects their order. So objects
//! are parsed one level at a time ([`Members`]), and values are compared by their [`normal`] forms.

pub(super) mod normal;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// Maximum nesting depth of lists and objects, which is `serde_json`'s limit.
pub(super) const DEPTH_MAX: u8 = 127;
/// The error message for text that exceeds the requested depth.
const TOO_DEEP: &str = "lists and objects nest too deep";

/// Checks that `text` is one JSON value whose lists and objects nest at most `depth` deep.
///
/// This visits every value, because skipping text (as [`RawValue`] does) accepts input that cannot
/// be parsed later: an unpaired surrogate, a number out of range, or lists nested a million deep.
pub(super) fn check(text: &[u8], depth: u8) -> Result<(), serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    Sound { depth }.deserialize(&mut reader)?;
    reader.end()
}

/// Whether [`check`] rejected a text for its nesting depth. That is the only data error, because [`Sound`] accepts
/// every value. `serde_json` identifies its own recursion limit only in the error message.
pub(super) fn is_too_deep(error: &serde_json::Error) -> bool {
    error.is_data() || error.to_string().starts_with("recursion limit exceeded")
}

/// A visitor that validates a value and discards it.
#[derive(Clone, Copy)]
struct Sound {
    depth: u8,
}

impl Sound {
    fn deeper<E: de::Error>(self) -> Result<Self, E> {
        match self.depth.checked_sub(1) {
            Some(depth) => Ok(Self { depth }),
            None => Err(E::custom(TOO_DEEP)),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Sound {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Sound {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let inner = self.deeper()?;
        while list.next_element_seed(inner)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let inner = self.deeper()?;
        // Names are strings and do not nest.
        while object.next_key_seed(Sound { depth: 0 })?.is_some() {
            object.next_value_seed(inner)?;
        }
        Ok(())
    }
}

/// The members of an object in source order, with unparsed values.
///
/// A duplicate name keeps its first position and its last value.
#[derive(Default)]
pub(super) struct Members<'a> {
    /// `None` where a member was removed.
    list: Vec<(String, Option<Text<'a>>)>,
    places: HashMap<String, usize>,
}

type Text<'a> = Cow<'a, str>;

impl<'a> Members<'a> {
    /// Parses one level of an object; `None` if the text is not an object.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut reader = serde_json::Deserializer::from_str(text);
        let members = reader.deserialize_map(ReadMembers).ok()?;
        reader.end().ok()?;
        Some(members)
    }

    /// Like `parse`, for bytes that may not be UTF-8.
    pub(super) fn of(bytes: &'a [u8]) -> Option<Self> {
        Self::parse(std::str::from_utf8(bytes).ok()?)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let place = *self.places.get(name)?;
        self.list.get(place)?.1.as_deref()
    }

    /// Replaces a member's value in place, or appends a new member.
    pub(super) fn set(&mut self, name: &str, text: impl Into<Text<'a>>) {
        let next = self.list.len();
        let place = *self.places.entry(name.to_owned()).or_insert(next);
        match self.list.get_mut(place) {
            Some((_, slot)) => *slot = Some(text.into()),
            None => self.list.push((name.to_owned(), Some(text.into()))),
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        if let Some(place) = self.places.remove(name) {
            self.list[place].1 = None;
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.list
            .iter()
            .filter_map(|(name, text)| Some((name.as_str(), text.as_deref()?)))
    }

    /// The object as text.
    pub(super) fn to_text(&self) -> String {
        let mut text = String::from("{");
        for (name, value) in self.iter() {
            if text.len() > 1 {
                text.push(',');
            }
            text.push_str(&Value::from(name).to_string());
            text.push(':');
            text.push_str(value);
        }
        text.push('}');
        text
    }
}

struct ReadMembers;

impl<'de> Visitor<'de> for ReadMembers {
    type Value = Members<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Members<'de>, A::Error> {
        let mut members = Members::default();
        while let Some((name, value)) = object.next_entry::<String, &'de RawValue>()? {
            members.set(&name, value.get());
        }
        Ok(members)
    }
}

/// Applies `patch` to `target` (RFC 7396). Both must have been validated, which bounds the recursion depth.
pub(super) fn merge_patch(target: Option<&str>, patch: &str) -> String {
    let Some(changes) = Members::parse(patch) else {
        return patch.trim().to_owned();
    };
    let mut members = target.and_then(Members::parse).unwrap_or_default();
    for (name, change) in changes.iter() {
        if change == "null" {
            members.remove(name);
        } else {
            let merged = merge_patch(members.get(name), change);
            members.set(name, merged);
        }
    }
    members.to_text()
}

/// Whether two texts are the same JSON value, with numbers compared digit by digit.
pub(super) fn same(a: &str, b: &str) -> bool {
    let read = normal::compact_json;
    a == b || matches!((read(a), read(b)), (Ok(a), Ok(b)) if a == b)
}

/// Parses the text as an integer.
pub(super) fn integer(text: &[u8]) -> Option<i64> {
    serde_json::from_slice(text).ok()
}

/// The JSON type of a text, for error messages.
pub(super) fn sort_of(text: &[u8]) -> &'static str {
    match text.trim_ascii().first() {
        Some(b'{') => "an object",
        Some(b'[') => "a list",
        Some(b'"') => "a string",
        Some(b't' | b'f') => "a boolean",
        Some(b'n') => "null",
        _ => "a number",
    }
}
