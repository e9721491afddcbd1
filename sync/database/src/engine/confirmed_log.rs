//! How much of a MySQL or MariaDB writer's binary log an in-sync standby has confirmed.
//!
//! The relay sees each confirmation before the server does, and a file's length says how much the
//! server has written. So comparing the two takes no query.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;

use basic_os::paths;
use tokio::sync::watch;

/// The name of each file of the log is this prefix and a number.
pub(crate) const LOG_PREFIX: &str = "basic-agent-log.";
/// The first bytes of a file that MySQL has encrypted. Positions do not count that file's header.
const ENCRYPTED: &[u8; 4] = b"\xfdbin";
const ENCRYPTED_HEADER_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FilePosition {
    file: u64,
    offset: u64,
}

pub(crate) struct ConfirmedLog {
    directory: PathBuf,
    last: watch::Sender<Option<Confirmed>>,
}

struct Confirmed {
    position: FilePosition,
    /// A file that the server has left ends with an event that nobody confirms, so it never looks complete.
    file: File,
    header_bytes: u64,
}

impl FilePosition {
    pub(crate) fn new(name: &str, offset: u64) -> Option<Self> {
        let file = name.strip_prefix(LOG_PREFIX)?.parse().ok()?;
        Some(Self { file, offset })
    }

    /// The last confirmation among a standby's packets. A confirmation has a marker, an offset and a file's name.
    pub(crate) fn last_in(mut packets: &[u8]) -> Option<Self> {
        let mut last = None;
        while let [length, 0, 0, 0, rest @ ..] = packets
            && let Some(([0xef, payload @ ..], rest)) = rest.split_at_checked(usize::from(*length))
            && let Some((offset, name)) = payload.split_first_chunk()
        {
            let name = String::from_utf8_lossy(name);
            last = Self::new(name.trim_end_matches('\0'), u64::from_le_bytes(*offset));
            packets = rest;
        }
        last
    }
}

impl ConfirmedLog {
    pub(crate) fn new(directory: PathBuf) -> Self {
        let last = watch::Sender::new(None);
        Self { directory, last }
    }

    pub(crate) fn confirm(&self, position: FilePosition) {
        self.last.send_modify(
            |last| match last.as_mut().filter(|last| last.end().is_some()) {
                Some(last) if position <= last.position => {}
                Some(last) if position.file == last.position.file => last.position = position,
                _ => {
                    let name = format!("{LOG_PREFIX}{:06}", position.file);
                    let file = paths::open(self.directory.join(name)).ok();
                    *last = file.map(|file| Confirmed::new(position, file));
                }
            },
        );
    }

    pub(crate) fn covers(&self, position: FilePosition) -> bool {
        let last = self.last.borrow();
        (last.as_ref()).is_some_and(|last| last.position >= position && last.end().is_some())
    }

    /// Returns once all that the server has written by now is confirmed. If that ends with something
    /// other than a transaction, it may take until the next one.
    pub(crate) async fn until_complete(&self) {
        let mut target: Option<FilePosition> = None;
        let is_complete = |last: &Option<Confirmed>| {
            last.as_ref().is_some_and(|last| {
                let known = target.filter(|target| target.file == last.position.file);
                target = known.or_else(|| last.end());
                target.is_some_and(|target| last.position >= target)
            })
        };
        // The wait fails only without a sender, and `self` holds one.
        let _ = self.last.subscribe().wait_for(is_complete).await;
    }
}

impl Confirmed {
    fn new(position: FilePosition, file: File) -> Self {
        let mut magic = [0; ENCRYPTED.len()];
        let is_encrypted = file.read_exact_at(&mut magic, 0).is_ok() && magic == *ENCRYPTED;
        Self {
            position,
            file,
            header_bytes: if is_encrypted {
                ENCRYPTED_HEADER_BYTES
            } else {
                0
            },
        }
    }

    /// The end of the file, or `None` if it was deleted. After a reset of the log, positions repeat.
    fn end(&self) -> Option<FilePosition> {
        let metadata = self.file.metadata().ok().filter(|it| it.nlink() > 0)?;
        Some(FilePosition {
            file: self.position.file,
            offset: metadata.len().checked_sub(self.header_bytes)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn at(file: u64, offset: u64) -> FilePosition {
        FilePosition { file, offset }
    }

    #[test]
    fn only_whole_confirmations_count() {
        let packet = |offset: u64| {
            let name = b"basic-agent-log.000007";
            [&[31, 0, 0, 0, 0xef], &offset.to_le_bytes()[..], name].concat()
        };
        let both = [packet(5), packet(9)].concat();
        assert_eq!(FilePosition::last_in(&both), Some(at(7, 9)));
        assert_eq!(FilePosition::last_in(&both[..69]), Some(at(7, 5)));
        assert!((1..35).all(|start| FilePosition::last_in(&both[start..35]).is_none()));
    }

    #[test]
    fn positions_leave_out_the_header_of_an_encrypted_file() {
        let directory = tempfile::tempdir().unwrap();
        let content = [&ENCRYPTED[..], &[0; 518]].concat();
        std::fs::write(directory.path().join("basic-agent-log.000001"), content).unwrap();
        let log = ConfirmedLog::new(directory.path().to_owned());
        log.confirm(at(1, 9));
        assert!(log.until_complete().now_or_never().is_none());
        log.confirm(at(1, 10));
        assert!(log.until_complete().now_or_never().is_some());
    }

    #[test]
    fn a_reset_of_the_log_withdraws_the_confirmations() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("basic-agent-log.000001");
        let log = ConfirmedLog::new(directory.path().to_owned());
        let is_complete = || log.until_complete().now_or_never().is_some();
        std::fs::write(&path, "1234").unwrap();
        log.confirm(at(1, 3));
        assert!(log.covers(at(1, 3)) && !is_complete());
        log.confirm(at(1, 4));
        assert!(is_complete());
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "12").unwrap();
        assert!(!log.covers(at(1, 2)) && !is_complete());
        log.confirm(at(1, 2));
        assert!(is_complete());
    }
}
