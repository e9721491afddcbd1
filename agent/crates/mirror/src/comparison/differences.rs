//! How one host differs from another. No IO.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use super::Description;
use super::packages::Role;
use crate::system::versions::series;

/// Its text is a clause about the host, such as "lacks the package php-gd".
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    pub item: Item,
    pub kind: DifferenceKind,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    Architecture,
    System,
    TimeZone,
    Locale(String),
    Account(String),
    Package(String),
    File(PathBuf),
}

#[derive(Clone, Debug, PartialEq)]
pub enum DifferenceKind {
    Missing,
    /// The reference lacks it, as after a failover to an incomplete host.
    Additional,
    OtherContent,
    OtherValue {
        own: String,
        reference: String,
    },
}

impl Description {
    /// What this host lacks or has otherwise comes first. `dismissed` is `[app] dismiss`.
    pub fn differences(&self, reference: &Self, dismissed: &[String]) -> Vec<Difference> {
        let mut values = vec![
            (
                Item::Architecture,
                self.architecture
                    .clone()
                    .zip(reference.architecture.clone()),
            ),
            (
                Item::System,
                self.system.clone().zip(reference.system.clone()),
            ),
            (
                Item::TimeZone,
                self.time_zone.clone().zip(reference.time_zone.clone()),
            ),
        ];
        for (name, theirs) in reference
            .packages
            .iter()
            .flatten()
            .filter(|(_, package)| package.role == Role::Chosen)
        {
            let own = self
                .packages
                .as_ref()
                .and_then(|packages| packages.get(name));
            values.push((
                Item::Package(name.clone()),
                own.map(|own| (series(&own.version), series(&theirs.version))),
            ));
        }
        let mut found = Vec::new();
        for (item, pair) in values {
            found.extend(pair.filter(|(own, reference)| own != reference).map(
                |(own, reference)| Difference {
                    item,
                    kind: DifferenceKind::OtherValue { own, reference },
                },
            ));
        }
        found.extend(self.lacks(reference).into_iter().map(|item| Difference {
            item,
            kind: DifferenceKind::Missing,
        }));
        for (path, theirs) in &reference.files {
            if self
                .files
                .get(path)
                .is_some_and(|own| own.is_some() && theirs.is_some() && own != theirs)
            {
                found.push(Difference {
                    item: Item::File(path.clone()),
                    kind: DifferenceKind::OtherContent,
                });
            }
        }
        found.extend(reference.lacks(self).into_iter().map(|item| Difference {
            item,
            kind: DifferenceKind::Additional,
        }));
        found.retain(|difference| {
            !dismissed.iter().any(|entry| {
                entry == "host" || Path::new(&difference.item.entry()).starts_with(entry)
            })
        });
        found
    }

    fn lacks(&self, other: &Self) -> Vec<Item> {
        let mut items = Vec::new();
        if let Some((own, theirs)) = self.packages.as_ref().zip(other.packages.as_ref()) {
            let wanted = theirs.iter().filter(|(name, package)| {
                matches!(package.role, Role::Chosen | Role::Recommended) && !own.contains_key(*name)
            });
            items.extend(wanted.map(|(name, _)| Item::Package(name.clone())));
        }
        let missing = other.files.iter().filter(|(path, digest)| {
            digest.is_some() && self.places.cover(path) && !self.files.contains_key(*path)
        });
        items.extend(missing.map(|(path, _)| Item::File(path.clone())));
        if let Some((own, theirs)) = self.locales.as_ref().zip(other.locales.as_ref()) {
            items.extend(BTreeSet::difference(theirs, own).cloned().map(Item::Locale));
        }
        let wanted = other.accounts.intersection(&self.places.accounts);
        items.extend(
            wanted
                .filter(|name| !self.accounts.contains(*name))
                .cloned()
                .map(Item::Account),
        );
        items
    }
}

impl Difference {
    /// Whether the app may work worse on the host than on the reference.
    pub fn is_shortcoming(&self) -> bool {
        self.kind != DifferenceKind::Additional
    }
}

impl Item {
    /// Its entry in `[app] dismiss`.
    pub(super) fn entry(&self) -> String {
        match self {
            Self::Architecture => "architecture".to_owned(),
            Self::System => "system".to_owned(),
            Self::TimeZone => "time-zone".to_owned(),
            Self::Locale(name) => format!("locale:{name}"),
            Self::Account(name) => format!("account:{name}"),
            Self::Package(name) => format!("package:{name}"),
            Self::File(path) => path.display().to_string(),
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Architecture => f.write_str("the architecture"),
            Self::System => f.write_str("the system"),
            Self::TimeZone => f.write_str("the time zone"),
            Self::Locale(name) => write!(f, "the locale {name}"),
            Self::Account(name) => write!(f, "the account {name}"),
            Self::Package(name) => write!(f, "the package {name}"),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let item = &self.item;
        match &self.kind {
            DifferenceKind::Missing => write!(f, "lacks {item}"),
            DifferenceKind::Additional => write!(f, "has {item} in addition"),
            DifferenceKind::OtherContent => write!(f, "has another {item}"),
            DifferenceKind::OtherValue { own, reference } => {
                write!(f, "has {item} {own} instead of {reference}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::Package;

    fn host(packages: &[(&str, &str, Role)], files: &[(&str, Option<&str>)]) -> Description {
        let mut host = Description {
            packages: Some(
                packages
                    .iter()
                    .map(|&(name, version, role)| {
                        (
                            name.to_owned(),
                            Package {
                                version: version.to_owned(),
                                role,
                            },
                        )
                    })
                    .collect(),
            ),
            files: files
                .iter()
                .map(|(path, digest)| (path.into(), digest.map(str::to_owned)))
                .collect(),
            ..Description::default()
        };
        host.places.directories.insert("/etc/php.d".into());
        host
    }

    #[test]
    fn an_account_is_missing_if_this_hosts_programs_name_it_too() {
        let (mut own, mut reference) = (host(&[], &[]), host(&[], &[]));
        reference
            .accounts
            .extend(["shop", "other"].map(str::to_owned));
        own.places
            .accounts
            .extend(["shop", "dynamic"].map(str::to_owned));
        assert_eq!(clauses(&own, &reference, &[]), ["lacks the account shop"]);
    }

    fn clauses(own: &Description, reference: &Description, dismissed: &[&str]) -> Vec<String> {
        let dismissed = Vec::from_iter(dismissed.iter().map(ToString::to_string));
        own.differences(reference, &dismissed)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn a_missing_package_stays_visible_when_its_host_becomes_the_reference() {
        let whole = host(
            &[
                ("php", "8.2.7", Role::Chosen),
                ("php-gd", "8.2.7", Role::Chosen),
                ("htop", "3.2", Role::Other),
            ],
            &[],
        );
        let poor = host(&[("php", "8.2.9", Role::Needed)], &[]);
        assert_eq!(clauses(&poor, &whole, &[]), ["lacks the package php-gd"]);
        assert_eq!(
            clauses(&whole, &poor, &[]),
            ["has the package php-gd in addition"]
        );
        assert!(clauses(&poor, &whole, &["package:php-gd"]).is_empty());
        let newer = host(&[("php", "8.4.1", Role::Chosen)], &[]);
        assert_eq!(
            clauses(&poor, &newer, &[]),
            ["has the package php 8.2 instead of 8.4"]
        );
    }

    #[test]
    fn only_what_both_hosts_could_read_is_compared() {
        let reference = host(
            &[("php", "8.2", Role::Chosen)],
            &[
                ("/etc/php.d/gd.ini", Some("a")),
                ("/etc/php.d/key.ini", Some("a")),
                ("/opt/side", Some("a")),
                ("/elsewhere/a.ini", Some("a")),
            ],
        );
        let own = Description {
            packages: None,
            ..host(
                &[],
                &[("/etc/php.d/key.ini", None), ("/opt/side", Some("b"))],
            )
        };
        assert_eq!(
            clauses(&own, &reference, &[]),
            ["lacks /etc/php.d/gd.ini", "has another /opt/side"]
        );
        assert!(clauses(&own, &reference, &["/etc/php.d", "/opt"]).is_empty());
        assert!(clauses(&own, &reference, &["host"]).is_empty());
    }
}
