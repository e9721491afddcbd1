//! Decides which packages a host installs and removes, and in which versions. No IO.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::versions::series;
use crate::error::Result;
use crate::hosts_own;
use crate::store::Blob;

/// By apt's names. A snap has the name `snap:NAME`.
pub type Packages = BTreeMap<String, Installed>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Installed {
    pub version: String,
    /// apt has installed it only for another package.
    pub is_automatic: bool,
    pub is_held: bool,
    /// What it depends on, and only an operator may install: packages that belong to a host. A snap needs itself.
    pub needs: BTreeSet<String>,
    /// Its `.deb` file, if no source that the other hosts get has it.
    pub archive: Option<Blob>,
}

/// What takes a host's packages to those of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Work {
    /// The missing and the outdated ones.
    pub install: Packages,
    /// Those of them that the host has already.
    pub(super) upgraded: BTreeSet<String>,
    pub(super) remove: BTreeSet<String>,
    pub(super) purge: BTreeSet<String>,
    pub(super) hold: BTreeSet<String>,
    pub(super) unhold: BTreeSet<String>,
    /// What an operator must install first, each with the reason.
    pub blocked: Vec<String>,
    /// An earlier run has left packages half installed, as at a power cut.
    #[serde(default)]
    pub(crate) is_interrupted: bool,
}

/// What `apt-cache policy` says about a package.
#[derive(Debug, Default)]
pub(super) struct Offer {
    installed: Option<String>,
    candidate: Option<String>,
    /// The versions that a source has.
    pub(super) versions: BTreeSet<String>,
    /// The address and the suite of each source that has the installed version.
    pub(super) origins: Vec<(String, String)>,
}

/// Where a package comes from.
#[derive(Debug, PartialEq)]
pub(super) enum Source {
    /// The writer's version. `substitute` says whether apt's candidate would do as well.
    Exact {
        substitute: bool,
    },
    Archive(Blob),
    Candidate,
    /// With what apt has instead.
    Nowhere(Option<String>),
}

impl Work {
    /// `base` are the packages of the host's last snapshot. A package that only the host has stays, and so does a newer
    /// version, which its own security updates may have brought.
    pub(crate) fn between(
        base: &Packages,
        wanted: &Packages,
        local: &Packages,
        is_older: impl Fn(&str, &str) -> Result<bool>,
    ) -> Result<Self> {
        let mut work = Self::default();
        for (name, package) in wanted {
            if hosts_own::has_package(name) {
                continue;
            }
            let own = local.get(name);
            let is_held_here = own.is_some_and(|own| own.is_held);
            let was_held = base.get(name).is_some_and(|before| before.is_held);
            if is_held_here && !package.is_held && !was_held {
                continue;
            }
            let is_due = match own {
                None => true,
                Some(own) if own.version == package.version => false,
                Some(own) => package.is_held || is_older(&own.version, &package.version)?,
            };
            let needed = package.needs.iter().find(|it| !local.contains_key(*it));
            if is_due && let Some(needed) = needed {
                // An automatic package serves another, which is blocked too or is the host's own.
                work.blocked
                    .extend((!package.is_automatic).then(|| blockage(name, needed)));
                continue;
            } else if is_due {
                work.install.insert(name.clone(), package.clone());
                work.upgraded.extend(own.map(|_| name.clone()));
            }
            if package.is_held && (is_due || !is_held_here) {
                work.hold.insert(name.clone());
            } else if is_held_here && !package.is_held {
                work.unhold.insert(name.clone());
            }
        }
        let is_removed = |name: &&String| {
            !wanted.contains_key(*name) && local.contains_key(*name) && !name.starts_with("snap:")
        };
        work.remove = base.keys().filter(is_removed).cloned().collect();
        Ok(work)
    }

    /// For a host that has none of these.
    pub fn installing(install: Packages) -> Self {
        Self {
            install,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Why a run of `apt-get --simulate` is not acceptable. apt may add and remove other packages than those asked for.
    pub(super) fn objection(&self, simulation: &str) -> Option<String> {
        simulation.lines().find_map(|line| {
            match Vec::from_iter(line.split(' ').take(3))[..] {
                ["Remv", name, ..] if !self.remove.contains(name) => {
                    Some(format!("apt would remove {name}"))
                }
                // An upgrade has the installed version in brackets here.
                ["Inst", name, version]
                    if hosts_own::has_package(name) && !version.starts_with('[') =>
                {
                    Some(format!("apt would install {name}, which belongs to a host"))
                }
                _ => None,
            }
        })
    }
}

fn blockage(name: &str, needed: &str) -> String {
    match name.strip_prefix("snap:") {
        Some(snap) => format!("{name} (run `snap install {snap}`)"),
        None => format!("{name} (it needs {needed}, which belongs to a host)"),
    }
}

impl Installed {
    pub(super) fn source(&self, offer: Option<&Offer>) -> Source {
        let candidate = offer.and_then(|offer| {
            let is_new = offer.candidate != offer.installed;
            offer.candidate.clone().filter(|_| is_new)
        });
        let is_close = |version: &String| {
            !self.is_held && (self.is_automatic || series(version) == series(&self.version))
        };
        let substitute = candidate.as_ref().is_some_and(is_close);
        if offer.is_some_and(|offer| offer.versions.contains(&self.version)) {
            Source::Exact { substitute }
        } else if let Some(archive) = self.archive {
            Source::Archive(archive)
        } else if substitute {
            Source::Candidate
        } else {
            Source::Nowhere(candidate)
        }
    }
}

/// Reads the output of `apt-cache policy`. A version's line is followed by one for each of its sources.
pub(super) fn offers(policy: &str) -> BTreeMap<&str, Offer> {
    let mut offers = BTreeMap::<&str, Offer>::new();
    let mut name = "";
    let mut version = "";
    let known = |text: &str| (text != "(none)").then(|| text.to_owned());
    for line in policy.lines() {
        if !line.starts_with(' ') {
            name = line.trim_end_matches(':');
        }
        let offer = offers.entry(name).or_default();
        match Vec::from_iter(line.split_whitespace())[..] {
            ["Installed:", text] => offer.installed = known(text),
            ["Candidate:", text] => offer.candidate = known(text),
            [_, super::dpkg::STATUS] => {}
            [_, address, suite, ..] if line.starts_with("       ") => {
                offer.versions.insert(version.to_owned());
                if offer.installed.as_deref() == Some(version) {
                    offer.origins.push((address.to_owned(), suite.to_owned()));
                }
            }
            _ if line.starts_with("       ") => {}
            ["***", text, ..] | [text, ..] => version = text,
            [] => {}
        }
    }
    offers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `NAME=VERSION`, with `!` for a hold and `?` for an automatic package.
    fn packages(text: &str) -> Packages {
        let package = |word: &str| {
            let (name, version) = word.split_once('=').unwrap();
            let package = Installed {
                version: version.trim_end_matches(['!', '?']).to_owned(),
                is_held: version.contains('!'),
                is_automatic: version.contains('?'),
                ..Installed::default()
            };
            (name.to_owned(), package)
        };
        text.split_whitespace().map(package).collect()
    }

    fn work(base: &str, wanted: &Packages, local: &str) -> Work {
        Work::between(&packages(base), wanted, &packages(local), |a, b| Ok(a < b)).unwrap()
    }

    #[test]
    fn a_host_gets_what_the_writer_has_changed_and_keeps_what_is_its_own() {
        let found = work(
            "dropped=1 freed=1!",
            &packages("new=1 old=2 newer=1 pinned=1! freed=1 mine=2 grub-pc=2"),
            "dropped=1 extra=1 old=1 newer=2 pinned=2 freed=1! mine=1!",
        );
        assert!(found.install.keys().eq(["new", "old", "pinned"]));
        assert!(found.upgraded.iter().eq(["old", "pinned"]));
        assert!(found.remove.iter().eq(["dropped"]));
        assert!(found.hold.iter().eq(["pinned"]) && found.unhold.iter().eq(["freed"]));
        assert!(work("a=1!", &packages("a=1! b=1"), "a=1! b=2 c=1").is_empty());
    }

    #[test]
    fn nothing_brings_a_package_that_belongs_to_a_host() {
        let mut wanted = packages("forge=1 splash=1?");
        for package in wanted.values_mut() {
            package.needs.insert("openssh-server".to_owned());
        }
        let found = work("", &wanted, "");
        assert!(found.install.is_empty() && found.blocked.len() == 1);
        assert_eq!(work("", &wanted, "openssh-server=1").install.len(), 2);

        let found = work("old=1", &Packages::new(), "old=1");
        let fine = "Inst a (1 Debian)\nInst grub-pc [1] (2 Debian)\nRemv old [1]\nConf a (1)";
        assert_eq!(found.objection(fine), None);
        assert!(found.objection("Inst resolvconf (1 Debian)").is_some());
        assert!(found.objection("Remv cloud-init [1]").is_some());
    }

    #[test]
    fn the_writers_version_is_preferred_to_a_candidate_of_its_series() {
        let policy = "searchd:\n  Installed: (none)\n  Candidate: 2.0\n  Version table:\n     2.0 500\n        500 file:/r ./ Packages\n     1.4.0 500\n        500 file:/r ./ Packages\n\
            own:\n  Installed: 1.0\n  Candidate: 1.0\n  Version table:\n *** 1.0 100\n        100 /var/lib/dpkg/status\n";
        let offers = offers(policy);
        assert!(offers["own"].versions.is_empty());
        let source = |word: &str| {
            let (name, package) = packages(word).pop_first().unwrap();
            package.source(offers.get(name.as_str()))
        };
        let newer = || Source::Nowhere(Some("2.0".to_owned()));
        assert_eq!(source("searchd=1.4.0"), Source::Exact { substitute: false });
        assert_eq!(source("searchd=2.0~rc1"), Source::Candidate);
        assert_eq!(source("searchd=1.3?"), Source::Candidate);
        assert_eq!(source("searchd=1.3"), newer());
        assert_eq!(source("searchd=2.0~rc1!"), newer());
        assert_eq!(source("own=1.1"), Source::Nowhere(None));
        assert_eq!(source("unknown=1"), Source::Nowhere(None));
    }
}
