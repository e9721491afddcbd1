//! Applies one peer's feed of a directory.
//!
//! An entry that cannot be stored does not stop the others. The stored cursor stays before it, and the session ends
//! after a while, so that the next one tries it again. The version of a contested file is stored as a conflict, so it
//! ends the session only once the contest is over.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::codec;
use crate::entry::{Entry, Key};
use crate::hold::Follower;
use crate::index::Cursor;
use crate::install::busy;
use crate::recent::Recent;
use crate::report::ProblemKind;
use crate::root::require_space;
use crate::scan::Reason;
use crate::source::HEARTBEAT;
use crate::touches::LARGE;
use crate::transfer::{self, Basis, DELTA_MIN, Received};
use crate::tree::Tree;
use crate::wire::{Applied, Blocking, Offer, Open, Want};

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

/// What a session remembers from one offer to the next.
#[derive(Default)]
struct Session {
    /// The versions that wait until this node has finished writing their files.
    contested: BTreeMap<Key, Entry>,
    /// The files whose tails have not fitted this node's copy, so that they are fetched whole the next time.
    mismatched: Recent<Key, ()>,
    /// Fetching the content twice is quicker than waiting for another session's offer to end.
    ignores_claims: bool,
}

/// How the content of an entry is fetched.
enum Fetch {
    Whole(Option<Basis>),
    /// With the hash state of the bytes that this node has.
    Tail(Box<blake3::Hasher>),
}

pub(crate) fn follow(tree: &Tree, peer: &str, feed: u64, link: &mut Blocking) -> io::Result<()> {
    let stored = tree.index().summary.cursors.get(peer).copied();
    let stored = stored.filter(|cursor| cursor.feed == feed);
    codec::write(link, &stored.unwrap_or_default().position)?;
    let mut failed: Option<Instant> = None;
    let mut session = Session::default();
    loop {
        let (offer, open) = read_offer(link)?;
        tree.pace()?;
        let (applied, is_complete) = apply(tree, peer, link, &offer, &open, &mut session)?;
        let waiting = session.contested.len();
        (session.contested).retain(|key, entry| matches!(tree.is_contested(key, entry), Ok(true)));
        if !is_complete || session.contested.len() < waiting {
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
            None if !session.contested.is_empty() => {}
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

/// Applies one offer outside the feed. No cursor moves.
pub(crate) fn take_push(tree: &Tree, peer: &str, link: &mut Blocking) -> io::Result<()> {
    let (offer, open) = read_offer(link)?;
    if !tree.is_scanned() {
        // An install would take a path that the first scan has not reached for a change that the app has just made.
        for (key, _) in &offer.entries {
            tree.examine(key, Reason::Merge)?;
        }
    }
    let mut session = Session {
        ignores_claims: offer.bytes() < LARGE,
        ..Session::default()
    };
    let (mut applied, is_complete) = apply(tree, peer, link, &offer, &open, &mut session)?;
    applied.has_failed |= !is_complete;
    codec::write(link, &applied)?;
    io::Write::flush(link)
}

fn read_offer(link: &mut Blocking) -> io::Result<(Offer, Vec<Option<Open>>)> {
    link.timeout = 3 * HEARTBEAT;
    let offer: Offer = codec::read(link)?;
    let open: Vec<Option<Open>> = if link.is_outdated {
        vec![None; offer.entries.len()]
    } else {
        codec::read(link)?
    };
    if open.len() != offer.entries.len() {
        return Err(codec::corrupt());
    }
    link.timeout = TRANSFER_TIMEOUT;
    Ok((offer, open))
}

/// Applies an offer. Also returns whether every entry was stored, or must be offered again by its source.
fn apply(
    tree: &Tree,
    peer: &str,
    link: &mut Blocking,
    offer: &Offer,
    open: &[Option<Open>],
    session: &mut Session,
) -> io::Result<(Applied, bool)> {
    for (key, entry) in &offer.entries {
        if (tree.index().get(key)?).is_none_or(|it| entry.wins_over(&it.entry)) {
            tree.await_databases(key, entry);
        }
    }
    // An error in these checks is reported when the entry is installed.
    let is_contested = |((key, entry), open): (&(Key, Entry), &Option<Open>)| {
        open.is_some() && matches!(tree.is_contested(key, entry), Ok(true))
    };
    let contested = Vec::from_iter(offer.entries.iter().zip(open).map(is_contested));
    let is_needed = |number: &usize| {
        let (key, entry) = &offer.entries[*number];
        if contested[*number] {
            !tree.has_contested(key, entry)
        } else {
            tree.needs_content(key, entry).unwrap_or(false)
        }
    };
    let mut needed: Vec<_> = (0..offer.entries.len()).filter(is_needed).collect();
    let keys = needed.iter().map(|number| offer.entries[*number].0.clone());
    let keys = keys.filter(|_| !session.ignores_claims);
    let _claim = Claim::new(tree, peer, keys.collect(), link)?;
    needed.retain(is_needed);
    let mut tails = BTreeMap::new();
    for &number in &needed {
        let (key, entry) = &offer.entries[number];
        let has_mismatched = session.mismatched.remove(key).is_some();
        if open[number].is_some_and(|open| open.is_appended) && !has_mismatched {
            let base = tree.base_for(key, entry, contested[number]);
            tails.extend(base.map(|base| (number, Box::new(base))));
        }
    }
    let offsets = BTreeMap::from_iter(tails.iter().map(|(number, base)| (*number, base.count())));
    let offset = |number: &usize| offsets.get(number).copied().unwrap_or(0);
    let mut refused = BTreeMap::new();
    if !needed.is_empty() {
        let root = tree.root.open()?;
        let mut total = 0;
        needed.retain(|&number| {
            let size = offer.entries[number].1.content.size() - offset(&number);
            if require_space(&root, size.saturating_add(total)).is_err() {
                tree.release_displaced();
            }
            tree.trash.make_room(&root, size.saturating_add(total));
            let space = require_space(&root, size).inspect(|()| total = size.saturating_add(total));
            space.map_err(|error| refused.insert(number, error)).is_ok()
        });
    }

    let mut fetches = BTreeMap::new();
    let wants = needed.iter().map(|&number| {
        let (key, entry) = &offer.entries[number];
        let tail = tails.remove(&number).map(Fetch::Tail);
        let old =
            (tail.is_none() && entry.content.size() >= DELTA_MIN).then(|| tree.open_copy(key));
        let mut basis = old.and_then(|file| file.and_then(Basis::read).ok());
        let ids = basis.as_mut().map(|basis| std::mem::take(&mut basis.ids));
        fetches.insert(number, tail.unwrap_or(Fetch::Whole(basis)));
        Want {
            number,
            basis: ids.unwrap_or_default(),
        }
    });
    codec::write(link, &wants.collect::<Vec<_>>())?;
    if !link.is_outdated {
        codec::write(link, &Vec::from_iter(needed.iter().map(offset)))?;
    }

    let (mut applied, mut is_complete) = (Applied::default(), true);
    for (number, (key, entry)) in offer.entries.iter().enumerate() {
        link.check()?;
        let mut staged = refused.remove(&number).map_or(Ok(None), Err);
        let mut note_stale = || {
            applied.stale.push(number);
            if offset(&number) > 0 {
                session.mismatched.insert(key.clone(), ());
            }
        };
        if let Some(fetch) = fetches.remove(&number) {
            let (received, bytes) = match fetch {
                Fetch::Whole(basis) => transfer::receive(link, tree.stage(), basis.as_ref())?,
                Fetch::Tail(base) => transfer::receive(link, tree.stage_tail(*base), None)?,
            };
            tree.received_bytes.fetch_add(bytes, Relaxed);
            staged = match received {
                Received::Whole(file) if file.content() == entry.content => Ok(Some(*file)),
                Received::Unwritable(error) => Err(error),
                Received::Whole(_) | Received::Aborted => {
                    note_stale();
                    continue;
                }
            };
        }
        let stored = staged.and_then(|staged| {
            if !contested[number] {
                return tree.install_offered(key, entry, staged, open[number]);
            }
            staged.map_or(Ok(()), |staged| tree.keep_contested(key, entry, &staged))?;
            Err(busy())
        });
        let error = stored.err();
        match error.as_ref().map(io::Error::kind) {
            Some(io::ErrorKind::Interrupted) => {
                note_stale();
                continue;
            }
            Some(io::ErrorKind::ResourceBusy) if open[number].is_some() => {
                if session.contested.len() < BUSY_MAX {
                    session.contested.insert(key.clone(), entry.clone());
                } else {
                    is_complete = false;
                }
            }
            None => drop(session.contested.remove(key)),
            Some(_) => is_complete = false,
        }
        let is_kept = |error: &io::Error| {
            error.kind() == io::ErrorKind::ResourceBusy && open[number].is_some()
        };
        applied.has_failed |= (error.as_ref())
            .is_some_and(|error| !is_kept(error) && tree.fails_requests(key, error));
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
    /// log, would fail them for good, so it counts only the first time. It stays in the report, and the
    /// peer's version is kept as a conflict.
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
