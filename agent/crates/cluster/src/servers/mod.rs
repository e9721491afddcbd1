//! Servers without an agent: an operator registers them, one agent probes them, and all route to them.
//!
//! Clients and operators see such a server as a member, but it takes no part in gossip. Three replicated records
//! describe it: its registration, operator decisions, and its probe result. From these and the list of agents, this
//! module derives [`Servers`] and their states for the API and the balancer.
//!
//! - [`registry`]: the entry point: register, unregister, list.
//! - [`request`]: the two request formats. [`registration`]: the validated form.
//! - [`address`]: address validation. `preflight`: proxy loop detection.
//! - [`server`]: a server's states, derived from its records.
//! - [`owner`]: which agent probes which server. `attendance`: which agents can publish results. [`prober`]: runs
//!   the probes. [`verdict`]: their results.
//!
//! Requests are validated before anything is stored. Records of a newer agent that cannot be parsed are ignored. If
//! a server's owner dies or cannot write, the next agent takes over, and the last verdict stands until it has a
//! result.

pub mod address;
mod attendance;
pub mod owner;
mod preflight;
pub mod prober;
pub mod registration;
pub mod registry;
pub mod request;
pub mod server;
pub mod verdict;

pub use registration::Registration;
pub use registry::{RegisterError, Registered, Registry};
pub use request::{RegistrationError, Request};
pub use server::{Server, Servers};
pub use verdict::Verdict;
