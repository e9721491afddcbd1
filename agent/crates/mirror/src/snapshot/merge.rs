//! Decides what a snapshot changes on a host that may have changes of its own. No IO.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use basic_os::host::names::{file_name, is_code};
use serde::{Deserialize, Serialize};

use super::entries::Entries;
use super::entry::Entry;
use super::{Index, Scope, is_in_cache};

const NAMED_MAX: usize = 10;

/// Some paths, for a message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Listing {
    pub count: usize,
    /// How many of them are outside the app's trees.
    #[serde(default)]
    pub(crate) elsewhere: usize,
    /// The first ones, each with how it differs.
    pub named: Vec<String>,
}

/// What becomes of the host's own changes at the paths that the snapshot does not change.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum OwnChanges {
    Keep,
    /// They stay outside the app's trees.
    ReplaceInTrees,
    Replace,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) path: &'a Path,
    pub(super) from: Option<&'a Entry>,
    pub(super) to: Option<&'a Entry>,
    /// `from` must be saved, because no lasting snapshot has it.
    pub(super) is_own: bool,
}

/// The changes that take `local` to `target`, in the order of their paths. Both derive from `base`.
pub(super) fn changes<'a>(
    base: &Entries,
    local: &'a Index,
    target: &'a Index,
    own: OwnChanges,
) -> Vec<Change<'a>> {
    let mut all = Vec::from_iter(unequal(local, target).map(|change| Change {
        is_own: !is_alike(change.from, base.get(change.path)) && !is_alike(change.from, change.to),
        ..change
    }));
    // A program of the host may expect its directory, although that has nothing to copy. One that a snapshot has brought goes,
    // also if its owner's account was deleted before.
    all.retain(|change| {
        !is_bare_directory(change, target) || change.from.is_none() || base.contains(change.path)
    });
    if own == OwnChanges::Replace {
        return all;
    }
    let is_wanted = |change: &Change<'_>| {
        !change.is_own
            || !is_alike(change.to, base.get(change.path))
            || own == OwnChanges::ReplaceInTrees && target.scope.is_apps(change.path)
    };
    // A new file needs its directories, and a directory that goes takes the host's own files along.
    let mut needed = BTreeSet::new();
    let mut removed = BTreeSet::new();
    for change in all.iter().filter(|change| is_wanted(change)) {
        if change.to.is_some() {
            needed.extend(change.path.ancestors().skip(1));
        }
        if change.from.is_some_and(Entry::is_directory)
            && !change.to.is_some_and(Entry::is_directory)
        {
            removed.insert(change.path);
        }
    }
    all.retain(|change| {
        is_wanted(change)
            || needed.contains(change.path)
            || change.path.ancestors().any(|above| removed.contains(above))
    });
    all
}

/// How `local` differs from `target` in ways that the app can notice.
pub(crate) fn differences(local: &Index, target: &Index) -> Listing {
    let mut listing = Listing::default();
    for change in unequal(local, target).filter(|change| {
        !is_alike(change.from, change.to)
            && !is_incidental(change.path, &target.scope)
            && !is_bare_directory(change, target)
            // A template engine compiles code into its cache.
            && !(change.to.is_none() && is_in_cache(change.path))
            && !is_working_file(change, &target.scope)
    }) {
        let how = match (change.from, change.to) {
            (None, _) => "missing",
            (_, None) => "added",
            _ => "changed",
        };
        listing.add(format_args!("{} ({how})", change.path.display()));
        listing.elsewhere +=
            usize::from(target.scope.is_whole() && !target.scope.is_apps(change.path));
    }
    listing
}

impl Change<'_> {
    /// Whether it replaces or removes a file that only this host has.
    pub(super) fn is_saved(&self) -> bool {
        self.is_own && self.from.is_some_and(|from| !from.is_directory())
    }
}

impl Listing {
    pub(crate) fn add(&mut self, difference: impl fmt::Display) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push(difference.to_string());
        }
    }
}

/// Whether merely looking around changes a path. Even `git status` writes in its repository, a login in the hidden
/// directories of a home, and a visit in a cache.
pub(super) fn is_incidental(path: &Path, scope: &Scope) -> bool {
    let is_hidden_in_home =
        |above: &Path| file_name(above).starts_with('.') && above.parent().is_some_and(is_home);
    path.iter().any(|name| name == ".git")
        || is_in_cache(path) && !is_code(path)
        || path.ancestors().any(is_hidden_in_home) && !scope.is_apps(path)
}

/// Whether it is a file that an operator has put into a home on this host, such as a downloaded package or a dump. No program
/// of the server misses it on another host. A script counts as a change, because a crontab may name it.
fn is_working_file(change: &Change<'_>, scope: &Scope) -> bool {
    change.to.is_none()
        && change.from.is_some_and(|added| added.mode & 0o111 == 0)
        && change.path.ancestors().skip(1).any(is_home)
        && !scope.is_apps(change.path)
}

fn is_home(path: &Path) -> bool {
    path == Path::new("/root") || path.parent() == Some("/home".as_ref())
}

/// Whether only one side has a directory outside the app's trees. Its files are changes of their own.
fn is_bare_directory(change: &Change<'_>, target: &Index) -> bool {
    target.scope.is_whole()
        && change.from.xor(change.to).is_some_and(Entry::is_directory)
        && !target.scope.is_apps(change.path)
}

fn unequal<'a>(local: &'a Index, target: &'a Index) -> impl Iterator<Item = Change<'a>> {
    let mut own = local.entries.iter().peekable();
    let mut wanted = target.entries.iter().peekable();
    let pairs = std::iter::from_fn(move || {
        let path: &Path = own
            .peek()
            .into_iter()
            .chain(wanted.peek())
            .map(|(path, _)| *path)
            .min()?;
        let from = own
            .next_if(|(next, _)| *next == path)
            .map(|(_, entry)| entry);
        let to = wanted
            .next_if(|(next, _)| *next == path)
            .map(|(_, entry)| entry);
        Some(Change {
            path,
            from,
            to,
            is_own: false,
        })
    });
    // A directory above a root holds other things too, and is never removed.
    pairs
        .filter(|change| {
            change.from != change.to && (change.to.is_some() || target.scope.contains(change.path))
        })
        .filter(|change| change.from.is_none() || !target.scope.is_hosts_directory(change.path))
}

/// Whether they are equal apart from their times.
fn is_alike(one: Option<&Entry>, other: Option<&Entry>) -> bool {
    match one.zip(other) {
        Some((one, other)) if one.blob().is_some() => {
            one.blob() == other.blob() && one.owner == other.owner && one.mode == other.mode
        }
        _ => one == other,
    }
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.named.join(", "))?;
        match self.count.saturating_sub(self.named.len()) {
            0 => Ok(()),
            more => write!(f, ", and {more} more"),
        }
    }
}
