//! What a change restarts on a host. No IO.

use std::collections::BTreeSet;
use std::path::Path;

use basic_agent_config::Config;
use toml_edit::DocumentMut;

use super::edits::Edit;
use crate::systemd::service::JOB_SANDBOX;

/// What `ProtectSystem=yes` keeps read-only.
const PROTECTED: [&str; 3] = ["/usr", "/boot", "/efi"];

/// Whether the `installed` drop-in of the agent's unit denies something that the `wanted` one allows.
pub(super) fn needs_new_sandbox(installed: &str, wanted: &str, has_jobs: bool) -> bool {
    let has = |line: &str| installed.lines().any(|own| own == line);
    let is_open = has("ProtectSystem=yes") && has("ProtectHome=no");
    let is_needless = |line: &str| match line.strip_prefix("ReadWritePaths=\"") {
        Some(path) => {
            is_open
                && !PROTECTED
                    .iter()
                    .any(|tree| Path::new(path.trim_matches(['-', '"'])).starts_with(tree))
        }
        None => is_open && !has_jobs && JOB_SANDBOX.lines().any(|own| own == line),
    };
    let mut settings = wanted
        .lines()
        .filter(|line| !line.starts_with('#') && line.contains('='));
    settings.any(|line| !has(line) && !is_needless(line))
}

/// The plan's line for a change that restarts the agent.
pub(super) fn with_agent(settings: &Config) -> String {
    let parts = [
        (settings.database.server.is_some(), "the database server"),
        (settings.redis.is_some(), "Redis"),
        (
            settings.launches_processes(),
            "what runs here of the app, the services and the jobs",
        ),
    ];
    let restarted = Vec::from_iter(
        parts
            .into_iter()
            .filter_map(|(exists, name)| exists.then_some(name)),
    );
    if restarted.is_empty() {
        return "nothing else restarts".to_owned();
    }
    format!("that restarts {}", restarted.join(", "))
}

/// The plan's line for a change that the running agent applies.
pub(super) fn in_place(changed: &[Edit], old: &DocumentMut, new: &DocumentMut) -> String {
    let mut lines = BTreeSet::new();
    for edit in changed.iter().filter(|edit| edit.field() != "health") {
        let (table, noun, name) = match &edit.key[..] {
            [table, name, ..] if table == "services" => (table, "service", name),
            [table, name, ..] if table == "jobs" => (table, "job", name),
            _ => continue,
        };
        let has_it = |settings: &DocumentMut| {
            settings
                .get(table)
                .is_some_and(|all| all.get(name).is_some())
        };
        lines.insert(match (has_it(old), has_it(new)) {
            (false, _) => format!("the {noun} {name} is added"),
            (_, false) => format!("the {noun} {name} stops"),
            _ => format!("the {noun} {name} restarts if it is running here"),
        });
    }
    if lines.is_empty() {
        return "nothing restarts".to_owned();
    }
    format!(
        "{}, and nothing else restarts",
        Vec::from_iter(lines).join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configure::edits::{difference, parse};

    #[test]
    fn a_sandbox_is_replaced_only_if_it_denies_something() {
        let open = "ProtectSystem=yes\nProtectHome=no\n";
        assert!(!needs_new_sandbox(
            open,
            "ReadWritePaths=\"/srv/backups\"",
            false
        ));
        assert!(needs_new_sandbox(
            "",
            "ReadWritePaths=\"/srv/backups\"",
            false
        ));
        assert!(needs_new_sandbox(
            open,
            "ReadWritePaths=\"/usr/share/app\"",
            false
        ));
        assert!(!needs_new_sandbox(open, JOB_SANDBOX, false));
        assert!(needs_new_sandbox(open, JOB_SANDBOX, true));
    }

    #[test]
    fn the_plan_names_the_tasks_that_a_change_concerns() {
        let old = parse("[services.a]\nunit = 'a'").unwrap();
        let line = |new: &str| {
            let new = parse(new).unwrap();
            in_place(&difference(&old, &new), &old, &new)
        };
        assert_eq!(
            line("[services.a]\nunit = 'a'\nhealth = 'http://x/'"),
            "nothing restarts"
        );
        assert!(line("[services.a]\nunit = 'b'").starts_with("the service a restarts"));
        assert!(
            line("[jobs.j]\ncommand = 'j'").starts_with("the job j is added, the service a stops")
        );
    }
}
