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
