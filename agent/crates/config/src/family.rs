//! Tables whose names the user chooses: `[collections.users]`, `[routes."/search"]`.
//!
//! All tables of a family have the same keys. They can be set only in the file: their names may contain dots,
//! slashes and underscores, which would be ambiguous in a variable or flag.

use super::printable::Printable;
use super::problem::Fault;
use super::schema::sink::SINKS;
use super::schema::{AnyKey, COLLECTIONS, ROUTES};

/// Longest name that is shown without quotation marks, in bytes: as long as that of a collection may be.
const HEADER_BARE_MAX: usize = 64;

/// A table of tables.
pub(super) struct Family {
    /// What it is called.
    pub(super) name: &'static str,
    /// The keys of each of its tables.
    pub(super) keys: &'static [&'static dyn AnyKey],
    /// How many tables there can be.
    pub(super) tables_max: usize,
    /// Whether one may have this name.
    pub(super) check_name: fn(&str) -> Result<(), Fault>,
    /// The name of one that might be.
    pub(super) example: &'static str,
    /// What such a table is for.
    pub(super) doc: &'static str,
}

/// A table by its family and its own name.
pub(super) type Named = (&'static str, String);

/// All of them, in the order in which they are shown.
pub(super) static FAMILIES: [&Family; 6] = [
    &COLLECTIONS,
    &ROUTES,
    &super::schema::files::FILES,
    &SINKS,
    &super::schema::alerts::RULES,
    &super::schema::alerts::RECEIVERS,
];

/// The family of this name.
pub(super) fn find(name: &str) -> Option<&'static Family> {
    FAMILIES.into_iter().find(|family| family.name == name)
}

impl Family {
    /// The key called `name` of any of its tables, if there is one.
    pub(super) fn key(&self, name: &str) -> Option<&'static dyn AnyKey> {
        self.keys.iter().copied().find(|key| key.id().name == name)
    }

    /// The header of a table as a file has it: `[collections.users]`, `[collections."a.b"]`.
    pub(super) fn header(&self, name: &str) -> String {
        // A key of TOML can do without quotation marks if it is made of these. A bad name may be long, and is shortened.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let family = self.name;
        if (1..=HEADER_BARE_MAX).contains(&name.len()) && name.chars().all(is_plain) {
            format!("[{family}.{name}]")
        } else {
            format!("[{family}.{}]", Printable::quoted(name))
        }
    }
}
