//! Tables whose names the user chooses: `[collections.users]`, `[routes."/search"]`.
//!
//! All tables of a family have the same keys. They can be set only in the file: their names may contain dots,
//! slashes and underscores, which would be ambiguous in a variable or flag.

use super::key::AnyKey;
use super::printable::Printable;
use super::problem::Fault;

/// Maximum length in bytes of a name shown without quotation marks. It equals the limit on
/// collection names.
const HEADER_BARE_MAX: usize = 64;

/// A table of tables.
pub(super) struct Family {
    /// The family's name.
    pub(super) name: &'static str,
    /// The keys of each of its tables.
    pub(super) keys: &'static [&'static dyn AnyKey],
    /// The maximum number of tables.
    pub(super) tables_max: usize,
    /// Validates a table's name.
    pub(super) check_name: fn(&str) -> Result<(), Fault>,
    /// An example table name.
    pub(super) example: &'static str,
    /// What such a table is for.
    pub(super) doc: &'static str,
}

/// A table by its family and its own name.
pub(super) type Named = (&'static str, String);

impl Family {
    /// The key called `name` of any of its tables, if there is one.
    pub(super) fn key(&self, name: &str) -> Option<&'static dyn AnyKey> {
        self.keys.iter().copied().find(|key| key.id().name == name)
    }

    /// The header of a table as a file has it: `[collections.users]`, `[collections."a.b"]`.
    pub(super) fn header(&self, name: &str) -> String {
        // TOML allows a bare key of these characters. An invalid name may be long, and is
        // shortened.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let family = self.name;
        if (1..=HEADER_BARE_MAX).contains(&name.len()) && name.chars().all(is_plain) {
            format!("[{family}.{name}]")
        } else {
            format!("[{family}.{}]", Printable::quoted(name))
        }
    }
}
