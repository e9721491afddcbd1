//! Applies one peer's feed of a directory.
//!
//! An entry that cannot be stored does not stop the others. The stored cursor stays before it, and the session ends
//! after a while, so that the next one tries it again.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::codec;
use crate::entry::Key;
use crate::hold::Follower;
use crate::index::Cursor;
use crate::report::ProblemKind;
use crate::root::require_space;
use crate::source::HEARTBEAT;
use crate::transfer::{self, Basis, DELTA_MIN, Received};
use crate::tree::Tree;
use crate::wire::{Applied, Blocking, Offer, Want};

const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long, and for how many files, it is remembered that a process was writing them here.
const BUSY_RETENTION: Duration = Duration::from_secs(600);
const BUSY_MAX: usize = 1024;
/// How long the source may be silent within a transfer. It may be reading a large file that needs no bytes sent.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);

/// Reserves paths, so that two sessions do not fetch the same content. The claim of a silent peer's session does not
/// count. Neither does a slow peer's against a quick one, whose own files would wait behind it. Nor does that
/// of a node that is out of sync against one that is in sync: a writer that has lost its role over a bad link must not
/// keep its successor's files from being confirmed.
struct Claim<'a> {
    tree: &'a Tree,
    peer: &'a str,
    keys: Vec<Key>,
}

pub(crate) fn follow(tree: &Tree, peer: &str, feed: u64, link: &mut Blocking) -> io::Result<()> {
    let stored = tree.index().summary.cursors.get(peer).copied();
    let stored = stored.filter(|cursor| cursor.feed == feed);
    codec::write(link, &stored.unwrap_or_default().position)?;
    let mut failed: Option<Instant> = None;
    loop {
        link.timeout = 3 * HEARTBEAT;
        let offer: Offer = codec::read(link)?;
        link.timeout = TRANSFER_TIMEOUT;
        tree.pace()?;
        let (applied, is_complete) = apply(tree, peer, link, &offer)?;
        if !is_complete {
            failed.get_or_insert_with(Instant::now);
        }
        codec::write(link, &applied)?;
        io::Write::flush(link)?;
        match failed {
            // Only near the end of the feed, or a long one would never be finished.
            Some(failed) if failed.elapsed() > RETRY_AFTER && offer.entries.len() < 16 => {
                return Ok(());
            }
            Some(_) => {}
            None => {
                let mut index = tree.index();
                // A rewind must not be undone.
                link.check()?;
                let position = offer.end;
                let cursors = &mut index.summary.cursors;
                cursors.insert(peer.to_owned(), Cursor { feed, position });
            }
        }
    }
}

/// Applies an offer. Also returns whether every entry was stored, or must be offered again by its source.
fn apply(
    tree: &Tree,
    peer: &str,
    link: &mut Blocking,
    offer: &Offer,
) -> io::Result<(Applied, bool)> {
    for (key, entry) in &offer.entries {
        if (tree.index().get(key)?).is_none_or(|it| entry.wins_over(&it.entry)) {
            tree.await_databases(key, entry);
        }
    }
    let is_needed = |number: &usize| {
        let (key, entry) = &offer.entries[*number];
        // An error here is reported when the entry is installed.
        tree.needs_content(key, entry).unwrap_or(false)
    };
    let mut needed: Vec<_> = (0..offer.entries.len()).filter(is_needed).collect();
    let keys = needed.iter().map(|number| offer.entries[*number].0.clone());
    let _claim = Claim::new(tree, peer, keys.collect(), link)?;
    needed.retain(is_needed);
    let mut refused = BTreeMap::new();
    if !needed.is_empty() {
        let root = tree.root.open()?;
        let mut total = 0;
        needed.retain(|&number| {
            let size = offer.entries[number].1.content.size();
            if require_space(&root, size.saturating_add(total)).is_err() {
                tree.release_displaced();
            }
            tree.trash.make_room(&root, size.saturating_add(total));
            let space = require_space(&root, size).inspect(|()| total = size.saturating_add(total));
            space.map_err(|error| refused.insert(number, error)).is_ok()
        });
    }

    let mut bases = Vec::new();
    let wants = needed.iter().map(|&number| {
        let (key, entry) = &offer.entries[number];
        let old = (entry.content.size() >= DELTA_MIN).then(|| tree.open_copy(key));
        let mut basis = old.and_then(|file| file.and_then(Basis::read).ok());
        let ids = basis.as_mut().map(|basis| std::mem::take(&mut basis.ids));
        bases.push((number, basis));
        Want {
            number,
            basis: ids.unwrap_or_default(),
        }
    });
    codec::write(link, &wants.collect::<Vec<_>>())?;

    let (mut applied, mut is_complete) = (Applied::default(), true);
    let mut bases = bases.into_iter().peekable();
    for (number, (key, entry)) in offer.entries.iter().enumerate() {
        link.check()?;
        let mut staged = refused.remove(&number).map_or(Ok(None), Err);
        if let Some((_, basis)) = bases.next_if(|wanted| wanted.0 == number) {
            let (received, bytes) = transfer::receive(link, tree.stage(), basis.as_ref())?;
            tree.received_bytes.fetch_add(bytes, Relaxed);
            staged = match received {
                Received::Whole(file) if file.content() == entry.content => Ok(Some(*file)),
                Received::Unwritable(error) => Err(error),
                Received::Whole(_) | Received::Aborted => {
                    applied.stale.push(number);
                    continue;
                }
            };
        }
        let error = (staged.and_then(|staged| tree.install(key, entry, staged))).err();
        is_complete &= error.is_none();
        applied.has_failed |= (error.as_ref()).is_some_and(|error| tree.fails_requests(key, error));
        let (full, other): (Vec<_>, _) = error.iter().partition(|error| {
            use io::ErrorKind::{QuotaExceeded, StorageFull};
            matches!(error.kind(), StorageFull | QuotaExceeded)
        });
        tree.report(ProblemKind::Full, key, full.first());
        tree.report(ProblemKind::Unwritable, key, other.first());
    }
    Ok((applied, is_complete))
}

impl Tree {
    /// A failure counts against every request at the source. A file that stays open here, such as a
    /// log, would fail them for good, so it counts only the first time. It stays in the report.
    fn fails_requests(&self, key: &[u8], error: &io::Error) -> bool {
        if error.kind() != io::ErrorKind::ResourceBusy {
            return true;
        }
        let mut busy = self.busy.lock();
        busy.retain(|_, at| at.elapsed() < BUSY_RETENTION);
        busy.len() >= BUSY_MAX || busy.insert(key.to_vec(), Instant::now()).is_none()
    }

    /// Opens a file to copy from it, unless it is a database.
    pub(crate) fn open_copy(&self, key: &[u8]) -> io::Result<std::fs::File> {
        let place = self.root.existing(key)?;
        let stat = place.stat()?.filter(|stat| stat.kind().is_file());
        let Some(found) = stat else {
            return Err(io::ErrorKind::NotFound.into());
        };
        if !self.is_recorded(key, found) && self.databases.covers(&self.root, key, stat)? {
            return Err(io::ErrorKind::NotFound.into());
        }
        place.file()
    }
}

impl<'a> Claim<'a> {
    fn new(tree: &'a Tree, peer: &'a str, keys: Vec<Key>, link: &Blocking) -> io::Result<Self> {
        let mut changes = tree.fetching.subscribe();
        let mut is_claimed = false;
        while !is_claimed {
            let mut overruled = {
                let followers = &tree.progress.borrow().followers;
                let is_quick = !followers.get(peer).is_some_and(Follower::is_slow);
                let overruled = followers
                    .iter()
                    .filter(|(_, it)| it.is_silent || is_quick && it.is_slow());
                Vec::from_iter(overruled.map(|(node, _)| node.clone()))
            };
            let out_of_sync = tree.out_of_sync.lock().clone();
            if !out_of_sync.iter().any(|node| node == peer) {
                overruled.extend(out_of_sync);
            }
            tree.fetching.send_if_modified(|fetching| {
                is_claimed = keys.iter().all(|key| {
                    fetching
                        .get(key)
                        .is_none_or(|holder| overruled.contains(holder))
                });
                if is_claimed {
                    fetching.extend(keys.iter().map(|key| (key.clone(), peer.to_owned())));
                }
                false
            });
            if !is_claimed {
                link.wait(HEARTBEAT, changes.changed())?;
            }
        }
        Ok(Self { tree, peer, keys })
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.tree.fetching.send_modify(|fetching| {
            for key in &self.keys {
                if fetching.get(key).is_some_and(|holder| holder == self.peer) {
                    fetching.remove(key);
                }
            }
        });
    }
}
