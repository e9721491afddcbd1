//! The version of the running program.
//!
//! It is not the crates' version. Cargo takes 0.2 for incompatible with 0.1, so the crates stay at 0.1 for as long as a
//! program that was written against one of their releases still builds.

use std::sync::OnceLock;

/// The number of this release, as a literal.
#[doc(hidden)]
#[macro_export]
macro_rules! release {
    () => {
        "0.2.0"
    };
}

static VERSION: OnceLock<String> = OnceLock::new();

/// Adds the commit to the version. The binary calls this first, so that a new commit rebuilds no other crate.
pub fn set_commit(commit: &str) {
    VERSION.get_or_init(|| format!("{}+{commit}", release!()));
}

/// The release, with the commit as build metadata if that is known: `0.2.0+1a2b3c4d`.
pub fn current() -> &'static str {
    VERSION.get().map_or(release!(), String::as_str)
}
