//! Which of dpkg's packages the app may use. No IO.
//!
//! An app can run any program, so a package counts unless it is known to belong to the host or to its administrator.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

use crate::system::dpkg::{Stanza, automatic, stanzas};

/// The sections of the kernel, the network, the disks, the firewall, and people's tools.
const HOST_SECTIONS: &[&str] = &[
    "admin",
    "debug",
    "doc",
    "editors",
    "games",
    "kernel",
    "metapackages",
    "net",
    "otherosfs",
    "shells",
    "tasks",
];
/// The same, in other sections.
const HOST_PACKAGES: &[&str] = &[
    "*-agent",
    "*-keyring",
    "aliyun*",
    "amazon-*",
    "apt-*",
    "azure-*",
    "btop",
    "byobu",
    "cloud-*",
    "console-setup*",
    "dmidecode",
    "ec2-*",
    "gdb",
    "google-cloud-*",
    "google-compute-*",
    "google-guest-*",
    "grub*",
    "hc-utils",
    "htop",
    "initramfs-*",
    "kbd",
    "keyboard-configuration",
    "libnss-*",
    "libpam-*",
    "linux-*",
    "ltrace",
    "mc",
    "ncdu",
    "python3-apt",
    "reportbug",
    "ripgrep",
    "screen",
    "shim*",
    "smartmontools",
    "snapd",
    "strace",
    "tailscale",
    "tree",
    "ubuntu-*",
    "usbutils",
    "waagent",
    "walinuxagent",
];
/// The packages that an app may use, although their section or their priority says otherwise.
const APP_PACKAGES: &[&str] = &["haproxy", "libnginx-*", "locales", "supervisor", "tzdata"];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Package {
    pub version: String,
    pub role: Role,
}

/// Why a host has a package.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// An administrator has asked for it.
    Chosen,
    /// A chosen package recommends it.
    Recommended,
    /// One of those needs it, perhaps as one of several alternatives.
    Needed,
    /// It belongs to the host, or is a library that apt selects by itself.
    #[serde(other)]
    Other,
}

/// Reads dpkg's `status` and apt's `extended_states`.
pub(super) fn parse(status: &str, extended_states: &str) -> BTreeMap<String, Package> {
    let automatic = automatic(extended_states);
    let installed = Vec::from_iter(stanzas(status).filter(|stanza| stanza.is_installed()));
    let host_patterns = Vec::from_iter(HOST_PACKAGES.iter().copied().map(WildMatch::new));
    let usable = Vec::from_iter(
        installed
            .iter()
            .copied()
            .filter(|stanza| !stanza.is_hosts(&host_patterns)),
    );
    let mut providers = BTreeMap::<&str, Vec<Stanza<'_>>>::new();
    for stanza in usable.iter().filter(|stanza| stanza.section() != "libs") {
        for name in stanza.relations("Provides").chain([stanza.name()]) {
            providers.entry(name).or_default().push(*stanza);
        }
    }
    // An installer marks the libraries of the base system as chosen too.
    let required = BTreeSet::from_iter(installed.iter().flat_map(|stanza| {
        stanza
            .relations("Depends")
            .chain(stanza.relations("Pre-Depends"))
    }));
    let is_chosen = |stanza: &Stanza<'_>| {
        !(automatic.contains(stanza.name())
            || stanza.section() == "libs" && required.contains(stanza.name()))
    };
    let mut pending = Vec::from_iter(usable.into_iter().filter(is_chosen));
    let mut roles = BTreeMap::from_iter(pending.iter().map(|stanza| (stanza.name(), Role::Chosen)));
    let recommended = Vec::from_iter(
        pending
            .iter()
            .flat_map(|stanza| stanza.relations("Recommends")),
    );
    for stanza in recommended
        .iter()
        .filter_map(|name| providers.get(name))
        .flatten()
    {
        roles.entry(stanza.name()).or_insert(Role::Recommended);
        pending.push(*stanza);
    }
    while let Some(next) = pending.pop() {
        for stanza in next
            .relations("Depends")
            .filter_map(|name| providers.get(name))
            .flatten()
        {
            roles.entry(stanza.name()).or_insert_with(|| {
                pending.push(*stanza);
                Role::Needed
            });
        }
    }
    let package = |stanza: Stanza<'_>| Package {
        version: stanza.field("Version").to_owned(),
        role: roles.get(stanza.name()).copied().unwrap_or(Role::Other),
    };
    installed
        .into_iter()
        .map(|stanza| (stanza.name().to_owned(), package(stanza)))
        .collect()
}

impl Stanza<'_> {
    fn is_hosts(self, patterns: &[WildMatch]) -> bool {
        let name = self.name();
        // Other vendors than the distribution give their packages any priority.
        let is_base = matches!(
            self.field("Priority"),
            "required" | "important" | "standard"
        ) && !matches!(
            self.section(),
            "database" | "httpd" | "mail" | "php" | "web"
        );
        (is_base
            || HOST_SECTIONS.contains(&self.section())
            || patterns.iter().any(|pattern| pattern.matches(name)))
            && !APP_PACKAGES
                .iter()
                .any(|pattern| WildMatch::new(pattern).matches(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_apps_packages_are_told_from_the_hosts() {
        let packages = [
            (
                "gallery",
                "web",
                "Depends: mod-php | php-fpm (>= 8), libc6\nRecommends: mail-transport-agent\n",
                Role::Chosen,
            ),
            ("php-fpm", "universe/php", "", Role::Needed),
            (
                "msmtp-mta",
                "mail",
                "Provides: mail-transport-agent\n",
                Role::Recommended,
            ),
            ("python3-yaml", "python", "", Role::Other),
            (
                "cloud-init",
                "admin",
                "Depends: python3-yaml:any\n",
                Role::Other,
            ),
            ("libc6", "libs", "", Role::Other),
            ("libvips42", "libs", "", Role::Chosen),
            ("htop", "utils", "", Role::Other),
            ("haproxy", "net", "", Role::Chosen),
        ];
        let status = String::from_iter(packages.map(|(name, section, more, _)| {
            format!("Package: {name}\nStatus: install ok installed\nSection: {section}\n{more}\n")
        }));
        let automatic = String::from_iter(
            ["php-fpm", "msmtp-mta", "python3-yaml"]
                .map(|name| format!("Package: {name}\nAuto-Installed: 1\n\n")),
        );
        let found = parse(
            &(status + "Package: removed\nStatus: deinstall ok config-files\n\n"),
            &automatic,
        );
        assert_eq!(found.len(), packages.len());
        for (name, _, _, role) in packages {
            assert_eq!(found[name].role, role, "{name}");
        }
    }
}
