//! `watch-writes`: tells the agent which files the app writes, by fanotify(7).
//!
//! It is a process of its own for two reasons. fanotify needs `CAP_SYS_ADMIN`, which the agent's unit must not have,
//! because the app's commands inherit that. And each event opens its file, and closing that would release the agent's
//! locks on a SQLite database.
//!
//! The watcher only listens, so it never delays a write. A response may wait for it: see `barrier`. It exits when the agent
//! closes the socket. On a host that refuses fanotify, `fallback` takes its place.

mod fallback;
mod held;
mod line;

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use rustix::io::ioctl_fionread;

use self::fallback::Fallback;
use self::held::Held;
use self::line::Line;
use super::entries::{Change, Entries, Event, path_of};
use super::ledger::as_text;
use super::programs::Programs;
use super::protocol::{Doubt, HOLD, Report, Scope, Unlisted, Write, send};
use super::sampling::{self, Sampling};
use super::writers::{Writer, WriterKind, Writers};
use super::{holdings, unclosed};
use crate::inspect::suggest;
use basic_os::host::mounts::Mounts;
use basic_os::host::names;

/// The counters below begin anew after this time.
const PERIOD: Duration = Duration::from_secs(10);
/// A file that stays open causes only the second event.
const WRITES: MaskFlags = MaskFlags::FAN_CLOSE_WRITE.union(MaskFlags::FAN_MODIFY);
/// `FIONREAD` counts this many bytes for each event.
const EVENT_BYTES: u64 = 24;
/// The directory entries that the searches for hard links may read in one period, and how many they may save up.
const LINK_BUDGET: usize = 20_000;
const LINK_BUDGET_MAX: usize = 1_000_000;
/// A package's scripts write all over the system, in processes that exit at once. They run this long after one of these.
const PACKAGE_MANAGERS: [&str; 4] = ["dpkg", "dpkg-deb", "dpkg-trigger", "rpm"];
const INSTALLATION_TIME: Duration = Duration::from_secs(60);
/// How soon a new file system is watched.
const MOUNT_INTERVAL: Duration = Duration::from_secs(30);

struct Watcher {
    group: Fanotify,
    /// `None` before Linux 5.9.
    entries: Option<Entries>,
    line: Line,
    scope: Scope,
    writers: Writers,
    sampling: Sampling,
    programs: Programs,
    has_muted: bool,
    /// The widest [`Report::Unclear`] that has been sent in this period.
    doubt: Option<Doubt>,
    link_budget: usize,
    mount_points: HashSet<PathBuf>,
    /// When a package manager was last started.
    installed: Option<Instant>,
    held: VecDeque<Held>,
    /// What cannot be watched, as last reported.
    refused: Option<Vec<String>>,
}

/// Connects to the agent's socket, and reports until that is closed.
pub(super) fn run(socket: &Path) -> io::Result<()> {
    let agent = UnixStream::connect(socket)?;
    let outcome = match open_group()? {
        Ok(group) => Watcher::new(group, agent.try_clone()?)?.run(),
        Err(cause) => Fallback::new(agent.try_clone()?)?.run(cause),
    };
    // The agent may be gone, and the exit code tells the failure anyway.
    outcome.inspect_err(|error| drop(send(&agent, &Report::Failed(error.to_string()))))
}

/// The inner error says why this host allows no group.
fn open_group() -> io::Result<Result<Fanotify, String>> {
    // An overflow would lose the app's events among those of any busy program.
    let flags = InitFlags::FAN_UNLIMITED_QUEUE | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK;
    let opening = EventFFlags::O_RDONLY | EventFFlags::O_LARGEFILE | EventFFlags::O_NONBLOCK;
    let group = match Fanotify::init(flags, opening) {
        Err(error @ (Errno::EPERM | Errno::ENOSYS)) => {
            return Ok(Err(format!(
                "this host refuses fanotify ({})",
                error.desc()
            )));
        }
        other => other?,
    };
    let points = Mounts::read()?.writable;
    let refused = mark_writes(&group, &points);
    Ok(if refused.len() == points.len() {
        let refused = refused.join(", ");
        Err(format!("the kernel refuses to watch writes {refused}"))
    } else {
        Ok(group)
    })
}

/// Returns the file systems that cannot be watched, each with the cause.
fn mark_writes(group: &Fanotify, points: &[PathBuf]) -> Vec<String> {
    let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
    let mut refused = Vec::new();
    for point in points {
        let mark = |mask| group.mark(flags, mask, AT_FDCWD, Some(point));
        match mark(WRITES) {
            // Linux 4 lacks the event of a start, and then only the file's owner tells whose a short program was.
            Ok(()) => drop(mark(MaskFlags::FAN_OPEN_EXEC)),
            Err(Errno::ENOENT) => {}
            Err(error) => refused.push(format!("on {} ({error})", point.display())),
        }
    }
    refused
}

fn queues<'a>(group: &'a Fanotify, entries: Option<&'a Entries>) -> Vec<BorrowedFd<'a>> {
    let entries = entries.map(Entries::descriptor);
    [group.as_fd()].into_iter().chain(entries).collect()
}

impl Watcher {
    fn new(group: Fanotify, agent: UnixStream) -> io::Result<Self> {
        let entries = Entries::open()?;
        Ok(Self {
            line: Line::new(agent, &queues(&group, entries.as_ref()))?,
            group,
            entries,
            scope: Scope::default(),
            writers: Writers::default(),
            sampling: Sampling::default(),
            programs: Programs::default(),
            has_muted: false,
            doubt: None,
            link_budget: LINK_BUDGET_MAX,
            mount_points: HashSet::new(),
            installed: None,
            held: VecDeque::new(),
            refused: None,
        })
    }

    fn groups(&self) -> Vec<BorrowedFd<'_>> {
        queues(&self.group, self.entries.as_ref())
    }

    fn run(mut self) -> io::Result<()> {
        if !self.receive_scope()? {
            return Ok(());
        }
        let mut mounts_due = Instant::now();
        let mut period_end = Instant::now() + PERIOD;
        loop {
            let now = Instant::now();
            if now >= mounts_due {
                self.mark_file_systems()?;
                mounts_due = now + MOUNT_INTERVAL;
            }
            if now >= period_end {
                self.begin_period()?;
                period_end = now + PERIOD;
            }
            self.report_held(now)?;
            let release = self.held.front().map(|held| held.since + HOLD);
            let wake = release.map_or(period_end, |release| release.min(period_end));
            let [has_scope, needs_flush, has_events] = self
                .line
                .wait(&self.groups(), wake.saturating_duration_since(now))?;
            if has_scope {
                // The changes before an adoption must not count as covered.
                self.read_backlog()?;
                if !self.receive_scope()? {
                    return Ok(());
                }
                mounts_due = now;
            } else if needs_flush {
                self.flush()?;
            } else if has_events {
                // The first group tells who has started, so its events come first.
                self.read_writes()?;
                self.read_entries()?;
            }
            self.line.set(self.line.has_news)?;
        }
    }

    /// Handles the events that are queued now, but does not chase later ones.
    fn read_backlog(&mut self) -> io::Result<()> {
        let queued = |group| ioctl_fionread(group).map(|bytes| bytes / EVENT_BYTES);
        let counts = self.groups().into_iter().map(queued);
        let counts = counts.collect::<Result<Vec<_>, _>>()?;
        for (mut left, read) in counts
            .into_iter()
            .zip([Self::read_writes, Self::read_entries])
        {
            while left > 0
                && let count @ 1.. = read(self)?
            {
                left = left.saturating_sub(count as u64);
            }
        }
        Ok(())
    }

    /// Returns how many events it has taken from the queue.
    fn read_writes(&mut self) -> io::Result<usize> {
        self.line.set(true)?;
        match self.group.read_events() {
            Ok(events) => {
                events.iter().try_for_each(|event| self.handle(event))?;
                Ok(events.len())
            }
            Err(Errno::EAGAIN) => Ok(0),
            // The kernel drops an event whose file it cannot open.
            Err(_) => self.report_unclear(Doubt::Any).map(|()| 1),
        }
    }

    /// Like [`Watcher::read_writes`].
    fn read_entries(&mut self) -> io::Result<usize> {
        self.line.set(true)?;
        let events = (self.entries.as_mut()).map_or(Ok(Vec::new()), Entries::read)?;
        (events.iter()).try_for_each(|event| self.handle_entry(event))?;
        Ok(events.len())
    }

    /// Returns false once the agent has closed the socket.
    fn receive_scope(&mut self) -> io::Result<bool> {
        let Some(scope) = self.line.receive_scope()? else {
            return Ok(false);
        };
        self.scope = scope;
        self.writers.forget_known();
        self.unmute_all()?;
        Ok(true)
    }

    fn mark_file_systems(&mut self) -> io::Result<()> {
        let mounts = Mounts::read()?;
        self.mount_points = mounts.points.into_iter().collect();
        let points = mounts.writable;
        let mut refused = mark_writes(&self.group, &points);
        if self.scope.adopts {
            let unmarked = match &mut self.entries {
                Some(entries) => entries.mark(points),
                None => points,
            };
            let in_words =
                |point: &PathBuf| format!("renames and deletions on {}", point.display());
            refused.extend(unmarked.iter().map(in_words));
            let is_heard = |tree: &&PathBuf| {
                let is_inside = |point: &PathBuf| point.starts_with(tree) && point != *tree;
                !self.mount_points.iter().any(is_inside)
                    && self.entries.as_ref().is_some_and(|it| it.hears(tree))
            };
            let heard = self.scope.covered.iter().filter(is_heard).cloned();
            self.programs
                .set_directories(heard.collect(), SystemTime::now());
        }
        if self.refused.as_ref() != Some(&refused) {
            self.refused = Some(refused.clone());
            self.line.send(&Report::Watching { refused })?;
        }
        Ok(())
    }

    fn begin_period(&mut self) -> io::Result<()> {
        self.writers.begin_period();
        self.entries.iter_mut().for_each(Entries::begin_period);
        self.doubt = None;
        self.link_budget = (self.link_budget + LINK_BUDGET).min(LINK_BUDGET_MAX);
        self.unmute_all()
    }

    fn unmute_all(&mut self) -> io::Result<()> {
        self.sampling = Sampling::default();
        if std::mem::take(&mut self.has_muted) {
            // This removes the marks of directories and files, and leaves those of file systems.
            let flush = MarkFlags::FAN_MARK_FLUSH;
            self.group
                .mark(flush, MaskFlags::empty(), AT_FDCWD, Some("/"))?;
        }
        self.entries.iter_mut().try_for_each(Entries::unmute_all)?;
        self.programs.note_unmuted(SystemTime::now());
        Ok(())
    }

    fn handle(&mut self, event: &FanotifyEvent) -> io::Result<()> {
        let Some(descriptor) = event.fd() else {
            return Err(io::Error::other("the kernel has lost events"));
        };
        if event.mask().contains(MaskFlags::FAN_OPEN_EXEC) {
            self.writers.note_start(event.pid(), &self.scope);
            let is_installer =
                |program: PathBuf| PACKAGE_MANAGERS.contains(&names::file_name(&program));
            if self.scope.has_root && path_of(descriptor).is_ok_and(is_installer) {
                self.installed = Some(Instant::now());
            }
        }
        if !event.mask().intersects(WRITES) {
            return Ok(());
        }
        let Ok(path) = path_of(descriptor) else {
            return Ok(());
        };
        let is_closed = event.mask().contains(MaskFlags::FAN_CLOSE_WRITE);
        if sampling::has_nothing_to_tell(&path, &self.scope) {
            self.mute_file(descriptor, WRITES);
        } else if is_closed {
            // The next process to open it may be another. This fails for a file that is not muted.
            let flags = MarkFlags::FAN_MARK_REMOVE | MarkFlags::FAN_MARK_IGNORED_MASK;
            let _ = (self.group).mark(flags, MaskFlags::FAN_MODIFY, descriptor, None::<&Path>);
        } else {
            self.mute_file(descriptor, MaskFlags::FAN_MODIFY);
        }
        if !is_closed {
            return self.handle_unclosed(event.pid(), &path);
        }
        let writer = self.writers.identify(event.pid(), &self.scope);
        self.charge(&path, matches!(writer, Some(Some(_))));
        let is_deployment = matches!(&writer, Some(Some(it)) if it.kind == WriterKind::Deployment);
        let is_foreign = matches!(writer, Some(None));
        let is_harmless = || suggest::of_file(&path, &BTreeSet::new()).is_some();
        if self.scope.covers(&path) && !is_deployment
            || is_foreign && (self.doubt.is_some() || is_harmless())
        {
            return Ok(());
        }
        let file = File::from(descriptor.try_clone_to_owned()?);
        let Ok(metadata) = file.metadata() else {
            return Ok(());
        };
        let owner = metadata.uid();
        let is_accounts = self.scope.users.contains(&owner);
        let is_installing = self
            .installed
            .is_some_and(|time| time.elapsed() < INSTALLATION_TIME);
        let exited = |name: &str| Writer {
            name: name.to_owned(),
            kind: WriterKind::Unknown,
        };
        let writer = match writer {
            Some(Some(writer)) if self.is_servers(&writer, owner) => return Ok(()),
            Some(Some(writer)) => writer,
            // A person has run something as the app's account, which may be a release or an import of data.
            Some(None) if is_accounts => return self.report_unclear(Doubt::Accounts),
            None if is_accounts => exited("a process of the app's account"),
            None if owner == 0
                && self.scope.has_root
                && holdings::may_be_roots_data(&path, is_installing) =>
            {
                exited("a short process of root's, which may have been the app's,")
            }
            _ => return Ok(()),
        };
        self.hold(file, &metadata, &path, writer)
    }

    /// Only a running process of the app counts here. The event of the close decides all other cases.
    fn handle_unclosed(&mut self, pid: i32, path: &Path) -> io::Result<()> {
        if self.scope.covers(path) {
            self.charge(path, false);
        } else if let Some(data) = unclosed::data_of(path)
            && let Some(Some(writer)) = self.writers.identify(pid, &self.scope)
            && writer.kind != WriterKind::Deployment
            && !self.scope.covers(data)
            && let descriptors = PathBuf::from(format!("/proc/{pid}/fd"))
            && let Some((file, metadata)) = unclosed::open_unless_output(data, &descriptors)
            && !self.is_servers(&writer, metadata.uid())
        {
            return self.hold(file, &metadata, data, writer);
        }
        Ok(())
    }

    /// Only an identified process of the app causes an adoption, because an operator removes files of the app's account too.
    fn handle_entry(&mut self, event: &Event) -> io::Result<()> {
        let is_bystander = self.writers.is_bystander(event.pid, &self.scope);
        let writer = self.writers.identify(event.pid, &self.scope).flatten();
        if is_bystander && writer.is_none() {
            return Ok(());
        }
        let Some((path, owner)) = self.entries.as_ref().and_then(|it| it.resolve(event)) else {
            return Ok(());
        };
        // A job's new places are adopted, but no response waits for its import.
        if is_bystander && self.scope.covers(&path) {
            return Ok(());
        }
        self.programs
            .note_change(&path, event.kind(), SystemTime::now());
        let entries = self.entries.as_mut();
        if let Some(muted) = entries.and_then(|it| it.charge(&path, writer.is_some(), &self.scope))
        {
            self.programs.note_muted(muted);
        }
        let writer =
            writer.filter(|it| it.kind != WriterKind::Deployment && !self.is_servers(it, owner));
        let (Some(writer), Some(entries)) = (writer, &mut self.entries) else {
            return Ok(());
        };
        let change = entries.judge(event, &path, &self.scope);
        // Only a flush tells a response that the agent has read the report.
        self.line.has_news |= change.is_some();
        match change {
            Some(Change::Arrived) => {
                self.report_name(path, &writer, Duration::ZERO, SystemTime::now())
            }
            Some(Change::Unlisted { is_directory }) => {
                let change = Unlisted {
                    is_directory: is_directory || path.to_str().is_none(),
                    path: as_text(&path).to_owned(),
                };
                self.line.send(&Report::Unlisted(change, None))
            }
            None => Ok(()),
        }
    }

    /// Whether a database server or Redis has written the file of this owner.
    fn is_servers(&self, writer: &Writer, owner: u32) -> bool {
        writer.kind == WriterKind::LaunchedByAgent
            && self.scope.server_users.contains(&owner)
            && !self.scope.users.contains(&owner)
    }

    fn charge(&mut self, file: &Path, is_by_app: bool) {
        if let Some(directory) = self.sampling.charge(file, is_by_app, &self.scope) {
            self.mute_directory(directory);
        }
    }

    /// Has the kernel drop these events of a file for the rest of the period.
    fn mute_file(&mut self, file: BorrowedFd<'_>, events: MaskFlags) {
        let flags = MarkFlags::FAN_MARK_ADD
            | MarkFlags::FAN_MARK_IGNORED_MASK
            | MarkFlags::FAN_MARK_IGNORED_SURV_MODIFY;
        self.has_muted |= self.group.mark(flags, events, file, None::<&Path>).is_ok();
    }

    fn mute_directory(&mut self, path: &Path) {
        let flags = MarkFlags::FAN_MARK_ADD
            | MarkFlags::FAN_MARK_DONT_FOLLOW
            | MarkFlags::FAN_MARK_IGNORE_SURV;
        let mask = WRITES | MaskFlags::FAN_EVENT_ON_CHILD;
        // Before Linux 6.0 this fails, and the events only keep coming.
        self.has_muted |= self.group.mark(flags, mask, AT_FDCWD, Some(path)).is_ok();
    }

    fn report_unclear(&mut self, doubt: Doubt) -> io::Result<()> {
        if self.doubt >= Some(doubt) {
            return Ok(());
        }
        self.doubt = Some(doubt);
        self.line.send(&Report::Unclear(doubt))
    }

    fn report_name(
        &mut self,
        file: PathBuf,
        writer: &Writer,
        age: Duration,
        changed: SystemTime,
    ) -> io::Result<()> {
        let is_deployment = writer.kind == WriterKind::Deployment;
        if self.scope.covers(&file) != is_deployment
            || !self.sampling.admits_report(&file, &self.scope)
        {
            return Ok(());
        }
        let write = Write {
            file: as_text(&file).to_owned(),
            by: writer.name.clone(),
            is_deployment,
            is_guessed: writer.kind == WriterKind::Unknown,
            time: SystemTime::now() - age,
            changed,
        };
        self.line.send(&Report::Write(write))
    }
}
