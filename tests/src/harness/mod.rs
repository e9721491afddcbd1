//! Building blocks for the test suites, the benchmarks and `scripts/cluster`.
//!
//! [`binaries`] locates the executables, and [`layout`] assigns each node's ports and files.
//! [`process`] starts, signals and measures processes, and is safe against pid reuse. [`node`] runs
//! one node as child processes of a test, while [`cluster`] drives `scripts/cluster` as a user
//! would. [`network`] creates and partitions virtual hosts, and [`disk`] injects disk faults.
//! [`http`] is the HTTP client and [`load`] the constant-rate load generator. All waiting goes
//! through [`wait`], which polls a condition until a timeout. [`link`] links two clusters.
//!
//! The harness uses only the product's files, ports, commands and HTTP responses, and links none of
//! its crates. Errors name the operation that failed. Nothing here panics on the output of a
//! process or peer.

pub mod binaries;
pub mod cluster;
pub mod database;
pub mod disk;
pub mod http;
pub mod layout;
pub mod link;
pub mod load;
pub mod network;
pub mod node;
pub mod ports;
pub mod process;
pub mod wait;
