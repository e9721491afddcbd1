//! Detects divergence between stores and plans repairs.
//!
//! Replication trusts version vectors and exchanges nothing when they are equal. Disk corruption, a
//! bug or manual changes can make documents differ under equal vectors, which only a direct
//! comparison detects. This module implements it as pure functions over a
//! [`Reader`](crate::storage::Reader) and plain data. `net/verify` queries the nodes;
//! [`crate::storage::repair`] and the replica apply repairs.
//!
//! - **Digests, then keys, then parts.** Each key range has a sum of [`content`] digests. If sums
//!   differ, the keys and their digests are listed, and differing documents are fetched and
//!   compared part by part ([`compare`]). The initiator splits ranges in key order, and each is
//!   read in its own snapshot. Scanning a million documents thus needs neither a long read
//!   transaction nor much memory, and all nodes read a range within milliseconds. (Incrementally
//!   maintained hash buckets would respond sooner but slow every write; scanned buckets would need
//!   another scan to list each one that differs.)
//! - **Contents, not versions.** The stored digest covers keys and versions, since a version
//!   determines its values. Corruption breaks that assumption, so these digests include the values.
//! - **In-flight writes are not divergence.** Documents diverge only if each node's vector, in the
//!   same snapshot as its document, contains all writes of the other's document. A pull may deliver
//!   part of a write, with the rest under a later number. A difference therefore counts only if it
//!   persists after all nodes have caught up with everything that any had after the first check.
//! - **Plans are deterministic** ([`plan`]): merge where possible. Between two contents of one
//!   write, prefer the valid one, then the most common, then the greater hash.
//! - **Indexes** ([`indexes`]) are checked against the documents.
//!
//! - **Deleted data is not resurrected.** A tombstone that only some nodes have garbage-collected
//!   is not a difference (see [`content`]). A document that only some nodes have, and that is old
//!   enough for its tombstone to have been collected, may have been deleted. It is reported, and
//!   repaired only if most nodes have it.
//!
//! Only reading the store can fail. Rows that cannot be decoded are findings, not errors.

pub mod compare;
pub mod content;
pub mod indexes;
pub mod message;
pub mod plan;
pub mod survey;

#[cfg(test)]
mod tests;

pub use compare::{Difference, PartDifference, PartState};
pub use indexes::{Fault, FaultKind};
pub use message::{Answer, Content, Held, Item, RangeDigest, Request};
pub use plan::{Plan, Reason};
