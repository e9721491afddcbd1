//! The safe defaults, and what an upgrade from the earlier ones keeps and changes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::Given;
use crate::{Auth, KEYS_FILE_NAME, LiveConfig, Loaded, upgrade};

const SQLITE: &str = "[database]\nurl = 'sqlite:app.db'\n";
const LAUNCHED: &str = "[app]\ncommand = ['shop']\n";
const JOB: &str = "[jobs.report]\ncommand = ['report']\n";

/// A node whose data directory is the directory of its file.
fn node(file: &str) -> Given {
    let given = Given::nothing().file(file);
    let data_dir = given.dir.path().display().to_string();
    given.flag("--data-dir", &data_dir)
}

/// A node on which an earlier release has run.
fn earlier_node(file: &str) -> Given {
    let given = node(file);
    fs::write(given.dir.path().join(KEYS_FILE_NAME), "").unwrap();
    given
}

fn text(given: &Given) -> String {
    fs::read_to_string(given.sources.file.as_ref().unwrap()).unwrap()
}

fn is_per_node(given: &Given) -> bool {
    given.load().unwrap().config.database.is_per_node()
}

fn is_closed(loaded: &Loaded) -> bool {
    loaded.config.access.auth == Auth::Accounts
}

#[test]
fn the_api_is_closed_and_the_topology_is_primary() {
    let loaded = node(&format!("{LAUNCHED}{SQLITE}")).load().unwrap();
    assert!(is_closed(&loaded) && loaded.config.database.require_majority);
    assert!(loaded.config.database.replicates_pages());
}

#[test]
fn where_primary_is_impossible_the_refusal_names_the_other_choices() {
    for url in [
        "sqlite:app.db",
        "postgres://a@127.0.0.1/b",
        "postgres://a@db.example.org/b",
    ] {
        let file = format!("[database]\nurl = '{url}'\n");
        let problems = node(&file).problems().concat();
        assert!(problems.contains("topology"), "{problems}");
        assert!(is_per_node(&node(&format!("{file}topology = 'per-node'"))));
    }
}

#[test]
fn only_writes_anywhere_can_do_without_a_majority() {
    let file = format!("{SQLITE}topology = 'per-node'\nrequire_majority = false\n");
    assert!(node(&file).problems().concat().contains("anywhere"));
    let config = node(&format!("{file}writes = 'anywhere'")).config();
    assert!(!config.database.require_majority);
}

#[test]
fn an_api_for_other_hosts_needs_a_named_choice() {
    let exposed = "[api]\nlisten = '0.0.0.0:9401'\n";
    assert!(node(exposed).problems().concat().contains("no TLS"));
    assert!(is_closed(
        &node(&format!("{exposed}auth = 'accounts'")).load().unwrap()
    ));
    let insecure = node(exposed).flag("--insecure", "true");
    assert_eq!(insecure.config().access.auth, Auth::Auto);
    assert!(is_closed(
        &node("").flag("--insecure", "true").load().unwrap()
    ));
}

#[test]
fn a_command_gets_root_only_by_name_or_beside_an_app_that_has_it() {
    for (app, table, is_accepted) in [
        ("", JOB, false),
        ("[app]\nunit = 'shop'\n", JOB, false),
        ("", "[services.worker]\ncommand = ['work']\n", false),
        ("", "[services.worker]\nunit = 'work'\n", true),
        ("", &format!("{JOB}user = 'root'"), true),
        ("[app]\nuser = 'shop'\n", JOB, true),
        (LAUNCHED, JOB, true),
    ] {
        let given = node(app);
        let live = LiveConfig::new(given.load().unwrap()).with_root(true);
        let given = given.file(format!("{app}{table}"));
        let started = given.load().unwrap().refuse_root_commands();
        assert_eq!(started.is_ok(), is_accepted, "{app}{table}");
        assert_eq!(live.reread().is_ok(), is_accepted, "{app}{table}");
    }
}

#[test]
fn an_upgrade_writes_the_earlier_choices_and_keeps_the_rest_of_the_file() {
    let file = format!(
        "# Ours.\n[api]\nauth = \"auto\" # As given.\n{SQLITE}require_majority = false\n{JOB}"
    );
    let given = earlier_node(&file);
    let path = given.sources.file.clone().unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    let loaded = given.load().unwrap();
    assert!(is_per_node(&given) && is_closed(&loaded) && loaded.refuse_root_commands().is_ok());

    assert!(loaded.write_upgrade(true).unwrap());
    let expected = format!(
        "# Ours.\n[api]\nauth = \"accounts\" # As given.\n{SQLITE}require_majority = true\ntopology = \"per-node\"\n{JOB}user = \"root\"\n"
    );
    assert_eq!(text(&given), expected);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    assert!(!given.load().unwrap().write_upgrade(true).unwrap());
}

#[test]
fn a_converted_node_keeps_its_topology_and_may_open_its_api() {
    let given = earlier_node(&format!("{LAUNCHED}{SQLITE}"));
    given.load().unwrap().mark_upgraded().unwrap();
    let given = given.file(format!("api.auth = 'auto'\n{LAUNCHED}{SQLITE}"));
    assert!(is_per_node(&given) && !is_closed(&given.load().unwrap()));
}

#[test]
fn a_new_node_is_never_taken_for_an_earlier_one() {
    let given = node(&format!("{LAUNCHED}{SQLITE}"));
    given.load().unwrap().mark_upgraded().unwrap();
    fs::write(given.dir.path().join(KEYS_FILE_NAME), "").unwrap();
    assert!(!is_per_node(&given));
}

#[test]
fn settings_that_cannot_be_rewritten_are_converted_in_memory() {
    let given = earlier_node("").environment(&[
        ("BASIC_AGENT_DATABASE_URL", "sqlite:app.db"),
        ("BASIC_AGENT_API_AUTH", "auto"),
    ]);
    assert!(given.load().unwrap().write_upgrade(false).is_err());
    assert!(is_per_node(&given) && is_closed(&given.load().unwrap()));
}

#[test]
fn both_sides_of_a_partition_go_on_writing_where_they_did() {
    let given = earlier_node(&format!("{SQLITE}writes = 'anywhere'"));
    assert!(!given.config().database.require_majority);
}

#[test]
fn the_settings_of_a_backup_keep_their_topology() {
    let mut settings = format!("[app]\nunit = 'shop'\n{SQLITE}{JOB}")
        .parse()
        .unwrap();
    upgrade::convert_copy(&mut settings);
    let given = node(&settings.to_string());
    assert!(is_per_node(&given) && given.load().unwrap().refuse_root_commands().is_ok());
}

#[test]
fn a_copy_whose_only_sign_of_root_is_another_jobs_user_keeps_its_jobs() {
    let other = "[jobs.other]\ncommand = ['true']\nschedule = '@daily'\nuser = 'nobody'\n";
    let mut settings = format!("{JOB}\n{other}").parse().unwrap();
    upgrade::convert_copy(&mut settings);
    let loaded = node(&settings.to_string()).load().unwrap();
    assert!(loaded.refuse_root_commands().is_ok());
    assert_eq!(settings["jobs"]["other"]["user"].as_str(), Some("nobody"));
}
