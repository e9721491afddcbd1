//! End-to-end tests: real binaries, started by the real scripts and observed from outside.
//!
//! Each test has its own cluster, ports and directory. Tests run in parallel, except those that
//! take measurements (`.config/nextest.toml`). They use what a user has: commands, configuration
//! files, HTTP responses, exit codes and logs.

mod acknowledgements;
mod app_urls;
mod backup;
mod bad_input;
mod batches;
mod clocks;
mod command_line;
mod conditions;
mod crowds;
mod cycles;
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
mod layers;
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
mod second_copy;
mod servers;
mod sessions;
mod settled;
mod support;
mod tasks;
mod trust;
mod upgrade;
mod verify;
mod watchers;
