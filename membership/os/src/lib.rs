//! What Basic Agent needs of the operating system.
//!
//! - `program`: the only way to run another program, and `account`: as whom it runs.
//! - `process`: a long-lived program whose descendants cannot outlive the agent. `lines` splits its output.
//! - `unit`: services of systemd, `timer`: its timers, and `journal`: a unit's output. `systemd` reports the agent's own state to it.
//! - `listeners`: listening sockets that systemd keeps open while the agent restarts.
//! - `paths`: file access where another account can put a link. `credentials` gives a thread that account's rights.
//! - `atomic`: files that are replaced atomically, and the only sync of a directory.
//! - `saved`: copies of data that the agent has replaced.
//! - `backoff`: the delay between attempts. `pace`: the timing of periodic work, and `meter`: what each task costs.
//! - `text`: files with keys and secrets, as editors save them.
//! - `causes`: an error with its sources, as text.
//! - `version`: the version of the running program.
//!
//! It depends on none of our crates, and knows nothing of the cluster or the configuration. The tests in `boundary`
//! fail if another crate starts a program or syncs a directory by itself.

pub mod account;
pub mod atomic;
pub mod backoff;
#[cfg(test)]
mod boundary;
pub mod capabilities;
pub mod causes;
mod credentials;
pub mod journal;
pub mod lines;
pub mod listeners;
pub mod meter;
pub mod pace;
pub mod paths;
pub mod pidfd;
pub mod process;
pub mod program;
pub mod reserved;
pub mod saved;
pub mod shutdown;
pub mod systemd;
pub mod text;
pub mod timer;
pub mod unit;
pub mod version;
