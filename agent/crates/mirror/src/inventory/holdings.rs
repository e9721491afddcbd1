//! Decides which of the files that a scan has found are data.
//!
//! Owning a file is weaker evidence than writing it, because an account often owns its program too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use basic_os::host::names::{self, file_name};

use super::scan::{Holding, Program, Scan};
use crate::inspect::suggest::{self, Harmless};
use crate::inspect::tracked::Tracked;

/// A file that is this much newer than the code beside it has not come with that code.
const INSTALLATION_SECONDS: i64 = 600;

/// The trees in which root's other programs write all the time.
const MANAGED_TREES: [&str; 6] = ["/boot", "/etc", "/root", "/snap", "/usr", "/var"];

/// What connects a file of root's with an app that runs as root.
#[derive(Clone, Debug, Default)]
pub struct Clues {
    /// Since when a change may have been the app's without the watcher having seen it.
    pub started: Option<SystemTime>,
    /// What it may be called.
    pub names: Vec<String>,
}

type Verdict = Option<(PathBuf, Harmless)>;

/// Each file of the scan, with the reason why it needs no replication, if there is one.
pub(super) fn judge<'a>(
    scan: &'a Scan,
    roots: &BTreeSet<PathBuf>,
    configuration: &[PathBuf],
    is_deployed: &dyn Fn(&Path) -> bool,
) -> Vec<(&'a Path, Verdict)> {
    let directories = scan
        .holdings
        .iter()
        .filter_map(|holding| holding.program.as_ref());
    let directories = BTreeSet::from_iter(directories.map(|program| &*program.directory));
    let tracked = Tracked::around(directories.into_iter());
    let verdict = |holding: &Holding| {
        let file = &holding.file;
        let by_path = personal(file).or_else(|| suggest::of_file(file, roots));
        let is_setting = configuration.contains(file) || is_setting_in_etc(file);
        match &holding.program {
            _ if by_path.is_some() => by_path,
            _ if is_setting || names::is_system(file) && !file.starts_with("/etc") => {
                Some((file.clone(), Harmless::Installation))
            }
            Some(program) if tracked.contains(file) => {
                Some((program.directory.clone(), Harmless::Tracked))
            }
            Some(program) if !is_data(holding, program, is_deployed) => {
                Some((program.directory.clone(), Harmless::Installation))
            }
            _ => None,
        }
    };
    scan.holdings
        .iter()
        .map(|holding| (&*holding.file, verdict(holding)))
        .collect()
}

/// The files of a scan for root that may be the app's data.
pub(super) fn suspects<'a>(
    scan: &'a Scan,
    roots: &BTreeSet<PathBuf>,
    clues: &Clues,
    is_deployed: &dyn Fn(&Path) -> bool,
) -> Vec<&'a Path> {
    let started = clues
        .started
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let is_suspect = |holding: &&Holding| {
        let file = &holding.file;
        let directories = || {
            file.ancestors()
                .skip(1)
                .take_while(|ancestor| !names::is_shared(ancestor))
                .map(file_name)
        };
        let has_uploads = directories().any(names::means_uploads);
        let is_named = directories().any(|name| clues.names.iter().any(|known| known == name));
        let is_new = started.is_some_and(|start| holding.modified > start.as_secs().cast_signed())
            && !is_deployed(file);
        let is_likely = match &holding.program {
            Some(program) => is_new && has_uploads && is_data(holding, program, is_deployed),
            None if is_managed(file) => {
                is_new && (has_uploads || is_named && !names::is_edited(file))
            }
            None => is_new || has_uploads,
        };
        is_likely && personal(file).is_none() && suggest::of_file(file, roots).is_none()
    };
    scan.holdings
        .iter()
        .filter(is_suspect)
        .map(|holding| &*holding.file)
        .collect()
}

/// Whether a file that an unknown process of root's has just written is worth a warning.
#[cfg(target_os = "linux")]
pub(super) fn may_be_roots_data(file: &Path, is_installing_packages: bool) -> bool {
    let mut directories = file
        .ancestors()
        .skip(1)
        .take_while(|ancestor| !names::is_shared(ancestor));
    let is_of_package = is_installing_packages
        && is_managed(file)
        && !directories.any(|directory| names::means_uploads(file_name(directory)));
    !names::is_code(file) && !is_of_package && personal(file).is_none()
}

fn is_managed(file: &Path) -> bool {
    MANAGED_TREES.iter().any(|tree| file.starts_with(tree)) && !file.starts_with("/var/www")
}

/// Shells and tools keep their own files in an account's home. What the app writes there, the watcher reports.
fn personal(file: &Path) -> Verdict {
    let is_hidden = |ancestor: &&Path| {
        file_name(ancestor).starts_with('.') && ancestor.parent().is_some_and(names::is_shared)
    };
    let is_mailbox = file.parent() == Some(Path::new("/var/mail"));
    let place = file
        .ancestors()
        .find(is_hidden)
        .or(is_mailbox.then_some(file));
    place.map(|path| (path.to_owned(), Harmless::Personal))
}

/// Whether a file in a program's directory is the app's own work.
fn is_data(holding: &Holding, program: &Program, is_deployed: &dyn Fn(&Path) -> bool) -> bool {
    let file = &holding.file;
    let mut below = file
        .ancestors()
        .skip(1)
        .take_while(|ancestor| *ancestor != program.directory);
    let is_later = holding.modified > program.installed + INSTALLATION_SECONDS
        && !names::is_edited(file)
        && !is_deployed(file);
    is_later || below.any(|directory| names::means_state(file_name(directory)))
}

/// Operators edit texts and pages too, but those are no settings.
fn is_setting_in_etc(file: &Path) -> bool {
    let is_text = file
        .extension()
        .is_some_and(|extension| extension == "md" || extension == "html");
    file.starts_with("/etc") && names::is_edited(file) && !is_text
}
