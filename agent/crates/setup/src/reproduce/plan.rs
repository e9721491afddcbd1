//! Decides what a host lacks of a blueprint.

use std::collections::BTreeMap;

use basic_agent_mirror::blueprint::Blueprint;
use basic_agent_mirror::comparison::{Description, DifferenceKind, Item, Role};
use basic_agent_mirror::snapshot::{Images, Scope};
use basic_agent_mirror::system::{System, Work, apt};

use super::pieces::Piece;
use crate::error::{Refusal, Result};

/// Passthrough and `locale-gen` need these, whatever their role on the cluster's host.
const TOOLS: [&str; 3] = ["iproute2", "locales", "nftables"];

/// A Compose project needs the packages whose names begin with these, unless the host has an engine already.
const ENGINES: [&str; 5] = ["aardvark-dns", "apparmor", "containerd", "docker", "podman"];

pub(super) struct Facts {
    /// Set if the snapshot has the whole server: what the host lacks of its packages.
    work: Option<Work>,
    images: Option<Images>,
    lacks_engine: bool,
    description: Description,
    has_apt: bool,
    /// dpkg was interrupted, so some of its packages may be only unpacked.
    is_unfinished: bool,
}

impl Facts {
    pub(super) fn gather(blueprint: &Blueprint, scope: &Scope) -> Result<Self> {
        let has_apt = apt::is_present();
        let images = scope.images.clone();
        let work = scope
            .system
            .as_ref()
            .map(|system| system.work_after(&System::default()));
        Ok(Self {
            work: work.transpose()?,
            lacks_engine: images
                .as_ref()
                .is_some_and(|images| !images.engine.exists()),
            images,
            description: Description::like(&blueprint.description)?,
            has_apt,
            is_unfinished: has_apt && apt::is_unfinished()?,
        })
    }
}

/// Returns the pieces in their order, or all that cannot be reproduced. No IO.
pub(super) fn decide(
    blueprint: &Blueprint,
    facts: &Facts,
    dismissed: &[String],
) -> Result<Vec<Piece>, Vec<Refusal>> {
    let mut refusals = Vec::new();
    let mut locales = Vec::new();
    let mut time_zone = None;
    for difference in facts
        .description
        .differences(&blueprint.description, dismissed)
    {
        let refusal = |next| Refusal::new(format!("this host {difference}"), next);
        match (&difference.item, &difference.kind) {
            (Item::Architecture | Item::System, _) => refusals.push(refusal(
                "use a host like the cluster's, because the app's compiled files are copied",
            )),
            (Item::Package(_), DifferenceKind::OtherValue { .. }) => {
                refusals.push(refusal("install the cluster's version, or remove this one"));
            }
            (Item::TimeZone, DifferenceKind::OtherValue { reference, .. }) => {
                time_zone = Some(Piece::TimeZone(reference.clone()));
            }
            (Item::Locale(name), DifferenceKind::Missing) => locales.push(name.clone()),
            _ => {}
        }
    }
    let mut packages = BTreeMap::new();
    for (name, package) in blueprint.description.packages.iter().flatten() {
        let is_here = facts
            .description
            .packages
            .as_ref()
            .is_some_and(|own| own.contains_key(name));
        let is_engine = facts.lacks_engine && ENGINES.iter().any(|start| name.starts_with(start));
        if !is_here
            && (package.role != Role::Other || is_engine || TOOLS.contains(&name.as_str()))
            && !dismissed.contains(&format!("package:{name}"))
        {
            packages.insert(name.clone(), package.clone());
        }
    }
    if !packages.is_empty() && !facts.has_apt {
        let listed = Vec::from_iter(
            packages
                .iter()
                .map(|(name, package)| format!("{name} {}", package.version)),
        );
        refusals.push(Refusal::new(
            format!("this host has no apt, and lacks {}", listed.join(", ")),
            "install those, and repeat the command",
        ));
    }
    for blocked in facts.work.iter().flat_map(|work| &work.blocked) {
        refusals.push(Refusal::new(
            format!("this host lacks {blocked}"),
            "install that yourself, or add \"package:NAME\" to the cluster's [app] dismiss; then repeat the command",
        ));
    }
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let mut pieces = Vec::new();
    if let Some(work) = &facts.work {
        pieces.push(Piece::Retain(blueprint.trees));
        if facts.has_apt && (!work.is_empty() || facts.is_unfinished) {
            let chosen = work
                .install
                .iter()
                .filter(|(_, package)| !package.is_automatic);
            pieces.push(Piece::ServerPackages {
                index: blueprint.trees,
                chosen: chosen.map(|(name, _)| name.clone()).collect(),
                count: work.install.len(),
            });
        }
    } else {
        if !packages.is_empty() || facts.is_unfinished {
            pieces.extend([
                Piece::PackageSources(blueprint.package_sources),
                Piece::Packages(packages),
            ]);
        }
        pieces.extend((!locales.is_empty()).then_some(Piece::Locales(locales)));
        pieces.extend(time_zone);
        // The packages have made their own accounts by then.
        pieces.push(Piece::Accounts {
            users: blueprint.users.clone(),
            groups: blueprint.groups.clone(),
        });
    }
    pieces.push(Piece::Files {
        server_settings: blueprint.server_settings,
        trees: blueprint.trees,
        directories: blueprint.directories,
    });
    pieces.extend(facts.images.clone().map(Piece::Images));
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn server() -> Value {
        json!({"architecture": "x86_64", "system": "debian 13", "time_zone": "Asia/Tokyo", "locales": ["de_DE.utf8"],
            "packages": {"php-gd": {"version": "8.4", "role": "chosen"}, "openssh-server": {"version": "10.0", "role": "other"}}})
    }

    fn plan(own: Value, has_apt: bool) -> Result<Vec<Piece>, Vec<Refusal>> {
        let index = json!({"digest": "0".repeat(64), "size": 0});
        let blueprint = json!({"description": server(), "users": {}, "groups": {}, "enabled": [],
            "trees": index, "package_sources": index, "server_settings": index, "directories": index});
        decide(
            &from_value(blueprint).unwrap(),
            &Facts {
                description: from_value(own).unwrap(),
                has_apt,
                work: None,
                images: None,
                lacks_engine: false,
                is_unfinished: false,
            },
            &[],
        )
    }

    #[test]
    fn an_empty_host_gets_the_apps_packages_and_a_second_attempt_skips_what_is_done() {
        let pieces = plan(
            json!({"time_zone": "UTC", "locales": [], "packages": {}}),
            true,
        )
        .unwrap();
        assert!(
            matches!(&pieces[..], [Piece::PackageSources(_), Piece::Packages(packages), Piece::Locales(_), Piece::TimeZone(_), _, _] if packages.keys().eq(["php-gd"]))
        );
        assert!(matches!(
            plan(server(), false).unwrap()[..],
            [Piece::Accounts { .. }, Piece::Files { .. }]
        ));
    }

    #[test]
    fn all_that_cannot_be_reproduced_is_refused_at_once() {
        assert_eq!(
            plan(
                json!({"architecture": "aarch64", "system": "rocky 9"}),
                false
            )
            .unwrap_err()
            .len(),
            3
        );
    }
}
