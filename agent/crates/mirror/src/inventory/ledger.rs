//! The places that the settings do not cover, with the evidence for each. Its size is bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fmt, io};

use basic_os::{atomic, paths};
use serde::{Deserialize, Serialize};

use crate::inspect::containers;
use crate::inspect::suggest::Harmless;

pub(super) const OPEN_MAX: usize = 1000;
const HARMLESS_MAX: usize = 200;
/// A place stays open while one of this many of its files exists.
const SIGHTINGS_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    pub(crate) containers: containers::Seen,
    /// A file of each open place. Only the files that earlier releases have stored have it.
    #[serde(skip_serializing)]
    directories: BTreeMap<PathBuf, PathBuf>,
    /// No list is empty.
    open: BTreeMap<PathBuf, Vec<Sighting>>,
    pub(super) harmless: BTreeMap<PathBuf, Harmless>,
    /// When the last scan has ended.
    pub(crate) scanned: Option<SystemTime>,
    /// Why it has left out a part of the disks.
    pub(crate) scan_gap: Option<String>,
}

/// A file that shows that a place is the app's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Sighting {
    pub(super) file: PathBuf,
    pub(super) evidence: Evidence,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Evidence {
    /// The watcher has seen this unit or program write the file.
    Written { by: String },
    /// The scan has found the file.
    Owned { account: String },
    /// The scan has found the file, and only its name or its age connects it with an app that runs as root.
    Suspected,
    /// The file is in one of the app's directories, and is newer than its process.
    Changed,
}

impl fmt::Display for Sighting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        match &self.evidence {
            Evidence::Written { by } => write!(f, "{by} has written {file}"),
            Evidence::Owned { account } => {
                write!(f, "{file} belongs to the app's account, {account}")
            }
            Evidence::Suspected => write!(
                f,
                "{file} belongs to root, as the app does, and is new or named like an upload"
            ),
            Evidence::Changed => write!(f, "{file} has been written since the app started"),
        }
    }
}

impl Ledger {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let Some(text) = paths::if_present(paths::read(path))? else {
            return Ok(Self::default());
        };
        let mut ledger: Self = serde_json::from_slice(&text)?;
        for (place, file) in std::mem::take(&mut ledger.directories) {
            ledger.note_open(place, &file, Evidence::Changed);
        }
        Ok(ledger)
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        atomic::replace(path, self.to_file()?.as_bytes())
    }

    pub(super) fn to_file(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    /// The open place in which a file lies.
    pub(super) fn place_around(&self, file: &Path) -> Option<PathBuf> {
        let place = file
            .ancestors()
            .find(|ancestor| self.open.contains_key(*ancestor));
        place.map(Path::to_owned)
    }

    pub(super) fn note_open(&mut self, place: PathBuf, file: &Path, evidence: Evidence) {
        let place = as_text(&place).to_owned();
        if self.is_full() && !self.open.contains_key(&place) {
            return;
        }
        let file = as_text(file).to_owned();
        let sightings = self.open.entry(place).or_default();
        if let Some(known) = sightings.iter_mut().find(|sighting| sighting.file == file) {
            // A write is stronger evidence than what a scan has found.
            if matches!(evidence, Evidence::Written { .. })
                && !matches!(known.evidence, Evidence::Written { .. })
            {
                known.evidence = evidence;
            }
        } else {
            // The oldest ones stay, and the newest one is there in case those are deleted.
            sightings.truncate(SIGHTINGS_MAX - 1);
            sightings.push(Sighting { file, evidence });
        }
    }

    /// Returns whether the place is new.
    pub(super) fn note_harmless(&mut self, place: PathBuf, why: Harmless) -> bool {
        let is_known = place
            .ancestors()
            .any(|ancestor| self.harmless.get(ancestor) == Some(&why));
        let is_new = !is_known && self.harmless.len() < HARMLESS_MAX && place.to_str().is_some();
        if is_new {
            self.harmless.insert(place, why);
        }
        is_new
    }

    /// Whether further open places go unrecorded.
    pub(super) fn is_full(&self) -> bool {
        self.open.len() >= OPEN_MAX
    }

    /// How many of a directory's entries are open places, or hold some.
    pub(super) fn count_below(&self, directory: &Path) -> usize {
        let from = self.open.range(directory.to_owned()..);
        let below = from.map_while(|(place, _)| place.strip_prefix(directory).ok());
        BTreeSet::from_iter(below.filter_map(|relative| relative.iter().next())).len()
    }

    /// Replaces the open places in a directory with that directory.
    pub(super) fn merge_into(&mut self, directory: &Path) {
        self.merge(directory, &|place| place.starts_with(directory));
    }

    /// Replaces some open places with one.
    pub(super) fn merge(&mut self, whole: &Path, is_part: &dyn Fn(&Path) -> bool) {
        let inner = self.open.extract_if(.., |place, _| is_part(place));
        let sightings =
            Vec::from_iter(inner.filter_map(|(_, sightings)| sightings.into_iter().next()));
        for Sighting { file, evidence } in sightings {
            self.note_open(whole.to_owned(), &file, evidence);
        }
    }

    pub(super) fn prune(
        &mut self,
        is_left: &dyn Fn(&Path) -> bool,
        exists: &dyn Fn(&Path) -> bool,
    ) {
        self.open.retain(|_, sightings| {
            sightings.retain(|sighting| is_left(&sighting.file));
            !sightings.is_empty()
        });
        self.harmless.retain(|place, _| exists(place));
    }

    pub(super) fn sightings(&self) -> impl Iterator<Item = &Sighting> {
        self.open.values().flatten()
    }

    /// The oldest evidence comes first.
    pub(super) fn sightings_by_place(&self) -> impl Iterator<Item = (&Path, &[Sighting])> {
        (self.open.iter()).map(|(place, sightings)| (&**place, &**sightings))
    }

    /// Each with its oldest evidence.
    pub(super) fn open_places(&self) -> impl Iterator<Item = (&Path, &Sighting)> {
        let places = self.open.iter();
        places.filter_map(|(place, sightings)| Some((&**place, sightings.first()?)))
    }
}

/// JSON and the settings need UTF-8, so a directory stands for a file whose name is not.
pub(super) fn as_text(path: &Path) -> &Path {
    path.ancestors()
        .find(|ancestor| ancestor.to_str().is_some())
        .unwrap_or(path)
}
