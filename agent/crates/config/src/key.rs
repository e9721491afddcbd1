//! One key of the schema: its name, type, default, limits, flag and meaning.

use std::fmt;

use crate::value::{FlagShape, Raw, Setting, ValueError};

/// One key whose values are of type `T`.
pub(super) struct Key<T: 'static> {
    id: KeyId,
    initial: Initial,
    limits: Option<(T, T)>,
    flag: Option<&'static str>,
    doc: &'static str,
}

/// Table and name of a key. Displayed as in messages: `[peer] listen`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// The table, such as `peer`.
    pub table: &'static str,
    /// The name within the table, such as `listen`.
    pub name: &'static str,
}

/// A key's value when it is not set.
#[derive(Debug, Clone, Copy)]
pub enum Initial {
    /// This value, written as an environment variable would hold it.
    Default(&'static str),
    /// No value; the example shows what one looks like.
    Unset {
        /// A value to show in the default file.
        example: &'static str,
    },
}

/// A type-erased key.
pub trait AnyKey: Sync {
    /// Table and name.
    fn id(&self) -> KeyId;
    /// The value when the key is not set.
    fn initial(&self) -> Initial;
    /// The flag of `run` that sets it, with its dashes, if it has one of its own.
    fn flag(&self) -> Option<&'static str>;
    /// How that flag is written.
    fn flag_shape(&self) -> FlagShape;
    /// Its meaning, one sentence.
    fn doc(&self) -> &'static str;
    /// The minimum and maximum value, if it has limits.
    fn limits(&self) -> Option<(String, String)>;
    /// Validates a value and converts it to TOML.
    fn check(&self, raw: &Raw) -> Result<toml_edit::Value, ValueError>;
}

impl<T> Key<T> {
    pub(super) const fn new(id: KeyId, initial: Initial, doc: &'static str) -> Self {
        Self {
            id,
            initial,
            limits: None,
            flag: None,
            doc,
        }
    }

    pub(super) const fn with_flag(mut self, flag: &'static str) -> Self {
        self.flag = Some(flag);
        self
    }

    pub(super) const fn within(mut self, min: T, max: T) -> Self
    where
        T: Copy,
    {
        self.limits = Some((min, max));
        self
    }
}

impl<T: Setting> Key<T> {
    /// Table and name.
    pub(super) fn id(&self) -> KeyId {
        self.id
    }

    /// The default value, in the syntax of an environment variable.
    pub(super) fn default(&self) -> Option<&'static str> {
        match self.initial {
            Initial::Default(text) => Some(text),
            Initial::Unset { .. } => None,
        }
    }

    /// Parses a value as this key's type and checks its limits.
    pub(super) fn parse(&self, raw: &Raw) -> Result<T, ValueError> {
        let value = match raw {
            Raw::Toml(value) => T::from_toml(value)?,
            Raw::Text(text) => T::from_text(text)?,
        };
        match &self.limits {
            // Written so that a float that is not a number is out of range too.
            Some((min, max)) if !(*min <= value && value <= *max) => Err(ValueError::OutOfRange {
                value: value.to_text(),
                min: min.to_text(),
                max: max.to_text(),
            }),
            _ => Ok(value),
        }
    }
}

impl<T: Setting> AnyKey for Key<T> {
    fn id(&self) -> KeyId {
        self.id
    }

    fn initial(&self) -> Initial {
        self.initial
    }

    fn flag(&self) -> Option<&'static str> {
        self.flag
    }

    fn flag_shape(&self) -> FlagShape {
        T::FLAG_SHAPE
    }

    fn doc(&self) -> &'static str {
        self.doc
    }

    fn limits(&self) -> Option<(String, String)> {
        self.limits
            .as_ref()
            .map(|(min, max)| (min.to_text(), max.to_text()))
    }

    fn check(&self, raw: &Raw) -> Result<toml_edit::Value, ValueError> {
        self.parse(raw).map(|value| value.to_toml())
    }
}

impl KeyId {
    /// The name of the variable that sets this key, such as `BASIC_AGENT_PEER_LISTEN`.
    pub(super) fn variable(self) -> String {
        format!("BASIC_AGENT_{}_{}", self.table, self.name).to_ascii_uppercase()
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.table, self.name)
    }
}
