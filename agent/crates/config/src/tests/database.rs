//! `[database]`: defaults, sources, and passwords that stay hidden.

use std::time::Duration;

use super::super::{Topology, Writes};
use super::Given;

#[test]
fn variables_set_keys_and_the_rest_have_defaults() {
    let database = Given::nothing()
        .environment(&[
            ("BASIC_AGENT_DATABASE_URL", "sqlite:app.db"),
            ("BASIC_AGENT_DATABASE_TOPOLOGY", "per-node"),
            ("BASIC_AGENT_DATABASE_EXCLUDE", "cache_*, jobs"),
        ])
        .config()
        .database;
    assert_eq!(database.url.unwrap().expose(), "sqlite:app.db");
    assert_eq!(database.exclude, ["cache_*", "jobs"]);
    assert_eq!(database.topology, Topology::PerNode);
    assert_eq!(database.writes, Writes::Preferred);
    assert_eq!(database.apply_wait, Duration::from_secs(1));
    assert!(database.require_majority);
}

#[test]
fn a_password_is_never_shown_but_is_kept_in_a_written_file() {
    for (url, shown) in [
        ("mysql://u:XYZ@h:3306/d", "mysql://u:***@h:3306/d"),
        ("mysql://u:XYZ@/:?#XYZ@h/d", "mysql://u:***@h/d"),
        ("mysql://u@srv:XYZ@h/d", "mysql://u@srv:***@h/d"),
        ("mysql://u:XYZpwd=XYZ@h/d", "mysql://u:***"),
        ("mysql://u:XYZ/d", "mysql://u:***"),
        ("u://XYZ@tcp(h:1)/d?a=b", "u:***@tcp(h:1)/d?a=b"),
        (
            "postgres://h:1/d?password=XYZ",
            "postgres://h:1/d?password=***",
        ),
        ("postgres://h:1/d?password=XYZ@XYZ", "postgres://h:***"),
        ("host=h Password = 'XYZ XYZ'", "host=h Password =***"),
        ("mysql://u@h:3306/d", "mysql://u@h:3306/d"),
        ("sqlite:a@b.db", "sqlite:a@b.db"),
    ] {
        let given = Given::nothing().flag("--set", &format!("database.url={url}"));
        let given = given.flag("--topology", "per-node");
        if url.parse::<basic_database_types::DatabaseUrl>().is_err() {
            let problems = given.problems().concat();
            assert!(
                problems.contains(shown) && !problems.contains("XYZ"),
                "{problems}"
            );
            continue;
        }
        let loaded = given.load().unwrap();
        assert_eq!(loaded.to_json(false)["database"]["url"], shown);
        let all = format!("{loaded:?} {:?} {}", given.sources, loaded.to_toml(true));
        assert!(!all.contains("XYZ"), "{all}");
        let written = Given::nothing().file(loaded.to_file()).config();
        assert_eq!(written.database.url.unwrap().expose(), url);
    }
}

#[test]
fn diagnostics_hide_the_password() {
    for given in [
        Given::nothing().file("[database]\nurl = \"mysql://u:XYZ@h/d\\n\""),
        Given::nothing().file("[database]\nurl = mysql://u:XYZ@h/d"),
        Given::nothing().flag("--set", "url=mysql://u:XYZ@h/d"),
        Given::nothing().flag("--set", "database.url mysql://u:XYZ@h/d?a=b"),
    ] {
        let problems = given.problems().concat();
        assert!(!problems.contains("XYZ"), "{problems}");
    }
}

#[test]
fn only_a_relay_has_further_addresses() {
    let given = |rest: &str| {
        Given::nothing().file(format!("[database]\nurl = 'mysql://u@127.0.0.1/d'\n{rest}"))
    };
    let primary = "topology = 'primary'\ndata_dir = '/d'";
    let config = given(&format!("{primary}\nlisten = ['*:3306']")).config();
    let listen = &config.database.server.unwrap().listen;
    assert_eq!(listen, &[std::net::SocketAddr::from(([0; 4], 3306))]);
    for rest in [
        "topology = 'shared'\nlisten = ['10.0.0.1:3306']",
        "topology = 'shared'\n[redis]\nlisten = ['10.0.0.1:6379']",
        &format!("{primary}\nlisten = ['10.0.0.1']"),
        &format!("{primary}\nlisten = ['10.0.0.1:0']"),
    ] {
        let problems = given(rest).problems().concat();
        assert!(problems.contains("10.0.0.1"), "{problems}");
    }
}

const FIRST_SERVER: &str = "[database]\nurl = \"mysql://agent@127.0.0.1:3306/shop\"\n\
    topology = \"primary\"\ndata_dir = \"/var/lib/mysql\"\n";
const FURTHER_SERVER: &str = "[databases.scores]\nurl = \"postgres://agent:XYZ@127.0.0.1:5432/scores\"\n\
    data_dir = \"/var/lib/scores\"\n";

#[test]
fn a_further_server_survives_a_written_file_and_hides_its_password() {
    let given = Given::nothing().file(format!("{FIRST_SERVER}{FURTHER_SERVER}"));
    let loaded = given.load().unwrap();
    let shown = format!(
        "{loaded:?} {} {}",
        loaded.to_toml(true),
        loaded.to_json(false)
    );
    assert!(shown.contains("/var/lib/scores") && !shown.contains("XYZ"));
    let written = Given::nothing().file(loaded.to_file()).load().unwrap();
    assert_eq!(written.to_file(), loaded.to_file());
    assert!(written.to_file().contains("agent:XYZ@127.0.0.1:5432"));
}

#[test]
fn a_further_server_is_local_and_shares_nothing_with_the_first() {
    let both = format!("{FIRST_SERVER}{FURTHER_SERVER}");
    for (old, new, expected) in [
        (FIRST_SERVER, "", "unless [database] has a server"),
        (":5432", ":3306", "of its own"),
        ("/var/lib/scores", "/var/lib/mysql/scores", "of its own"),
        ("127.0.0.1:5432", "10.0.0.1:5432", "a loopback address"),
        ("data_dir = \"/var/lib/scores\"", "", "data directory"),
        (
            "[databases.scores]",
            "[databases.scores]\ntopology = \"shared\"",
            "only topology",
        ),
    ] {
        let problems = Given::nothing().file(both.replace(old, new)).problems();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains(expected), "{problems:?}");
    }
}

#[test]
fn a_further_server_runs_from_the_image_of_a_service_of_its_own() {
    let project = format!(
        "compose.directory = '/srv'\napp.container = 'web'\nservices.mail.container = 'mail'\n\
        {FIRST_SERVER}container = 'db'\n{FURTHER_SERVER}container = 'pg'\n"
    );
    let loaded = Given::nothing().file(project.clone()).load().unwrap();
    let written = Given::nothing().file(loaded.to_file()).load().unwrap();
    for settings in [loaded.config, written.config] {
        let compose = settings.compose.as_ref().unwrap();
        assert_eq!(Vec::from_iter(compose.database_services()), ["db", "pg"]);
        assert_eq!(compose.further_database_of("pg"), Some("scores"));
        assert_eq!(compose.further_database_of("db"), None);
        let own = settings.further_database("scores").unwrap();
        let image = crate::ComposeConfig::image_directory(&settings.node.data_dir, "pg");
        let program = image.join("server").display().to_string();
        assert_eq!(own.database.server.unwrap().command.words(), [program]);
    }
    for (old, new, expected) in [
        ("'pg'", "'db'", "only one container key"),
        ("'pg'", "'web'", "only one container key"),
        ("'pg'", "'mail'", "only one container key"),
        ("'pg'", "'pg'\ncommand = ['postgres']", "with a command"),
        ("container = 'db'", "", "has a container too"),
    ] {
        let problems = Given::nothing().file(project.replace(old, new)).problems();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains(expected), "{problems:?}");
    }
}
