//! The tunnel between agents, through which a proxy reaches an app that only its own host can reach.
//!
//! Each connection to the app is one CONNECT stream of an HTTP/2 connection on the peer port.
//!
//! - [`client`]: the proxy's end, with its pools of connections to other agents.
//! - [`relay`]: the app's end, which connects each stream to the local app.
//! - [`port_relay`]: copies the bytes of one connection to a forwarded port.
//! - `connection`: the HTTP/2 settings and handshakes, and the headers that both ends use.
//! - `stream`: reads and writes one stream.
//! - `marks`: tells the proxy whether a response may be released.
//! - `batching`: combines a connection's small writes.
//! - [`transfers`]: the downloads and uploads on those connections, for which a stop waits.
//! - `unanswered`: which writes the responses on a forwarded connection must wait for.
//! - `multiplex`: one connection to the writer's agent for all clients of the database or of Redis.

mod batching;
pub mod client;
mod connection;
mod marks;
pub mod port_relay;
pub mod relay;
mod stream;
pub mod transfers;
mod unanswered;
