//! Reads the events of binary log files, as far as joining the logs of two servers needs it. Blocking.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::data::history::Log;

const MAGIC_BYTES: usize = 4;
/// The time (4 bytes), the type (1), the server's id (4), the length (4), the next offset (4) and flags (2).
const HEADER_BYTES: usize = 19;
/// The first event's flags. The lowest says that the server still writes to the file.
const FLAGS_AT: usize = MAGIC_BYTES + HEADER_BYTES - 2;
/// In the first event, after the format (2 bytes) and the server's version (50): the time of the server's start, or zero.
const STARTED_AT: usize = MAGIC_BYTES + HEADER_BYTES + 52;
/// MariaDB's event before each transaction: its number (8 bytes) and its domain (4).
const GTID: u8 = 162;
/// MariaDB's event at the start of a file: a count (4 bytes), and for each a domain (4), a server (4) and a number (8).
const GTID_LIST: u8 = 163;

/// Whether the server has created the file at its start. The file before it may end within a transaction.
pub(super) fn follows_restart(path: &Path) -> io::Result<bool> {
    let mut time = [0; 4];
    File::open(path)?.read_exact_at(&mut time, STARTED_AT as u64)?;
    Ok(time != [0; 4])
}

/// The engines' readers take an unreadable event for the end of a file that is in use, and report nothing.
pub(super) fn mark_closed(path: &Path) -> io::Result<()> {
    let (file, mut flags) = (File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut flags, FLAGS_AT as u64)?;
    file.write_all_at(&[flags[0] & !1], FLAGS_AT as u64)
}

/// Removes the transactions from MariaDB's later writers' files that an earlier file has. MySQL skips them by itself.
/// `files` are in order, each with the number of its writer.
pub(super) fn remove_repeats(files: &[(u32, &Path)]) -> io::Result<()> {
    let (mut seen, mut joined) = (Log::default(), 0);
    for &(writer, path) in files {
        let from = BufReader::new(File::open(path)?);
        if writer == 0 {
            read_events(from, &mut io::sink(), &mut seen, None)?;
            continue;
        }
        // The output never overtakes the input.
        let mut to = BufWriter::new(File::options().write(true).open(path)?);
        if read_events(from, &mut to, &mut seen, Some(joined == writer))? {
            joined = writer;
        }
        let length = to.stream_position()?;
        to.get_ref().set_len(length)?;
    }
    Ok(())
}

/// Copies the transactions beyond `seen`, and returns whether there were any. `is_joined` is `None` for the first
/// writer, and false until a later one's first transaction was found to follow `seen` without a gap.
fn read_events(
    mut from: BufReader<impl Read>,
    to: &mut impl Write,
    seen: &mut Log,
    is_joined: Option<bool>,
) -> io::Result<bool> {
    let corrupt = || io::Error::other("the binary log is corrupt");
    let (mut is_repeat, mut has_new) = (false, false);
    io::copy(&mut (&mut from).take(MAGIC_BYTES as u64), to)?;
    while !from.fill_buf()?.is_empty() {
        let (mut header, mut body) = ([0; HEADER_BYTES], Vec::new());
        from.read_exact(&mut header)?;
        let length = number(&header[9..13]).checked_sub(HEADER_BYTES as u64);
        let (kind, mut rest) = (header[4], (&mut from).take(length.ok_or_else(corrupt)?));
        if matches!(kind, GTID | GTID_LIST) {
            rest.read_to_end(&mut body)?;
        }
        if kind == GTID {
            let id = body.get(..12).ok_or_else(corrupt)?;
            let (domain, own) = (number(&id[8..]).to_string(), number(&id[..8]));
            is_repeat = own <= seen.end(&domain);
            if is_joined == Some(false) && !has_new && own > seen.end(&domain) + 1 {
                return Err(io::Error::other("the log has a gap at a change of writer"));
            }
            has_new |= !is_repeat;
            seen.advance(&domain, own);
        } else if kind == GTID_LIST && is_joined.is_none() {
            for id in body.get(4..).ok_or_else(corrupt)?.chunks_exact(16) {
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

/// Little-endian, of at most eight bytes.
fn number(bytes: &[u8]) -> u64 {
    (bytes.iter().rev()).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file with one transaction for each number.
    fn log(numbers: &[u64]) -> Vec<u8> {
        let event = |kind, body: &[u8]| {
            let mut header = [0; HEADER_BYTES];
            (header[4], header[9]) = (kind, u8::try_from(HEADER_BYTES + body.len()).unwrap());
            [&header, body].concat()
        };
        let transaction = |number: &u64| {
            let id = [&number.to_le_bytes()[..], &[0; 4]].concat();
            [event(GTID, &id), event(2, &id)].concat()
        };
        let events = numbers.iter().flat_map(transaction);
        b"\xfebin".iter().copied().chain(events).collect()
    }

    fn joined(later: &[u8]) -> io::Result<Vec<u8>> {
        let directory = tempfile::tempdir()?;
        let [first, second] = ["1", "2"].map(|name| directory.path().join(name));
        std::fs::write(&first, log(&[4, 5]))?;
        std::fs::write(&second, later)?;
        remove_repeats(&[(0, &first), (1, &second)])?;
        std::fs::read(second)
    }

    #[test]
    fn a_later_writers_log_loses_its_repeats_and_must_leave_no_gap() {
        assert_eq!(joined(&log(&[3, 4, 5, 6, 7])).unwrap(), log(&[6, 7]));
        assert_eq!(joined(&log(&[5])).unwrap(), log(&[]));
        assert!(joined(&log(&[5, 7])).is_err());
        assert!(joined(log(&[6]).split_last().unwrap().1).is_err());
    }
}
