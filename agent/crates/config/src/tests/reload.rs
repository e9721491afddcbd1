//! Reloads and cluster-wide settings.

use super::Given;
use crate::schema::FAMILIES;
use crate::{Fault, KEYS, LiveConfig};

#[test]
fn a_key_that_needs_a_restart_keeps_its_value_and_is_listed_until_reverted() {
    let given = Given::nothing().file("[proxy]\nworkers = 1");
    let first = LiveConfig::new(given.load().unwrap());
    let given =
        given.file("[proxy]\nworkers = 2\nbody_timeout = '5s'\n[routes.'/a']\n[collections.c]");
    let second = first.reread().unwrap().reread().unwrap();
    assert_eq!(
        second.changed_since(&first),
        ["[proxy] body_timeout", "[routes.\"/a\"]"]
    );
    assert_eq!(
        second.restart_required(),
        ["[collections.c]", "[proxy] workers"]
    );
    assert_eq!(second.config().proxy.workers, 1);
    let _given = given.file("[proxy]\nworkers = 1");
    let third = second.reread().unwrap();
    assert!(third.restart_required().is_empty());
    assert_eq!(third.config(), first.config());
}

#[test]
fn local_settings_override_shared_ones_and_are_not_read_again_for_them() {
    let given = Given::nothing()
        .file("[routes.'/a']")
        .flag("--set", "app.probes_up=3");
    let live = LiveConfig::new(given.load().unwrap());
    let _given = given.file("[half-edited");
    let live = live
        .with_shared(b"[app]\nprobes_up = 7\nprobes_down = 7\n[routes.'/a']\nhash = 'path'")
        .unwrap();
    let config = live.config();
    assert_eq!((config.app.probes_up, config.app.probes_down), (3, 7));
    assert_eq!(config.routes["/a"].hash, None);
    assert_eq!(live.overridden(), ["[app] probes_up", "[routes.\"/a\"]"]);
}

#[test]
fn no_file_or_command_can_be_set_cluster_wide() {
    let live = LiveConfig::new(Given::nothing().load().unwrap());
    let plain = KEYS
        .iter()
        .map(|key| (format!("[{}]", key.id().table), key));
    let named = FAMILIES.into_iter().flat_map(|family| {
        family
            .keys
            .iter()
            .map(|key| (family.header(family.example), key))
    });
    for (header, key) in plain.chain(named) {
        let name = key.id().name;
        if ["file", "dir", "command", "tls_", "access_log", "env"]
            .iter()
            .any(|word| name.contains(word))
        {
            let errors = live
                .check_shared(format!("{header}\n{name} = 'x'").as_bytes())
                .expect_err(name);
            assert!(
                errors
                    .problems()
                    .iter()
                    .any(|problem| problem.fault == Fault::LocalOnly),
                "{errors}"
            );
        }
    }
}

#[test]
fn deployments_jobs_and_services_change_in_place_unless_the_agent_was_built_for_them() {
    let needs_restart = |before: &str, after: &str| {
        let given = Given::nothing().file(before);
        let first = LiveConfig::new(given.load().unwrap());
        let _given = given.file(format!("{before}\n{after}"));
        let second = first.reread().unwrap();
        assert_ne!(
            second.changed_since(&first).is_empty(),
            second.restart_required().is_empty()
        );
        !second.restart_required().is_empty()
    };
    let job = "[jobs.a]\ncommand = ['true']";
    let service = "[services.s]\ncommand = ['true']";
    assert!(!needs_restart(job, "schedule = '@daily'"));
    assert!(!needs_restart(job, service));
    assert!(!needs_restart(service, "health = 'http://127.0.0.1:7000/'"));
    assert!(!needs_restart(
        "[app]\ncommand = ['true']",
        "[deploy]\nupdate = ['true']"
    ));
    assert!(needs_restart(service, "ports = ['7000']"));
    assert!(needs_restart("", job));
}
