//! Many replicas in one thread, from a seed: with loss, duplication, reordering,
//! partitions, crashes, failing disks, and clocks that step and are up to an hour off.
//!
//! - [`options`]: a run's parameters, derived from its seed.
//! - [`world`]: virtual time, the network, disks, crashes; drives the replicas.
//! - [`history`]: what clients did and saw, and the invariants it must satisfy.
//! - [`mutation`]: mutation tests for the invariant checks.
//! - [`large`]: clusters too large for a full mesh, with figures instead of faults.
//! - [`links`]: linked clusters, in a world of their own.
//! - [`runs`]: the tests: many seeds, repeatability, and named scenarios; those about wrong
//!   clocks are in [`clocks`], those about single messages of a pull in [`pulls`].
//!
//! A failure prints the seed, the options and the command that replays it:
//! `SIMULATION_SEED=n cargo nextest run -p basic-simulation many_seeds`.
//! `SIMULATION_SEEDS=n` sets how many seeds a run covers, `SIMULATION_FIRST=n` the first of
//! them; `scripts/soak simulation` runs many such runs, on all cores.
#![forbid(unsafe_code)]

use tikv_jemallocator::Jemalloc;

/// The agent's allocator. It makes runs a fifth faster.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

mod clocks;
mod history;
mod large;
mod links;
mod mutation;
mod options;
mod pulls;
mod runs;
mod stability;
mod world;
