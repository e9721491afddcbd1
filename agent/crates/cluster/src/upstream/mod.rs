//! Connectors to the local app. [`crate::settings`] combines those that `[app]` needs.
//!
//! - `dns`: an app with a host name.
//! - `tls`: an app that speaks TLS.
//! - `http2`: an app that speaks only HTTP/2.

pub(crate) mod dns;
pub(crate) mod http2;
pub mod tls;
