//! Snapshots of one host's files. Everything here blocks.
//!
//! ```text
//! scope ──► scan ──► index ──► store ··► another host's store ──► merge ──► write
//! ```
//!
//! `install` puts the last two together, so that a host ends with a whole snapshot, and `history` says which that is.

mod disk;
mod entries;
mod entry;
mod history;
mod images;
mod index;
mod install;
mod merge;
mod named;
mod places;
mod scan;
mod scope;
mod store;
#[cfg(test)]
mod tests;
mod write;

pub use entry::Owner;
pub use history::Head;
pub(crate) use history::State;
pub use images::Images;
pub(crate) use images::image_versions;
pub use index::Index;
pub(crate) use install::install;
pub use install::{Overlay, overlay};
pub use merge::Listing;
pub(crate) use merge::differences;
pub use places::MAIL_RELAYS;
pub(crate) use places::{data_paths, protected};
pub(crate) use scan::{Scan, scan};
pub use scope::Scope;
pub(crate) use scope::is_output;
pub use store::{Batch, Blob, Digest, Store};
