//! Validation of collection names.

use basic_sync::model::document::Merge;
use basic_sync::model::{Collection, InvalidName};

use basic_agent_types::RESERVED_PREFIX;
use basic_agent_types::access::split_collection;

use super::printable::Printable;
use super::suggestion::Hint;
use super::value::Choice;

/// Why a collection cannot be configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CollectionFault {
    /// The name is invalid.
    #[error("{}{hint}", Printable::plain(&.reason.to_string()))]
    Name {
        /// The rule that it breaks.
        reason: InvalidName,
        /// A suggested correction.
        hint: Hint,
    },
    /// The name is reserved for the agents' own collections.
    #[error(
        "{} is reserved for the agents, like every name that begins with \"{RESERVED_PREFIX}\"; choose another name",
        Printable::quoted(.name)
    )]
    Reserved {
        /// Its name.
        name: String,
    },
}

/// Whether a collection may be configured under this name.
///
/// # Errors
/// [`CollectionFault::Name`] or [`CollectionFault::Reserved`].
pub(super) fn check_name(name: &str) -> Result<(), CollectionFault> {
    if split_collection(name).is_none() {
        return Err(CollectionFault::Reserved {
            name: name.to_owned(),
        });
    }
    let Err(reason) = Collection::new(name) else {
        return Ok(());
    };
    let lower_case = name.to_ascii_lowercase();
    let is_meant = lower_case != name && check_name(&lower_case).is_ok();
    let nearest = is_meant.then_some(lower_case.as_str());
    Err(CollectionFault::Name {
        reason,
        hint: Hint::nearest_only(nearest),
    })
}

impl Choice for Merge {
    const EXPECTED: &'static str = "\"lww\", \"fields\", \"counter\" or \"set\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("lww", Self::Lww),
        ("fields", Self::Fields),
        ("counter", Self::Counter),
        ("set", Self::Set),
    ];
}
