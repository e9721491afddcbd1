//! Sets a node up: `init`, `join`, `--detect`, `--service` and `--recover`. This crate is internal to Basic Agent, and its
//! paths may change in any release.
//!
//! Nothing changes until the operator has confirmed the plan, and what changes afterwards is undone unless the set-up
//! succeeds. In the order of a set-up:
//!
//! - `basic_agent_mirror::inspect`: finds what belongs to a running app, and where it keeps its state.
//! - `plan`: derives the settings from that, or fits the cluster's to this host. `join` asks the cluster for those.
//! - `node`, `preflight`, `platform`, `reach`: the new configuration file, and its checks against this host and the cluster.
//! - `apply`: turns that into `steps`, shows them, and asks. They hand the app to the agent, through `systemd` or at its
//!   first start (`takeover`).
//! - `journal`: applies the steps to the `host`, and undoes them if the set-up fails or is interrupted.
//! - `containers`: does that for a Compose project.
//! - `recover`, `loader`: fill the node from a backup. `standby` does that for a standby site, once it is promoted.
//! - `public`: keeps the site's own addresses working on every node.
//! - `configure`, `uninstall`: later changes to the host, as further steps in the same journal, and its reversal.

pub mod apply;
pub mod configure;
pub mod containers;
mod error;
mod host;
pub mod id;
pub mod join;
pub mod journal;
mod loader;
pub mod node;
pub mod plan;
pub mod platform;
pub mod preflight;
pub mod public;
pub mod reach;
mod recover;
pub mod replaced;
pub mod reproduce;
pub mod standby;
mod steps;
pub mod systemd;
pub mod takeover;
pub mod uninstall;

use basic_agent_cluster::console::Console;
use basic_agent_config::{Config, Printable};

pub use error::{Error, Refusal, SetupError};

/// The person who runs the set-up.
pub trait Operator: Console {
    /// Asks whether to go on.
    fn confirms(&mut self) -> bool;

    /// Runs `doctor`'s checks of a new node, and shows those that need attention. Returns false if one has failed.
    fn examine(&mut self, config: Config) -> Result<bool, Error>;
}

/// Runs a step on this thread, which is enough for one request at a time.
pub fn block_on<T>(step: impl Future<Output = T>) -> Result<T, Error> {
    basic_os::host::block_on(step).map_err(Error::Runtime)
}

/// Text from the host, with control characters escaped.
fn shown(text: &str) -> Printable<'_> {
    Printable::plain(text)
}
