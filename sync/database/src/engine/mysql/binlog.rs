//! Reads the events of binary log files, as far as joining the logs of two servers needs it. Blocking.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::data::history::Log;
use basic_os::paths;

const MAGIC_BYTES: usize = 4;
/// The time (4 bytes), the type (1), the server's id (4), the length (4), the next offset (4) and flags (2).
const HEADER_BYTES: usize = 19;
const LENGTH: std::ops::Range<usize> = 9..13;
/// The first event's flags. The lowest says that the server still writes to the file.
const FLAGS_AT: usize = MAGIC_BYTES + HEADER_BYTES - 2;
/// In the first event, after the format (2 bytes) and the server's version (50): the time of the server's start, or zero.
const STARTED_AT: usize = MAGIC_BYTES + HEADER_BYTES + 52;
/// MySQL's second event, which lists the transactions of the earlier files.
const PREVIOUS_GTIDS: u8 = 35;
/// MariaDB's event before each transaction: its number (8 bytes) and its domain (4).
const GTID: u8 = 162;
/// MariaDB's event at the start of a file: a count (4 bytes), and for each a domain (4), a server (4) and a number (8).
const GTID_LIST: u8 = 163;

/// Whether the server has created the file at its start. The file before it may end within a transaction.
pub(super) fn follows_restart(path: &Path) -> io::Result<bool> {
    let mut time = [0; 4];
    paths::open(path)?.read_exact_at(&mut time, STARTED_AT as u64)?;
    Ok(time != [0; 4])
}

/// Joins the log files of successive writers. It drops the transactions of a later MariaDB writer that an earlier file
/// has. MySQL skips those by itself.
#[derive(Default)]
pub(super) struct Joiner {
    seen: Log,
    /// The last writer whose log was found to follow its predecessor's without a gap.
    joined: u32,
}

impl Joiner {
    /// Notes the transactions before the offset `end` of the first file, which the base copy has.
    pub(super) fn skip(&mut self, mut file: impl Read + Seek, end: u64) -> io::Result<()> {
        let start = MAGIC_BYTES as u64;
        file.seek(SeekFrom::Start(start))?;
        let mut before = BufReader::new(file).take(end.saturating_sub(start));
        read_events(&mut before, &mut io::sink(), &mut self.seen, None)?;
        if before.limit() > 0 {
            return Err(corrupt());
        }
        Ok(())
    }

    /// Writes the events from the offset `start` on as a log file of their own. The files must come in order.
    pub(super) fn copy(
        &mut self,
        mut file: impl Read + Seek,
        writer: u32,
        start: u64,
        to: &mut impl Write,
    ) -> io::Result<()> {
        // The first event describes the format of the others.
        let mut head = [0; MAGIC_BYTES + HEADER_BYTES];
        file.rewind()?;
        file.read_exact(&mut head)?;
        // The engines' readers take an unreadable event for the end of a file that is in use, and report nothing.
        head[FLAGS_AT] &= !1;
        to.write_all(&head)?;
        let length = number(&head[MAGIC_BYTES..][LENGTH]);
        let body = length.checked_sub(HEADER_BYTES as u64);
        io::copy(&mut (&mut file).take(body.ok_or_else(corrupt)?), to)?;
        let second = MAGIC_BYTES as u64 + length;
        if start > second {
            copy_previous_gtids(&mut file, to)?;
        }
        file.seek(SeekFrom::Start(start.max(second)))?;
        let is_joined = (writer > 0).then_some(self.joined == writer);
        if read_events(&mut BufReader::new(file), to, &mut self.seen, is_joined)? {
            self.joined = writer;
        }
        to.flush()
    }
}

/// Copies the next event if it is of that kind. MySQL takes a file with transactions for corrupt if it lacks one.
fn copy_previous_gtids(from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    let mut header = [0; HEADER_BYTES];
    from.read_exact(&mut header)?;
    if header[4] == PREVIOUS_GTIDS {
        let length = number(&header[LENGTH]);
        io::copy(&mut header.chain(from).take(length), to)?;
    }
    Ok(())
}

/// Copies the transactions beyond `seen`, and returns whether there were any. `is_joined` is `None` for the first
/// writer, and false until a later one's first transaction was found to follow `seen` without a gap.
fn read_events(
    from: &mut impl BufRead,
    to: &mut impl Write,
    seen: &mut Log,
    is_joined: Option<bool>,
) -> io::Result<bool> {
    let (mut is_repeat, mut has_new) = (false, false);
    while !from.fill_buf()?.is_empty() {
        let (mut header, mut body) = ([0; HEADER_BYTES], Vec::new());
        from.read_exact(&mut header)?;
        let length = number(&header[LENGTH]).checked_sub(HEADER_BYTES as u64);
        let (kind, mut rest) = (header[4], (&mut *from).take(length.ok_or_else(corrupt)?));
        if matches!(kind, GTID | GTID_LIST) {
            rest.read_to_end(&mut body)?;
        }
        if kind == GTID {
            let id = body.get(..12).ok_or_else(corrupt)?;
            let (domain, own) = (number(&id[8..]).to_string(), number(&id[..8]));
            is_repeat = is_joined.is_some() && own <= seen.end(&domain);
            if is_joined == Some(false) && !has_new && own > seen.end(&domain) + 1 {
                return Err(io::Error::other("the log has a gap at a change of writer"));
            }
            has_new |= !is_repeat;
            seen.advance(&domain, own);
        } else if kind == GTID_LIST && is_joined.is_none() {
            for id in body.get(4..).ok_or_else(corrupt)?.as_chunks::<16>().0 {
                seen.advance(&number(&id[..4]).to_string(), number(&id[8..]));
            }
        }
        if is_repeat || kind == GTID_LIST {
            io::copy(&mut rest, &mut io::sink())?;
        } else {
            io::copy(&mut header.chain(&body[..]).chain(&mut rest), to)?;
        }
        if rest.limit() > 0 {
            return Err(corrupt());
        }
    }
    Ok(has_new)
}

fn corrupt() -> io::Error {
    io::Error::other("the binary log is corrupt")
}

/// Little-endian, of at most eight bytes.
fn number(bytes: &[u8]) -> u64 {
    (bytes.iter().rev()).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut header = [0; HEADER_BYTES];
        (header[4], header[9]) = (kind, u8::try_from(HEADER_BYTES + body.len()).unwrap());
        [&header, body].concat()
    }

    /// A file with one transaction for each number.
    fn log(numbers: &[u64]) -> Vec<u8> {
        let transaction = |number: &u64| {
            let id = [&number.to_le_bytes()[..], &[0; 4]].concat();
            [event(GTID, &id), event(2, &id)].concat()
        };
        let events = numbers.iter().flat_map(transaction);
        let head = [&b"\xfebin"[..], &event(15, b"format")].concat();
        head.into_iter().chain(events).collect()
    }

    fn joined(later: &[u8]) -> io::Result<Vec<u8>> {
        let mut joiner = Joiner::default();
        joiner.copy(io::Cursor::new(log(&[4, 5])), 0, 0, &mut io::sink())?;
        let mut copy = Vec::new();
        joiner.copy(io::Cursor::new(later), 1, 0, &mut copy)?;
        Ok(copy)
    }

    #[test]
    fn a_file_is_continued_after_the_base_copy_and_after_each_round() {
        let mut joiner = Joiner::default();
        let base = log(&[4]).len() as u64;
        joiner.skip(io::Cursor::new(log(&[4, 5])), base).unwrap();
        for (file, start, new) in [
            (log(&[4, 5]), log(&[4]), 5),
            (log(&[4, 5, 6]), log(&[4, 5]), 6),
        ] {
            let mut copy = Vec::new();
            let file = io::Cursor::new(file);
            joiner.copy(file, 0, start.len() as u64, &mut copy).unwrap();
            assert_eq!(copy, log(&[new]));
        }
        assert!(joiner.skip(io::Cursor::new(log(&[])), base).is_err());
    }

    #[test]
    fn each_part_of_a_mysql_file_lists_the_previous_transactions_once() {
        let head = [log(&[]), event(PREVIOUS_GTIDS, b"1-3")].concat();
        let [old, new] = [b"old", b"new"].map(|body| event(33, body));
        let file = [&head[..], &old, &new].concat();
        let part = |start: usize| {
            let (from, mut copy) = (io::Cursor::new(&file), Vec::new());
            (Joiner::default().copy(from, 0, start as u64, &mut copy)).unwrap();
            copy
        };
        for start in [0, log(&[]).len(), head.len()] {
            assert_eq!(part(start), file);
        }
        assert_eq!(part(head.len() + old.len()), [&head[..], &new].concat());
    }

    #[test]
    fn a_later_writers_log_loses_its_repeats_and_must_leave_no_gap() {
        assert_eq!(joined(&log(&[3, 4, 5, 6, 7])).unwrap(), log(&[6, 7]));
        assert_eq!(joined(&log(&[5])).unwrap(), log(&[]));
        assert!(joined(&log(&[5, 7])).is_err());
        assert!(joined(log(&[6]).split_last().unwrap().1).is_err());
    }
}
