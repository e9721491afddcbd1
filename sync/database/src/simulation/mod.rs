//! The real view of a database server, in the simulator of `basic-writer`.
//!
//! - `server`: a model of a database server, and of the tasks that stand between it and the view.
//! - `scenarios`: seeded faults and named ones for that view. `WRITER_SEEDS` sets the number of seeds.
//!
//! `basic_redis` has both for Redis.

mod scenarios;
mod server;
