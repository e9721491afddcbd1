//! The crates depend on each other only as the table of layers on the architecture page allows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use toml_edit::DocumentMut;

/// Where the table has a crate.
#[derive(Clone, Copy)]
struct Position {
    layer: u8,
    row: usize,
    column: usize,
}

impl Position {
    fn may_use(self, other: Self) -> bool {
        other.layer < self.layer || other.row == self.row && other.column < self.column
    }
}

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    fs::read_to_string(root.join(path)).unwrap()
}

/// The crates of the table, by their directories.
fn positions() -> BTreeMap<String, Position> {
    let page = read("agent/docs/concepts/architecture.md");
    let (_, table) = page.split_once("| Layer | Crates |").unwrap();
    let rows = table.lines().skip(2);
    let mut positions = BTreeMap::new();
    for (row, line) in rows.take_while(|line| line.starts_with('|')).enumerate() {
        let cells = Vec::from_iter(line.split('|').map(str::trim));
        let layer = cells[1].parse().unwrap();
        for (column, cell) in cells[2].split(", ").enumerate() {
            let directory = cell.trim_matches('`').to_owned();
            positions.insert(directory, Position { layer, row, column });
        }
    }
    positions
}

/// The directories of the product's crates, by their names.
fn directories() -> BTreeMap<String, String> {
    let manifest: DocumentMut = read("Cargo.toml").parse().unwrap();
    let dependencies = manifest["workspace"]["dependencies"].as_table().unwrap();
    dependencies
        .iter()
        .filter_map(|(name, entry)| {
            Some((name.to_owned(), entry.get("path")?.as_str()?.to_owned()))
        })
        // Nothing depends on the program itself.
        .chain([("basic-agent".to_owned(), "agent".to_owned())])
        .collect()
}

#[test]
fn the_table_has_every_crate_and_no_other() {
    assert_eq!(
        BTreeSet::from_iter(positions().into_keys()),
        BTreeSet::from_iter(directories().into_values())
    );
}

#[test]
fn a_crate_uses_only_lower_layers_and_earlier_crates_of_its_row() {
    let positions = positions();
    let directories = directories();
    for (directory, position) in &positions {
        let manifest: DocumentMut = read(&format!("{directory}/Cargo.toml")).parse().unwrap();
        let targets = manifest.get("target").and_then(|table| table.as_table());
        let tables = targets
            .into_iter()
            .flatten()
            .filter_map(|(_, target)| target.get("dependencies"))
            .chain(manifest.get("dependencies"));
        for (name, entry) in tables.flat_map(|table| table.as_table().unwrap()) {
            assert!(
                entry.get("path").is_none(),
                "{directory} must take {name} from the workspace"
            );
            if let Some(used) = directories.get(name) {
                assert!(
                    position.may_use(positions[used]),
                    "{directory} must not depend on {used}"
                );
            }
        }
    }
}
