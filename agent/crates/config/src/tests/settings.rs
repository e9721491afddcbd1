//! The conversion of the released types to `Settings`.

use super::super::{DatabaseSettings, Loaded, Topology};
use super::Given;

const SQLITE: &str = "url = 'sqlite:app.db'";
const POSTGRES: &str = "url = 'postgres://agent@127.0.0.1:5432/app'";

fn load(database: &str) -> Loaded {
    let given = Given::nothing().file(format!("[database]\n{database}"));
    given.load().unwrap()
}

fn kind(loaded: &Loaded) -> &'static str {
    match loaded.settings().database {
        DatabaseSettings::None => "none",
        DatabaseSettings::PerNode { .. } => "per-node",
        DatabaseSettings::Shared { .. } => "shared",
        DatabaseSettings::Server { .. } => "server",
        DatabaseSettings::Pages { .. } => "pages",
    }
}

#[test]
fn each_topology_has_its_own_variant_and_keeps_its_released_value() {
    let server = "'primary'\ndata_dir = '/srv/db'";
    for (url, topology, expected, released) in [
        ("", "'per-node'", "none", Topology::PerNode),
        ("", "'shared'", "none", Topology::Shared),
        (SQLITE, "'per-node'", "per-node", Topology::PerNode),
        (POSTGRES, "'per-node'", "per-node", Topology::PerNode),
        (POSTGRES, "'shared'", "shared", Topology::Shared),
        (POSTGRES, server, "server", Topology::Shared),
        (SQLITE, "'primary'", "pages", Topology::Shared),
    ] {
        let loaded = load(&format!("{url}\ntopology = {topology}"));
        assert_eq!(kind(&loaded), expected, "{url}, {topology}");
        assert_eq!(loaded.config.database.topology, released);
    }
}

#[test]
fn settings_follow_a_changed_config() {
    let mut loaded = load(&format!("{POSTGRES}\ntopology = 'per-node'"));
    loaded.config.database.topology = Topology::Shared;
    assert_eq!(kind(&loaded), "shared");
    loaded.config.database.url = None;
    assert_eq!(kind(&loaded), "none");
    loaded.config.app.weight = 7;
    assert_eq!(loaded.settings().app.weight, 7);
}

#[test]
fn a_shared_database_is_never_adopted() {
    for (topology, expected) in [("per-node", true), ("shared", false)] {
        let loaded = load(&format!(
            "{POSTGRES}\nauto_adopt = true\ntopology = '{topology}'"
        ));
        assert_eq!(loaded.settings().database.auto_adopt(), expected);
    }
}

#[test]
fn the_url_includes_the_password_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let loaded = load(&format!(
        "{POSTGRES}\ntopology = 'shared'\npassword_file = {:?}",
        file.path()
    ));
    let password = loaded.settings().database.url().unwrap().password();
    assert_eq!(password.unwrap().as_deref(), Some("secret"));
}
