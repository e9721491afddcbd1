//! Dispatches changes to the matching watchers.
//!
//! A watcher that has caught up with the feed is *live*: it is registered by collection and prefix,
//! and each commit puts matching changes in its mailbox. A change looks up its own prefixes at the
//! watched lengths, so the cost depends on the matches; ten thousand watchers of other keys are not
//! woken. Each change is serialized once for all watchers.
//!
//! Mailboxes are small. A watcher that does not drain its mailbox in time falls back to reading the
//! store's feed, like a new one, so it neither consumes memory nor delays others. etcd divides its
//! watchers the same way.
//!
//! The catch-up check and commit dispatch use the same lock, so no change is missed or duplicated.
//!
//! Changes are collected only for watched collections. That set is fixed when a commit begins; a
//! later watcher of another collection starts from the feed.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::model::{Collection, Key};
use crate::protocol::Watched;
use crate::storage::records::EntryRecord;
use crate::storage::state::FeedItem;

/// The maximum number of changes in a watcher's mailbox.
const MAILBOX_ITEMS_MAX: usize = 512;
/// The maximum total size of a mailbox. An empty mailbox accepts one larger change.
const MAILBOX_BYTES_MAX: usize = 256 * 1024;

/// A change as delivered to watchers, shared by all that receive it.
#[derive(Debug)]
pub struct Seen {
    /// The change and its feed position.
    pub item: FeedItem,
    text: OnceLock<Bytes>,
}

impl Seen {
    pub(super) fn new(item: FeedItem) -> Arc<Self> {
        let text = OnceLock::new();
        Arc::new(Self { item, text })
    }

    /// The serialized change. The first caller computes it with `make`, and it is then cached.
    pub fn text(&self, make: impl FnOnce(&FeedItem) -> Bytes) -> &Bytes {
        self.text.get_or_init(|| make(&self.item))
    }
}

/// Selects the changes that a watcher receives.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Filter {
    /// The collection, or `None` for all.
    pub(super) collection: Option<Collection>,
    /// The required key prefix.
    pub(super) prefix: String,
}

impl Filter {
    pub(super) fn fits(&self, item: &FeedItem) -> bool {
        let key = &item.change.key;
        let wanted = self.collection.as_ref();
        wanted.is_none_or(|wanted| wanted == key.collection())
            && key.name().starts_with(&self.prefix)
    }
}

/// The live watchers.
pub(super) struct Hub {
    state: Mutex<State>,
}

struct State {
    /// The position of the last dispatched change.
    head: u64,
    ended: bool,
    next_id: u64,
    watched: HashMap<Option<Collection>, Prefixes>,
    /// The number of watchers, live or not, per collection. `None` stands for all collections.
    interests: HashMap<Option<Collection>, usize>,
    /// The keys of `interests`, cached on first use.
    collected: Option<Arc<Watched>>,
}

/// The live watchers of one collection, or of all, by prefix.
#[derive(Default)]
struct Prefixes {
    /// Prefix length → number of watchers with that length.
    lengths: BTreeMap<usize, usize>,
    watchers: HashMap<String, HashMap<u64, Arc<Mailbox>>>,
}

#[derive(Default)]
struct Mailbox {
    contents: Mutex<Contents>,
    filled: Notify,
}

#[derive(Default)]
struct Contents {
    items: VecDeque<Arc<Seen>>,
    bytes: usize,
    /// Whether a change after `items` was dropped.
    overflowed: bool,
    ended: bool,
}

impl Hub {
    /// Creates a hub for a feed whose latest position is `head`.
    pub(super) fn new(head: u64) -> Arc<Self> {
        let state = Mutex::new(State {
            head,
            ended: false,
            next_id: 0,
            watched: HashMap::new(),
            interests: HashMap::new(),
            collected: None,
        });
        Arc::new(Self { state })
    }

    /// The collections whose changes the next commit must collect.
    pub(super) fn watched(&self) -> Arc<Watched> {
        let mut state = self.state.lock();
        if let Some(watched) = &state.collected {
            return watched.clone();
        }
        let watched: Arc<Watched> = Arc::new(state.interests.keys().cloned().collect());
        state.collected = Some(watched.clone());
        watched
    }

    /// Dispatches the collected changes of a commit that ends at `head`. Watchers of other
    /// collections that became live during the commit fall back to the store's feed.
    pub(super) fn dispatch(
        &self,
        collected: &Arc<Watched>,
        changes: Vec<(Key, EntryRecord)>,
        head: u64,
    ) {
        let mut filled = Vec::new();
        let mut state = self.state.lock();
        if state.collected.as_ref() != Some(collected) {
            state.pass_over(collected);
        }
        for (key, record) in changes {
            state.dispatch(key, &record, &mut filled);
        }
        state.head = head;
        drop(state);
        // Notify last, so that a woken watcher finds the whole commit and a free lock.
        for mailbox in filled {
            mailbox.filled.notify_one();
        }
    }

    /// Advances to `head`. If that skips changes, all live watchers fall back to the store's feed.
    pub(super) fn skip_to(&self, head: u64) {
        let mut state = self.state.lock();
        if state.head < head {
            state.pass_over(&Watched::from_iter([]));
            state.head = head;
        }
    }

    /// Registers interest in a collection, or in all, until the returned guard is dropped.
    pub(super) fn interest(self: &Arc<Self>, collection: Option<Collection>) -> Interest {
        let mut state = self.state.lock();
        let count = state.interests.entry(collection.clone()).or_default();
        *count += 1;
        if *count == 1 {
            state.collected = None;
        }
        Interest {
            hub: self.clone(),
            collection,
        }
    }

    /// Closes the hub and wakes all watchers.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        for mailbox in state.mailboxes() {
            mailbox.contents.lock().ended = true;
            mailbox.filled.notify_one();
        }
    }

    /// Makes a watcher live that has read up to `position`. Returns `None` unless that is the head.
    pub(super) fn subscribe_at(
        self: &Arc<Self>,
        position: u64,
        filter: &Filter,
    ) -> Option<Subscription> {
        let mut state = self.state.lock();
        if position != state.head {
            return None;
        }
        let id = state.next_id;
        state.next_id += 1;
        let mailbox = Arc::new(Mailbox::default());
        if state.ended {
            mailbox.contents.lock().ended = true;
            mailbox.filled.notify_one();
        }
        let prefixes = state.watched.entry(filter.collection.clone()).or_default();
        *prefixes.lengths.entry(filter.prefix.len()).or_default() += 1;
        let watchers = prefixes.watchers.entry(filter.prefix.clone()).or_default();
        watchers.insert(id, mailbox.clone());
        Some(Subscription {
            hub: self.clone(),
            filter: filter.clone(),
            id,
            mailbox,
        })
    }
}

impl State {
    /// Dispatches one change, and adds the mailboxes that need a wake-up to `filled`.
    fn dispatch(&self, key: Key, record: &EntryRecord, filled: &mut Vec<Arc<Mailbox>>) {
        let mut matching = self.matching(&key).peekable();
        // Skip rendering a change that has no watchers.
        if matching.peek().is_none() {
            return;
        }
        if let Some(mut item) = FeedItem::of(key.clone(), record) {
            // Copy the value: it may be queued for long, and must not keep its whole frame allocated.
            let value = &mut item.change.entry.value;
            *value = value.as_deref().map(Bytes::copy_from_slice);
            let seen = Seen::new(item);
            filled.extend(matching.filter(|mailbox| mailbox.put(&seen)).cloned());
        }
    }

    /// Makes watchers fall back to the store's feed unless all of their changes were collected.
    fn pass_over(&self, collected: &Watched) {
        for (wanted, prefixes) in &self.watched {
            if collected.includes(wanted.as_ref()) {
                continue;
            }
            for mailbox in prefixes.mailboxes() {
                mailbox.contents.lock().overflowed = true;
                mailbox.filled.notify_one();
            }
        }
    }

    fn mailboxes(&self) -> impl Iterator<Item = &Arc<Mailbox>> {
        self.watched.values().flat_map(Prefixes::mailboxes)
    }

    /// The mailboxes of the watchers that match a key.
    fn matching<'s>(&'s self, key: &'s Key) -> impl Iterator<Item = &'s Arc<Mailbox>> {
        let collections = [Some(key.collection().clone()), None];
        let watched = collections.into_iter();
        let watched = watched.filter_map(|collection| self.watched.get(&collection));
        let watchers = watched.flat_map(|prefixes| {
            let lengths = prefixes.lengths.keys();
            lengths.filter_map(|length| prefixes.watchers.get(key.name().get(..*length)?))
        });
        watchers.flat_map(HashMap::values)
    }
}

impl Prefixes {
    fn mailboxes(&self) -> impl Iterator<Item = &Arc<Mailbox>> {
        self.watchers.values().flat_map(HashMap::values)
    }
}

impl Mailbox {
    /// Queues a change if there is capacity. Returns whether it is the only one queued, in which
    /// case the watcher may be asleep.
    fn put(&self, seen: &Arc<Seen>) -> bool {
        let mut contents = self.contents.lock();
        let weight = seen.item.change.weight();
        let fits = contents.items.len() < MAILBOX_ITEMS_MAX
            && contents.bytes + weight <= MAILBOX_BYTES_MAX;
        if contents.overflowed || !(fits || contents.items.is_empty()) {
            contents.overflowed = true;
            return false;
        }
        contents.bytes += weight;
        contents.items.push_back(seen.clone());
        contents.items.len() == 1
    }
}

impl Contents {
    fn pop(&mut self) -> Option<Arc<Seen>> {
        let seen = self.items.pop_front()?;
        self.bytes -= seen.item.change.weight();
        Some(seen)
    }
}

/// A guard that keeps changes being collected for one collection, or for all.
pub(super) struct Interest {
    hub: Arc<Hub>,
    collection: Option<Collection>,
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut state = self.hub.state.lock();
        let Some(count) = state.interests.get_mut(&self.collection) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            state.interests.remove(&self.collection);
            state.collected = None;
        }
    }
}

/// The result of polling a mailbox.
pub(super) enum Found {
    /// The next change.
    Change(Arc<Seen>),
    /// Nothing yet; all up to this position has been seen.
    Nothing(u64),
    /// The mailbox overflowed. The following changes must be read from the store's feed.
    Overflow,
    /// The hub is closed.
    End,
}

/// A live watcher's registration in the hub.
pub(super) struct Subscription {
    hub: Arc<Hub>,
    filter: Filter,
    id: u64,
    mailbox: Arc<Mailbox>,
}

impl Subscription {
    /// Takes the next change out of the mailbox.
    pub(super) fn take(&self) -> Found {
        if let Some(seen) = self.mailbox.contents.lock().pop() {
            return Found::Change(seen);
        }
        // Lock in the same order as a commit, so that `head` is consistent with the mailbox.
        let state = self.hub.state.lock();
        let mut contents = self.mailbox.contents.lock();
        match contents.pop() {
            Some(seen) => Found::Change(seen),
            None if contents.overflowed => Found::Overflow,
            None if contents.ended => Found::End,
            None => Found::Nothing(state.head),
        }
    }

    /// Waits until there may be something to take.
    pub(super) async fn filled(&self) {
        self.mailbox.filled.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.hub.state.lock();
        let Filter { collection, prefix } = &self.filter;
        let Some(prefixes) = state.watched.get_mut(collection) else {
            return;
        };
        if let Some(watchers) = prefixes.watchers.get_mut(prefix) {
            watchers.remove(&self.id);
            if watchers.is_empty() {
                prefixes.watchers.remove(prefix);
            }
        }
        if let Some(count) = prefixes.lengths.get_mut(&prefix.len()) {
            *count -= 1;
            if *count == 0 {
                prefixes.lengths.remove(&prefix.len());
            }
        }
        if prefixes.watchers.is_empty() {
            state.watched.remove(collection);
        }
    }
}

/// Closes the hub when the driver's thread ends.
pub(super) struct EndHub(pub(super) Arc<Hub>);

impl Drop for EndHub {
    fn drop(&mut self) {
        self.0.end();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::document::Document;
    use crate::model::{Dot, Epoch, Origin, ReplicaId, Timestamp, Version};

    fn change(collection: &str, name: &str, bytes: usize, position: u64) -> (Key, EntryRecord) {
        let origin = Origin {
            replica: ReplicaId([1; 16]),
            epoch: Epoch(1),
        };
        let version = Version {
            clock: Timestamp(1),
            dot: Dot { origin, seq: 1 },
        };
        let key = Key::new(Collection::new(collection).unwrap(), name).unwrap();
        let document = Document::of_root(version, Some(Bytes::from(vec![b'1'; bytes])));
        let record = EntryRecord {
            document,
            position,
            expired: false,
        };
        (key, record)
    }

    fn filter(collection: Option<&str>, prefix: &str) -> Filter {
        Filter {
            collection: collection.map(|name| Collection::new(name).unwrap()),
            prefix: prefix.to_owned(),
        }
    }

    /// Dispatches changes as if all collections were collected.
    fn dispatch(hub: &Hub, changes: Vec<(Key, EntryRecord)>, head: u64) {
        hub.dispatch(&Arc::new(Watched::All), changes, head);
    }

    fn positions(subscription: &Subscription) -> Vec<u64> {
        let next = || match subscription.take() {
            Found::Change(seen) => Some(seen.item.position),
            _ => None,
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn each_watcher_gets_only_its_own_changes() {
        let hub = Hub::new(10);
        let watching =
            |collection, prefix| hub.subscribe_at(10, &filter(collection, prefix)).unwrap();
        let all = watching(None, "");
        let users = watching(Some("users"), "");
        let one = watching(Some("users"), "u1");
        let anywhere = watching(None, "梁");
        dispatch(
            &hub,
            vec![change("users", "u1", 1, 11), change("users", "u2", 1, 12)],
            12,
        );
        dispatch(
            &hub,
            vec![change("jobs", "u1", 1, 13), change("jobs", "梁鑫", 1, 14)],
            14,
        );
        assert_eq!(positions(&all), [11, 12, 13, 14]);
        assert_eq!(positions(&users), [11, 12]);
        assert_eq!(positions(&one), [11]);
        assert_eq!(positions(&anywhere), [14]);
        // Every watcher advances to the head, even past changes that did not match.
        assert!(matches!(one.take(), Found::Nothing(14)));
        assert!(
            hub.subscribe_at(13, &filter(None, "")).is_none(),
            "14 would be missed"
        );
        drop((all, users, one, anywhere));
        assert!(hub.state.lock().watched.is_empty());
    }

    #[test]
    fn a_slow_watcher_is_given_its_position() {
        let hub = Hub::new(0);
        let slow = hub.subscribe_at(0, &filter(None, "")).unwrap();
        let large = change("users", "u1", MAILBOX_BYTES_MAX * 2, 1);
        dispatch(&hub, vec![large], 1);
        dispatch(&hub, vec![change("users", "u1", 1, 2)], 2);
        dispatch(&hub, vec![change("users", "u1", 1, 3)], 3);
        assert!(matches!(slow.take(), Found::Change(seen) if seen.item.position == 1));
        assert!(
            matches!(slow.take(), Found::Overflow),
            "2 did not fit, nor what follows"
        );
        let many = hub.subscribe_at(3, &filter(None, "")).unwrap();
        for position in 4..4 + 2 * MAILBOX_ITEMS_MAX as u64 {
            dispatch(&hub, vec![change("users", "u1", 1, position)], position);
        }
        assert_eq!(positions(&many).len(), MAILBOX_ITEMS_MAX);
        assert!(matches!(many.take(), Found::Overflow));
    }

    #[tokio::test]
    async fn a_watcher_that_joins_during_a_commit_resumes_from_the_feed() {
        let hub = Hub::new(3);
        let users = filter(Some("users"), "");
        let jobs = filter(Some("jobs"), "");
        let _before = hub.interest(users.collection.clone());
        let collected = hub.watched();
        let _since = hub.interest(jobs.collection.clone());
        let known = hub.subscribe_at(3, &users).unwrap();
        let new = hub.subscribe_at(3, &jobs).unwrap();
        hub.dispatch(&collected, vec![change("users", "u1", 1, 5)], 5);
        new.filled().await;
        assert!(matches!(new.take(), Found::Overflow));
        assert_eq!(positions(&known), [5]);
        drop(new);
        // The next commit collects the new collection.
        let new = hub.subscribe_at(5, &jobs).unwrap();
        hub.dispatch(&hub.watched(), vec![change("jobs", "j1", 1, 6)], 6);
        assert_eq!(positions(&new), [6]);
        assert!(matches!(known.take(), Found::Nothing(6)));
    }

    #[test]
    fn changes_are_collected_while_there_is_a_watcher() {
        let hub = Hub::new(0);
        let users = filter(Some("users"), "").collection;
        let includes = |wanted: &Option<Collection>| hub.watched().includes(wanted.as_ref());
        assert!(!includes(&users));
        let one = hub.interest(users.clone());
        let other = hub.interest(users.clone());
        drop(one);
        assert!(includes(&users) && !includes(&None));
        let all = hub.interest(None);
        drop(other);
        assert!(includes(&users) && includes(&None));
        drop(all);
        assert!(!includes(&users));
    }

    #[tokio::test]
    async fn closing_the_hub_wakes_all_watchers() {
        let hub = Hub::new(0);
        let watching = hub.subscribe_at(0, &filter(None, "")).unwrap();
        drop(EndHub(hub.clone()));
        watching.filled().await;
        assert!(matches!(watching.take(), Found::End));
        let late = hub.subscribe_at(0, &filter(None, "")).unwrap();
        assert!(matches!(late.take(), Found::End));
    }
}
