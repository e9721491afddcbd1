//! The targets that group the app's units. One that stays enabled starts them at boot, on a standby too.

use crate::systemd::units;

/// An administrator's targets that start some of `managed`, and otherwise only `servers`.
/// One that starts anything else is left alone, and the agent reports it.
pub(super) fn find(managed: &[String], servers: &[String]) -> Vec<String> {
    find_with(managed, servers, units::property)
}

fn find_with(
    managed: &[String],
    servers: &[String],
    property: impl Fn(&str, &str) -> String,
) -> Vec<String> {
    let is_packaged = |unit: &str| units::is_packaged(&property(unit, "FragmentPath"));
    let mut taken = managed.to_vec();
    let mut next = 0;
    while let Some(unit) = taken.get(next) {
        let starters = property(unit, "WantedBy,RequiredBy");
        for target in starters
            .split_whitespace()
            .filter(|it| it.ends_with(".target"))
        {
            // The distribution starts its own targets and `postgresql.service` anyway.
            let is_covered = |other: &str| {
                taken.iter().chain(servers).any(|it| it == other)
                    || other == "postgresql.service"
                    || other.ends_with(".target") && is_packaged(other)
            };
            if !taken.iter().any(|it| it == target)
                && !is_packaged(target)
                && property(target, "Wants,Requires")
                    .split_whitespace()
                    .all(is_covered)
            {
                taken.push(target.to_owned());
            }
        }
        next += 1;
    }
    taken.split_off(managed.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The targets to disable, where each has those `Wants=`.
    fn found(targets: &[(&str, &str)]) -> Vec<String> {
        let property = |unit: &str, name: &str| {
            let all = targets.iter();
            match name {
                "FragmentPath" if unit.starts_with("shop") => format!("/etc/systemd/system/{unit}"),
                "FragmentPath" => format!("/lib/systemd/system/{unit}"),
                "Wants,Requires" => all.filter(|it| it.0 == unit).map(|it| it.1).collect(),
                _ => {
                    let starters = all.filter(|it| it.1.split(' ').any(|it| it == unit));
                    Vec::from_iter(starters.map(|it| it.0)).join(" ")
                }
            }
        };
        let managed = ["web.service", "mail.timer"].map(str::to_owned);
        find_with(&managed, &["mariadb.service".to_owned()], property)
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
}
