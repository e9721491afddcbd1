//! The site as its visitors reach it: its web server, firewall, ports and certificates.
//!
//! What the host has, as the set-up and the running agent both see it:
//! - `server`, `configuration`, `front`: which web server the host has, and what its files say about the site and about
//!   the app behind it. `caddy_check` has Caddy check its files.
//! - `files`: the server's files as they travel to another host.
//! - `renewal`: what the programs that renew its certificates need there.
//! - `listeners`: the other ports, and which of all addresses work only on one host.
//! - `firewall`, `openings`, `bans`: who can reach the site, and where a cluster would admit new clients. `address_set`
//!   holds the clients that a rule names.
//! - `error`: why something on the host cannot be described.
//!
//! What the running agent does:
//! - `ports`: forwards the ports of the app and its services, so that they work on every node.
//! - `rules`, `helper`: the kernel's part of passthrough, and the process that has the privilege for it. `boot_rules`
//!   loads those rules before the web server starts.
//! - `https`: certificates through ACME or from the web server's files, and the maintenance mode.
//! - `watch`, `dns`: follow the web server's files, the firewall and the site's DNS records.
//! - `pages`: requests some pages of the site, and compares them with another node's.
//!
//! The decisions of `--public` are in the crate `setup`.

mod address_set;
pub mod bans;
mod boot_rules;
pub mod caddy_check;
pub mod configuration;
mod dns;
pub mod error;
pub mod files;
pub mod firewall;
pub mod front;
pub mod helper;
pub mod https;
pub mod listeners;
pub mod openings;
pub mod pages;
pub mod ports;
pub mod renewal;
pub mod rules;
pub mod server;
mod standstill;
pub mod watch;
