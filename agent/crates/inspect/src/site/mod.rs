//! The host's web server and the site's addresses, as the set-up and the running agent both see them.
//!
//! - [`server`], [`configuration`]: which web server the host has, and what its files say.
//! - [`files`]: the server's files as they travel to another host.
//! - [`renewal`]: what the programs that renew its certificates need there.
//! - [`listeners`]: the other ports, and which of all addresses work only on one host.
//! - [`firewall`], [`openings`], [`bans`]: who can reach the site.
//! - [`rules`], [`helper`]: the kernel's part of passthrough, and the process that has the privilege for it.
//! - [`watch`], `dns`: follow the files and the site's DNS records while the agent runs.

pub mod bans;
pub mod caddy_check;
pub mod configuration;
mod dns;
pub mod files;
pub mod firewall;
pub mod helper;
pub mod listeners;
pub mod openings;
pub mod renewal;
pub mod rules;
pub mod server;
pub mod watch;
