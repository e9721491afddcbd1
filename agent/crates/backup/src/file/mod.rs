//! Backup files on an operator's host, and their encryption key, which never leaves the process.
//!
//! Frame contents pass through unchanged apart from encryption, and every byte is verified in both directions.

mod destination;
mod error;
pub mod key;
mod locate;
mod source;
mod survey;

pub use destination::Destination;
pub use error::ArchiveError;
pub(crate) use locate::split_name;
pub use locate::{Access, Located, url};
pub(crate) use source::Source;
pub use survey::{Survey, moment};
