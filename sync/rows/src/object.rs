//! The schema beyond tables: views, routines, triggers, types and extensions. No IO.
//!
//! An object travels as the statements that its engine prints for it. Each is a last-writer-wins register.

use std::collections::BTreeMap;

use bincode::Encode;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::value::hash;
use crate::vector::Dot;

/// By label, which is the kind and the full name.
pub(crate) type Registers = BTreeMap<String, Register>;

#[derive(Clone, Debug, Default, PartialEq, Encode, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Object {
    /// What `exclude` matches, and what other definitions call it.
    pub(crate) name: String,
    /// It needs tables and no table needs it, so it can be dropped and created again at any time.
    pub(crate) is_dependent: bool,
    /// A node serves without it, as without a comment.
    pub(crate) is_optional: bool,
    /// Creates it, and replaces it if the engine can. Empty if it cannot be copied.
    pub(crate) create: Vec<String>,
    pub(crate) drop: String,
    /// Its position among the triggers of one event, on MySQL.
    pub(crate) order: usize,
    /// Changes when a materialized view is refreshed.
    pub(crate) revision: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Register {
    /// The greater version wins, and then the greater dot.
    pub(crate) version: u64,
    pub(crate) dot: Dot,
    pub(crate) name: String,
    /// As the node that changed it saw it; `None` once dropped.
    pub(crate) wanted: Option<Object>,
    /// The [`digest`] of the local object, which the engine may have reworded.
    pub(crate) found: Option<u64>,
    /// The local object is not the wanted one yet.
    pub(crate) is_pending: bool,
}

impl Object {
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.create.iter().any(|statement| statement.contains(name))
    }
}

impl Register {
    /// Whether the application may miss it.
    pub(crate) fn is_lacking(&self) -> bool {
        self.is_pending
            && !self
                .wanted
                .as_ref()
                .is_some_and(|wanted| wanted.is_optional)
    }
}

pub(crate) fn digest(object: Option<&Object>) -> Option<u64> {
    object.map(|object| u64::from_be_bytes(hash(&codec::encode(object))))
}
