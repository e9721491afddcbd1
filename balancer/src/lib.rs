//! Spreads requests over endpoints, and carries them there.
//!
//! The map of this crate, from pure to concrete:
//!
//! - [`Endpoint`] and [`EndpointId`] (`endpoint.rs`): what can be picked, and whether it may be.
//! - [`Target`] (`target.rs`): where it is, and the seam for ways there that others know.
//! - [`Balancer`] (`balancer.rs`): picks an endpoint, learns from outcomes. It opens no socket,
//!   reads no clock and draws no random number: both come in as arguments. Behind it `roster.rs`
//!   (everything about all endpoints), `table.rs` (what a pick looks at, swapped whole), `strategy/`
//!   (who is next), `health.rs`, `outliers.rs` and `stall.rs` (passive ejection), `load.rs` (how busy and fast),
//!   `queue.rs` (who waits while all are full).
//! - `retry/`: whether a failed request may be sent again: idempotency, attempts, a budget. Pure.
//! - `routes.rs`: rules of their own for some paths. Pure.
//! - [`WriteGate`] (`gate.rs`): pins writes to one endpoint and holds their responses until they are replicated.
//! - `http1/`: HTTP/1 as bytes: which of them are one message with one meaning. Pure.
//! - [`probe`]: asks one app over HTTP whether it is well, and publishes the answer.
//! - [`Proxy`] (`proxy/`): the data plane. Sockets and threads.
//! - [`metrics`]: the counters that the above keep.
//!
//! This crate knows nothing of membership, replication or the agent. Whoever owns it translates
//! members to endpoints and hands them to [`Balancer::set_endpoints`].

#![forbid(unsafe_code)]

mod balancer;
mod config;
mod endpoint;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod gate;
mod health;
mod http1;
mod load;
pub mod metrics;
mod outliers;
mod preference;
pub mod probe;
mod proxy;
mod queue;
mod retry;
mod roster;
mod routes;
mod snapshot;
mod stall;
mod strategy;
mod table;
mod target;
mod tls;

pub use balancer::{Ask, Balancer, FailureKind, Outcome, Picked};
pub use config::{AccessLogConfig, AccessLogFormat};
pub use config::{Config, EjectionConfig, OutlierConfig, OverloadConfig};
pub use config::{PoolConfig, ProxyConfig, RetryConfig, StallConfig, Timeouts};
pub use endpoint::{Admission, Endpoint, EndpointId, Refusal};
pub use error::{BindError, StartError};
pub use gate::{GateFuture, WriteGate, WritePermit};
pub use health::EjectionReason;
pub use preference::{Preference, UnknownPreference};
pub use proxy::{AffinityKeys, Drained, Proxy, RunningProxy};
pub use retry::BudgetConfig;
pub use routes::{Access, HashKey, Repeat, RouteConfig, Routes, SpreadRule, UnknownHashKey};
pub use snapshot::EndpointSnapshot;
pub use strategy::{Spread, Strategy, UnknownStrategy};
pub use target::{Connect, Connecting, HttpVersion, Stream, Target, Way};
pub use tls::ServerTls;
