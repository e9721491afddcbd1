//! What follows from `[database] topology`.

use super::super::{DatabaseConfig, Topology};
use super::Given;

const SQLITE: &str = "url = 'sqlite:app.db'";
const POSTGRES: &str = "url = 'postgres://agent@127.0.0.1:5432/app'";

fn load(database: &str) -> DatabaseConfig {
    let given = Given::nothing().file(format!("[database]\n{database}"));
    given.config().database
}

fn kinds(database: &DatabaseConfig) -> Vec<&'static str> {
    let all = [
        ("per-node", database.is_per_node()),
        ("shared", database.is_shared()),
        ("primary", database.is_primary()),
        ("server", database.server.is_some()),
        ("pages", database.replicates_pages()),
    ];
    let holding = all.into_iter().filter(|(_, holds)| *holds);
    holding.map(|(kind, _)| kind).collect()
}

#[test]
fn a_topology_applies_only_with_a_url() {
    let server = "'primary'\ndata_dir = '/srv/db'";
    for (url, given, topology, expected) in [
        ("", "'per-node'", Topology::PerNode, ""),
        ("", "'shared'", Topology::Shared, ""),
        ("", "'primary'", Topology::Primary, ""),
        (SQLITE, "'per-node'", Topology::PerNode, "per-node"),
        (POSTGRES, "'per-node'", Topology::PerNode, "per-node"),
        (POSTGRES, "'shared'", Topology::Shared, "shared"),
        (POSTGRES, server, Topology::Primary, "primary server"),
        (SQLITE, "'primary'", Topology::Primary, "primary pages"),
    ] {
        let database = load(&format!("{url}\ntopology = {given}"));
        assert_eq!(database.topology, topology);
        assert_eq!(kinds(&database).join(" "), expected, "{url}, {given}");
    }
}

#[test]
fn a_shared_database_is_never_adopted() {
    for (topology, expected) in [("per-node", true), ("shared", false)] {
        let database = load(&format!(
            "{POSTGRES}\nauto_adopt = true\ntopology = '{topology}'"
        ));
        assert_eq!(database.auto_adopt, expected);
    }
}

#[test]
fn the_connection_url_includes_the_password_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let database = load(&format!(
        "{POSTGRES}\ntopology = 'shared'\npassword_file = {:?}",
        file.path()
    ));
    let password = database.connection_url().unwrap().password();
    assert_eq!(password.unwrap().as_deref(), Some("secret"));
}
