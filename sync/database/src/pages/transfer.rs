//! The protocol by which a standby receives pages. Blocking.
//!
//! Messages are lines of JSON. The standby sends [`Pull`], and gets a [`Step::File`] for each file
//! that has changed and then [`Step::Done`]. After `File` with `compare`, it sends the number of its
//! pages and their hashes. The pages follow, each after its number, and then a zero and a byte that
//! says whether to commit. Numbers are big-endian and have 32 bits.
//!
//! If both sides can, the writer then pushes each further round without a `Pull`, and ends it with [`Step::Advance`]
//! unless the set of files has changed. The standby syncs once for all rounds that have arrived, and confirms them in
//! its status.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::copy::{Copy, Fingerprint};
use super::digest::{Hash, hash};
use super::receipt::Receipt;
use super::source::Snapshot;
use super::store::Store;

/// How long a round waits for a change. As often, the standby checks some of its own files, ...
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// ... at most this many.
const CHECKED_MAX: usize = 32;
/// A standby that never catches up still confirms what it has after this long.
const SYNC_DELAY_MAX: Duration = Duration::from_millis(20);
const LINE_BYTES_MAX: u64 = 16 << 20;
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
struct Pull {
    /// The sequence number that the standby has. Without it, every file is compared.
    since: Option<u64>,
    #[serde(default)]
    accepts_push: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Step {
    File {
        name: String,
        page_size: usize,
        pages: u32,
        mode: u32,
        compare: bool,
        /// The sequence number at which it took the place of another database, which the standby then saves.
        #[serde(default)]
        replaced: u64,
    },
    Done {
        sequence: u64,
        names: Vec<String>,
        /// The next round needs no [`Pull`].
        #[serde(default)]
        pushes: bool,
    },
    /// Like `Done`, with the same names as before.
    Advance { sequence: u64 },
}

struct Wire<'a> {
    input: BufReader<&'a UnixStream>,
    output: BufWriter<&'a UnixStream>,
}

/// Serves one standby until the connection ends.
pub(super) fn send(store: &Store, stream: &UnixStream) -> io::Result<()> {
    let (mut wire, mut listed) = (Wire::new(stream), None);
    let mut pull: Pull = wire.read()?;
    loop {
        let (since, pushes) = (pull.since, pull.accepts_push);
        since.inspect(|since| store.await_change(*since, POLL_TIMEOUT));
        let (sequence, names) = store.read(since, |name, source, snapshot| {
            wire.write(&Step::File {
                name: name.to_owned(),
                page_size: snapshot.page_size,
                pages: snapshot.pages,
                mode: source.mode()?,
                compare: snapshot.changed.is_none(),
                replaced: source.replaced,
            })?;
            wire.send_pages(snapshot)
        })?;
        wire.write(&match pushes && listed.as_ref() == Some(&names) {
            true => Step::Advance { sequence },
            false => Step::Done {
                sequence,
                names: names.to_vec(),
                pushes,
            },
        })?;
        wire.output.flush()?;
        listed = Some(names);
        match pushes {
            true => pull.since = Some(sequence),
            false => pull = wire.read()?,
        }
    }
}

/// Updates this node's files until the connection ends, and calls `applied` whenever they are durable.
pub(super) fn receive(
    store: &Store,
    generation: u64,
    stream: &UnixStream,
    applied: impl Fn(),
) -> io::Result<()> {
    let mut wire = Wire::new(stream);
    let (mut copies, mut unsynced) = (BTreeMap::<String, Copy>::new(), BTreeSet::new());
    let (mut synced_at, mut checked_at, mut checked) = (Instant::now(), Instant::now(), 0);
    drop(store.close_in(generation)?);
    let mut receipt = Receipt::open(store)?;
    wire.pull(None)?;
    loop {
        let step = wire.read()?;
        let access = store.close_in(generation)?;
        let (sequence, listing) = match step {
            Step::File {
                name,
                page_size,
                pages,
                mode,
                compare,
                replaced,
            } => {
                let mut update = || {
                    let is_new = !copies.contains_key(&name) && !store.names().contains(&name);
                    if is_new || compare && replaced > store.sequence() {
                        store.save(&name)?;
                    }
                    let path = store.path(&name)?;
                    let copy = copies
                        .entry(name.clone())
                        .or_insert_with(|| Copy::new(&path, store.digest(&name)));
                    wire.receive_pages(copy, page_size, pages, compare.then_some(mode))
                };
                update().map_err(|error| store.about(&name)(error))?;
                unsynced.insert(name);
                continue;
            }
            Step::Advance { .. }
                if !wire.input.buffer().is_empty() && synced_at.elapsed() < SYNC_DELAY_MAX =>
            {
                continue;
            }
            Step::Advance { sequence } => (sequence, None),
            Step::Done {
                sequence,
                names,
                pushes,
            } => (sequence, Some((BTreeSet::from_iter(names), pushes))),
        };
        for name in std::mem::take(&mut unsynced) {
            let synced = copies.get_mut(&name).map_or(Ok(()), Copy::sync);
            synced.map_err(|error| store.about(&name)(error))?;
            receipt.note(store, &name);
        }
        synced_at = Instant::now();
        let must_pull = matches!(listing, Some((_, false)));
        if let Some((names, _)) = listing {
            for deleted in store.names().iter().filter(|name| !names.contains(*name)) {
                copies.remove(deleted);
                if names.iter().any(|name| store.is_same_file(name, deleted)) {
                    let _ = store.digest(deleted).forget();
                } else {
                    retire(store, deleted).map_err(store.about(deleted))?;
                }
            }
            store.set(store.sequence(), names);
            receipt.note_all(store);
        }
        receipt.sync(sequence)?;
        store.set_sequence(sequence);
        drop(access);
        applied();
        if checked_at.elapsed() >= POLL_TIMEOUT / 2 {
            let mut due = copies.values().skip(checked).take(CHECKED_MAX);
            if due.any(Copy::is_modified_externally) {
                // The next connection compares every file.
                return Err(io::ErrorKind::Interrupted.into());
            }
            checked_at = Instant::now();
            checked = Some(checked + CHECKED_MAX)
                .filter(|next| *next < copies.len())
                .unwrap_or(0);
        }
        if must_pull {
            wire.pull(Some(sequence))?;
        }
    }
}

/// Saves and removes a file that the writer no longer has.
fn retire(store: &Store, name: &str) -> io::Result<()> {
    let path = store.path(name)?;
    if Fingerprint::of(&path).inode().is_some() {
        store.save(name)?;
        basic_os::paths::remove_file(&path)?;
        for suffix in ["-wal", "-shm"] {
            let _ = basic_os::paths::remove_file(super::sibling(&path, suffix));
        }
    }
    // A new database of this name would otherwise look like a stray write.
    let _ = store.digest(name).forget();
    Ok(())
}

impl<'a> Wire<'a> {
    fn new(stream: &'a UnixStream) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, stream),
            output: BufWriter::with_capacity(BUFFER_BYTES, stream),
        }
    }

    fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = Vec::new();
        (&mut self.input)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?;
        Ok(serde_json::from_slice(&line)?)
    }

    fn write(&mut self, message: &impl Serialize) -> io::Result<()> {
        serde_json::to_writer(&mut self.output, message)?;
        self.output.write_all(b"\n")
    }

    fn pull(&mut self, since: Option<u64>) -> io::Result<()> {
        self.write(&Pull {
            since,
            accepts_push: true,
        })?;
        self.output.flush()
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map(|()| bytes)
    }

    /// Returns whether the standby may commit them.
    fn send_pages(&mut self, snapshot: &Snapshot<'_>) -> io::Result<bool> {
        let (mut theirs, mut content) = (Vec::<Hash>::new(), vec![0; snapshot.page_size]);
        let pages: Box<dyn Iterator<Item = u32>> = match &snapshot.changed {
            Some(changed) => Box::new(changed.iter().copied()),
            None => {
                self.output.flush()?;
                for _ in 0..u32::from_be_bytes(self.bytes()?) {
                    theirs.push(self.bytes()?);
                }
                Box::new(1..=snapshot.pages)
            }
        };
        for page in pages {
            snapshot.read(page, &mut content)?;
            if theirs
                .get(page as usize - 1)
                .is_none_or(|theirs| *theirs != hash(&content))
            {
                self.output.write_all(&page.to_be_bytes())?;
                self.output.write_all(&content)?;
            }
        }
        let is_valid = snapshot.is_valid()?;
        self.output.write_all(&[0, 0, 0, 0, u8::from(is_valid)])?;
        Ok(is_valid)
    }

    /// With a mode for a new file, the pages are those that differ.
    fn receive_pages(
        &mut self,
        copy: &mut Copy,
        page_size: usize,
        pages: u32,
        mode: Option<u32>,
    ) -> io::Result<()> {
        if !page_size.is_power_of_two() || !(512..=65536).contains(&page_size) {
            return Err(io::Error::other("the writer has sent an invalid page size"));
        }
        let mut update = match mode {
            None => copy.extend(page_size)?,
            Some(mode) => {
                let (update, hashes) = copy.compare(page_size, mode)?;
                let count = u32::try_from(hashes.len()).map_err(io::Error::other)?;
                self.output.write_all(&count.to_be_bytes())?;
                self.output.write_all(hashes.as_flattened())?;
                self.output.flush()?;
                update
            }
        };
        let mut content = vec![0; page_size];
        while let page @ 1.. = u32::from_be_bytes(self.bytes()?) {
            self.input.read_exact(&mut content)?;
            update.write(page, &content)?;
        }
        match self.bytes()? {
            [1] => update.commit(pages),
            _ => update.abort(),
        }
    }
}
