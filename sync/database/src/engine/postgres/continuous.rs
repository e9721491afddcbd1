//! Reads the write-ahead log for a continuous backup.
//!
//! The log is read from `pg_wal`, so `archive_command` remains the user's, and no slot holds segments back.

use std::sync::Arc;
use std::time::SystemTime;

use basic_database_types::{Code, Error};

use super::session::connect;
use super::{Postgres, column, parse_lsn};
use crate::Result;
use crate::data::history::Log;
use crate::engine::LOOPBACK;
use crate::engine::log_stream::{Change, LogCursor, Sink, write_base, write_range};

const POSITION: &str = "SELECT concat_ws(' ', pg_current_wal_flush_lsn(), left(pg_walfile_name(pg_current_wal_lsn()), 8), \
    pg_size_bytes(current_setting('wal_segment_size')), current_setting('wal_block_size'))";
pub(super) const TABLESPACES: &str = "pg_tblspc";
/// The longest header of a page of the log.
const PAGE_HEADER_BYTES: u64 = 40;

impl Postgres {
    pub(super) async fn write_wal(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        let read_at = SystemTime::now();
        let client = match since.and_then(|since| since.client.clone()) {
            Some(client) if !client.is_closed() => client,
            _ => Arc::new(connect(&self.config, LOOPBACK, port, "postgres").await?),
        };
        let position = column(&client, POSITION).await?.concat();
        if !self.directory.child(TABLESPACES).names()?.is_empty() {
            let message = "the log of a server with tablespaces cannot be replayed";
            return Err(Error::new(Code::Unsupported, message)
                .next("move their tables to the default tablespace, and drop them"));
        }
        // The log since then may create a tablespace that is gone again.
        let changed = self.directory.join(TABLESPACES).metadata()?.modified()?;
        let last = since.and_then(|since| since.read_at);
        if last.is_some_and(|last| (last..SystemTime::now()).contains(&changed)) {
            return Ok(None);
        }
        let parse = || {
            let [lsn, timeline, segment, page] = *Vec::from_iter(position.split(' ')) else {
                return None;
            };
            let sizes: (u64, u64) = (segment.parse().ok()?, page.parse().ok()?);
            Some((parse_lsn(lsn)?, timeline, sizes))
        };
        let (end, timeline, (segment, page)) = parse().ok_or_else(unreadable)?;
        let mut cursor = since.cloned().unwrap_or_default();
        (cursor.log, cursor.offset) = (Log::at(end), end);
        (cursor.read_at, cursor.client) = (Some(read_at), Some(client));
        timeline.clone_into(&mut cursor.file);
        // The log is flushed up to the end of a record, or of a page.
        if end % page > PAGE_HEADER_BYTES {
            cursor.record_end = end;
        }
        let Some(since) = since else {
            let options = [
                "--pgdata=-",
                "--format=tar",
                "--wal-method=fetch",
                "--checkpoint=fast",
                "--no-manifest",
            ];
            let backup = self.client("pg_basebackup", LOOPBACK, port)?.args(options);
            return write_base(&backup, to).await.map(|()| Some(cursor));
        };
        let (log, history) = (
            self.directory.child("pg_wal"),
            format!("{timeline}.history"),
        );
        let forks = forks(&log.read(&history)?.unwrap_or_default()).ok_or_else(unreadable)?;
        let mut at = since.offset;
        if since.file != timeline {
            let fork = forks.iter().find(|(ended, _)| *ended == since.file);
            let Some((_, fork)) = fork.filter(|(_, fork)| *fork >= since.record_end) else {
                return Ok(None);
            };
            // A timeline's first segment is a new file, which begins with a copy of its predecessor's.
            at = at.min(fork - fork % segment);
            if !write_range(&log, &history, 0, None, to)? {
                return Ok(None);
            }
        }
        while at < end {
            let start = at - at % segment;
            let owner = forks.iter().find(|(_, fork)| *fork >= start + segment);
            let owner = owner.map_or(timeline, |(ended, _)| ended);
            let file = format!(
                "{owner}{:08X}{:08X}",
                start >> 32,
                (start & 0xffff_ffff) / segment
            );
            let stop = end.min(start + segment);
            if !write_range(&log, &file, at - start, Some(stop - start), to)? {
                return Ok(None);
            }
            let (size, mode) = (segment, 0o600);
            Change::Describe { file, size, mode }.write(to)?;
            at = stop;
        }
        Ok((end >= since.record_end).then_some(cursor))
    }
}

/// Each earlier timeline of a history file, oldest first, with the LSN at which it ended.
fn forks(history: &[u8]) -> Option<Vec<(String, u64)>> {
    let fork = |line: &str| {
        let mut words = line.split_whitespace();
        let timeline: u32 = words.next()?.parse().ok()?;
        Some((format!("{timeline:08X}"), parse_lsn(words.next()?)?))
    };
    let text = String::from_utf8_lossy(history);
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(fork).collect()
}

pub(super) fn unreadable() -> Error {
    Error::new(Code::Server, "the position of the log is unreadable")
}
