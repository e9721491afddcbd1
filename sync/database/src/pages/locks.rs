//! Finds a long write transaction on a SQLite file, for which all other writers wait.
//!
//! It reads the kernel's table of locks. Opening and closing the file would release the agent's own.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// The byte of the `-shm` file that a write transaction locks.
const WRITE_LOCK: u64 = 120;
const SAMPLES: u32 = 5;
const INTERVAL: Duration = Duration::from_millis(200);

/// Whether one running process has held the write lock in every sample of a second.
pub(crate) async fn has_long_transaction(database: &Path) -> io::Result<bool> {
    let mut index = database.as_os_str().to_owned();
    index.push("-shm");
    let inode = match tokio::fs::metadata(index).await {
        // No process has the database open.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        found => found?.ino(),
    };
    let sample = async || {
        io::Result::Ok(holder(
            &tokio::fs::read_to_string("/proc/locks").await?,
            inode,
        ))
    };
    let Some(first) = sample().await? else {
        return Ok(false);
    };
    for _ in 0..SAMPLES {
        tokio::time::sleep(INTERVAL).await;
        if sample().await? != Some(first) {
            return Ok(false);
        }
    }
    // The transaction of a process that a signal has stopped will not end.
    Ok(!crate::process::server::is_suspended(first))
}

/// The process that has the write lock, by the lines of proc_locks(5).
fn holder(table: &str, inode: u64) -> Option<i32> {
    table.lines().find_map(|line| {
        let fields = Vec::from_iter(line.split_whitespace());
        let [_, _, _, "WRITE", process, file, first, last] = fields[..] else {
            return None;
        };
        let bytes = first.parse().ok()?..=last.parse().ok()?;
        let is_wanted =
            file.rsplit(':').next()?.parse() == Ok(inode) && bytes.contains(&WRITE_LOCK);
        process.parse().ok().filter(|_| is_wanted)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_open_write_transaction_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.db");
        assert!(!has_long_transaction(&path).await.unwrap());
        let connection = rusqlite::Connection::open(&path).unwrap();
        connection
            .execute_batch("PRAGMA journal_mode = WAL; BEGIN; CREATE TABLE t (a)")
            .unwrap();
        assert!(has_long_transaction(&path).await.unwrap());
        connection
            .execute_batch("COMMIT; BEGIN; SELECT * FROM t")
            .unwrap();
        assert!(!has_long_transaction(&path).await.unwrap());
    }
}
