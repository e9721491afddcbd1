//! The local file systems on which an app can keep files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use procfs_core::process::MountInfo;

/// The kernel's own file systems, and the memory that is lost at every boot.
const VOLATILE_TREES: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];
/// Other hosts may share such a file system, and asking it can block.
const REMOTE_KINDS: [&str; 8] = [
    "9p", "autofs", "ceph", "cifs", "fuse.", "lustre", "nfs", "smb",
];
/// Their files are in memory, or are a view of other files.
const DISKLESS_KINDS: [&str; 6] = [
    "efivarfs",
    "nsfs",
    "overlay",
    "ramfs",
    "rpc_pipefs",
    "tmpfs",
];
/// These hold the system, whatever their kind.
const SYSTEM_POINTS: [&str; 4] = ["/", "/etc", "/usr", "/var"];
/// systemd mounts the empty nodes in this directory of `/run` over a unit's `InaccessiblePaths`.
const INACCESSIBLE_ROOT: &str = "/systemd/inaccessible/";

/// The mounts of this host.
#[derive(Debug, Default)]
pub struct Mounts {
    /// Every mount point.
    pub points: Vec<PathBuf>,
    /// Those of the local, writable file systems. A directory that is mounted twice is listed once.
    pub writable: Vec<PathBuf>,
    /// Those of network file systems. Even a look at such a directory waits for its server.
    pub remote: Vec<PathBuf>,
    /// Those that are read-only or on no disk, except the system's own directories.
    pub diskless: Vec<PathBuf>,
    /// Those at which this process's sandbox shows something else than the host has, such as an empty file.
    pub masked: Vec<PathBuf>,
}

impl Mounts {
    /// The agent's own sandbox makes most mounts read-only, so the host's view counts where it can be read.
    pub fn read() -> io::Result<Self> {
        let own = fs::read("/proc/self/mountinfo")?;
        let hosts = fs::read("/proc/1/mountinfo").unwrap_or_else(|_| own.clone());
        Ok(Self::parse(
            &String::from_utf8_lossy(&hosts),
            &String::from_utf8_lossy(&own),
        ))
    }

    fn parse(hosts: &str, own: &str) -> Self {
        let all = table(hosts);
        let is_mask = |mount: &MountInfo| {
            let is_own = all.iter().all(|other| other.majmin != mount.majmin);
            // `ProtectHome=tmpfs` mounts such an empty file system.
            let is_empty = mount.fs_type == "tmpfs" && mount.mount_options.contains_key("ro");
            mount.root.starts_with(INACCESSIBLE_ROOT) || is_own && is_empty
        };
        let masks = table(own).into_iter().filter(is_mask);
        let masked = masks.map(|mount| mount.mount_point).collect();
        // A later mount at the same point hides an earlier one.
        let visible = all.iter().enumerate().filter(|(place, mount)| {
            let mut later = all.iter().skip(place + 1);
            later.all(|other| other.mount_point != mount.mount_point)
        });
        let remote = visible
            .clone()
            .map(|(_, mount)| mount)
            .filter(|mount| is_remote(mount));
        let remote = remote.map(|mount| mount.mount_point.clone()).collect();
        let diskless = visible
            .clone()
            .map(|(_, mount)| mount)
            .filter(|mount| is_diskless(mount));
        let diskless = diskless.map(|mount| mount.mount_point.clone()).collect();
        let mut usable = Vec::from_iter(
            visible
                .map(|(_, mount)| mount)
                .filter(|mount| is_usable(mount)),
        );
        usable.sort_by_key(|mount| mount.root.len());
        let mut kept: Vec<&MountInfo> = Vec::new();
        for mount in usable {
            let shows_it = |other: &&MountInfo| {
                other.majmin == mount.majmin && Path::new(&mount.root).starts_with(&other.root)
            };
            if !kept.iter().any(shows_it) {
                kept.push(mount);
            }
        }
        Self {
            writable: kept.iter().map(|mount| mount.mount_point.clone()).collect(),
            remote,
            diskless,
            masked,
            points: all.iter().map(|mount| mount.mount_point.clone()).collect(),
        }
    }
}

fn table(text: &str) -> Vec<MountInfo> {
    let mut all = Vec::from_iter(
        text.lines()
            .filter_map(|line| MountInfo::from_line(line).ok()),
    );
    for mount in &mut all {
        mount.mount_point = unescape(&mount.mount_point);
    }
    all
}

/// The type of the file system that has a path, such as `ext4`.
pub fn kind_at(path: &Path) -> Option<String> {
    let look = || {
        let text = crate::host::files::kernel_text("/proc/self/mountinfo")?.unwrap_or_default();
        let all = table(&text).into_iter();
        let above = all.filter(|mount| path.starts_with(&mount.mount_point));
        Ok(above
            .max_by_key(|mount| mount.mount_point.as_os_str().len())
            .map(|mount| mount.fs_type))
    };
    crate::host::facts::observe(format_args!("file-system {path:?}"), look).ok()?
}

fn is_usable(mount: &MountInfo) -> bool {
    mount.mount_options.contains_key("rw")
        && !VOLATILE_TREES
            .iter()
            .any(|tree| mount.mount_point.starts_with(tree))
        && !is_remote(mount)
}

fn is_diskless(mount: &MountInfo) -> bool {
    (!mount.mount_options.contains_key("rw") || DISKLESS_KINDS.contains(&mount.fs_type.as_str()))
        && !SYSTEM_POINTS
            .iter()
            .any(|point| mount.mount_point == Path::new(point))
}

fn is_remote(mount: &MountInfo) -> bool {
    REMOTE_KINDS
        .iter()
        .any(|kind| mount.fs_type.starts_with(kind))
}

/// The kernel writes four characters as octal numbers.
fn unescape(path: &Path) -> PathBuf {
    let escapes = [
        (r"\040", " "),
        (r"\011", "\t"),
        (r"\012", "\n"),
        (r"\134", r"\"),
    ];
    let text = path.to_string_lossy().into_owned();
    let text = escapes
        .iter()
        .fold(text, |text, (from, to)| text.replace(from, to));
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_local_disk_is_listed_once() {
        let mounts = Mounts::parse(
            r"1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 0:5 / /proc rw - proc proc rw
3 1 8:17 /site /srv/site rw - xfs /dev/sdb1 rw
4 1 8:17 / /mnt/my\040disk rw - xfs /dev/sdb1 rw
5 1 0:40 / /mnt/far rw - nfs4 far:/ rw
6 1 7:0 / /snap/core ro - squashfs /dev/loop0 ro
7 1 8:1 /usr /usr ro - ext4 /dev/sda1 rw",
            "",
        );
        assert_eq!(mounts.writable, ["/", "/mnt/my disk"].map(Path::new));
        assert_eq!(mounts.points.len(), 7);
    }

    #[test]
    fn what_the_sandbox_hides_is_masked_and_what_it_only_protects_is_not() {
        let mounts = Mounts::parse(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 0:25 / /run rw - tmpfs tmpfs rw",
            "11 10 8:1 / / ro - ext4 /dev/sda1 rw
12 11 0:25 / /run ro - tmpfs tmpfs rw
13 11 8:1 /srv/shop /srv/shop rw - ext4 /dev/sda1 rw
14 11 0:25 /systemd/inaccessible/reg /etc/secret ro - tmpfs tmpfs rw
15 11 0:61 / /home ro - tmpfs tmpfs rw",
        );
        assert_eq!(mounts.masked, ["/etc/secret", "/home"].map(Path::new));
    }
}
