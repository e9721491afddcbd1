//! `[stores.NAME]`.

use super::Given;

const STORE: &str = "[stores.graph]\nnode = \"n1\"\naddresses = [\"127.0.0.1:7687\", \"[::1]:7687\"]\n\
    paths = [\"/var/lib/graph\"]\n";

#[test]
fn a_store_survives_a_written_file() {
    let loaded = Given::nothing().file(STORE).load().unwrap();
    let written = Given::nothing().file(loaded.to_file()).load().unwrap();
    let stores = written.config.stores;
    assert_eq!(stores, loaded.config.stores);
    assert_eq!(stores["graph"].node, "n1");
    assert_eq!(
        stores["graph"].address_with(7687),
        Some(([127, 0, 0, 1], 7687).into())
    );
    assert_eq!(stores["graph"].address_with(22), None);
}

#[test]
fn a_store_has_a_node_and_loopback_ports_of_its_own() {
    let second = "[stores.copy]\nnode = \"n2\"\naddresses = [\"127.0.0.2:7687\"]\n[stores.graph]";
    for (old, new, expected) in [
        ("node = \"n1\"", "", "the node that keeps"),
        ("127.0.0.1", "0.0.0.0", "a loopback address"),
        ("127.0.0.1", "10.0.0.1", "a loopback address"),
        ("\"127.0.0.1:7687\", \"[::1]:7687\"", "", "at least one"),
        ("/var/lib/graph", "graph", "an absolute path"),
        ("[stores.graph]", second, "no other setting"),
        (
            "[stores.graph]",
            "[public]\nports = [7687]\n[stores.graph]",
            "no other setting",
        ),
    ] {
        let problems = Given::nothing().file(STORE.replace(old, new)).problems();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains(expected), "{problems:?}");
    }
}
