//! The replica as a state machine, without IO.
//!
//! [`Replica::handle`] takes one [`Input`] (a client's write, a peer's message, the passing of
//! time) and a transaction of the store; [`Replica::drain`] returns the [`Output`]s. The driver
//! handles everything that has arrived in **one** transaction ([`stage`]), sends the pushes to the
//! peers, makes it durable ([`finish`]), and only then releases the other outputs: first the
//! replies, then the messages. So "persist before reply before transmit" is not a rule that each
//! input must obey but a property of the loop, and group commit comes for free: what arrives during
//! one fsync shares the next. [`Replica::take_early`] explains why pushes may go first.
//!
//! This differs from a list of `Persist` outputs in one point: the core reads and
//! writes the store through [`crate::storage::Writer`] while it handles an input.
//! It therefore sees its own uncommitted writes without keeping a second copy of
//! them, and still knows neither files nor threads.
//!
//! - **Push.** A replica sends its own writes to all peers while making them durable. In a full
//!   mesh it does not forward other replicas' writes.
//! - **Pull (anti-entropy).** Peers exchange version vectors every second, and a gap in the pushed
//!   sequence is detected immediately. A replica requests what it lacks (`pull.rs`), so writes also
//!   reach nodes that their writer cannot.
//! - **Timestamps.** A write is applied regardless of its timestamp, but one far ahead of this
//!   replica's clock affects only its own document (`ahead.rs`).
//! - **Expiry.** A replica notifies its watchers when a document expires (`expiry.rs`). Peers
//!   detect the expiry independently.
//! - **Scale.** With more than [`Mesh::peers_max`] peers, a replica links to only a few
//!   (`overlay.rs`), and writes are forwarded along a tree (`tree/`).
//! - **Acknowledgement.** A replica reports to a push's writer how far its writes are durable;
//!   `acks=N` waits for that.

mod ahead;
mod bootstrap;
mod client_writes;
mod commit;
mod config;
mod counters;
mod epoch;
mod exchange;
mod expiry;
mod exported;
mod indexing;
mod input;
mod message;
mod overlay;
mod peers;
mod pieces;
mod pull;
mod random;
mod reclaim;
mod repair;
mod replica;
mod replica_status;
mod sessions;
mod stability;
mod tree;
mod waiting;
mod watched;
mod window;
mod write_times;

pub use bootstrap::SnapshotChunk;
pub use commit::{commit, finish, serve, stage};
pub use config::{Config, Policies, Policy};
pub use counters::Counters;
pub use input::{
    AckTarget, Condition, Decide, Input, Now, Operation, Output, RequestId, TakeIn, TakenIn,
    WriteReceipt, WriteRefused, WriteRequest,
};
pub use message::{Message, PullChunk};
pub use overlay::Mesh;
pub use peers::{PeerStatus, Progress, Status};
pub use replica::Replica;
pub use replica_status::{ROSTER_MAX, Standing, Trust};
pub use tree::{Census, Counted, Have, TreeMessage};
pub use watched::Watched;
