//! Remembers when each path of a directory has changed, so that a response can tell its own changes from a backlog.
//!
//! The times are those at which the events were read, which is never before the change. Nothing here does IO.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use crate::entry::Key;
use crate::programs::{ProgramChangeKind, Programs};

/// Beyond this many paths, the older half is forgotten.
const TOUCHES_MAX: usize = 20_000;
pub(crate) const RETENTION: Duration = Duration::from_secs(600);
/// A smaller file is copied so quickly that it does not matter whose it is.
pub(crate) const LARGE: u64 = 1 << 20;
/// What a request has beyond its file: headers and form fields, and a hundredth for the framing of TLS and HTTP.
const REQUEST_OVERHEAD: u64 = 32 << 10;
const FRAMING_DIVISOR: u64 = 100;
/// The changes to a file within this time of its creation are a part of its arrival.
pub(crate) const ARRIVAL_TIME: Duration = Duration::from_secs(1);

/// The time in which a request may have changed files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) since: Instant,
    pub(crate) until: Instant,
    /// The bytes that the client has sent. `None` for a write of unknown size.
    pub(crate) received: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Event {
    Creation,
    Change,
    Removal,
    /// With the number that ties the two halves of a rename together.
    MovedFrom(u32),
    MovedTo(u32),
}

/// The events of one path.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Touch {
    pub(crate) first: Instant,
    pub(crate) last: Instant,
    pub(crate) is_removed: bool,
    pub(crate) was_directory: bool,
    /// When the path has last come into being, if that is known.
    arrived: Option<Instant>,
    /// The file's size, if it is known to be a visitor's upload.
    upload: Option<u64>,
}

/// A directory whose contents have had no watch for a while, and so may have changed without events.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Gap {
    pub(crate) key: Key,
    pub(crate) began: Instant,
    /// The directory appeared when the gap began, so all of its contents are changes.
    pub(crate) is_new: bool,
    /// The directory has its watches once the scanner has taken this ticket.
    pub(crate) ticket: u64,
    pub(crate) ended: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Touches {
    paths: HashMap<Key, Touch>,
    /// Oldest first. A gap is removed once its changes are among the paths.
    gaps: VecDeque<Gap>,
    /// Changes up to this time may be missing.
    forgotten: Option<Instant>,
    /// The same for the changes to files that were older than [`ARRIVAL_TIME`], and for gaps.
    forgotten_edit: Option<Instant>,
    /// Changes go on being missed until the scanner has taken this ticket.
    blind_until: Option<u64>,
    /// The first half of the last rename, with the first event of that path.
    moved: Option<(u32, Instant)>,
}

impl Touch {
    fn new(first: Instant, last: Instant) -> Self {
        Self {
            first,
            last,
            is_removed: false,
            was_directory: false,
            arrived: None,
            upload: None,
        }
    }

    fn overlaps(&self, window: Window) -> bool {
        self.first <= window.until && self.last >= window.since
    }

    /// Whether a change at this time was to a path that had been there for over [`ARRIVAL_TIME`].
    fn is_edit(&self, time: Instant) -> bool {
        !self.is_removed && self.arrived.is_none_or(|it| it + ARRIVAL_TIME < time)
    }
}

impl Touches {
    pub(crate) fn note(&mut self, key: &[u8], event: Event, is_directory: bool, now: Instant) {
        let first = match (event, self.moved) {
            // A request's file is still its own under another name.
            (Event::MovedTo(rename), Some((earlier, first))) if rename == earlier => first,
            _ => now,
        };
        let touch = self.note_span(key, first, now);
        touch.is_removed = matches!(event, Event::Removal | Event::MovedFrom(_));
        touch.was_directory |= is_directory;
        if matches!(event, Event::Creation | Event::MovedTo(_)) {
            touch.arrived = Some(now);
        }
        if let Event::MovedFrom(rename) = event {
            self.moved = Some((rename, touch.first));
        }
    }

    /// Notes a change that a listing has found in a gap.
    pub(crate) fn note_listed(&mut self, key: &[u8], gap: &Gap, changed: Instant) {
        let last = changed.max(gap.began);
        if (gap.is_new || changed > gap.began) && self.forgotten_edit < Some(last) {
            let touch = self.note_span(key, gap.began, last);
            touch.arrived = touch.arrived.or(gap.is_new.then_some(gap.began));
        }
    }

    pub(crate) fn begin_gap(&mut self, gap: Gap) {
        self.gaps.push_back(gap);
        if self.gaps.len() > TOUCHES_MAX
            && let Some(oldest) = self.gaps.pop_front()
        {
            match oldest.ended {
                Some(ended) => self.forget(ended),
                None => self.miss_until(oldest.ticket),
            }
        }
    }

    /// Notes that the directories that have appeared up to `ticket` have their watches.
    pub(crate) fn end_gaps(&mut self, ticket: u64, now: Instant) {
        let open = (self.gaps.iter_mut().rev()).take_while(|gap| gap.ended.is_none());
        for gap in open.filter(|gap| gap.ticket <= ticket) {
            gap.ended = Some(now);
        }
        if self.blind_until.take_if(|last| *last <= ticket).is_some() {
            self.forget(now);
        }
    }

    /// Notes that events were lost, and that no directory is sure to have its watches before `ticket`.
    pub(crate) fn miss_until(&mut self, ticket: u64) {
        self.blind_until = self.blind_until.max(Some(ticket));
    }

    /// The gaps that may hide a change in this window. `None` if listing them would not reveal all.
    pub(crate) fn gaps_in(&self, window: Window) -> Option<Vec<Gap>> {
        let overlaps = |gap: &&Gap| {
            gap.began <= window.until && gap.ended.is_none_or(|ended| ended >= window.since)
        };
        (self.knows_edits(window)).then(|| self.gaps.iter().filter(overlaps).cloned().collect())
    }

    pub(crate) fn remove_gap(&mut self, listed: &Gap) {
        if let Ok(place) = (self.gaps).binary_search_by_key(&listed.ticket, |gap| gap.ticket) {
            self.gaps.remove(place);
        }
    }

    /// The paths that may have changed in this window, apart from those in gaps. `None` if some may be missing.
    pub(crate) fn within(&self, window: Window) -> Option<Vec<(Key, Touch)>> {
        let overlapping = (self.paths.iter()).filter(|(_, touch)| touch.overlaps(window));
        let cloned = overlapping.map(|(key, touch)| (key.clone(), *touch));
        self.knows(window).then(|| cloned.collect())
    }

    /// Like [`Touches::within`], without the paths that a person has only added or removed. Those may be any number.
    pub(crate) fn of_programs(
        &self,
        window: Window,
        programs: &Programs,
    ) -> Option<Vec<(Key, Touch)>> {
        if !self.knows_edits(window) || !self.knows(window) && !programs.is_complete() {
            return None;
        }
        let is_own = |(key, touch): &(&Key, &Touch)| {
            touch.overlaps(window)
                && (touch.is_edit(window.since) || programs.may_have_changed(key))
        };
        let own = self.paths.iter().filter(is_own);
        let mut own: HashMap<_, _> = own.map(|(key, touch)| (key.clone(), *touch)).collect();
        for (key, kind) in programs.paths().filter(|_| !self.knows(window)) {
            let forgotten = Touch {
                is_removed: kind == ProgramChangeKind::Removal,
                was_directory: kind == ProgramChangeKind::NewDirectory,
                ..Touch::new(window.since, window.since)
            };
            own.insert(
                key.clone(),
                self.paths.get(key).copied().unwrap_or(forgotten),
            );
        }
        Some(Vec::from_iter(own))
    }

    /// Forgets a path that the other nodes have, unless it has changed since it was `seen`.
    pub(crate) fn remove_copied(&mut self, key: &[u8], seen: Touch) {
        if self.is_unchanged(key, seen) {
            self.paths.remove(key);
        }
    }

    /// Marks the file that a client has uploaded: the only one of its window that has the size of its request.
    pub(crate) fn claim_upload<'a>(
        &mut self,
        window: Window,
        files: impl Iterator<Item = (&'a Key, Touch, u64)>,
    ) {
        let fits = |size: u64| {
            let request = size..=size + size / FRAMING_DIVISOR + REQUEST_OVERHEAD;
            size >= LARGE && window.received.is_some_and(|it| request.contains(&it))
        };
        if let [(key, seen, size)] = Vec::from_iter(files.filter(|file| fits(file.2)))[..]
            && self.is_unchanged(key, seen)
            && let Some(touch) = self.paths.get_mut(key)
        {
            touch.upload = Some(size);
        }
    }

    /// Whether the file is the upload of another client, whose own response waits for it.
    pub(crate) fn is_foreign_upload(&self, key: &[u8], window: Window) -> bool {
        let size = self.paths.get(key).and_then(|touch| touch.upload);
        (size.zip(window.received)).is_some_and(|(size, received)| received < size / 2)
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        if let Some(time) = now.checked_sub(RETENTION) {
            self.forget(time);
        }
    }

    /// Notes that any change up to `time` may be missing.
    pub(crate) fn forget(&mut self, time: Instant) {
        self.paths.retain(|_, touch| touch.last > time);
        self.paths.shrink_to(2 * self.paths.len());
        (self.gaps).retain(|gap| gap.ended.is_none_or(|ended| ended > time));
        self.forgotten = self.forgotten.max(Some(time));
        self.forgotten_edit = self.forgotten_edit.max(Some(time));
    }

    /// Drops the older half. If edits are only a few, they stay, so that an import cannot displace them.
    fn make_room(&mut self) {
        let mut times = Vec::from_iter(self.paths.values().map(|touch| touch.last));
        let time = *times.select_nth_unstable(TOUCHES_MAX / 2).1;
        let is_edit = |touch: &Touch| touch.is_edit(touch.last);
        if self.paths.values().filter(|it| is_edit(it)).count() > TOUCHES_MAX / 4 {
            return self.forget(time);
        }
        (self.paths).retain(|_, touch| touch.last > time || is_edit(touch));
        self.forgotten = self.forgotten.max(Some(time));
    }

    fn knows(&self, window: Window) -> bool {
        self.knows_edits(window) && self.forgotten < Some(window.since)
    }

    fn knows_edits(&self, window: Window) -> bool {
        self.blind_until.is_none() && self.forgotten_edit < Some(window.since)
    }

    fn is_unchanged(&self, key: &[u8], seen: Touch) -> bool {
        (self.paths.get(key)).is_some_and(|touch| touch.last == seen.last)
    }

    fn note_span(&mut self, key: &[u8], first: Instant, last: Instant) -> &mut Touch {
        if self.paths.len() >= TOUCHES_MAX {
            self.make_room();
        }
        let touch = (self.paths.entry(key.to_vec())).or_insert(Touch::new(first, last));
        (touch.first, touch.last) = (touch.first.min(first), touch.last.max(last));
        touch.upload = None;
        touch
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    fn at(second: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_secs(second)
    }

    fn window(since: u64, until: u64, received: Option<u64>) -> Window {
        Window {
            since: at(since),
            until: at(until),
            received,
        }
    }

    fn names(touches: &Touches, since: u64, until: u64) -> Option<String> {
        let found = touches.within(window(since, until, None))?.into_iter();
        let mut names = Vec::from_iter(found.map(|(key, _)| String::from_utf8(key).unwrap()));
        names.sort();
        Some(names.join(" "))
    }

    #[test]
    fn a_window_has_the_paths_that_changed_in_it_also_under_later_names() {
        let mut touches = Touches::default();
        for (key, event, time) in [
            ("before", Event::Change, 1),
            ("draft", Event::Change, 3),
            ("log", Event::Change, 3),
            ("log", Event::Change, 7),
            ("after", Event::Change, 7),
            ("draft", Event::MovedFrom(9), 8),
            ("final", Event::MovedTo(9), 8),
            ("imported", Event::MovedTo(10), 8),
        ] {
            touches.note(key.as_bytes(), event, false, at(time));
        }
        assert_eq!(names(&touches, 2, 4).unwrap(), "draft final log");
    }

    #[test]
    fn a_window_with_forgotten_or_lost_events_is_unknown() {
        let mut touches = Touches::default();
        for number in 0..=TOUCHES_MAX {
            touches.note(&number.to_be_bytes(), Event::Change, false, at(1));
        }
        assert!(touches.paths.len() < TOUCHES_MAX);
        assert_eq!(names(&touches, 1, 2), None);
        assert_eq!(names(&touches, 2, 3).unwrap(), "");
        touches.miss_until(5);
        touches.end_gaps(4, at(4));
        assert_eq!(names(&touches, 9, 9), None);
        touches.end_gaps(5, at(5));
        assert_eq!(names(&touches, 5, 9), None);
        assert_eq!(names(&touches, 6, 9).unwrap(), "");
    }

    #[test]
    fn an_import_of_any_size_hides_no_change_of_a_program() {
        let import = |touches: &mut Touches, second| {
            for number in 0..2 * TOUCHES_MAX {
                for event in [Event::Creation, Event::Change] {
                    touches.note(
                        format!("{second}-{number}").as_bytes(),
                        event,
                        false,
                        at(second) + Duration::from_micros(number as u64),
                    );
                }
            }
        };
        let own = |touches: &Touches, since, changes: &[(&str, ProgramChangeKind)]| {
            let change = |&(path, kind): &(&str, ProgramChangeKind)| crate::ProgramChange {
                path: format!("/data/{path}").into(),
                kind,
            };
            let changes = Vec::from_iter(changes.iter().map(change));
            let programs = Programs::new("/data".as_ref(), &changes, |key| key != b"cache");
            let found = touches.of_programs(window(since, 99, None), &programs)?;
            let name = |(key, touch): (Key, Touch)| {
                String::from_utf8(key).unwrap() + if touch.is_removed { "-" } else { "" }
            };
            let mut names = Vec::from_iter(found.into_iter().map(name));
            names.sort();
            Some(names.join(" "))
        };
        use ProgramChangeKind::{Arrival, Contents, Removal};
        let mut touches = Touches::default();
        touches.note(b"old", Event::Creation, false, at(1));
        touches.note(b"old", Event::Change, false, at(5));
        touches.note(b"gone", Event::Removal, false, at(5));
        touches.note(b"album/new", Event::Creation, false, at(5));
        assert_eq!(own(&touches, 4, &[]).unwrap(), "old");
        let moved = [("album", Contents)];
        assert_eq!(own(&touches, 4, &moved).unwrap(), "album/new old");

        import(&mut touches, 6);
        assert_eq!(names(&touches, 4, 99), None);
        let known = [
            ("gone", Removal),
            ("album/new", Arrival),
            ("cache", Contents),
        ];
        assert_eq!(own(&touches, 4, &known).unwrap(), "album/new gone- old");
        assert_eq!(own(&touches, 4, &moved), None);
        assert_eq!(own(&touches, 8, &[]).unwrap(), "");

        for number in 0..=TOUCHES_MAX {
            touches.note(&number.to_be_bytes(), Event::Change, false, at(9));
        }
        assert_eq!(own(&touches, 8, &[]), None);
        assert_eq!(own(&touches, 10, &[]).unwrap(), "");
        touches.miss_until(1);
        assert_eq!(own(&touches, 20, &[]), None);
    }

    #[test]
    fn the_contents_of_a_new_directory_count_from_its_arrival() {
        let mut touches = Touches::default();
        let gap = Gap {
            key: b"album".to_vec(),
            began: at(5),
            is_new: true,
            ticket: 1,
            ended: None,
        };
        touches.begin_gap(gap.clone());
        touches.end_gaps(1, at(8));
        let gaps = |since, until| touches.gaps_in(window(since, until, None)).unwrap().len();
        assert_eq!(
            [gaps(1, 4), gaps(4, 6), gaps(7, 9), gaps(9, 9)],
            [0, 1, 1, 0]
        );
        touches.note_listed(b"album/old", &gap, at(1));
        touches.note_listed(b"album/written", &gap, at(7));
        assert_eq!(names(&touches, 4, 6).unwrap(), "album/old album/written");
        assert_eq!(names(&touches, 6, 9).unwrap(), "album/written");
    }

    #[test]
    fn only_the_one_file_that_has_a_requests_size_is_its_upload() {
        const SIZE: u64 = 60_000_000;
        let is_skipped = |sizes: &[u64], uploaded, received| {
            let mut touches = Touches::default();
            let keys = Vec::from_iter((0..).take(sizes.len()).map(|number| vec![number]));
            for key in &keys {
                touches.note(key, Event::Change, false, at(2));
            }
            let seen = touches.paths[&keys[0]];
            let files = keys.iter().zip(sizes).map(|(key, size)| (key, seen, *size));
            touches.claim_upload(window(1, 3, uploaded), files);
            let is_skipped = touches.is_foreign_upload(&keys[0], window(1, 3, received));
            touches.note(&keys[0], Event::Change, false, at(4));
            assert!(!touches.is_foreign_upload(&keys[0], window(1, 5, received)));
            is_skipped
        };
        let upload = Some(SIZE + 200_000);
        let page = Some(500);
        assert!(is_skipped(&[SIZE, 2 * SIZE, 10], upload, page));
        assert!(!is_skipped(&[SIZE], upload, upload));
        assert!(!is_skipped(&[SIZE], upload, None));
        assert!(!is_skipped(&[SIZE, SIZE + 1], upload, page));
        assert!(!is_skipped(&[SIZE], Some(SIZE - 1), page));
        assert!(!is_skipped(&[SIZE], Some(SIZE + SIZE / 50), page));
        assert!(!is_skipped(&[SIZE], None, page));
    }
}
