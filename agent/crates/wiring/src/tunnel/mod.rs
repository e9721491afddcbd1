//! The tunnel between agents, through which a proxy reaches an app that only its own host can reach.
//!
//! Each connection to the app is one CONNECT stream of an HTTP/2 connection on the peer port.
//!
//! - `client`: the proxy's end, with its pools of connections to other agents.
//! - [`relay`]: the app's end, which connects each stream to the local app.
//! - `connection`: the HTTP/2 settings and handshakes, and the headers that both ends use.
//! - `stream`: reads and writes one stream.
//! - `marks`: tells the proxy whether a response may be released.
//! - `batching`: combines a connection's small writes.

mod batching;
pub(crate) mod client;
mod connection;
pub(crate) mod marks;
pub mod relay;
mod stream;
