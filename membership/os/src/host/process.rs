//! A process as proc(5) shows it. What is gone reads as nothing. So does what is unknown, which the snapshot lists.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{fmt, fs, io, iter};

use serde::{Deserialize, Serialize};

use super::units::is_user_manager;
use crate::host::facts::{Fact, Unknown, observe, observe_secret};
use crate::host::{files, redact};

/// The descriptors that are read of one process. Files usually have low numbers.
const DESCRIPTORS_MAX: usize = 4096;

/// A process. With its start time, it is told apart from a later one with the same id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The process id.
    pub pid: u32,
    /// The parent's id.
    pub parent: u32,
    /// The name of its program, cut off by the kernel after 15 bytes.
    pub name: String,
    /// The start time, in clock ticks since the boot.
    started: u64,
}

/// An open file descriptor.
#[derive(Debug, Serialize, Deserialize)]
pub struct Descriptor {
    pub number: u32,
    /// A path, or a text such as `socket:[77]`.
    pub target: PathBuf,
}

impl Process {
    /// All visible processes, the oldest first.
    pub fn all() -> Vec<Self> {
        let list = || {
            fs::read_dir("/proc")?
                .map(|entry| Ok(entry?.file_name()))
                .collect::<io::Result<Vec<_>>>()
        };
        let look = || {
            let names = files::present("/proc".as_ref(), list())?.unwrap_or_default();
            let pids = names.iter().filter_map(|name| name.to_str()?.parse().ok());
            let mut all: Vec<_> = pids.filter_map(Self::of).collect();
            all.sort_by_key(|process| (process.started, process.pid));
            Ok(all)
        };
        observe("processes", look).unwrap_or_default()
    }

    /// `None` also for a zombie.
    pub fn of(pid: u32) -> Option<Self> {
        let look = || {
            let stat = files::present("/proc".as_ref(), fs::read(format!("/proc/{pid}/stat")))?;
            Ok(stat.and_then(|bytes| Self::parse(pid, &String::from_utf8_lossy(&bytes))))
        };
        observe(format_args!("process {pid}"), look).ok()?
    }

    /// This process.
    pub fn current() -> Option<Self> {
        observe("own-process", || Ok(Self::of(std::process::id()))).ok()?
    }

    /// The name may contain spaces and parentheses.
    fn parse(pid: u32, stat: &str) -> Option<Self> {
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<_> = rest.split_ascii_whitespace().collect();
        if *fields.first()? == "Z" {
            return None;
        }
        Some(Self {
            pid,
            parent: fields.get(1)?.parse().ok()?,
            name: name.to_owned(),
            started: fields.get(19)?.parse().ok()?,
        })
    }

    /// Whether it still runs.
    pub fn is_alive(&self) -> bool {
        Self::of(self.pid).is_some_and(|now| now.started == self.started)
    }

    /// The process's parent, that one's parent, and so on.
    pub fn ancestors(&self) -> impl Iterator<Item = Self> + use<> {
        iter::successors(Self::of(self.parent), |process| Self::of(process.parent))
    }

    /// When it started.
    pub fn start_time(&self) -> Option<SystemTime> {
        observe(format_args!("start {}", self.pid), || {
            Ok(self.start_by_uptime())
        })
        .ok()?
    }

    fn start_by_uptime(&self) -> Option<SystemTime> {
        let uptime = files::kernel_text("/proc/uptime").ok()??;
        let uptime = Duration::try_from_secs_f64(uptime.split(' ').next()?.parse().ok()?).ok()?;
        // Rounded up, so that a file that was written just before does not seem newer.
        let after_boot = (self.started + 1) * 1000 / rustix::param::clock_ticks_per_second();
        SystemTime::now().checked_sub(uptime.saturating_sub(Duration::from_millis(after_boot)))
    }

    /// The command line, unless the process has overwritten it. It may hold secrets.
    pub fn arguments(&self) -> Vec<String> {
        let look = || {
            Ok(Vec::from_iter(
                self.read("cmdline")
                    .split_terminator('\0')
                    .map(str::to_owned),
            ))
        };
        let redacted =
            |words: Vec<_>| redact::arguments(&words, &self.directory().unwrap_or_default());
        observe_secret(format_args!("arguments {}", self.pid), look, redacted).unwrap_or_default()
    }

    /// The variables that it started with. They may hold secrets.
    pub fn environment(&self) -> Vec<(String, String)> {
        let look = || {
            let text = self.read("environ");
            let pairs = text.split('\0').filter_map(|entry| entry.split_once('='));
            Ok(pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect())
        };
        let redacted = |mut pairs: Vec<(String, String)>| {
            let directory = self.directory().unwrap_or_default();
            for (name, value) in &mut pairs {
                *value = redact::value(name, value, &directory);
            }
            pairs
        };
        observe_secret(format_args!("variables {}", self.pid), look, redacted).unwrap_or_default()
    }

    /// The process's working directory.
    pub fn directory(&self) -> Option<PathBuf> {
        self.link("cwd")
    }

    /// The path of its program, even if an upgrade has replaced the file.
    pub fn program(&self) -> Option<PathBuf> {
        let path = self.link("exe")?;
        Some(path.to_str()?.trim_end_matches(" (deleted)").into())
    }

    /// The process's effective user.
    pub fn user(&self) -> Option<u32> {
        let status = self.read("status");
        let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
        ids.split_whitespace().nth(1)?.parse().ok()
    }

    /// The process's umask, in octal.
    pub fn umask(&self) -> Option<String> {
        let status = self.read("status");
        let mask = status
            .lines()
            .find_map(|line| line.strip_prefix("Umask:"))?;
        Some(mask.trim().to_owned())
    }

    /// The service of a user's own systemd that it runs in.
    pub fn user_unit(&self) -> Option<String> {
        let groups = self.read("cgroup");
        let (_, below) = groups.lines().find_map(|line| line.split_once("/user@"))?;
        let unit = below
            .split('/')
            .skip(1)
            .find(|name| name.ends_with(".service"));
        unit.map(str::to_owned)
    }

    /// The unit of the user's own systemd that it runs below, such as `user@1000.service`.
    pub fn user_manager(&self) -> Option<String> {
        self.outer_service().filter(|unit| is_user_manager(unit))
    }

    /// The system's service unit that it runs in. That of a user's own systemd counts for its services, and not for its terminals.
    pub fn unit(&self) -> Option<String> {
        let unit = self.outer_service()?;
        (!is_user_manager(&unit) || self.name == "systemd" || self.user_unit().is_some())
            .then_some(unit)
    }

    fn outer_service(&self) -> Option<String> {
        let groups = self.read("cgroup");
        let mut names = groups.lines().flat_map(|line| line.split('/'));
        names
            .find(|name| name.ends_with(".service"))
            .map(str::to_owned)
    }

    /// Whether its namespace of a kind such as `pid` is known to differ from this process's.
    pub fn has_other_namespace(&self, kind: &str) -> bool {
        let name = format!("ns/{kind}");
        let own = Self::current().and_then(|process| process.link(&name));
        own.zip(self.link(&name))
            .is_some_and(|(own, its)| own != its)
    }

    /// Whether a mapped file has one of the words in its path.
    pub fn has_loaded(&self, words: &[&str]) -> bool {
        let has_word = |path: &PathBuf| {
            words
                .iter()
                .any(|word| path.to_string_lossy().contains(word))
        };
        self.executed_files().iter().any(has_word)
    }

    /// The files that it has mapped into memory for writing. No event reports their changes.
    pub fn mapped_files(&self) -> Vec<PathBuf> {
        self.mapped_with(" rw-s ")
    }

    /// The program and the libraries that it has mapped into memory.
    pub fn executed_files(&self) -> Vec<PathBuf> {
        self.mapped_with(" r-xp ")
    }

    fn mapped_with(&self, permissions: &str) -> Vec<PathBuf> {
        let look = || {
            let maps = self.read("maps");
            let wanted = maps.lines().filter(|line| line.contains(permissions));
            Ok(wanted
                .filter_map(|line| Some(line[line.find(" /")? + 1..].into()))
                .collect())
        };
        observe(format_args!("mapped{permissions}{}", self.pid), look).unwrap_or_default()
    }

    pub fn descriptors(&self) -> io::Result<Vec<Descriptor>> {
        let look = || self.present(self.list_descriptors());
        Ok(observe(format_args!("descriptors {}", self.pid), look)?
            .ok_or(io::ErrorKind::NotFound)?)
    }

    /// How many descriptors it has open. Since Linux 6.2 that is the size of their directory.
    pub fn descriptor_count(&self) -> u64 {
        match self
            .path("fd")
            .metadata()
            .map_or(0, |metadata| metadata.len())
        {
            0 => fs::read_dir(self.path("fd")).map_or(0, |entries| entries.count() as u64),
            count => count,
        }
    }

    /// The CPU time that it and its ended children have used.
    pub fn cpu_time(&self) -> Duration {
        let stat = self.read("stat");
        let fields = stat
            .rsplit(')')
            .next()
            .unwrap_or_default()
            .split_ascii_whitespace();
        let ticks: u64 = fields.skip(11).take(4).flat_map(str::parse::<u64>).sum();
        Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    fn list_descriptors(&self) -> io::Result<Vec<Descriptor>> {
        let mut descriptors = Vec::new();
        for entry in fs::read_dir(self.path("fd"))?.take(DESCRIPTORS_MAX) {
            let entry = entry?;
            let number = entry.file_name().to_string_lossy().parse();
            match (number, fs::read_link(entry.path())) {
                (Ok(number), Ok(target)) => descriptors.push(Descriptor { number, target }),
                (_, Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(descriptors)
    }

    /// The inodes of its sockets.
    pub fn sockets(&self) -> Vec<u64> {
        let descriptors = self.descriptors().unwrap_or_default();
        descriptors.iter().filter_map(Descriptor::socket).collect()
    }

    /// The mode of a descriptor's link tells how it was opened.
    pub fn writes_to(&self, descriptor: &Descriptor) -> bool {
        let link = self.path(&format!("fd/{}", descriptor.number));
        let look = || {
            Ok(self
                .present(link.symlink_metadata())?
                .is_some_and(|metadata| metadata.mode() & 0o200 != 0))
        };
        observe(format_args!("writable {}", link.display()), look).unwrap_or(false)
    }

    /// Whether the descriptor was opened with `O_APPEND`.
    pub fn appends_to(&self, descriptor: &Descriptor) -> bool {
        let details = self.read(&format!("fdinfo/{}", descriptor.number));
        let octal = details.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = octal.and_then(|octal| u32::from_str_radix(octal.trim(), 8).ok());
        flags.is_some_and(|flags| flags & rustix::fs::OFlags::APPEND.bits() != 0)
    }

    /// The device and inode of each file that it has open for writing.
    pub fn written_files(&self) -> Vec<(u64, u64)> {
        let descriptors = self.descriptors().unwrap_or_default().into_iter();
        let written = descriptors
            .filter(|descriptor| descriptor.target.is_absolute() && self.writes_to(descriptor));
        let files = written.filter_map(|descriptor| {
            self.path(&format!("fd/{}", descriptor.number))
                .metadata()
                .ok()
        });
        files
            .map(|metadata| (metadata.dev(), metadata.ino()))
            .collect()
    }

    /// This process and its descendants among `all`.
    pub fn family(pid: u32, all: &[Self]) -> Vec<&Self> {
        let mut family: Vec<&Self> = Vec::new();
        for process in all {
            if process.pid == pid || family.iter().any(|member| member.pid == process.parent) {
                family.push(process);
            }
        }
        family
    }

    pub fn locks(&self, descriptor: &Descriptor) -> bool {
        let details = self.read(&format!("fdinfo/{}", descriptor.number));
        details.contains("\nlock:")
    }

    /// Whether the lock is one of flock(2), as bbolt's is. SQLite takes POSIX locks.
    pub fn flocks(&self, descriptor: &Descriptor) -> bool {
        let details = self.read(&format!("fdinfo/{}", descriptor.number));
        details.contains(" FLOCK ")
    }

    fn read(&self, name: &str) -> String {
        let look = || {
            let bytes = self.present(fs::read(self.path(name)))?.unwrap_or_default();
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        observe(format_args!("process-file {} {name}", self.pid), look).unwrap_or_default()
    }

    fn link(&self, name: &str) -> Option<PathBuf> {
        let look = || self.present(fs::read_link(self.path(name)));
        observe(format_args!("process-link {} {name}", self.pid), look).ok()?
    }

    /// The kernel gives several errors for a process that is exiting.
    fn present<T>(&self, outcome: io::Result<T>) -> Fact<Option<T>> {
        files::present("/proc".as_ref(), outcome).or_else(|unknown: Unknown| {
            if self.is_alive() {
                Err(unknown)
            } else {
                Ok(None)
            }
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }
}

impl Descriptor {
    pub fn socket(&self) -> Option<u64> {
        let inode = self.target.to_str()?.strip_prefix("socket:[")?;
        inode.strip_suffix(']')?.parse().ok()
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({})", self.pid, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_may_contain_parentheses() {
        let stat = "7 (a) Z (b) S 3 7 7 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 4242 0 0";
        let process = Process::parse(7, stat).unwrap();
        assert_eq!((&*process.name, process.parent), ("a) Z (b", 3));
        assert_eq!(process.started, 4242);
        assert_eq!(Process::parse(7, &stat.replace(") S", ") Z")), None);
    }

    #[test]
    fn a_reused_pid_is_another_process() {
        let mut process = Process::current().unwrap();
        assert!(process.is_alive());
        process.started -= 1;
        assert!(!process.is_alive());
    }
}
