//! The changes that the fallback has heard of, and that no response has asked for yet. No IO.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basic_os::host::names::{self, file_name};

use super::updates::Updates;
use crate::inspect::suggest::{self, Harmless};
use crate::inventory::protocol::HOLD;

/// The mirror has copied an older change.
const RETENTION: Duration = Duration::from_secs(60);
/// Beyond this many paths, the caller must report them all.
const PATHS_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// A file has been written to, and may still be open.
    Modified,
    /// A file or a link has been made, closed or moved there.
    Written,
    Removed,
    /// A directory has been removed, or moved from or to there.
    Rearranged,
}

impl Kind {
    pub(super) fn is_write(self) -> bool {
        matches!(self, Self::Modified | Self::Written)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) kind: Kind,
    /// Not before the change.
    pub(super) time: SystemTime,
    created: Option<SystemTime>,
}

#[derive(Default)]
pub(super) struct Changes {
    paths: HashMap<PathBuf, Change>,
    pub(super) updates: Updates,
}

impl Changes {
    pub(super) fn note(&mut self, path: &Path, kind: Kind, time: SystemTime, is_new: bool) {
        // A write to the log of SQLite counts for its database.
        let database = path.to_str().and_then(|path| path.strip_suffix("-wal"));
        let (path, kind) = match database {
            Some(database) if kind != Kind::Removed => (Path::new(database), Kind::Written),
            _ => (path, kind),
        };
        if names::is_code(path) && path.parent().is_some_and(may_hold_data) {
            if self.updates.note_code(path, time) {
                (self.paths).retain(|path, change| !self.updates.includes(path, change.time));
            }
            return;
        } else if !may_be_data(path, kind) || self.updates.includes(path, time) {
            return;
        }
        let created = is_new.then_some(time);
        let first = Change {
            kind,
            time,
            created,
        };
        let change = self.paths.entry(path.to_owned()).or_insert(first);
        change.time = change.time.max(time);
        if change.kind != Kind::Rearranged {
            change.kind = kind;
        }
        // No snapshot has a file that has lasted for so short a time.
        if kind == Kind::Removed && change.created.is_some_and(|it| it + HOLD > time) {
            self.paths.remove(path);
        }
    }

    pub(super) fn take_since(&mut self, since: SystemTime) -> Vec<(PathBuf, Change)> {
        (self.paths.extract_if(|_, change| change.time >= since)).collect()
    }

    pub(super) fn expire(&mut self, now: SystemTime) {
        self.paths.retain(|_, change| change.time + RETENTION > now);
        self.updates.expire(now);
        self.paths.shrink_to(2 * self.paths.len());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.paths.len() >= PATHS_MAX
    }
}

/// A word in a longer name, as in `tmp-orders`, is too weak a reason to risk data.
pub(super) fn may_hold_data(directory: &Path) -> bool {
    match suggest::of_directory(directory, &BTreeSet::new()) {
        Some((place, Harmless::Cache | Harmless::Temporary)) => {
            !names::is_disposable_name(file_name(&place))
        }
        other => other.is_none(),
    }
}

/// Operators edit `.env`, and apps hardly ever do.
fn may_be_data(path: &Path, kind: Kind) -> bool {
    if kind == Kind::Rearranged {
        return may_hold_data(path);
    }
    path.parent().is_some_and(may_hold_data)
        && !names::is_disposable_file(path)
        && !names::is_lock(path)
        && !names::is_code(path)
        && !file_name(path).starts_with(".env")
        && names::embedded_store(path).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(second)
    }

    fn taken(changes: &mut Changes, since: u64) -> Vec<String> {
        let taken = changes.take_since(at(since)).into_iter();
        let mut all = Vec::from_iter(taken.map(|(path, it)| format!("{:?} {path:?}", it.kind)));
        all.sort();
        all
    }

    #[test]
    fn a_response_gets_the_changes_of_data_since_its_request() {
        let mut changes = Changes::default();
        for (path, kind, second, is_new) in [
            ("/data/by-hand.pdf", Kind::Written, 1, true),
            ("/data/lasted.pdf", Kind::Written, 1, true),
            ("/data/lasted.pdf", Kind::Removed, 10, false),
            ("/data/a.part", Kind::Written, 10, true),
            ("/data/a.part", Kind::Removed, 10, false),
            ("/data/site.db-wal", Kind::Modified, 10, false),
            ("/data/site.db-wal", Kind::Removed, 10, false),
            ("/data/tmp-orders/1", Kind::Written, 10, true),
            ("/data/album", Kind::Rearranged, 10, false),
            ("/data/tmp/1", Kind::Written, 10, true),
            ("/data/app.log", Kind::Modified, 10, false),
            ("/srv/shop/index.php", Kind::Written, 10, false),
            ("/srv/shop/.env", Kind::Written, 10, false),
        ] {
            changes.note(path.as_ref(), kind, at(second), is_new);
        }
        let expected = [
            r#"Rearranged "/data/album""#,
            r#"Removed "/data/lasted.pdf""#,
            r#"Written "/data/site.db""#,
            r#"Written "/data/tmp-orders/1""#,
        ];
        assert_eq!(taken(&mut changes, 9), expected);
        // A longer request may still ask for the earlier one.
        changes.expire(at(30));
        assert!(!changes.is_empty());
        changes.expire(at(90));
        assert!(changes.is_empty());
    }

    #[test]
    fn the_files_that_come_with_much_code_are_no_data() {
        let mut changes = Changes::default();
        let mut write = |path: &str, second| {
            changes.note(
                format!("/srv/shop/{path}").as_ref(),
                Kind::Written,
                at(second),
                true,
            );
        };
        write("one.php", 1);
        write("beside-one.json", 1);
        write("next/a/early.png", 10);
        for number in 0..50 {
            write(&format!("next/a/{number}.php"), 10);
        }
        write("next/b/logo.png", 11);
        write("next/b/1.php", 11);
        write("uploads/1.png", 11);
        write("next/b/later.json", 20);
        let expected = ["beside-one.json", "next/b/later.json", "uploads/1.png"];
        let expected = expected.map(|path| format!(r#"Written "/srv/shop/{path}""#));
        assert_eq!(taken(&mut changes, 0), expected);
    }
}
