//! Offers a directory's feed to one peer, and tracks how much of it that peer has applied.

use std::io::{self, Read as _};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::entry::{Entry, Key};
use crate::hold::{Follower, Progress};
use crate::index::PAGE;
use crate::tree::Tree;
use crate::wire::{Applied, Blocking, Offer, Want};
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
        owed.retain(|key| matches!(tree.index().get(key), Ok(Some(record)) if record.is_owed));
        let (offer, is_last) = next_offer(tree, position)?;
        let applied = exchange(tree, link, &offer)?;
        position = offer.end;
        for number in applied.stale {
            let (key, entry) = offer.entries.get(number).ok_or_else(codec::corrupt)?;
            reoffer(tree, key, entry)?;
            owed.push(key.clone());
        }
        if owed.is_empty() || owed_since.get_or_insert_with(Instant::now).elapsed() > REOFFER_WAIT {
            if !owed.is_empty() {
                tree.record_miss();
            }
            (owed, owed_since) = (Vec::new(), None);
        }
        let own_change = tree.progress.borrow().own_change;
        update(&|follower| {
            if let Some((position, _)) = own_change.filter(|_| !follower.is_awaited) {
                follower.unawaited_until = position;
            }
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

/// Builds the offer after `position`. Also returns whether it reaches the end of the feed.
fn next_offer(tree: &Tree, position: u64) -> io::Result<(Offer, bool)> {
    let index = tree.index();
    let (records, mut end) = index.after(position)?;
    let (mut entries, mut bytes) = (Vec::with_capacity(records.len().min(PAGE)), 0);
    for (key, record) in records {
        if record.entry.is_provisional() {
            continue;
        }
        bytes += record.entry.content.size();
        if !tree.ignore.covers(&key) {
            entries.push((key, record.entry));
        }
        if bytes >= OFFER_BYTES {
            end = record.position;
            break;
        }
    }
    Ok((Offer { entries, end }, end == index.summary.head))
}

fn exchange(tree: &Tree, link: &mut Blocking, offer: &Offer) -> io::Result<Applied> {
    codec::write(link, offer)?;
    for want in codec::read::<Vec<Want>>(link)? {
        let (key, entry) = offer.entries.get(want.number).ok_or_else(codec::corrupt)?;
        let file = tree
            .open_copy(key)
            .map(|file| file.take(entry.content.size()));
        // The follower reports a file that it did not get.
        let sent = transfer::send(link, file, &want.basis)?;
        tree.sent_bytes.fetch_add(sent.unwrap_or(0), Relaxed);
    }
    codec::read(link)
}

/// Makes the scanner offer the path again, whether or not it finds a change.
fn reoffer(tree: &Tree, key: &[u8], offered: &Entry) -> io::Result<()> {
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
