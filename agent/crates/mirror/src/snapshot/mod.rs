//! Snapshots of one host's files. Everything here blocks.
//!
//! ```text
//! scope ──► scan ──► index ──► store ··► another host's store ──► merge ──► write
//! ```
//!
//! `install` puts the last two together, so that a host ends with a whole snapshot, and `history` says which that is.
//! `retention` keeps that history in the crate's `store`.
//!
//! A snapshot has the app's trees, which `places` finds, and normally also the rest of the server (`whole`). Of that rest, a
//! host leaves out what it has `retained` and its `surroundings`, and `prepare` installs the packages.
//! A `withdrawal` of an access does not wait for its snapshot.

mod entries;
mod entry;
mod history;
mod images;
mod index;
mod install;
mod local;
mod managed;
mod merge;
mod places;
mod prepare;
mod retained;
mod retention;
mod scan;
mod scope;
mod sqlite;
#[cfg(test)]
mod sqlite_tests;
mod surroundings;
#[cfg(test)]
mod tests;
mod whole;
#[cfg(test)]
mod whole_tests;
mod withdrawal;
mod write;

pub use entry::Owner;
pub use history::Head;
pub(crate) use history::State;
pub use images::Images;
pub(crate) use images::image_versions;
pub use index::Index;
pub use install::{Overlay, overlay};
pub(crate) use install::{install, save_own_changes};
pub(crate) use local::scan_beside;
pub(crate) use managed::managed_paths;
pub use merge::Listing;
pub(crate) use merge::differences;
pub(crate) use places::{data_paths, protected};
pub(crate) use prepare::package_work;
pub use prepare::{Wanted, install_packages};
pub use retained::Retained;
pub(crate) use scan::{Contents, Scan, scan, scan_host};
pub use scope::Scope;
pub(crate) use scope::{is_in_cache, is_output};
pub(crate) use sqlite::log_index;
pub(crate) use withdrawal::Withdrawal;

use crate::disk;
pub use crate::store::{Batch, Blob, Digest, Store};
