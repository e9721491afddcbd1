//! Decides what a set-up does to the host's units. No IO.

use super::facts::Facts;
use crate::error::Refusal;
use crate::host::Enablement;
use crate::steps::{Barrier, MaskUnits, MaskedUnit, TakeUnits, TakenUnit};
use crate::systemd::service;
use crate::systemd::units::{MYSQL_UNITS, is_packaged};

pub(super) struct UnitChanges {
    pub(super) app: TakeUnits,
    pub(super) servers: MaskUnits,
    /// Other services that stop with those, and must run again afterwards.
    pub(super) bystanders: Vec<String>,
}

/// `app` are the units that the agent will start, and `servers` those that it replaces.
pub(super) fn decide(
    facts: &Facts,
    app: &[String],
    servers: &[String],
) -> Result<UnitChanges, Vec<Refusal>> {
    let app = with_targets(facts, app, servers);
    let dependents = running_dependents(facts, &[&app, servers].concat());
    // Starting a target would also start the app, on a standby too.
    let mut bystanders = dependents.clone();
    bystanders.retain(|it| !it.ends_with(".target"));

    let mut refusals = Vec::new();
    for unit in app.iter().chain(&bystanders) {
        let bound_to = facts.unit(unit).bound_to;
        if let Some(server) = servers.iter().find(|it| is_among(facts, it, &bound_to)) {
            refusals.push(Refusal::new(
                format!("{unit} cannot run without {server}, whose server the agent would run"),
                format!("change BindsTo= or Requisite= to Requires= in {unit}"),
            ));
        }
    }
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let taken = |name: &String| {
        let unit = facts.unit(name);
        TakenUnit {
            name: name.clone(),
            was_running: unit.is_running,
            was_enabled: unit.enablement == Enablement::Enabled,
        }
    };
    let masked = |name: &String| MaskedUnit {
        name: name.clone(),
        was_running: facts.unit(name).is_running,
        barrier: barrier(facts, name, &app),
    };
    // systemd refuses to stop a unit that does not exist.
    let existing = app.iter().filter(|it| facts.unit(it).is_loaded);
    Ok(UnitChanges {
        app: TakeUnits {
            units: existing.map(taken).collect(),
            dependents,
            keeps_running: false,
        },
        servers: MaskUnits {
            units: servers.iter().map(masked).collect(),
            added_server: None,
        },
        bystanders,
    })
}

/// For a node whose agent runs the `app` already. Also returns the other services that stop with the `servers`.
pub(crate) fn of_added_server(
    facts: &Facts,
    app: &[String],
    servers: &[String],
) -> Result<(MaskUnits, Vec<String>), Vec<Refusal>> {
    let masks = decide(facts, app, servers)?.servers;
    // Starting a unit that needs the app would start the app, on a standby too.
    let with_app = running_dependents(facts, app);
    let mut dependents = running_dependents(facts, servers);
    dependents.retain(|unit| {
        !unit.ends_with(".target") && !app.contains(unit) && !with_app.contains(unit)
    });
    Ok((masks, dependents))
}

/// Adds an administrator's targets that start some of `managed`, and otherwise only `servers`. One that stayed enabled
/// would start the app at boot, on a standby too. One that starts anything else is left alone, and the agent reports it.
fn with_targets(facts: &Facts, managed: &[String], servers: &[String]) -> Vec<String> {
    let is_distributions = |name: &str| is_packaged(&facts.unit(name).fragment);
    let mut taken = managed.to_vec();
    let mut next = 0;
    while let Some(name) = taken.get(next) {
        let unit = facts.unit(name);
        let starters = unit.wanted_by.into_iter().chain(unit.required_by);
        for name in starters.filter(|it| it.ends_with(".target")) {
            // The distribution starts its own targets and `postgresql.service` anyway.
            let is_covered = |other: &String| {
                taken.contains(other)
                    || servers.contains(other)
                    || other == "postgresql.service"
                    || other.ends_with(".target") && is_distributions(other)
            };
            let target = facts.unit(&name);
            if !taken.contains(&name)
                && !is_distributions(&name)
                && target.wants.iter().chain(&target.requires).all(is_covered)
            {
                taken.push(name);
            }
        }
        next += 1;
    }
    taken
}

/// The running units that systemd stops with these.
fn running_dependents(facts: &Facts, units: &[String]) -> Vec<String> {
    let mut stopped = units.to_vec();
    let mut next = 0;
    while let Some(name) = stopped.get(next) {
        let is_other_target = next >= units.len() && name.ends_with(".target");
        for dependent in facts.unit(name).dependents {
            let is_new = !stopped.contains(&dependent) && dependent != service::UNIT;
            if is_new && !is_other_target && facts.unit(&dependent).is_running {
                stopped.push(dependent);
            }
        }
        next += 1;
    }
    stopped.split_off(units.len())
}

fn barrier(facts: &Facts, server: &String, managed: &[String]) -> Barrier {
    let unit = facts.unit(server);
    let requires_it = |other: &String| is_among(facts, server, &facts.unit(other).requires);
    let is_required = managed.iter().any(requires_it)
        || (unit.required_by.iter()).any(|other| !MYSQL_UNITS.contains(&other.as_str()));
    if is_required || unit.fragment.starts_with("/etc") {
        return Barrier::DropIn;
    }
    // MariaDB's package stops `mysql.service` before an upgrade, and fails if that leads to a mask.
    let mut names = unit.names;
    names.retain(|name| name != server && !facts.linked_aliases.contains(name));
    names.push(server.clone());
    Barrier::Masks(names)
}

/// Whether a list has a unit under any of its names.
fn is_among(facts: &Facts, unit: &String, list: &[String]) -> bool {
    list.contains(unit)
        || facts
            .unit(unit)
            .names
            .iter()
            .any(|name| list.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::recorded::RecordedHost;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn facts_of(mut host: RecordedHost) -> Facts {
        let mut facts = Facts::default();
        let units = names("web.service mail.timer mariadb.service");
        facts.find_units(&mut host, units).unwrap();
        facts
    }

    /// The targets to disable, where each has those `Wants=`.
    fn found(targets: &[(&str, &str)]) -> Vec<String> {
        let mut host = RecordedHost::default();
        for (target, wanted) in targets {
            host.add_unit(target, !target.starts_with("shop")).wants = names(wanted);
            for name in names(wanted) {
                let unit = host.add_unit(&name, !name.starts_with("shop"));
                unit.wanted_by.push((*target).to_owned());
            }
        }
        let managed = names("web.service mail.timer");
        with_targets(&facts_of(host), &managed, &names("mariadb.service")).split_off(2)
    }

    #[test]
    fn a_target_is_taken_over_only_if_nothing_else_needs_it() {
        let only_app = "web.service mail.timer mariadb.service network-online.target";
        assert_eq!(found(&[("shop.target", only_app)]), ["shop.target"]);
        assert!(found(&[("shop.target", "web.service nginx.service")]).is_empty());
        assert!(found(&[("multi-user.target", "web.service")]).is_empty());
        let nested = [
            ("shop.target", "shop-web.target shop-mail.target"),
            ("shop-web.target", "web.service"),
            ("shop-mail.target", "mail.timer"),
        ];
        assert_eq!(
            found(&nested),
            ["shop-web.target", "shop-mail.target", "shop.target"]
        );
    }

    #[test]
    fn every_unit_that_is_bound_to_a_server_is_refused_at_once() {
        let mut host = RecordedHost::default();
        let server = host.add_unit("mariadb.service", true);
        server.names.push("mysql.service".to_owned());
        server.dependents = names("web.service report.service");
        host.add_unit("web.service", false).bound_to = names("mysql.service");
        host.add_unit("report.service", false).bound_to = names("mariadb.service");
        let decided = decide(
            &facts_of(host),
            &names("web.service"),
            &names("mariadb.service"),
        );
        assert_eq!(decided.err().unwrap().len(), 2);
    }
}
