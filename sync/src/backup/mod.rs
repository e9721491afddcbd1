//! Writing and reading single-file backups of a replica.
//!
//! This module owns the format and its consistency guarantees. [`Backup`] turns a live store into
//! frames of bounded size. [`Reader`] turns untrusted bytes into versioned writes, including
//! tombstones, which a restore merges as if a peer had sent them. The module is sans-IO and needs
//! no runtime. Errors come from the store or from corrupt input ([`BackupError`], with frame and
//! offset). No data is returned before its checksum is verified, and memory is bounded by one frame
//! for any input.
//!
//! **Consistency.** A backup is a pull by an empty replica (`storage/scan.rs`). It reads the store
//! in batches while writes continue, then reads what changed, until nothing has. It contains the
//! state at its end, including every write acknowledged before it began. One long read transaction
//! would capture the state at the start instead, but it would prevent page reuse, and reads must
//! not block the journal. As a result, a document that changes during the backup may appear twice,
//! and the backup fails if writes outpace it for [`PASSES_MAX`] passes.
//!
//! **Restoring.** The writes are applied as if from a peer, followed by the claim (the version
//! vector that the backup covers). Until then, the vector correctly lacks writes that were
//! superseded before the backup. An interrupted restore keeps what it applied and is rerun from the
//! beginning. A backup of selected collections has no claim: it restores its writes and implies
//! nothing about others.
//!
//! # Format, version 1
//!
//! Numbers are big-endian. A file is a header and frames; each frame's checksum covers all bytes
//! before it, through the checksum of the frame before.
//!
//! ```text
//! header   8  89 42 41 62 61 6b 0d 0a: not text; detects text-mode conversion
//!          2  version, 1
//!          1  encryption: 0 none, 1 XChaCha20-Poly1305
//!          1  0
//!         19  nonce prefix, random; without encryption zeros
//!          1  0
//!         16  key check: the first bytes of blake3, keyed with a key derived from the backup's
//!             key for this purpose, of the 32 bytes before; without encryption zeros
//!         32  blake3 of the 48 bytes before
//!
//! frame    4  number, from 0
//!          1  kind: 1 manifest, 2 writes, 3 claim, 4 end
//!          4  length of the body, at most 4 MiB + 64 KiB
//!          …  body: the content, compressed by zstd, then sealed where the header says so
//!         32  blake3 of: the checksum before this frame, number, kind, length, body
//!
//! manifest    JSON object (UTF-8): cluster, node, origin, began_ms, agent, collections (a list
//!             of names, or null for all); unknown members are ignored
//! writes      one after the other: length of the key (2), the key as in the store's table
//!             `entries`, the write as in an entry of kind 2 (`storage/records.rs`)
//! claim       one after the other: origin (24), count (4), and that many pairs of the first (8)
//!             and the last (8) of a range of sequence numbers
//! end         JSON object: ended_ms, writes, deletions, bytes (of the contents of all frames
//!             of writes), passes
//! ```
//!
//! A frame's content is at most 4 MiB. The order is one manifest, the frames of writes, the frames
//! of the claim, and one end frame with nothing after it. Each origin's writes are in ascending
//! order, unless a later pass adds more.
//!
//! An **attachment** carries the rows of the application's database. It is split over frames of kind
//! 2 that follow the manifest. The body of each is a zstd skippable frame (RFC 8878, 3.1.2) around
//! one compressed chunk, so a reader that does not know attachments sees a frame without writes.
//! The **files** of the replicated directories follow in the same way, with the next magic number,
//! and then one frame of **notes** in JSON, which say what the backup omits. An RDB snapshot of
//! **Redis** precedes the notes, with the fourth magic number. So do the dumps of up to eight
//! **further databases**, each with one of the last eight numbers; the notes name them in that order.
//!
//! **Encryption** is STREAM (Hoang, Reyhanitabar, Rogaway, Vizár: "Online Authenticated-Encryption
//! and its Nonce-Reuse Misuse-Resistance", 2015): the nonce of a frame is the prefix (19), its
//! number (4) and 1 for the end, else 0 (1); associated data are the header's checksum and the nine
//! bytes before the body. A frame therefore decrypts only at its position in its own file, and an
//! end frame cannot be forged. Checksums cover the stored bytes, so corruption is detectable
//! without the key, and the key check distinguishes it from a wrong key. Checksums do not protect
//! an unencrypted backup from tampering.

mod content;
mod error;
mod frame;
mod key;
mod opener;
mod reader;
mod scratch;
mod sealer;
mod source;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use error::BackupError;
pub use frame::{Frame, HEADER_BYTES, Kind};
pub use key::BackupKey;
pub use opener::Opener;
pub use reader::{Item, Piece, Reader};
pub use scratch::{Scratch, ScratchError};
pub use sealer::Sealer;
pub use source::{About, Backup, BackupFailed, PASSES_MAX};

/// The metadata at the start of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// The source cluster's name.
    pub cluster: String,
    /// The node whose store was read.
    pub node: String,
    /// The origin under which that store was writing.
    pub origin: String,
    /// When the backup started, in milliseconds since 1970.
    pub began_ms: u64,
    /// The agent's version.
    pub agent: String,
    /// The selected collections, or `None` for all.
    pub collections: Option<Vec<String>>,
}

/// The summary at the end of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    /// When the backup ended, in milliseconds since 1970. It holds the state as of this time.
    pub ended_ms: u64,
    /// The number of writes.
    pub writes: u64,
    /// The number of writes that delete a whole document.
    pub deletions: u64,
    /// The uncompressed size of the writes.
    pub bytes: u64,
    /// The number of passes over the store.
    pub passes: u32,
}
