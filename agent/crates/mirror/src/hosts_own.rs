//! The list of what belongs to a host, in `hosts_own.txt`. No IO.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::LazyLock;

use wildmatch::WildMatch;

/// The groups of the lines that name no directory.
const ANYWHERE: &str = "";
const PACKAGES: &str = "package";
/// Which of these units are enabled is a part of the user's home.
const USERS_UNITS: &str = ".config/systemd/user";

/// The lines by their directories.
static LIST: LazyLock<HashMap<&str, Names>> =
    LazyLock::new(|| parse(include_str!("hosts_own.txt")));

#[derive(Default)]
struct Names {
    listed: Vec<WildMatch>,
    excepted: Vec<WildMatch>,
}

/// Whether a line names this path itself. It says nothing about the directories above it.
pub(crate) fn has_path(path: &Path) -> bool {
    let Some((directory, name)) = path.parent().zip(path.file_name()) else {
        return false;
    };
    has_name(name) && !directory.ends_with(USERS_UNITS)
        || directory
            .to_str()
            .is_some_and(|group| has(group, &name.to_string_lossy()))
}

/// Whether a line names it in any directory.
pub(crate) fn has_name(name: &OsStr) -> bool {
    has(ANYWHERE, &name.to_string_lossy())
}

pub(crate) fn has_package(name: &str) -> bool {
    has(PACKAGES, name)
}

fn has(group: &str, name: &str) -> bool {
    let matches = |patterns: &[WildMatch]| patterns.iter().any(|pattern| pattern.matches(name));
    LIST.get(group)
        .is_some_and(|names| matches(&names.listed) && !matches(&names.excepted))
}

fn parse(text: &str) -> HashMap<&str, Names> {
    let mut groups = HashMap::<&str, Names>::new();
    for line in text.lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let entry = line.trim_start_matches('!');
        let (group, name) = match entry.split_once(':').or(entry.rsplit_once('/')) {
            Some(("", name)) => ("/", name),
            Some(parts) => parts,
            None => (ANYWHERE, entry),
        };
        let names = groups.entry(group).or_default();
        if line.starts_with('!') {
            names.excepted.push(WildMatch::new(name));
        } else {
            names.listed.push(WildMatch::new(name));
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_hosts(path: &str) -> bool {
        Path::new(path).ancestors().any(has_path)
    }

    #[test]
    fn a_host_keeps_its_identity_its_network_its_boot_and_its_logins() {
        for path in [
            "/boot/grub/grub.cfg",
            "/etc/default/grub.d/50-cloudimg-settings.cfg",
            "/etc/fstab",
            "/etc/machine-id",
            "/etc/netplan/50-cloud-init.yaml",
            "/etc/network/interfaces",
            "/etc/pam.d/sshd",
            "/etc/resolv.conf",
            "/etc/shadow",
            "/etc/ssh/ssh_host_ed25519_key",
            "/etc/sudoers.d/90-cloud-init-users",
            "/etc/systemd/network/10-eth0.network",
            "/etc/systemd/system/multi-user.target.wants/shop.service",
            "/etc/systemd/system/ssh.socket.d/port.conf",
            "/home/ann/.ssh/authorized_keys",
            "/usr/lib/modules/6.12.0/modules.dep",
            "/var/lib/dpkg/status",
            "/var/snap/certbot/7",
            "/var/spool/postfix/deferred",
        ] {
            assert!(is_hosts(path), "{path}");
        }
        for name in ["cloud-init", "grub-pc", "linux-image-amd64", "snap:core22"] {
            assert!(has_package(name), "{name}");
        }
    }

    #[test]
    fn whatever_no_line_names_is_the_servers() {
        for path in [
            "/data/exports/january.csv",
            "/etc/apt/sources.list.d/debian-backports.list",
            "/etc/security/limits.d/shop.conf",
            "/etc/sudoers.d/deploy",
            "/etc/systemd/system/report.timer",
            "/home/ann/.config/systemd/user/default.target.wants/shop.service",
            "/home/ann/.pm2/dump.pm2",
            "/home/ann/.ssh/id_deploy",
            "/usr/lib/php/20240924/built_by_hand.so",
            "/var/lib/dpkg/alternatives/editor",
            "/var/spool/cron/crontabs/root",
            "/var/spool/shop/order-1",
        ] {
            assert!(!is_hosts(path), "{path}");
        }
        for name in ["gpg-agent", "linux-libc-dev", "rsync", "snap:certbot"] {
            assert!(!has_package(name), "{name}");
        }
    }

    #[test]
    fn no_line_has_a_wildcard_in_its_directory() {
        assert!(LIST.keys().all(|group| !group.contains(['*', '?', ' '])));
    }
}
