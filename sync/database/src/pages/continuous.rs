//! Writes the changed pages of the SQLite files for a continuous backup. Blocking.

use std::io::{self, BufWriter, Seek as _, SeekFrom, Write as _};

use super::store::{MAIN, Store};
use crate::data::history::Log;
use crate::engine::log_stream::{Change, LogCursor, Sink, write_bytes};

pub(crate) fn write_log(
    store: &Store,
    since: Option<&LogCursor>,
    to: Sink<'_>,
) -> io::Result<LogCursor> {
    if store.awaits_main() {
        return Err(io::Error::other("the app keeps its database locked"));
    }
    // A handover waits for readers, so they must not wait for the storage.
    let mut spool = BufWriter::new(tempfile::tempfile_in(store.directory())?);
    let (sequence, names) = store.read(since.map(|it| it.offset), |name, source, snapshot| {
        let (start, mut content) = (spool.stream_position()?, vec![0; snapshot.page_size]);
        let offset = |page: u32| u64::from(page) * snapshot.page_size as u64;
        let pages: Box<dyn Iterator<Item = u32>> = match &snapshot.changed {
            Some(changed) => Box::new(changed.iter().copied()),
            None => Box::new(1..=snapshot.pages),
        };
        for page in pages {
            snapshot.read(page, &mut content)?;
            write_bytes(name, offset(page - 1), &content, &mut spool)?;
        }
        let (file, size) = (name.to_owned(), offset(snapshot.pages));
        let mode = source.mode()? & basic_os::acl::PERMISSIONS;
        Change::Describe { file, size, mode }.write(&mut spool)?;
        let is_valid = snapshot.is_valid()?;
        if !is_valid {
            spool.seek(SeekFrom::Start(start))?;
            spool.get_ref().set_len(start)?;
        }
        Ok(is_valid)
    })?;
    let mut cursor = LogCursor::default();
    // A snapshot may be newer than `sequence`.
    (cursor.offset, cursor.log) = (sequence, Log::at(store.sequence()));
    if since.is_none_or(|since| since.offset != sequence) {
        // The URL's file is never deleted.
        let names = names.iter().cloned().chain([MAIN.to_owned()]);
        Change::Keep(names.collect()).write(&mut spool)?;
    }
    let is_section = store.is_beside_server() && spool.stream_position()? > 0;
    spool.flush()?;
    spool.rewind()?;
    if is_section {
        Change::BeginSqlite.write(to)?;
    }
    io::copy(spool.get_mut(), to)?;
    if is_section {
        Change::EndSqlite.write(to)?;
    }
    Ok(cursor)
}
