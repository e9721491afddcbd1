//! The seams between the crates: what one says, in the words of another.
//!
//! - [`peers`]: streams of the peer port for replication and for large gossip frames.
//! - [`routing`]: members become endpoints of the balancer and peers of replication.
//! - `servers`: servers without an agent become endpoints too.
//! - [`targets`]: where requests for an app may go.
//! - `behind`, [`relay`]: the way to apps that only their own host reaches, and its other end; `tunnel`:
//!   how many connections go that way inside one.
//! - [`clock`]: a node whose clock is ahead of the others' takes no writes.
//! - `encrypted`: the way to an app that speaks TLS; `translated`: to one that speaks HTTP/2 alone.
//! - `database`: members, streams and the proxy's write gate for database replication.
//! - [`health`]: what the probe of the app finds becomes metadata.
//! - [`namesake`]: whether the id by which a node is to join is that of another that lives.
//! - [`readiness`]: when a node that starts has caught up with the others.
//! - [`reload`], [`probes`]: changed settings reach the running parts.
//! - [`scrub`]: the data of all nodes is compared from time to time.
//! - [`settings`]: the configuration, crate by crate.
//!
//! Each is a function that runs until the agent stops, or a small type. What they decide
//! is what no crate can decide alone, because it takes facts of two of them.

mod behind;
pub mod database;
mod encrypted;
pub mod error;
pub mod health;
pub mod namesake;
pub mod peers;
pub mod probes;
pub mod readiness;
pub mod relay;
pub mod reload;
mod resolving;
pub mod routing;
mod servers;
pub mod settings;
pub mod targets;
pub mod tasks;
mod translated;
mod tunnel;

pub use basic_agent_control::{clock, scrub};
pub use encrypted::EncryptedAppError;
pub use encrypted::tls_trusting;
