//! What Basic Agent needs of the operating system.
//!
//! Programs and accounts:
//! - `program`: the only way to run another program, and `account`: as whom it runs.
//! - `process`: a long-lived program whose descendants cannot outlive the agent. `lines` splits its output.
//! - `pidfd`: a handle of a process that need not be a child.
//! - `capabilities`: drops a capability that is meant only for an agent that runs as root.
//!
//! systemd:
//! - `unit`: its services, `timer`: its timers, and `journal`: a unit's output. `systemd` reports the agent's own state.
//! - `listeners`: listening sockets that systemd keeps open while the agent restarts.
//! - `shutdown`: lets the agent drain the app's units before a shutdown of the host stops them.
//!
//! Files:
//! - `paths`: file access where another account can put a link. `credentials` gives a thread that account's rights.
//! - `acl`: the mode for the copy of a path with a POSIX ACL.
//! - `atomic`: files that are replaced atomically, and the only sync of a directory.
//! - `reserved`: a small file that can be replaced on a full disk.
//! - `saved`: copies of data that the agent has replaced.
//! - `text`: files with keys and secrets, as editors save them.
//!
//! The rest:
//! - `host`: the facts of the host, and the signals that invalidate them.
//! - `direct`: connections to this host's own server that the rules of passthrough leave alone.
//! - `backoff`: the delay between attempts. `pace`: the timing of periodic work, and `meter`: what each task costs.
//! - `causes`: an error with its sources, as text.
//! - `version`: the version of the running program.
//!
//! This crate depends on none of ours, and knows nothing of the cluster or the configuration. The tests in `boundary`
//! fail if another crate starts a program or syncs a directory by itself.

pub mod account;
pub mod acl;
pub mod atomic;
pub mod backoff;
#[cfg(test)]
mod boundary;
pub mod capabilities;
pub mod causes;
mod credentials;
pub mod direct;
pub mod host;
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
