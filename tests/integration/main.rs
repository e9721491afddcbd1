//! End to end: real binaries, started by the real scripts, seen from outside.
//!
//! Each test has a cluster of its own, on its own ports and in its own directory. Several run side
//! by side; those that measure run alone (`.config/nextest.toml`). They know what a user knows:
//! commands, configuration files, HTTP responses, exit codes, logs.

mod acknowledgements;
mod app_urls;
mod backup;
mod bad_input;
mod batches;
mod clocks;
mod command_line;
mod conditions;
mod crowds;
mod doctor;
mod documents;
mod events;
mod explain;
mod failover;
mod fidelity;
mod footprint;
mod history;
mod hostile_peer;
mod ipv6;
mod keys;
mod lag;
mod leaving;
mod linked_clusters;
mod local_cluster;
mod metrics;
mod operations;
mod overlay;
mod policies;
mod proxy_settings;
mod proxying;
mod recovery;
mod refusals;
mod sample_server;
mod servers;
mod sessions;
mod settled;
mod support;
mod tasks;
mod trust;
mod upgrade;
mod verify;
mod watchers;
