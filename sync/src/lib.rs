//! Durable, convergent, multi-writer replication between agents.
//!
//! The map of this crate, from the inside out:
//!
//! - [`model`]: pure data: replica ids, hybrid logical clocks, versions, version vectors, keys,
//!   entries and the document CRDT. It has no access to storage, the network or a clock.
//! - [`storage`]: one small interface ([`storage::Storage`]: ordered byte tables with atomic
//!   transactions), two implementations (memory and redb), and the record formats that both share.
//! - [`protocol`]: the replica as a state machine. It takes messages, time and random numbers, and
//!   returns replies, messages and the next deadline. It needs no tokio, clock or random source, so
//!   a whole cluster can run in one test thread.
//! - [`verify`]: compares stores by digests, then keys, then parts, and plans a repair for each
//!   key. Requests and responses are plain data.
//! - [`backup`]: online backups of a replica, validated when read. Sans-IO.
//! - [`link`]: what another cluster lacks of chosen collections. Sans-IO.
//! - [`codec`]: the wire format; the only module that uses bincode.
//! - [`net`]: the only module that uses tokio. One thread owns the replica and the store;
//!   connections and callers send it inputs.
//!
//! A write: [`net::Handle`] → driver → [`protocol::Replica`] → one store transaction for everything
//! that arrived meanwhile → pushes, which peers persist concurrently → fsync → replies. **Nothing
//! is acknowledged or claimed before it is durable.** A push claims nothing: the write stays valid
//! even if its sender crashes, because the sender never reuses a sequence number that a peer may
//! have seen.
//!
//! This crate must not know about membership and liveness (the agent supplies the peers), TLS (the
//! agent supplies streams) or HTTP.
#![forbid(unsafe_code)]

pub mod backup;
pub mod codec;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod link;
pub mod model;
pub mod net;
pub mod protocol;
pub mod storage;
pub mod verify;
