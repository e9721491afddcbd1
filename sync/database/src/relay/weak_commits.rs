//! Holds the success of a PostgreSQL commit that did not wait for a standby, because `synchronous_commit` was lowered.
//!
//! Any session may lower that setting, and the server can neither forbid nor report it. So the relay checks each
//! response of a connection on which it may be lowered:
//!
//! - The client has sent the setting's name.
//! - The connection is encrypted, which hides that.
//! - A role or a database lowers it, or a routine mentions it.
//!
//! The check is one query. If a transaction has ended since the last check, and the standbys lack some of the log, the
//! response also waits for them.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crate::engine::guard::Guard;
use crate::{Primary, Result};

const SETTING: &[u8] = b"synchronous_commit";
/// The length and the code with which each of a client's first packets begins.
const HEADER_BYTES: usize = 8;

/// Reads what one client sends, to find out whether it may have lowered the setting.
#[derive(Default)]
pub(super) struct Requests {
    /// The startup packet has arrived in plain text.
    has_started: bool,
    /// The start of a header, or later the last bytes, in which the setting's name may begin.
    rest: Vec<u8>,
}

impl Requests {
    /// Takes the client's next bytes. After the first `true`, the connection counts as weakened for good.
    pub(super) fn may_weaken(&mut self, mut bytes: &[u8]) -> bool {
        while !self.has_started {
            let missing = HEADER_BYTES - self.rest.len();
            let (head, tail) = bytes.split_at(missing.min(bytes.len()));
            self.rest.extend_from_slice(head);
            bytes = tail;
            match self.rest[..] {
                // A request for encryption, which the server may decline.
                [0, 0, 0, 8, _, _, _, _] => self.rest.clear(),
                [0, 0, _, _, 0, 3, _, _] => self.has_started = true,
                _ => return self.rest.len() == HEADER_BYTES,
            }
        }
        let overlap = SETTING.len() - 1;
        (self.rest).extend_from_slice(&bytes[..overlap.min(bytes.len())]);
        let is_named = names_setting(&self.rest) || names_setting(bytes);
        self.rest.drain(..self.rest.len().saturating_sub(overlap));
        if let Some(start) = bytes.len().checked_sub(overlap) {
            self.rest.copy_from_slice(&bytes[start..]);
        }
        is_named
    }
}

/// The options of a startup packet may have a hyphen in the name.
fn names_setting(bytes: &[u8]) -> bool {
    let is_same = |(byte, wanted): (&u8, &u8)| {
        byte.to_ascii_lowercase() == *wanted || (*byte, *wanted) == (b'-', b'_')
    };
    (bytes.windows(SETTING.len()))
        .any(|window| window[1] | 0x20 == b'y' && window.iter().zip(SETTING).all(is_same))
}

impl Primary {
    /// Returns once the standbys have every commit that the response which has just been read may report. `is_weakened`
    /// belongs to its connection.
    pub(super) async fn await_weak_commits(
        &self,
        guard: &Guard,
        is_weakened: &AtomicBool,
    ) -> Result<()> {
        let Some(weak) = &guard.weak_commits else {
            return Ok(());
        };
        // A session keeps the value of its role, even after that has been reset.
        if weak.has_weak_defaults.load(Relaxed) {
            is_weakened.store(true, Relaxed);
        }
        if !(is_weakened.load(Relaxed) || weak.is_suspected.load(Relaxed)) {
            return Ok(());
        }
        let arrived = Instant::now();
        let mut last = weak.last_check.lock().await;
        // One check serves all that arrived before it began.
        if last.began >= Some(arrived) {
            return Ok(());
        }
        let began = Instant::now();
        let asking = guard.asking.with(|it| async move { it.commits().await });
        let commits = asking.await?;
        (weak.has_weak_defaults).store(commits.has_weak_defaults, Relaxed);
        if commits.ended != last.ended && !commits.are_confirmed && self.needs_confirmations() {
            if !commits.are_flushed {
                let flushing = guard.waiting.with(|it| async move { it.flush().await });
                flushing.await?;
            }
            self.await_commits_in_flight().await?;
        }
        last.began = Some(began);
        last.ended = commits.ended;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TLS_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
    const STARTUP: &[u8] = b"\0\0\0\x12\0\x03\0\0user\0app\0\0";

    /// The result must not depend on how the network splits the bytes.
    fn may_weaken(parts: &[&[u8]]) -> bool {
        let bytes = parts.concat();
        let read_by = |size| {
            let mut requests = Requests::default();
            bytes.chunks(size).any(|chunk| requests.may_weaken(chunk))
        };
        let whole = read_by(bytes.len());
        assert!((1..bytes.len()).all(|size| read_by(size) == whole));
        whole
    }

    #[test]
    fn a_plain_connection_counts_once_it_names_the_setting() {
        assert!(!may_weaken(&[STARTUP, b"INSERT 'synchronous'; COMMIT"]));
        assert!(!may_weaken(&[TLS_REQUEST, STARTUP, b"SELECT 1"]));
        assert!(may_weaken(&[STARTUP, b"SET LOCAL Synchronous_Commit = 0"]));
        assert!(may_weaken(&[&STARTUP[..8], b"--synchronous-commit=off"]));
    }

    #[test]
    fn an_encrypted_connection_always_counts() {
        let hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc";
        assert!(may_weaken(&[TLS_REQUEST, hello]) && may_weaken(&[hello]));
    }
}
