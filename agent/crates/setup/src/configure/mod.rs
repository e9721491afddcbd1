//! `configure`: changes the settings of every node from one host.
//!
//! A change is a list of edits and not a whole file, so each host keeps its own paths and addresses. The command has every
//! node check it, applies it on one node after the other, and takes it back everywhere if one of them fails.
//!
//! - `edits`: reads and makes edits of a configuration file. No IO.
//! - `change`: a change with the files that it names, and each node's record of it.
//! - `local`: checks, applies and takes back a change on this host, as steps in its journal.
//! - `server`, `redis`: the changes that add a further database server, and Redis.
//! - `restarts`: what a change restarts. No IO.
//! - `remote`: the calls with which the command has another node do that.
//! - `follower`: applies the changes that a node has missed, and reports settings that differ.

pub mod change;
pub mod edits;
pub mod follower;
pub mod local;
pub mod redis;
pub mod remote;
mod restarts;
pub mod server;
