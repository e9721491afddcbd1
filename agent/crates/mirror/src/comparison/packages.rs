//! Which of dpkg's packages are compared: all that an administrator has asked for, unless they belong to the host. No IO.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::hosts_own;
use crate::system::dpkg::{Stanza, automatic, stanzas};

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
    /// A chosen package recommends it. Only the descriptions of 0.2.0 have this and the next, which its backups keep.
    Recommended,
    /// One of those needs it, perhaps as one of several alternatives.
    Needed,
    /// It belongs to the host, or apt selects it by itself.
    #[serde(other)]
    Other,
}

/// Reads dpkg's `status` and apt's `extended_states`.
pub(super) fn parse(status: &str, extended_states: &str) -> BTreeMap<String, Package> {
    let automatic = automatic(extended_states);
    let package = |stanza: Stanza<'_>| {
        let name = stanza.name();
        let is_chosen = !automatic.contains(name) && !hosts_own::has_package(name);
        let package = Package {
            version: stanza.field("Version").to_owned(),
            role: if is_chosen { Role::Chosen } else { Role::Other },
        };
        (name.to_owned(), package)
    };
    let installed = stanzas(status).filter(|stanza| stanza.is_installed());
    installed.map(package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_counts_unless_it_is_the_hosts_or_automatic() {
        let packages = [
            ("gallery", Role::Chosen),
            ("htop", Role::Chosen),
            ("php-fpm", Role::Other),
            ("cloud-init", Role::Other),
        ];
        let status = String::from_iter(
            packages.map(|(name, _)| format!("Package: {name}\nStatus: install ok installed\n\n")),
        );
        let found = parse(
            &(status + "Package: removed\nStatus: deinstall ok config-files\n\n"),
            "Package: php-fpm\nAuto-Installed: 1\n\n",
        );
        assert_eq!(found.len(), packages.len());
        for (name, role) in packages {
            assert_eq!(found[name].role, role, "{name}");
        }
    }
}
