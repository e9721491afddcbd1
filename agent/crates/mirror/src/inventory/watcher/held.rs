//! Keeps each written file open for [`HOLD`], and reports the names that it has at a flush and in the end.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::Watcher;
use crate::inspect::suggest::{self, Harmless};
use crate::inventory::entries::path_of;
use crate::inventory::protocol::{Doubt, HOLD, Report};
use crate::inventory::writers::{Writer, WriterKind};
use crate::inventory::{links, sampling};

const HELD_MAX: usize = 512;
/// Responses wait for a flush, so it looks again at only this many files.
const FLUSH_FILES_MAX: usize = 32;

pub(super) struct Held {
    file: File,
    writer: Writer,
    pub(super) since: Instant,
    /// See [`Write::changed`](super::Write::changed).
    changed: SystemTime,
    /// It has, or may yet be renamed to, a path that needs adopting.
    may_be_data: bool,
    /// The names under which a flush has reported it.
    reported: Vec<PathBuf>,
}

impl Watcher {
    /// Reports the held files under their present names. They stay held, because another request may not have renamed its
    /// file yet.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let flush = self.line.receive_flush()?;
        self.read_backlog()?;
        let mut all = std::mem::take(&mut self.held);
        let newest = all
            .iter_mut()
            .rev()
            .filter(|held| held.may_be_data)
            .enumerate();
        let due = newest.filter(|(age, held)| *age < FLUSH_FILES_MAX || held.reported.is_empty());
        for (_, held) in due {
            let (names, is_linked) = self.names_of(held)?;
            for name in &names {
                self.report_held_as(name.clone(), held)?;
            }
            // The search for links is too costly for each flush.
            held.may_be_data = !is_linked && names.iter().any(|name| self.may_be_data(name));
            held.reported = names;
        }
        self.line.has_news = all.iter().any(|held| held.may_be_data);
        self.held = all;
        self.line.set(self.line.has_news)?;
        let list = || self.programs.heard(flush.since, SystemTime::now());
        let programs = flush.lists_programs.then(list);
        self.line.send(&Report::Flushed { programs })
    }

    /// A temporary file counts, but one in a cache stays there.
    fn may_be_data(&self, file: &Path) -> bool {
        let suggested = suggest::of_file(file, &BTreeSet::new());
        !self.scope.covers(file)
            && !sampling::is_sqlite_sidecar(file)
            && matches!(suggested, None | Some((_, Harmless::Temporary)))
    }

    pub(super) fn hold(
        &mut self,
        file: File,
        metadata: &fs::Metadata,
        path: &Path,
        writer: Writer,
    ) -> io::Result<()> {
        let is_deployment = writer.kind == WriterKind::Deployment;
        let held = Held {
            file,
            writer,
            since: Instant::now(),
            changed: change_time(metadata),
            may_be_data: !is_deployment && self.may_be_data(path),
            reported: Vec::new(),
        };
        self.line.has_news |= held.may_be_data;
        // The deployment reports its writes as soon as its script has ended.
        if is_deployment {
            self.report(&held)?;
        }
        self.held.push_back(held);
        self.report_held(Instant::now())
    }

    pub(super) fn report_held(&mut self, now: Instant) -> io::Result<()> {
        loop {
            let is_full = self.held.len() > HELD_MAX;
            match self
                .held
                .pop_front_if(|held| is_full || held.since + HOLD <= now)
            {
                Some(held) => self.report(&held)?,
                None => return Ok(()),
            }
        }
    }

    fn report(&mut self, held: &Held) -> io::Result<()> {
        let (names, _) = self.names_of(held)?;
        names
            .into_iter()
            .try_for_each(|name| self.report_held_as(name, held))
    }

    /// The present names of a file, and whether it has hard links.
    fn names_of(&mut self, held: &Held) -> io::Result<(Vec<PathBuf>, bool)> {
        let (Ok(metadata), Ok(file)) = (held.file.metadata(), path_of(held.file.as_fd())) else {
            self.report_unclear(Doubt::Any)?;
            return Ok((Vec::new(), false));
        };
        let is_unlinked = is_unlinked(&file);
        let has_other_names = metadata.nlink() > u64::from(!is_unlinked);
        let mut names = Vec::from_iter((!is_unlinked).then(|| file.clone()));
        // A hard link gives a file a name that no event shows. Some apps publish their files that way.
        if has_other_names && held.writer.kind != WriterKind::Deployment {
            match links::find(&file, &metadata, &self.mount_points, &mut self.link_budget) {
                Some(all) => names = all,
                None => self.report_unclear(Doubt::Any)?,
            }
        }
        Ok((names, has_other_names))
    }

    fn report_held_as(&mut self, file: PathBuf, held: &Held) -> io::Result<()> {
        if held.reported.contains(&file) {
            return Ok(());
        }
        self.report_name(file, &held.writer, held.since.elapsed(), held.changed)
    }
}

pub(super) fn change_time(metadata: &fs::Metadata) -> SystemTime {
    let seconds = metadata.ctime().try_into().unwrap_or_default();
    let nanoseconds = metadata.ctime_nsec().try_into().unwrap_or_default();
    SystemTime::UNIX_EPOCH + Duration::new(seconds, nanoseconds)
}

/// For a result of [`path_of`].
fn is_unlinked(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b" (deleted)")
}
