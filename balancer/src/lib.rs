//! A load balancer and reverse proxy.
//!
//! The map of this crate, from pure to concrete:
//!
//! - [`Endpoint`] and [`EndpointId`] (`endpoint.rs`): an upstream server and its eligibility.
//! - [`Target`] (`target.rs`): its address, and the interface for custom connectors.
//! - [`Balancer`] (`balancer.rs`): selects endpoints and records outcomes. It opens no sockets;
//!   time and random numbers are arguments. It uses `roster.rs` (the state of all endpoints),
//!   `table.rs` (the atomically swapped selection table), `strategy/` (selection algorithms),
//!   `health.rs`, `outliers.rs` and `stall.rs` (passive ejection), `load.rs` (load and latency) and
//!   `queue.rs` (requests waiting for capacity).
//! - [`Split`] (`split.rs`): shares of the traffic for two groups of endpoints.
//! - [`entrance_weights`] (`entrances.rs`): weights that keep visitors on the node at which they enter. Pure.
//! - `retry/`: the retry policy: idempotency, attempt limits and a budget. Pure.
//! - `routes.rs`: per-path rules. Pure.
//! - [`WriteGate`] (`gate.rs`): pins writes to one endpoint and holds their responses until they
//!   are replicated.
//! - [`ErrorPage`] (`error_page.rs`): what browsers see of a failure, and the maintenance switch.
//! - `resources.rs`: the budgets of memory and file descriptors.
//! - [`RequestTracer`] (`spans.rs`): receives the sampled requests.
//! - `http1/`: a strict HTTP/1 parser. Pure.
//! - [`get`]: one GET request to a server, for every check of an app or a site.
//! - [`probe`]: active HTTP health checks of one app.
//! - [`Proxy`] (`proxy/`): the data plane, with sockets and threads.
//! - [`metrics`]: counters for all of the above.
//!
//! This crate knows nothing of membership, replication or the agent. The caller translates members
//! to endpoints and hands them to [`Balancer::set_endpoints`].

#![forbid(unsafe_code)]

mod balancer;
mod config;
mod endpoint;
mod entrances;
mod error;
mod error_page;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod gate;
pub mod get;
mod health;
mod http1;
mod load;
pub mod metrics;
mod outliers;
mod own_responses;
mod preference;
pub mod probe;
mod proxy;
mod queue;
mod resources;
mod retry;
mod roster;
mod routes;
mod snapshot;
mod spans;
mod split;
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
pub use entrances::{Arrivals, Entrance, WriterShare, entrance_weights};
pub use error::{BindError, StartError};
pub use error_page::ErrorPage;
pub use gate::{ChangeFlag, GateFuture, ResponseGate, WriteGate, WritePermit};
pub use health::EjectionReason;
pub use own_responses::{JsonSource, OwnResponses};
pub use preference::{Preference, UnknownPreference};
pub use proxy::{AffinityKeys, Drained, Proxy, Reconfigure, RunningProxy};
pub use proxy::{ClientFilter, Https, Ports, Site, Spool, UntrustedForwarder};
pub use resources::{Claim, Resource, ResourceBudget, ResourceUsage, Share};
pub use retry::BudgetConfig;
pub use routes::{Access, HashKey, Repeat, RouteConfig, Routes, SpreadRule, UnknownHashKey};
pub use snapshot::EndpointSnapshot;
pub use spans::{RequestSpan, RequestTracer, TraceContext};
pub use split::Split;
pub use strategy::{Spread, Strategy, UnknownStrategy};
pub use target::{Connect, Connecting, ConnectingFlagged, HttpVersion, Stream, Target, Way};
pub use tls::ServerTls;
