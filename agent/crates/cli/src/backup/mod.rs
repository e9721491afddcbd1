//! The flags and the output of `backup` and `restore`. The work is in `basic_agent_backup`.

mod at;
mod command;
mod drill;
mod recovery;
mod render;
mod restore;
mod setup;
mod standby;
mod storage;
mod verify;

pub(super) use command::Backup;
pub(super) use recovery::RecoveryArgs;
pub(super) use restore::Restore;
pub(super) use standby::standby_line;
