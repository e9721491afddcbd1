//! Makes a MariaDB server that did not stop cleanly recover from its binary log.
//!
//! A shutdown marks the log as closed before InnoDB writes its last commits. A server that is killed in between skips
//! the log's recovery, finds prepared transactions, and never starts again.

use std::os::unix::fs::FileExt as _;

use rustix::fs::OFlags;

use crate::Result;
use crate::data::directory::Directory;

const INDEX: &str = "basic-agent-log.index";
const MAGIC: &[u8] = b"\xfebin";
/// The flags of the first event. Its checksum leaves out [`IN_USE`].
const FLAGS_AT: usize = 21;
const IN_USE: u8 = 1;

/// The server must not be running.
pub(super) fn mark_log_in_use(directory: &Directory) -> Result<()> {
    let index = directory.read(INDEX)?.unwrap_or_default();
    let index = String::from_utf8_lossy(&index);
    let Some(name) = index.lines().last().and_then(|it| it.rsplit('/').next()) else {
        return Ok(());
    };
    // The owner could put a link in its place. The server reports a log that is missing or truncated.
    let flags = OFlags::RDWR | OFlags::NOFOLLOW;
    let Ok(log) = basic_os::paths::open_with(directory.join(name), flags, 0) else {
        return Ok(());
    };
    let mut head = [0; FLAGS_AT + 1];
    if log.read_exact_at(&mut head, 0).is_ok() && head.starts_with(MAGIC) {
        log.write_all_at(&[head[FLAGS_AT] | IN_USE], FLAGS_AT as u64)?;
        log.sync_data()?;
    }
    Ok(())
}
