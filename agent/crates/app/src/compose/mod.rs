//! A Compose project on a node.
//!
//! The user's files stay as they are. An override file makes the containers of the databases and of Redis idle, and
//! gives the other services no replicas where they must not run. So no command of Compose starts a second copy.
//!
//! - [`engine`]: the API of Docker or podman.
//! - `archives`: copies an image from one engine to another.
//! - [`project`]: what `compose config` prints. [`Compose`] runs that and the other commands.
//! - [`overrides`]: the override file, and the tag that a deployment has chosen.
//! - [`leased`]: the containers of one service under the reaper. [`process`] watches and kills one of them.
//! - [`server`]: a server's command, and the place of its data. `export` copies its image, and [`sandbox`] enters that.
//! - `spares`: restores the volumes and images that a clean-up has deleted on a standby.
//! - `release`: the return to one plain server.

mod archives;
mod commands;
pub mod engine;
mod export;
pub mod leased;
pub mod overrides;
pub mod process;
pub mod project;
pub mod release;
pub mod sandbox;
pub mod server;
mod spares;

pub use commands::Compose;
pub use export::Staleness;

use serde::{Deserialize, Deserializer};

/// Go prints an empty list or map as `null`.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
