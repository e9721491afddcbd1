//! Makes a standby's relay log durable, and applies it after a restart.
//!
//! The server confirms a commit once it has written it to the relay log. Its own `sync_relay_log`
//! syncs after every event, and such a standby never catches up. So the agent syncs the log before
//! it passes confirmations on, once for all that are waiting.

use std::io;
use std::path::Path;

use super::gtid;
use crate::data::history::Log;
use basic_os::paths;

pub(super) const INDEX: &str = "basic-agent-relay.index";
pub(super) const INFO: &str = "relay-log.info";

/// The names of the relay log's files, oldest first.
pub(super) fn files(directory: &Path) -> io::Result<Vec<String>> {
    listed_in(&directory.join(INDEX))
}

/// The names in the index of a relay log or a binary log, oldest first.
pub(super) fn listed_in(index: &Path) -> io::Result<Vec<String>> {
    let index = match paths::read_to_string(index) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        index => index?,
    };
    let names = index.lines().filter_map(|line| line.rsplit('/').next());
    Ok(names.map(str::to_owned).collect())
}

/// The server syncs a file when it closes it, but may have listed the next one by then.
pub(super) fn sync(directory: &Path) -> io::Result<()> {
    for name in files(directory)?.iter().rev().take(2) {
        match paths::open(directory.join(name)) {
            // The server has applied and deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => file?.sync_data()?,
        }
    }
    Ok(())
}

/// Finds the unapplied transactions in MariaDB's `SHOW RELAYLOG EVENTS`.
///
/// With GTIDs MariaDB discards its relay log when replication starts. It applies the log only from
/// a file and an offset, and those that it stores are not crash-safe.
pub(super) struct Unapplied {
    /// The file and the offset of the first one.
    pub(super) start: Option<(String, String)>,
    /// The position after the last one that is complete.
    pub(super) end: Log,
    /// The transaction whose events are being read, and whether it is a single statement.
    open: Option<(String, bool)>,
}

impl Unapplied {
    pub(super) fn after(applied: Log) -> Self {
        Self {
            start: None,
            end: applied,
            open: None,
        }
    }

    pub(super) fn read(&mut self, [file, offset, kind, _, _, info]: [String; 6]) {
        if kind == "Gtid" {
            let mut words = info.split(' ').skip_while(|word| *word != "GTID");
            let (id, mut own) = (words.nth(1).unwrap_or_default(), Log::default());
            gtid::add(&mut own, id);
            if !self.end.covers(&own) {
                self.start.get_or_insert((file, offset));
            }
            self.open = Some((id.to_owned(), info.starts_with("GTID")));
            return;
        }
        let ends = |(_, is_single): &mut (String, bool)| match kind.as_str() {
            "Xid" | "XA_prepare" => true,
            "Query" | "Query_compressed" => *is_single || info == "COMMIT" || info == "ROLLBACK",
            _ => false,
        };
        if let Some((id, _)) = self.open.take_if(ends) {
            gtid::add(&mut self.end, &id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(list: &str) -> Log {
        let mut log = Log::default();
        gtid::add(&mut log, list);
        log
    }

    #[test]
    fn the_replay_begins_after_what_is_applied_and_ends_before_a_torn_transaction() {
        let events = [
            ("Gtid", "BEGIN GTID 0-1-5"),
            ("Xid", "COMMIT /* xid=9 */"),
            ("Gtid", "BEGIN GTID 0-1-6 cid=3"),
            ("Query", "COMMIT"),
            ("Gtid", "GTID 0-1-7"),
            ("Query", "use `app`; CREATE TABLE t (n INT)"),
            ("Gtid", "BEGIN GTID 0-1-8"),
            ("Query", "SAVEPOINT `a`"),
        ];
        let mut unapplied = Unapplied::after(log("0-1-5"));
        for (offset, (kind, info)) in events.into_iter().enumerate() {
            unapplied
                .read(["relay.1", &offset.to_string(), kind, "1", "0", info].map(String::from));
        }
        assert_eq!(unapplied.start, Some(("relay.1".into(), "2".into())));
        assert_eq!(unapplied.end, log("0-1-7"));
    }
}
