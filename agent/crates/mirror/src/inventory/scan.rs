//! Finds what an account owns, on all local file systems.
//!
//! The scan goes breadth first, so its limits cut off the deepest directories. It follows no link, and enters only the
//! directories that the account can enter. That keeps it out of container engines' storage, where the same numbers are
//! other accounts.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::fs::{DirEntry, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_os::host::facts::observe;
use basic_os::paths;
use serde::{Deserialize, Serialize};
use tracing::debug;

use super::code;
use crate::inspect::account::Account;
use basic_os::host::mounts::Mounts;
use basic_os::host::names::{self, file_name};

pub(crate) const ENTRIES_MAX: usize = 5_000_000;
pub const DURATION_MAX: Duration = Duration::from_secs(60);
/// Once this many of a directory's files are known to be the account's, the names of the others are enough.
const SAMPLES_MAX: usize = 3;
/// Of this many of a directory's code files, the newest tells when the program was installed.
const DATED_MAX: usize = 20;
/// The directories with files of the account that are remembered.
const HOLDINGS_MAX: usize = 200_000;

/// What an account owns.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Scan {
    pub account: String,
    /// Root owns the system's files too, so owning says little.
    pub(super) is_root: bool,
    /// The account's directories whose parents are another's.
    pub tops: Vec<PathBuf>,
    pub(super) holdings: Vec<Holding>,
    /// Why a part of the disks was not scanned.
    pub gap: Option<String>,
}

/// A file of the account, which stands for the others of its directory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Holding {
    pub(super) file: PathBuf,
    /// In seconds since the epoch.
    pub(super) modified: i64,
    /// The nearest directory with code, at or above its own.
    pub(super) program: Option<Arc<Program>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Program {
    pub(super) directory: PathBuf,
    /// When its code was put there, in seconds since the epoch.
    pub(super) installed: i64,
}

/// Scans for each account only once.
#[derive(Debug)]
pub struct Scans {
    done: RefCell<BTreeMap<u32, Rc<Scan>>>,
    is_for_service: bool,
}

/// The account's permissions.
#[derive(Debug)]
pub(super) struct Rights {
    pub(super) user: u32,
    /// No directory counts as root's own. In /var/lib, it enters only those that everybody may enter.
    pub(super) is_root: bool,
    /// The account's own group comes first.
    pub(super) groups: Vec<u32>,
}

struct Pending {
    path: PathBuf,
    is_owned: bool,
    program: Option<Arc<Program>>,
}

/// The files of one directory.
#[derive(Default)]
struct Listing {
    file_count: usize,
    code_count: usize,
    installed: Option<i64>,
    /// The account's files that are no code, with their times.
    samples: Vec<(PathBuf, i64)>,
    /// One of its logs or temporary files.
    disposable: Option<(PathBuf, i64)>,
    subdirectories: Vec<(PathBuf, bool)>,
}

impl Scans {
    pub fn new(is_for_service: bool) -> Self {
        Self {
            done: RefCell::default(),
            is_for_service,
        }
    }

    pub fn of(&self, account: &Account) -> Option<Rc<Scan>> {
        if !Scan::is_useful(account, self.is_for_service) {
            return None;
        }
        let mut scans = self.done.borrow_mut();
        let scan = scans.entry(account.user);
        // The whole scan is one fact, because it visits every directory of the host.
        let look = || Ok(Scan::of(account, &|_| false));
        let observed =
            || observe(format_args!("owned-files {}", account.name), look).unwrap_or_default();
        Some(scan.or_insert_with(|| Rc::new(observed())).clone())
    }

    pub fn all(&self) -> Vec<Rc<Scan>> {
        self.done.borrow().values().cloned().collect()
    }
}

impl Scan {
    /// Whether owning a file says anything. Root and `nobody` own the files of many programs.
    pub fn can_tell(account: &Account) -> bool {
        account.user != 0 && account.name != "nobody"
    }

    /// Root's files are worth a scan on a server, where the agent is a service. On a developer's machine they are not.
    pub(super) fn is_useful(account: &Account, is_for_service: bool) -> bool {
        Self::can_tell(account) || account.user == 0 && is_for_service
    }

    /// It leaves out the directories that `is_skipped`.
    pub fn of(account: &Account, is_skipped: &dyn Fn(&Path) -> bool) -> Self {
        let began = Instant::now();
        let prepared = Rights::of(account).and_then(|rights| Ok((rights, Mounts::read()?)));
        let mut scan = match prepared {
            Ok((rights, mounts)) => Self::below(&mounts, &rights, is_skipped, ENTRIES_MAX),
            Err(error) => Self {
                gap: Some(format!("it could not start: {error}")),
                ..Self::default()
            },
        };
        scan.account.clone_from(&account.name);
        debug!(account.name, took = ?began.elapsed(), ?scan.tops, scan.gap, "scanned the disks");
        scan
    }

    pub(super) fn below(
        mounts: &Mounts,
        rights: &Rights,
        is_skipped: &dyn Fn(&Path) -> bool,
        entries_max: usize,
    ) -> Self {
        let began = Instant::now();
        let points = HashSet::<&Path>::from_iter(mounts.points.iter().map(PathBuf::as_path));
        let mut scan = Self {
            is_root: rights.is_root,
            ..Self::default()
        };
        let mut queue = VecDeque::new();
        for point in mounts
            .writable
            .iter()
            .filter(|point| rights.reach(point) && !is_skipped(point))
        {
            let is_owned = point.metadata().is_ok_and(|metadata| rights.own(&metadata));
            scan.tops.extend(is_owned.then(|| point.clone()));
            queue.push_back(Pending {
                path: point.clone(),
                is_owned,
                program: None,
            });
        }
        let mut entries_left = entries_max;
        while let Some(next) = queue.pop_front() {
            if entries_left == 0 || began.elapsed() > DURATION_MAX {
                let seconds = DURATION_MAX.as_secs();
                scan.gap = Some(format!(
                    "it stopped at its limit of {entries_max} files or {seconds} s"
                ));
                break;
            }
            let listing = match Listing::of(&next.path, rights, &mut entries_left) {
                Ok(listing) => listing,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => {
                    let gap = format!("it cannot read {}: {error}", next.path.display());
                    scan.gap = scan.gap.or(next.is_owned.then_some(gap));
                    continue;
                }
            };
            let program = listing.program(&next.path).map(Arc::new).or(next.program);
            let newest = listing
                .samples
                .into_iter()
                .max_by_key(|(_, modified)| *modified);
            // The samples may all be old. A new file has changed its directory, which is all that tells for root.
            let changed = || next.path.metadata().map_or(0, |metadata| metadata.mtime());
            let newest = newest.map(|(file, time)| {
                (
                    file,
                    if rights.is_root {
                        time.max(changed())
                    } else {
                        time
                    },
                )
            });
            for (file, modified) in newest.into_iter().chain(listing.disposable) {
                let program = program.clone();
                if scan.holdings.len() < HOLDINGS_MAX {
                    scan.holdings.push(Holding {
                        file,
                        modified,
                        program,
                    });
                } else {
                    scan.gap = Some(format!(
                        "it stopped at its limit of {HOLDINGS_MAX} directories of the account"
                    ));
                }
            }
            for (path, is_owned) in listing.subdirectories {
                if points.contains(&*path) || is_skipped(&path) {
                    continue;
                }
                // An administrator has given such a directory to the app, whatever lies above it.
                let is_top = is_owned && !next.is_owned;
                scan.tops.extend(is_top.then(|| path.clone()));
                let program = program.clone().filter(|_| !is_top);
                queue.push_back(Pending {
                    path,
                    is_owned,
                    program,
                });
            }
        }
        scan
    }
}

impl Listing {
    fn of(directory: &Path, rights: &Rights, entries_left: &mut usize) -> io::Result<Self> {
        let mut listing = Self::default();
        for entry in paths::read_dir(directory)? {
            let Some(left) = entries_left.checked_sub(1) else {
                break;
            };
            *entries_left = left;
            // An entry may be deleted at any moment.
            paths::if_present(listing.add(directory, &entry?, rights))?;
        }
        Ok(listing)
    }

    fn add(&mut self, directory: &Path, entry: &DirEntry, rights: &Rights) -> io::Result<()> {
        let kind = entry.file_type()?;
        let name = entry.file_name();
        if kind.is_dir() {
            let metadata = entry.metadata()?;
            let is_owned = rights.own(&metadata);
            let path = directory.join(name);
            let entered = rights.enter(&path, &metadata).then_some((path, is_owned));
            self.subdirectories.extend(entered);
            return Ok(());
        } else if !kind.is_file() || name.as_encoded_bytes().starts_with(b".") {
            return Ok(());
        }
        self.file_count += 1;
        let is_guard = name == "index.php" && names::means_state(file_name(directory));
        if names::is_code(name.as_ref()) {
            self.code_count += usize::from(!is_guard);
            if self.code_count <= DATED_MAX {
                self.installed = self.installed.max(Some(entry.metadata()?.ctime()));
            }
            return Ok(());
        } else if self.samples.len() == SAMPLES_MAX || is_placeholder(name.as_ref()) {
            return Ok(());
        }
        let metadata = entry.metadata()?;
        if metadata.uid() != rights.user {
            return Ok(());
        }
        let file = directory.join(name);
        if code::is_executable(&file, &(&metadata).into()) {
            self.code_count += 1;
            self.installed = Some(metadata.ctime());
        } else if names::is_disposable_file(&file) || names::is_lock(&file) {
            self.disposable = Some((file, metadata.mtime()));
        } else {
            self.samples.push((file, metadata.mtime()));
        }
        Ok(())
    }

    /// One script among many other files was uploaded. A directory that many programs share is none's.
    fn program(&self, directory: &Path) -> Option<Program> {
        let is_home = directory.parent() == Some(Path::new("/home"));
        let is_program = self.code_count > 0
            && 10 * self.code_count >= self.file_count
            && !names::means_uploads(file_name(directory))
            && (is_home || !names::is_shared(directory));
        let installed = self.installed.filter(|_| is_program)?;
        Some(Program {
            directory: directory.to_owned(),
            installed,
        })
    }
}

impl Rights {
    fn of(account: &Account) -> io::Result<Self> {
        let found = basic_os::account::Account::find(&account.name)?;
        let mut groups = found
            .map(|account| account.groups())
            .transpose()?
            .unwrap_or_default();
        groups.insert(0, account.group);
        Ok(Self {
            user: account.user,
            is_root: account.user == 0,
            groups,
        })
    }

    /// Whether a directory is the account's, or writable for its own group.
    fn own(&self, directory: &Metadata) -> bool {
        let is_for_group =
            self.groups.first() == Some(&directory.gid()) && directory.mode() & 0o020 != 0;
        !self.is_root && (directory.uid() == self.user || is_for_group)
    }

    fn enter(&self, path: &Path, directory: &Metadata) -> bool {
        let bit = if self.is_root && path.starts_with("/var/lib") {
            0o001
        } else if directory.uid() == self.user {
            0o100
        } else if self.groups.contains(&directory.gid()) {
            0o010
        } else {
            0o001
        };
        directory.mode() & bit != 0
    }

    fn reach(&self, directory: &Path) -> bool {
        let enters = |path: &Path| {
            path.metadata()
                .is_ok_and(|metadata| metadata.is_dir() && self.enter(path, &metadata))
        };
        directory.ancestors().all(enters)
    }
}

/// Packages put such files in the directories that they make for an app, so those show no data.
fn is_placeholder(name: &Path) -> bool {
    let is_of_package_manager = name
        .extension()
        .is_some_and(|extension| extension == "lock")
        && !names::is_lock(name);
    is_of_package_manager
        || name
            .file_stem()
            .is_some_and(|stem| stem.eq_ignore_ascii_case("readme"))
}
