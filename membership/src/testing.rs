//! The crate's larger tests and their support code.
//!
//! | module | what it owns |
//! |---|---|
//! | `network` | an in-memory network with loss and delay, for many nodes on a paused clock |
//! | `swarm` | many nodes on that network, in one thread |
//! | `loopback` | nodes with threads and sockets of their own, as the agent runs them |
//! | `memory` | process memory usage |
//! | `scale` | the tests of a hundred nodes |
//! | `attacks` | the tests of input that the gossip port must reject |

mod attacks;
pub(crate) mod loopback;
mod memory;
mod network;
mod scale;
mod swarm;
