//! Checks that the rest of the product leaves programs and directory syncs to this crate.

use std::fs;
use std::path::{Path, PathBuf};

const PRODUCT: [&str; 4] = ["agent", "balancer", "membership", "sync"];

#[test]
fn only_this_crate_starts_programs() {
    let found = files_with(|statement| statement.contains("Command::new"));
    assert!(found.is_empty(), "use crate::program in {found:#?}");
}

#[test]
fn only_this_crate_builds_a_systemctl_program() {
    let found = files_with(|statement| statement.contains("Program::new(\"systemctl\")"));
    assert!(found.is_empty(), "use crate::unit in {found:#?}");
}

#[test]
fn only_this_crate_syncs_directories() {
    // Code that has written a file still holds it, so only a directory is opened just to be synced.
    let found =
        files_with(|statement| statement.contains("open(") && statement.contains(".sync_all("));
    assert!(found.is_empty(), "use crate::atomic in {found:#?}");
}

/// The other crates' source files that have such a statement.
fn files_with(is_forbidden: fn(&str) -> bool) -> Vec<PathBuf> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = own.ancestors().nth(2).unwrap();
    let mut pending = Vec::from(PRODUCT.map(|name| root.join(name)));
    let mut files = Vec::new();
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            } else if path.is_dir() && path != own {
                pending.push(path);
            }
        }
    }
    assert!(files.contains(&root.join("agent/src/main.rs")));
    // The build script runs on the machine that compiles, and is no part of the program.
    files.retain(|path| *path != root.join("agent/build.rs"));
    files.retain(|path| {
        let source = fs::read_to_string(path).unwrap();
        source.split([';', '{']).any(is_forbidden)
    });
    files
}
