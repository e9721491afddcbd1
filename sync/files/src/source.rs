//! Offers a directory's feed to one peer, and tracks how much of it that peer has applied.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::entry::{Content, Entry, Key};
use crate::hold::{Follower, Progress};
use crate::touches::LARGE;
use crate::tree::Tree;
use crate::wire::{Applied, Blocking, Offer, Open, Want};
use crate::{codec, transfer};

/// The longest interval between two offers.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);
/// How long the follower may be silent. It may have to read a large file first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
/// The content after which an offer ends.
const OFFER_BYTES: u64 = 16 << 20;
/// How long responses stay held for the next version of a file that changed before it could be sent.
const REOFFER_WAIT: Duration = Duration::from_millis(500);
const REOFFER_POLL: Duration = Duration::from_millis(10);
/// How long versions from other nodes gather. No response waits for them, and the peer usually has them.
const RELAY_DELAY: Duration = Duration::from_millis(50);

/// An offer, with what the source knows about each of its entries.
pub(crate) struct Prepared {
    pub(crate) offer: Offer,
    open: Vec<Option<Open>>,
    snapshots: Vec<Option<Arc<File>>>,
    /// The offer reaches the end of the feed.
    is_last: bool,
}

/// Reads a file from an offset, and leaves its descriptor's own offset alone.
struct ReadAt {
    file: Arc<File>,
    offset: u64,
}

pub(crate) fn serve(tree: &Tree, peer: &str, link: &mut Blocking) -> io::Result<()> {
    link.timeout = RESPONSE_TIMEOUT;
    let feed = tree.index().summary.feed;
    codec::write(link, &Some(feed))?;
    let position: u64 = codec::read(link)?;
    // A position beyond the end was read from an index that a restore has since replaced.
    let position = if position > *tree.head.borrow() {
        0
    } else {
        position
    };
    let session = getrandom::u64().map_err(io::Error::other)?;
    tree.progress.send_modify(|progress| {
        let follower = progress.followers.entry(peer.to_owned()).or_default();
        *follower = Follower {
            session,
            applied: position,
            is_awaited: follower.is_expected(),
            unawaited_until: follower.unawaited_until,
            lagged: follower.lagged,
            is_outdated: link.is_outdated,
            ..Follower::default()
        };
    });
    let update = |change: &dyn Fn(&mut Follower)| {
        tree.progress.send_modify(|progress| {
            let current = progress.followers.get_mut(peer);
            current.filter(|it| it.session == session).map(change);
        });
    };
    let ended = offer_all(tree, link, position, update);
    update(&|follower| follower.lost = Some(Instant::now()));
    ended
}

fn offer_all(
    tree: &Tree,
    link: &mut Blocking,
    mut position: u64,
    update: impl Fn(&dyn Fn(&mut Follower)),
) -> io::Result<()> {
    let (mut head, mut progress) = (tree.head.subscribe(), tree.progress.subscribe());
    let mut owed: Vec<Key> = Vec::new();
    let mut owed_since = None;
    loop {
        let is_owed =
            |key: &Key| matches!(tree.index().get(key), Ok(Some(record)) if record.is_owed);
        let due = owed.extract_if(.., |key| !is_owed(key)).collect();
        let prepared = next_offer(tree, position, due)?;
        if !prepared.is_last || prepared.offer.bytes() >= LARGE {
            update(&|follower| follower.has_backlog = true);
        }
        let applied = exchange(tree, link, &prepared)?;
        let Prepared { offer, is_last, .. } = prepared;
        position = offer.end;
        for number in applied.stale {
            let (key, entry) = offer.entries.get(number).ok_or_else(codec::corrupt)?;
            reoffer(tree, key, entry)?;
            owed.push(key.clone());
        }
        if owed.is_empty() || owed_since.get_or_insert_with(Instant::now).elapsed() > REOFFER_WAIT {
            if !owed.is_empty() {
                tree.record_missed(std::mem::take(&mut owed));
            }
            owed_since = None;
        }
        let own_change = tree.progress.borrow().own_change;
        update(&|follower| {
            if let Some((position, _)) = own_change.filter(|_| !follower.is_awaited) {
                follower.unawaited_until = position;
            }
            follower.has_backlog = !is_last;
            if applied.has_failed {
                follower.failed = Some(Instant::now());
            }
            if owed.is_empty() {
                follower.applied = position;
                follower.is_awaited |= is_last;
            }
        });
        let pause = if owed.is_empty() {
            HEARTBEAT
        } else {
            REOFFER_POLL
        };
        if is_last {
            link.wait(pause, async {
                drop(head.wait_for(|head| *head > position).await);
                let is_own = |it: &Progress| it.own_change.is_some_and(|own| own.0 > position);
                drop(timeout(RELAY_DELAY, progress.wait_for(is_own)).await);
            })?;
        }
    }
}

/// Builds the offer after `position`. The follower lacks the files in `due`, although it has passed their positions.
pub(crate) fn next_offer(
    tree: &Tree,
    position: u64,
    mut due: BTreeSet<Key>,
) -> io::Result<Prepared> {
    let index = tree.index();
    let (records, mut end) = index.after(position)?;
    let (mut entries, mut bytes) = (Vec::with_capacity(records.len()), 0);
    for (key, record) in records {
        bytes += record.entry.content.size();
        entries.push((key, record.entry));
        if bytes >= OFFER_BYTES {
            end = record.position;
            break;
        }
    }
    // A response is released once the follower has passed its position. So a file that has moved from there to beyond
    // this offer must not wait for its turn.
    due.extend(index.superseded(position, end).cloned());
    for key in due {
        if let Some(record) = index.get(&key)?
            && record.position > end
            && matches!(record.entry.content, Content::File { .. })
        {
            entries.push((key, record.entry));
        }
    }
    Ok(prepare(tree, entries, end, end == index.summary.head))
}

/// Offers the present versions of these paths. The error is `Interrupted` if a file has changed since it was recorded.
pub(crate) fn push(tree: &Tree, keys: &BTreeSet<Key>, link: &mut Blocking) -> io::Result<()> {
    link.timeout = RESPONSE_TIMEOUT;
    let index = tree.index();
    let mut entries = Vec::new();
    for key in keys {
        let record = index.get(key)?.ok_or(io::ErrorKind::Interrupted)?;
        entries.push((key.clone(), record.entry));
    }
    let prepared = prepare(tree, entries, 0, false);
    drop(index);
    let applied = exchange(tree, link, &prepared)?;
    for number in &applied.stale {
        let (key, _) = (prepared.offer.entries.get(*number)).ok_or_else(codec::corrupt)?;
        tree.readings.note_volatile(key);
    }
    if !applied.stale.is_empty() {
        Err(io::ErrorKind::Interrupted.into())
    } else if applied.has_failed {
        Err(io::Error::other("the node cannot store a file"))
    } else {
        Ok(())
    }
}

/// The caller holds the index, so that the readings are those of the entries.
fn prepare(tree: &Tree, mut entries: Vec<(Key, Entry)>, end: u64, is_last: bool) -> Prepared {
    entries.retain(|(key, entry)| !entry.is_provisional() && !tree.ignore.covers(key));
    let contents = || entries.iter().map(|(key, entry)| (key, &entry.content));
    let open = contents().map(|(key, content)| tree.open_state(key, content));
    let snapshots = contents().map(|(key, content)| tree.readings.snapshot(key, content));
    Prepared {
        open: open.collect(),
        snapshots: snapshots.collect(),
        is_last,
        offer: Offer { entries, end },
    }
}

fn exchange(tree: &Tree, link: &mut Blocking, prepared: &Prepared) -> io::Result<Applied> {
    codec::write(link, &prepared.offer)?;
    if !link.is_outdated {
        codec::write(link, &prepared.open)?;
    }
    let wants: Vec<Want> = codec::read(link)?;
    let offsets: Vec<u64> = if link.is_outdated {
        vec![0; wants.len()]
    } else {
        codec::read(link)?
    };
    if offsets.len() != wants.len() {
        return Err(codec::corrupt());
    }
    for (want, offset) in wants.into_iter().zip(offsets) {
        let wanted = prepared.offer.entries.get(want.number);
        let (key, entry) = wanted.ok_or_else(codec::corrupt)?;
        let snapshot = prepared.snapshots[want.number].clone();
        let file = snapshot.map_or_else(|| tree.open_copy(key).map(Arc::new), Ok);
        let length = entry.content.size().saturating_sub(offset);
        let content = file.map(|file| ReadAt { file, offset }.take(length));
        // The follower reports a file that it did not get.
        let sent = transfer::send(link, content, &want.basis)?;
        tree.sent_bytes.fetch_add(sent.unwrap_or(0), Relaxed);
    }
    codec::read(link)
}

impl Read for ReadAt {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read_at(bytes, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

/// Makes the scanner offer the path again, whether or not it finds a change.
fn reoffer(tree: &Tree, key: &[u8], offered: &Entry) -> io::Result<()> {
    tree.readings.note_volatile(key);
    let mut index = tree.index();
    if let Some(mut record) = index.get(key)?.filter(|record| record.entry == *offered) {
        record.is_owed = true;
        index.set(key, Some(record))?;
        if tree.watcher.stays_open(key) {
            tree.watcher.demand_open(key);
        } else {
            tree.watcher.touch(key, false);
        }
    }
    Ok(())
}
