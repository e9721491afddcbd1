//! The version of the running program: the workspace's version, and the commit of a release build.

use std::sync::OnceLock;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

static VERSION: OnceLock<String> = OnceLock::new();

/// Adds the commit to the version. The binary calls this first, so that a new commit rebuilds no other crate.
pub fn set_commit(commit: &str) {
    VERSION.get_or_init(|| format!("{RELEASE}+{commit}"));
}

/// The release, with the commit as build metadata if that is known: `0.2.0+1a2b3c4d`.
pub fn current() -> &'static str {
    VERSION.get().map_or(RELEASE, String::as_str)
}
